//! Measures the rejoin of a primary that was cut off during a bulk load, by its agent or by running the steps directly.
//!
//! Both begin when the old primary has been fenced and the network is repaired. Both end when it streams from the new
//! primary and has replayed all WAL.

use anyhow::{Context, Result, ensure};

use super::results::{Sample, named};
use super::row::REJOIN_PHASES;
use super::stage::Stage;
use super::timeline::{Timeline, clock, split};
use crate::bench::load::{self, RECOVERY_TIMEOUT};
use crate::cluster::Cluster;
use crate::host::Service;
use crate::lab::shell::{poll, poll_until};
use crate::network::{Host, Rule};
use crate::system::processes::{Signal, Target};
use crate::system::time::Timestamp;

/// The WAL that the load writes before the netsplit, per unit of scale.
const WAL_PER_SCALE: u64 = 10 << 20;

/// One endless transaction, so that the isolated primary keeps writing until it is fenced.
const BULK_LOAD: &str = "INSERT INTO bulk SELECT generate_series(1, 2000000000), repeat('x', 84)";

/// Measures the agent.
pub(crate) fn by_agent(stage: &Stage) -> Result<Sample> {
    let cluster = stage.cluster;
    let old = isolate_during_load(stage)?;
    let start = cluster.lab().set_rules(Vec::new())?;
    let new = new_primary(cluster, old)?;
    let end = wait_for_replay(cluster, new, &old.to_string())?;
    let log = Timeline::read(cluster, old, start, end);
    let rewound =
        log.events(&["rewound"]).next_back().with_context(|| format!("{old} rejoined without a rewind"))?;
    let began = log.events(&["rewinds"]).next().unwrap_or(start);
    // Single-user recovery, if it is needed, belongs to the rewind operation, but is counted as recovery.
    let recovered = log.lines("crash recovery finished".into()).next_back().unwrap_or(began);
    Ok(sample(old, new, start, [recovered, rewound], end))
}

/// Measures crash recovery, `pg_rewind` and replay without an agent, and then returns the host to its agent.
pub(super) fn directly(stage: &Stage) -> Result<Sample> {
    let cluster = stage.cluster;
    let old = isolate_during_load(stage)?;
    cluster.lab().set_enabled(old, Service::Agent, false)?;
    cluster.lab().signal(old, &[Target::Agent], Signal::Kill)?;
    // The guard may have exited with PostgreSQL.
    let _ = cluster.lab().signal(old, &[Target::Guard], Signal::Kill);
    let sample = run_steps(cluster, old);
    let stopped = cluster.node(old).try_run(&["pg_ctl", "stop", "-m", "fast", "-t", "300"]);
    cluster.lab().set_enabled(old, Service::Agent, true)?;
    stopped.and(sample)
}

fn run_steps(cluster: &Cluster, old: Host) -> Result<Sample> {
    let shell = cluster.node(old);
    let run = |script: &str| shell.spawn(&["sh", "-ec", script])?.wait(RECOVERY_TIMEOUT)?.checked();
    let start = cluster.lab().set_rules(Vec::new())?;
    // `wal_keep_size` preserves the WAL that `pg_rewind` reads.
    let recovery = shell.spawn(&[
        "sh",
        "-ec",
        "rm -f data/postmaster.pid; postgres --single -c wal_keep_size=1TB template1",
    ])?;
    let new = new_primary(cluster, old)?;
    cluster.node(new).query("CHECKPOINT")?;
    recovery.wait(RECOVERY_TIMEOUT)?.checked().context("crash recovery")?;
    let recovered = Timestamp::now();
    let source = new.address();
    run(&format!("pg_rewind -D data --source-server 'host={source} user=postgres'")).context("pg_rewind")?;
    let rewound = Timestamp::now();
    let file: serde_json::Value = serde_json::from_str(&std::fs::read_to_string(shell.config_file())?)?;
    let password = file["postgresql"]["authentication"]["replication"]["password"]
        .as_str()
        .context("no replication password")?;
    // The configuration files are now those of the new primary.
    run(&format!(
        "touch data/standby.signal; pg_ctl start -W -l direct.log -o \"-c listen_addresses={} -k $PGHOST -c primary_slot_name= \
         -c primary_conninfo='host={source} user=replicator password={password} application_name=direct'\"",
        old.address()
    ))?;
    let end = wait_for_replay(cluster, new, "direct")
        .with_context(|| run("tail direct.log").unwrap_or_default())?;
    Ok(sample(old, new, start, [recovered, rewound], end))
}

fn sample(old: Host, new: Host, start: Timestamp, marks: [Timestamp; 2], end: Timestamp) -> Sample {
    Sample {
        value: end.since(start),
        details: named(&REJOIN_PHASES, split(start, &marks, end)),
        note: format!("{old} follows {new}, fenced at {}", clock(start)),
        ..Sample::default()
    }
}

/// Returns the old primary once its PostgreSQL has been killed.
fn isolate_during_load(stage: &Stage) -> Result<Host> {
    let cluster = stage.cluster;
    let table = "DROP TABLE IF EXISTS bulk; CREATE TABLE bulk (id int, filler text)";
    cluster.node(load::wait_caught_up(cluster)?).query(table)?;
    let (old, _) = stage.prepare(|_| Ok(None::<()>))?;
    let bytes = WAL_PER_SCALE * u64::from(stage.scale);
    let goal = cluster.node(old).value(&format!("SELECT pg_current_wal_lsn() + {bytes}"))?;
    let mut load = cluster.node(old).spawn_sql("postgres", &[BULK_LOAD])?;
    poll_until("the bulk load", RECOVERY_TIMEOUT, || {
        ensure!(load.is_running(), "the bulk load ended: {}", load.text());
        Ok(cluster.node(old).value(&format!("SELECT pg_current_wal_lsn() >= '{goal}'"))? == "t")
    })?;
    cluster.lab().set_rules(Rule::isolate(old))?;
    poll_until("fencing", RECOVERY_TIMEOUT, || Ok(!load.is_running()))?;
    Ok(old)
}

fn new_primary(cluster: &Cluster, old: Host) -> Result<Host> {
    let is_primary =
        |host: &Host| cluster.node(*host).value("SELECT pg_is_in_recovery()").is_ok_and(|value| value == "f");
    poll("a new primary", RECOVERY_TIMEOUT, || Ok(old.others().into_iter().find(is_primary)))
}

/// Returns the time at which `standby` streams from `primary` and has replayed its WAL.
fn wait_for_replay(cluster: &Cluster, primary: Host, standby: &str) -> Result<Timestamp> {
    // The server polls, because a new session for each poll would slow the rejoin down.
    let wait = format!(
        "DO $$ BEGIN WHILE NOT EXISTS (SELECT FROM pg_stat_replication WHERE application_name = '{standby}' \
         AND state = 'streaming' AND backend_start > now() AND pg_current_wal_lsn() - replay_lsn < 65536) \
         LOOP PERFORM pg_sleep(0.02), pg_stat_clear_snapshot(); END LOOP; END $$"
    );
    cluster.node(primary).query(&wait).with_context(|| format!("wait until {standby} has caught up"))?;
    Ok(Timestamp::now())
}
