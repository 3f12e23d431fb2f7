//! Measures what the agents and managed etcd cost a cluster between failovers.
//!
//! In maintenance mode, PostgreSQL runs without them. Stopping their processes therefore leaves the same servers, with the
//! same data, settings, TLS and quorum commit.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};

use super::cpu::{Consumer, Meter};
use super::results::{Sample, named};
use super::row::Row;
use super::stage::Stage;
use crate::bench::load::{pgbench_with, wait_caught_up};
use crate::cluster::Cluster;
use crate::network::{Host, NODES};
use crate::system::processes::{Signal, Target};

/// The seconds of one run of pgbench.
const WINDOW: u64 = 5;

/// The time for pgbench's backends to exit. One that is exiting has no command line, and would count as an agent's child.
const EXIT_TIME: Duration = Duration::from_millis(200);

/// After a change, an agent probes its server more often for this long.
const SETTLING_TIME: Duration = Duration::from_secs(6);

/// The figures of a sample besides its value, which is the throughput in percent of that without agents.
pub(crate) const DETAILS: [&str; 5] =
    ["tps without agents", "tps also without the clients' TLS", "agents", "monitoring backends", "etcd"];

/// Takes one sample. The runs without agents lie between those with them, so that a steady drift has little effect.
pub(super) fn measure(stage: &Stage, row: Row) -> Result<Sample> {
    let cluster = stage.cluster;
    let primary = wait_caught_up(cluster)?;
    let load = Load { cluster, primary, row };
    stage.reset(primary)?;
    load.run("prefer", stage.warm_up.as_secs().max(1))?;

    sleep(EXIT_TIME);
    let meter = Meter::start(cluster)?;
    let before = load.run("prefer", WINDOW)?;
    sleep(EXIT_TIME);
    let usage = meter.finish(cluster)?;

    cluster.node(primary).cli(&["pause"])?.checked()?;
    let bare = stop_agents(cluster).and_then(|()| load.run_bare());
    continue_agents(cluster, primary)?;
    let bare = bare?;

    sleep(SETTLING_TIME);
    let after = load.run("prefer", WINDOW)?;

    let mut details = vec![bare.with_tls, bare.without_tls];
    for consumer in [Consumer::Agent, Consumer::Monitoring, Consumer::Etcd] {
        details.push(usage.percent(&NODES, consumer));
    }
    Ok(Sample {
        value: 100.0 * f64::midpoint(before, after) / bare.with_tls,
        details: named(&DETAILS, details),
        note: format!("primary {primary}"),
        ..Sample::default()
    })
}

/// The transactions a second without agents.
struct BareRates {
    with_tls: f64,
    without_tls: f64,
}

/// The pgbench of a row.
struct Load<'a> {
    cluster: &'a Cluster,
    primary: Host,
    row: Row,
}

impl Load<'_> {
    /// Returns the transactions a second.
    fn run(&self, sslmode: &str, seconds: u64) -> Result<f64> {
        let script = match self.row {
            Row::ThroughputWrites => "-M prepared -b tpcb-like",
            Row::ThroughputConnections => "-C -b select-only",
            _ => "-M prepared -b select-only",
        };
        let arguments = format!("-c 8 -j 2 -T {seconds} {script}");
        let job = pgbench_with(self.cluster, self.primary, sslmode, &arguments)?;
        let output = job.wait(seconds + 60)?.checked().context("pgbench")?;
        final_rate(&output).with_context(|| format!("pgbench reported no throughput: {output}"))
    }

    fn run_bare(&self) -> Result<BareRates> {
        let first = self.run("prefer", WINDOW)?;
        let without_tls = self.run("disable", WINDOW)?;
        let second = self.run("prefer", WINDOW)?;
        Ok(BareRates { with_tls: f64::midpoint(first, second), without_tls })
    }
}

fn stop_agents(cluster: &Cluster) -> Result<()> {
    for target in [Target::Agent, Target::Guard, Target::Etcd] {
        for host in NODES {
            cluster.node(host).signal(&[target], Signal::Stop)?;
        }
    }
    Ok(())
}

fn continue_agents(cluster: &Cluster, primary: Host) -> Result<()> {
    for host in NODES {
        cluster.lab().thaw(host, &[Target::Etcd]);
    }
    cluster.etcd().wait_until_complete()?;
    for host in NODES {
        cluster.node(host).thaw();
    }
    wait_caught_up(cluster)?;
    cluster.node(primary).cli(&["resume"])?.checked()?;
    Ok(())
}

/// The transactions a second in pgbench's summary.
fn final_rate(output: &str) -> Option<f64> {
    let line = output.lines().find_map(|line| line.strip_prefix("tps = "))?;
    line.split(' ').next()?.parse().ok()
}
