//! Cases for a primary whose sessions have mapped so much shared memory that they exit slowly.

use anyhow::{Result, ensure};
use serde_json::json;

use super::slow_exit::SlowExit;
use crate::cases::harness::{Case, Cluster, Job, Node, Signal, TIMEOUT, Target, wait_until};

pub(crate) const CASES: &[Case] = &[
    Case::quick("large-switchover", switchover),
    Case::full("large-stop-keeps-lease", stop_keeps_lease),
    Case::full("large-stop-with-crash", stop_with_crash),
    Case::full("large-stop-with-sender-crash", stop_with_sender_crash),
    Case::full("large-stop-with-agent-crash", stop_with_agent_crash),
];

const SESSIONS: usize = 45;
const SHORTENED: &str = "the kernel frees its memory in the background";

/// Starts an asynchronous cluster whose sessions have mapped 5 GB in total.
fn start(cluster: &Cluster) -> Result<([Node; 2], Vec<Job>)> {
    cluster.parameters(
        json!({ "shared_buffers": "160MB", "huge_pages": "off", "max_parallel_workers_per_gather": 0 }),
    );
    let [primary, standby] = cluster.start()?;
    primary.sql("CREATE TABLE t (filler text) WITH (fillfactor = 10); INSERT INTO t SELECT repeat('x', 500) FROM generate_series(1, 15000)")?;
    let open = |_| primary.spawn_sql("postgres", &["SELECT count(*) FROM t", "SELECT pg_sleep(900)"]);
    let sessions = (0..SESSIONS).map(open).collect::<Result<_>>()?;
    primary.wait_sql(
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'",
        &SESSIONS.to_string(),
    )?;
    cluster.wait_electable(&[&standby])?;
    Ok(([primary, standby], sessions))
}

/// Commits a row, and begins a switchover whose shutdown waits for the returned backend, which is stopped.
fn begin_blocked_switchover(primary: &Node) -> Result<(Job, String)> {
    let pid = primary.sql("SELECT min(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")?;
    primary.sh(&format!("kill -STOP {pid}"))?;
    primary.sql("INSERT INTO t VALUES ('last')")?;
    let command =
        primary.spawn(&[&primary.program(), "switchover", "-c", &primary.config_file(), "--force"])?;
    wait_until("the shutdown begins", TIMEOUT, || {
        Ok(primary.postgres_log().contains("fast shutdown request"))
    })?;
    Ok((command, pid))
}

fn check_handover(cluster: &Cluster, [primary, standby]: &[Node; 2]) -> Result<()> {
    wait_until("the lease is released", TIMEOUT, || {
        Ok(primary.has_logged_event("released") || primary.has_logged_event("lost_lease"))
    })?;
    ensure!(primary.log().contains("after a clean shutdown"), "the shutdown was not clean");
    standby.wait_ok("/primary")?;
    assert_eq!(cluster.wait_healthy()?.sql("SELECT count(*) FROM t")?, "15001");
    ensure!(!primary.has_logged_event("rewinds"), "the former primary has diverged");
    Ok(())
}

/// The agent requests the shutdown checkpoint, but not while a session can still write. Every client receives its error.
fn switchover(cluster: &Cluster) -> Result<()> {
    let (nodes, sessions) = start(cluster)?;
    let (_command, pid) = begin_blocked_switchover(&nodes[0])?;
    let version: u32 = nodes[1].sql("SHOW server_version_num")?.parse()?;
    let agent_requests_checkpoint = version < 190_000;
    let checkpoints = || nodes[0].postgres_log().matches("LOG:  shutting down").count();
    std::thread::sleep(std::time::Duration::from_secs(1));
    assert_eq!(checkpoints(), 0);
    // A backend of this size exits within milliseconds, so the postmaster could otherwise complete the shutdown before the agent.
    let last_backend = SlowExit::resume(&nodes[0], &pid)?;
    if agent_requests_checkpoint {
        nodes[0].wait_log(SHORTENED)?;
    }
    drop(last_backend);
    check_handover(cluster, &nodes)?;
    assert_eq!(checkpoints(), 1);
    assert_eq!(nodes[0].log().contains(SHORTENED), agent_requests_checkpoint);
    ensure!(
        sessions.iter().all(|session| session.text().contains("administrator command")),
        "an error is missing"
    );
    Ok(())
}

/// The agent does not run for longer than `ttl` during the shutdown.
fn stop_keeps_lease(cluster: &Cluster) -> Result<()> {
    let (nodes, _sessions) = start(cluster)?;
    let (_command, pid) = begin_blocked_switchover(&nodes[0])?;
    nodes[0].signal(&[Target::Agent], Signal::Stop)?;
    std::thread::sleep(std::time::Duration::from_secs(7));
    nodes[0].signal(&[Target::Agent], Signal::Continue)?;
    nodes[0].try_run(&["kill", "-CONT", &pid])?;
    check_handover(cluster, &nodes)
}

/// The shared memory may be damaged after a crash, so no checkpoint is written from it.
fn stop_with_crash(cluster: &Cluster) -> Result<()> {
    let (nodes, _sessions) = start(cluster)?;
    let (_command, pid) = begin_blocked_switchover(&nodes[0])?;
    kill_and_recover(cluster, &nodes, &pid)?;
    ensure!(
        nodes[0].postgres_log().contains("automatic recovery in progress"),
        "there was no crash recovery"
    );
    ensure!(!nodes[0].log().contains(SHORTENED), "the agent has completed the shutdown");
    Ok(())
}

/// Begins a switchover whose shutdown checkpoint waits for the returned WAL sender, while the postmaster is suspended.
fn block_checkpoint(primary: &Node) -> Result<(Job, String)> {
    let sender = primary.sql("SELECT pid FROM pg_stat_replication")?;
    let (command, pid) = begin_blocked_switchover(primary)?;
    primary.sh(&format!("kill -STOP {sender}; kill -CONT {pid}"))?;
    wait_until("the checkpoint begins", TIMEOUT, || {
        Ok(primary.postgres_log().contains("LOG:  shutting down"))
    })?;
    Ok((command, sender))
}

/// Crashes one process. The switchover may be refused after the recovery, so either member may lead.
fn kill_and_recover(cluster: &Cluster, nodes: &[Node; 2], pid: &str) -> Result<()> {
    nodes[0].sh(&format!("kill -KILL {pid}"))?;
    wait_until("the postmaster notices the crash", TIMEOUT, || {
        Ok(nodes[0].postgres_log().contains("by signal 9"))
    })?;
    ensure!(!nodes[0].log().contains("killing PostgreSQL;"), "the shutdown has stalled");
    wait_until("a primary has all rows", TIMEOUT, || {
        Ok(cluster.wait_healthy()?.sql("SELECT count(*) FROM t")? == "15001")
    })
}

fn stop_with_sender_crash(cluster: &Cluster) -> Result<()> {
    let (nodes, _sessions) = start(cluster)?;
    let (_command, sender) = block_checkpoint(&nodes[0])?;
    kill_and_recover(cluster, &nodes, &sender)
}

fn stop_with_agent_crash(cluster: &Cluster) -> Result<()> {
    let (nodes, _sessions) = start(cluster)?;
    let (_command, sender) = block_checkpoint(&nodes[0])?;
    nodes[0].signal(&[Target::Agent], Signal::Kill)?;
    nodes[0].wait_log("reattached to the running PostgreSQL")?;
    kill_and_recover(cluster, &nodes, &sender)
}
