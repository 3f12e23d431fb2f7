//! `cargo lab bench disturbance`: what clients notice of a disturbance that ends by itself.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;

use super::load::{self, ROLE};
use super::system::{Setup, System};
use crate::application::Route;
use crate::cluster::Cluster;
use crate::faults::disturbance::Disturbance;
use crate::lab::Options;
use crate::lab::shell::{Job, retry};
use crate::network::Host;
use crate::system::time::Timestamp;
use crate::system::{paths, postgres};

/// The time for which pgbench runs before and after a disturbance, in seconds. The second covers TCP's backoff on its connections.
const WARM_UP: u64 = 3;
const AFTERMATH: u64 = 10;

const SCALE: u32 = 4;

/// The options of the benchmark.
#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// Measures one system only.
    #[arg(long)]
    system: Option<System>,
    /// The kinds of disturbance.
    #[arg(long, value_delimiter = ',', default_value = "switch,snapshot,standbys")]
    only: Vec<Disturbance>,
    /// Their lengths.
    #[arg(long, value_delimiter = ',', default_value = "3,8,20")]
    seconds: Vec<u64>,
    /// The number of runs for each kind and length.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
}

/// What one run has shown.
struct Outcome {
    has_same_postmaster: bool,
    /// A transaction that was open through the proxy has committed.
    has_committed: bool,
    /// No session of pgbench has failed.
    has_kept_sessions: bool,
    /// The seconds from the end of the disturbance to the first commit of a new session.
    resumed_after: f64,
    /// The seconds by which pgbench's slowest transaction has outlasted the disturbance.
    slowest_after: f64,
}

/// Prints the table, and returns whether Primacy kept its primary and all sessions in every run.
pub(super) fn run(arguments: &Arguments, options: &Options) -> Result<bool> {
    let (mut rows, mut conditions, mut passed) = (Vec::new(), Vec::new(), true);
    for &system in System::value_variants() {
        if arguments.system.is_some_and(|only| only != system) {
            continue;
        }
        let uses_init = system == System::Primacy;
        let overrides = if uses_init { &options.dynamic[..] } else { &[] };
        let setup = Setup {
            system,
            overrides,
            shared_buffers: "128MB",
            max_connections: 100,
            parameters: &[],
            uses_init,
        };
        let (cluster, version) = setup.start(options)?;
        conditions.push(format!("{version} with `{}`", setup.settings()));
        let measured = measure_system(&cluster, system, arguments, &mut rows);
        if let Err(error) = &measured {
            eprintln!("{}: {error:#}", system.title());
        }
        if !measured.is_ok_and(|is_unharmed| is_unharmed || system == System::Patroni) {
            cluster.save_logs(
                &paths::reports().join(format!("disturbance-{}-logs", system.title().to_lowercase())),
            );
            passed = false;
        }
    }
    println!(
        "| System | Disturbance | Postmaster | Open transaction | All of pgbench resumes after | A new session commits after |\n|---|---|---|---|--:|--:|"
    );
    println!("{}\n", rows.join("\n"));
    println!("{}; PostgreSQL {}.", conditions.join("; "), postgres::major()?);
    Ok(passed)
}

/// Adds a row for each run, and returns whether none has cost a session.
fn measure_system(
    cluster: &Cluster,
    system: System,
    arguments: &Arguments,
    rows: &mut Vec<String>,
) -> Result<bool> {
    load::create_role(cluster)?;
    load::create_tables(cluster, SCALE)?;
    let primary = cluster.node(load::wait_caught_up(cluster)?);
    primary.query(&format!("SET ROLE {ROLE}; CREATE TABLE marks ()"))?;
    let route = match system {
        System::Primacy => Route::proxy(cluster, primary)?,
        System::Patroni => Route::haproxy(cluster)?,
    };
    let conninfo = format!("{} user={ROLE} dbname=postgres", route.libpq);
    let mut is_unharmed = true;
    for &kind in &arguments.only {
        for &seconds in &arguments.seconds {
            for _ in 0..arguments.runs {
                let outcome = measure(cluster, system, &conninfo, kind, seconds)?;
                is_unharmed &=
                    outcome.has_same_postmaster && outcome.has_committed && outcome.has_kept_sessions;
                let row = format!("| {} | {kind:?}, {seconds} s | {} |", system.title(), outcome.cells());
                eprintln!("{row}");
                rows.push(row);
            }
        }
    }
    Ok(is_unharmed)
}

fn measure(
    cluster: &Cluster,
    system: System,
    conninfo: &str,
    kind: Disturbance,
    seconds: u64,
) -> Result<Outcome> {
    load::wait_caught_up(cluster)?;
    sleep(system.settling_time());
    let primary = load::wait_caught_up(cluster)?;
    let postmaster =
        cluster.node(primary).processes()?.postmaster.context("the primary has no postmaster")?;
    let client = cluster.client();
    let length = WARM_UP + seconds + AFTERMATH;
    let pgbench = client.spawn(&["pgbench", "-nl", "-c", "4", "-T", &length.to_string(), conninfo])?;
    let pause = format!("\\! sleep {length}");
    let transaction =
        client.spawn_sql(conninfo, &["BEGIN", "INSERT INTO marks DEFAULT VALUES", &pause, "COMMIT"])?;
    sleep(Duration::from_secs(WARM_UP));
    let ended = kind.inject(cluster, primary, Duration::from_secs(seconds))?;
    commit_in_new_session(cluster, primary)?;
    let resumed_after = Timestamp::now().since(ended);
    let succeeds = |job: Job| job.wait(load::RECOVERY_TIMEOUT).map(|output| output.success);
    Ok(Outcome {
        has_kept_sessions: succeeds(pgbench)?,
        has_committed: succeeds(transaction)?,
        has_same_postmaster: cluster.node(load::wait_caught_up(cluster)?).processes()?.postmaster
            == Some(postmaster),
        resumed_after,
        slowest_after: longest_transaction(cluster)? - seconds as f64,
    })
}

/// The longest latency in pgbench's log, in seconds. This removes the log.
fn longest_transaction(cluster: &Cluster) -> Result<f64> {
    let longest = cluster.client().sh("cut -d' ' -f3 pgbench_log.* | sort -n | tail -1; rm pgbench_log.*")?;
    Ok(longest.parse::<f64>().context("pgbench's log")? / 1e6)
}

/// Tries the former primary first.
fn commit_in_new_session(cluster: &Cluster, primary: Host) -> Result<()> {
    let hosts: Vec<String> = [primary].into_iter().chain(primary.others()).map(Host::address).collect();
    let conninfo =
        format!("host={} user={ROLE} dbname=postgres target_session_attrs=read-write", hosts.join(","));
    let commit = || cluster.client().sql_in(&conninfo, &["INSERT INTO marks DEFAULT VALUES"]).map(drop);
    retry("a commit", load::RECOVERY_TIMEOUT, commit)
}

impl Outcome {
    fn cells(&self) -> String {
        let postmaster = if self.has_same_postmaster { "kept" } else { "replaced" };
        let transaction = if self.has_committed { "committed" } else { "lost" };
        let sessions =
            if self.has_kept_sessions { format!("{:.1} s", self.slowest_after) } else { "aborted".into() };
        format!("{postmaster} | {transaction} | {sessions} | {:.1} s", self.resumed_after)
    }
}
