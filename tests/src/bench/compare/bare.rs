//! Times PostgreSQL's own steps of a switchover and of a failover after a crash, without agents.
//!
//! The agents cannot take the cluster back afterwards, so these rows run last.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::outage::{AFTERMATH, PGBENCH, TIMEOUT};
use super::probe::{self, Commit, Probe};
use super::results::{Sample, named};
use super::row::{OUTAGE_PHASES, Row};
use super::stage::Stage;
use super::timeline::split;
use crate::bench::load::{RECOVERY_TIMEOUT, pgbench, wait_caught_up};
use crate::cluster::{Cluster, Node};
use crate::lab::shell::poll_until;
use crate::network::{Host, NODES};
use crate::system::time::Timestamp;

const PROMOTE: &str = "DO $$ BEGIN PERFORM pg_promote(false); \
                       WHILE pg_is_in_recovery() LOOP PERFORM pg_sleep(0.002); END LOOP; END $$";

const END_OF_STREAM: &str = "DO $$ BEGIN WHILE EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming') \
                             LOOP PERFORM pg_sleep(0.002); END LOOP; END $$; SELECT pg_last_wal_receive_lsn() - '0/0'";

const CAUGHT_UP: &str = "SELECT count(*) FROM pg_stat_replication \
                         WHERE state = 'streaming' AND pg_current_wal_lsn() - replay_lsn < 65536";

/// Three servers that run with the agents' configuration, but without the agents.
pub(super) struct BareCluster {
    primary: Host,
    /// A standby's `primary_conninfo`. Later keywords override its host and name.
    conninfo: String,
}

impl BareCluster {
    /// Stops the agents, and starts their servers again.
    pub(super) fn take_over(cluster: &Cluster) -> Result<BareCluster> {
        let primary = wait_caught_up(cluster)?;
        let conninfo = cluster.node(primary.others()[0]).value("SHOW primary_conninfo")?;
        for host in primary.others().into_iter().chain([primary]) {
            cluster.node(host).stop()?;
            configure(
                cluster.node(host),
                "synchronous_standby_names = 'ANY 1 (*)'\nprimary_slot_name = ''\nwal_keep_size = 2GB",
            )?;
        }
        run(cluster.node(primary), "rm -f data/standby.signal; pg_ctl start -w -l bare.log")?;
        let bare = BareCluster { primary, conninfo };
        primary.others().into_iter().try_for_each(|host| bare.start_standby(cluster.node(host)))?;
        Ok(bare)
    }

    /// Stops or kills the primary, promotes a standby, and points the other one at it.
    pub(super) fn measure(&mut self, stage: &Stage, row: Row) -> Result<Sample> {
        let (cluster, old) = (stage.cluster, stage.cluster.node(self.primary));
        poll_until("the standbys catch up", TIMEOUT.as_secs(), || Ok(old.value(CAUGHT_UP)? == "2"))?;
        NODES.into_iter().try_for_each(|host| cluster.node(host).query("CHECKPOINT").map(drop))?;
        let load = pgbench(cluster, old.host, PGBENCH)?;
        sleep(stage.warm_up);
        let probe = Probe::start(cluster)?;
        stage.wait_randomly();
        let [new, other] = end_primary(cluster, old, row)?.map(|host| cluster.node(host));
        let stopped = Timestamp::now();
        new.query(PROMOTE)?;
        let promoted = Timestamp::now();
        self.primary = new.host;
        self.point_at_primary(other)?;
        other.query("SELECT pg_reload_conf()")?;
        let is_resumed = |commit: &Commit| commit.host == new.host;
        poll_until("a write succeeds", TIMEOUT.as_secs(), || {
            Ok(probe.latest().as_ref().is_some_and(is_resumed))
        })?;
        drop(load);
        sleep(AFTERMATH);
        let commits = probe.finish()?;
        let (before, after) =
            commits.split_at(commits.iter().position(is_resumed).context("no write resumed")?);
        let (start, end) = (before.last().context("no write succeeded before the fault")?.at, after[0].at);
        if row == Row::CrashDirect {
            new.query("CHECKPOINT")?;
            // `pg_rewind` also copies the configuration files, which name the other host.
            let rewind =
                format!("pg_rewind -D data --source-server 'host={} user=postgres'", new.host.address());
            run(
                old,
                &format!("rm data/postmaster.pid; tar cf conf.tar data/*.conf; {rewind}; tar xf conf.tar"),
            )?;
        }
        self.start_standby(old)?;
        Ok(Sample {
            value: end.since(start),
            details: named(&OUTAGE_PHASES, split(start, &[stopped, stopped, promoted], end)),
            acknowledged: commits.len() as u64,
            lost: probe::count_lost(cluster, new.host, &commits)?,
            note: format!("{} to {}", old.host, new.host),
        })
    }

    fn point_at_primary(&self, standby: &Node) -> Result<()> {
        let conninfo =
            format!("{} host={} application_name={}", self.conninfo, self.primary.address(), standby.host);
        configure(
            standby,
            &format!("primary_conninfo = '{}'", conninfo.replace('\\', "\\\\").replace('\'', "''")),
        )
    }

    fn start_standby(&self, node: &Node) -> Result<()> {
        self.point_at_primary(node)?;
        run(node, "touch data/standby.signal; pg_ctl start -w -l bare.log")
    }
}

/// Returns the standbys, the one to promote first, once they have received the last WAL.
fn end_primary(cluster: &Cluster, node: &Node, row: Row) -> Result<[Host; 2]> {
    let [first, second] = [0, 1].map(|index| node.host.others()[index]);
    if row == Row::CrashDirect {
        node.sh("kill -KILL $(head -n 1 data/postmaster.pid)")?;
        let end = |host| anyhow::Ok(cluster.node(host).value(END_OF_STREAM)?.parse::<u64>()?);
        return Ok(if end(first)? >= end(second)? { [first, second] } else { [second, first] });
    }
    for _ in 0..3 {
        node.query("CHECKPOINT")?;
    }
    node.sh("kill -INT $(head -n 1 data/postmaster.pid)")?;
    let started = Instant::now();
    while node.data().join("postmaster.pid").exists() {
        ensure!(started.elapsed() < TIMEOUT, "PostgreSQL on {node:?} does not stop");
        sleep(Duration::from_millis(2));
    }
    Ok([first, second])
}

fn configure(node: &Node, lines: &str) -> Result<()> {
    let mut file = OpenOptions::new().append(true).open(node.data().join("postgresql.auto.conf"))?;
    Ok(writeln!(file, "{lines}")?)
}

fn run(node: &Node, script: &str) -> Result<()> {
    node.spawn(&["sh", "-ec", script])?.wait(RECOVERY_TIMEOUT)?.checked().map(drop)
}
