//! `cargo lab bench fleet`: drives one three-member etcd with the traffic of many clusters.
//!
//! The traffic of one real cluster is recorded for each profile. An emulator replays it, first for one cluster, whose
//! counters in etcd must match those of the real one, and then for each fleet size.

mod emulator;
mod etcd;
mod profile;
mod report;
mod statistics;
mod traffic;

use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::time::{sleep, timeout};

use crate::lab::Options;
use crate::network::{CLIENT, enter};
use crate::patroni::sample::{Members, Sample};
use crate::system::packages;
use emulator::Fleet;
use etcd::{Etcd, Rates, in_runtime};
use profile::Profile;
use report::Row;
use traffic::Traffic;

/// The command-line arguments of `cargo lab bench fleet`.
#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// The numbers of three-member clusters.
    #[arg(long, value_delimiter = ',', default_value = "100,1000", value_parser = clap::value_parser!(u32).range(1..=99_999))]
    clusters: Vec<u32>,
    /// The replication modes, `async` or `quorum`, each with an optional ttl in seconds, as in `async:30`.
    #[arg(long, value_delimiter = ',', default_value = "async,quorum,quorum:10")]
    profiles: Vec<Profile>,
    /// The length of each fleet's measurement.
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u64).range(3..))]
    seconds: u64,
}

/// Runs the benchmark and prints its tables. Returns whether the emulated traffic matched the real one.
pub(super) fn run(arguments: &Arguments, options: &Options) -> Result<bool> {
    // Each emulated member has a connection, and etcd inherits the limit.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
        .context("raise the limit of open files")?;
    packages::check()?;
    Sample::Plain.run("fleet", options, |members| {
        let network = members.cluster.lab().namespace(CLIENT)?;
        let run = || enter(&network).and_then(|()| measure_all(members, arguments));
        std::thread::scope(|threads| threads.spawn(run).join())
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Runs in the client host's network namespace, as do etcd and the emulated members.
fn measure_all(members: &Members, arguments: &Arguments) -> Result<bool> {
    let start_etcd = || Etcd::start(members.cluster.lab());
    let recordings = profile::record(members, &start_etcd()?, &arguments.profiles)?;
    let (mut comparisons, mut rows, mut failures) = (Vec::new(), Vec::new(), String::new());
    for (profile, (traffic, real)) in arguments.profiles.iter().zip(&recordings) {
        eprintln!("{profile}: emulating one cluster");
        let etcd = start_etcd()?;
        comparisons.push((*profile, real.clone(), in_runtime(emulate_one(&etcd, traffic))?));
        drop(etcd);
        for &clusters in &arguments.clusters {
            eprintln!("{profile}: emulating {clusters} clusters");
            let length = Duration::from_secs(arguments.seconds);
            match in_runtime(measure(&start_etcd()?, (*profile, traffic), clusters, length)) {
                Ok(row) => rows.push(row),
                // A fleet that is too large for the machine must not cost the other results.
                Err(error) => failures += &format!("\n{clusters} {profile} was not measured: {error:#}\n"),
            }
        }
    }
    let (comparison, is_faithful) = report::comparison(&comparisons);
    print!("{}{failures}\n{comparison}", report::fleets(&rows));
    Ok(is_faithful)
}

/// Observes one emulated cluster exactly like the real one.
async fn emulate_one(etcd: &Etcd, traffic: &Traffic) -> Result<Rates> {
    Fleet::start(traffic, 1).await?;
    Ok(traffic::observe(etcd, &emulator::prefix(0), traffic.timing).await?.1)
}

/// Measures a fleet. The database is compacted after two thirds of the time, so growth is measured before that.
async fn measure(
    etcd: &Etcd,
    (profile, traffic): (Profile, &Traffic),
    clusters: u32,
    length: Duration,
) -> Result<Row> {
    let fleet = Fleet::start(traffic, clusters).await?;
    let first = etcd.read().await?;
    fleet.begin_measurement();
    sleep(length * 2 / 3).await;
    let before_compaction = etcd.read().await?;
    let (compacted, ()) = tokio::join!(timeout(length / 3, etcd.compact()), sleep(length / 3));
    let (heartbeats, last) = (fleet.end_measurement(), etcd.read().await?);
    Ok(Row {
        profile,
        clusters,
        timing: traffic.timing,
        wanted_rate: f64::from(clusters) / traffic.heartbeats.interval.as_secs_f64(),
        heartbeats,
        rates: last.since(&first),
        growth: before_compaction.since(&first).database_growth,
        has_compacted: matches!(compacted, Ok(Ok(()))),
    })
}
