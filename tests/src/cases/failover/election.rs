//! Cases for elections and primary health.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rustix::process::{Pid, getpriority_process};
use serde_json::json;

use crate::cases::harness::{Case, Cluster, Node, TIMEOUT, wait_until};
use crate::system::processes::{Signal, Target};

pub(crate) const CASES: &[Case] = &[
    Case::quick("frozen-without-quorum", frozen_without_quorum),
    Case::full("frozen-async", |cluster| frozen(cluster, "off")),
    Case::full("frozen-sync", |cluster| frozen(cluster, "on")),
    Case::full("frozen-quorum", |cluster| frozen(cluster, "quorum")),
    Case::full("short-stall", short_stall),
    Case::full("stalled-leader", stalled_leader),
    Case::full("frozen-without-standby", frozen_without_standby),
    Case::full("frozen-with-lagging-standby", frozen_with_lagging_standby),
    Case::full("frozen-without-rest", frozen_without_rest),
    Case::full("failover-remedy", failover_remedy),
    Case::full("replay-backlog", replay_backlog),
    Case::full("switchover-under-writes", switchover_under_writes),
];

const STARTED: &str = "SELECT pg_postmaster_start_time()";

/// A statement that writes this many megabytes of WAL and no data.
fn write_wal(megabytes: u32) -> String {
    format!(
        "SELECT count(pg_logical_emit_message(true, 'lab', repeat('x', 1000000))) FROM generate_series(1, {megabytes})"
    )
}

/// Waits until the leader has detected that PostgreSQL is frozen, and fails if it kills PostgreSQL.
fn expect_kept(leader: &Node) -> Result<()> {
    let killed = || leader.has_logged_event("primary_hangs");
    wait_until(
        "the leader decides",
        TIMEOUT,
        || Ok(killed() || leader.log().contains("keeping it running")),
    )?;
    ensure!(!killed(), "the primary was killed without a live successor");
    Ok(())
}

fn frozen(cluster: &Cluster, mode: &str) -> Result<()> {
    cluster.mode(mode);
    let [first, second, third] = cluster.start()?;
    first.sql("CREATE TABLE t AS SELECT 42")?;
    second.wait_sql("TABLE t", "42")?;
    first.freeze()?;
    let frozen = Instant::now();
    wait_until("a standby is promoted", TIMEOUT, || Ok(second.is_ok("/primary") || third.is_ok("/primary")))?;
    let promoted = if second.is_ok("/primary") { second } else { third };
    promoted.sql("INSERT INTO t VALUES (1)")?;
    println!("mode {mode}: first commit {:.1?} after the freeze", frozen.elapsed());
    assert_eq!(cluster.wait_healthy()?.sql("SELECT count(*) FROM t")?, "2");
    Ok(())
}

/// Neither the agent nor PostgreSQL runs for longer than the early failover delay, as on an overloaded host.
fn stalled_leader(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    cluster.dcs(json!({ "ttl": 10 }));
    let [primary, second, third] = cluster.start()?;
    cluster.wait_electable(&[&second, &third])?;
    let nice = |pid: Option<i32>| getpriority_process(pid.and_then(Pid::from_raw));
    assert_eq!(nice(primary.processes()?.postmaster)?, (nice(None)? + 10).min(19));
    // A new leader is not replaced early in any case.
    sleep(Duration::from_secs(11));
    let started = primary.sql(STARTED)?;
    primary.signal(&[Target::Agent], Signal::Stop)?;
    primary.freeze()?;
    sleep(Duration::from_secs(3));
    primary.thaw();
    assert_eq!(cluster.wait_healthy()?, primary);
    assert_eq!(primary.sql(STARTED)?, started);
    assert!(!second.has_logged_event("holder_is_silent") && !third.has_logged_event("holder_is_silent"));
    Ok(())
}

fn short_stall(cluster: &Cluster) -> Result<()> {
    let [primary, standby] = cluster.start()?;
    cluster.wait_electable(&[&standby])?;
    let started = primary.sql(STARTED)?;
    primary.freeze()?;
    sleep(Duration::from_secs(4));
    primary.thaw();
    assert_eq!(cluster.wait_healthy()?, primary);
    assert_eq!(primary.sql(STARTED)?, started);
    Ok(())
}

/// One of two standbys dies after the primary freezes. No failover is possible until that standby returns.
fn frozen_without_quorum(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    let [first, second, third] = cluster.start()?;
    cluster.wait_electable(&[&second, &third])?;
    third.wait_ok("/quorum")?;
    first.freeze()?;
    third.crash()?;
    expect_kept(&first)?;
    third.start()?;
    wait_until("a standby is promoted", TIMEOUT, || Ok(second.is_ok("/primary") || third.is_ok("/primary")))
}

fn frozen_without_standby(cluster: &Cluster) -> Result<()> {
    cluster.configure(json!({"primacy": {"health_age": "3s"}}));
    let [primary, dead, frozen] = cluster.start()?;
    cluster.wait_electable(&[&dead, &frozen])?;
    let started = primary.sql(STARTED)?;
    dead.crash()?;
    frozen.freeze()?;
    primary.freeze()?;
    expect_kept(&primary)?;
    primary.thaw();
    primary.wait_ok("/primary")?;
    assert_eq!(primary.sql(STARTED)?, started);
    Ok(())
}

fn frozen_with_lagging_standby(cluster: &Cluster) -> Result<()> {
    let [primary, standby] = cluster.start()?;
    cluster.wait_electable(&[&standby])?;
    standby.stop()?;
    primary.sql(&write_wal(20))?;
    let end: u64 = primary.sql("SELECT pg_current_wal_lsn() - '0/0'")?.parse()?;
    wait_until("the leader publishes its position", TIMEOUT, || {
        let heartbeat = cluster.etcdctl(&["get", "--print-value-only", "/service/lab/primacy/beat"])?;
        Ok(serde_json::from_str::<serde_json::Value>(&heartbeat)?["end"].as_u64() >= Some(end))
    })?;
    primary.freeze()?;
    standby.start()?;
    standby.wait_ok("/replica")?;
    expect_kept(&primary)?;
    standby.cli(&["failover", "--accept-loss"])?.checked()?;
    assert_eq!(cluster.wait_healthy()?, standby);
    Ok(())
}

/// The standby advertises a REST port on which it does not listen.
fn frozen_without_rest(cluster: &Cluster) -> Result<()> {
    let [_, standby] = cluster.nodes();
    standby.configure(json!({"restapi": {"connect_address": "192.0.2.2:8009"}}));
    let [primary, standby] = cluster.start()?;
    cluster.wait_electable(&[&standby])?;
    primary.freeze()?;
    standby.wait_ok("/primary")
}

fn failover_remedy(cluster: &Cluster) -> Result<()> {
    let [_, standby] = cluster.nodes();
    standby.configure(json!({"tags": {"nofailover": true}}));
    let [primary, standby] = cluster.start()?;
    primary.freeze()?;
    expect_kept(&primary)?;
    primary.crash()?;
    let refusal = standby.cli(&["failover", "--accept-loss"])?;
    ensure!(!refusal.success && refusal.text.contains("remove the tag"), "{}", refusal.text);
    standby.stop()?;
    standby.configure(json!({"tags": {"nofailover": false}}));
    standby.start()?;
    standby.wait_ok("/replica")?;
    standby.cli(&["failover", "--accept-loss"])?.checked()?;
    standby.wait_ok("/primary")
}

/// Both standbys have received all WAL. The one that would win the tie by name has not replayed it, so the
/// other must win.
fn replay_backlog(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    let [first, second, third] = cluster.start()?;
    cluster.wait_electable(&[&second, &third])?;
    second.sql("SELECT pg_wal_replay_pause()")?;
    first.sql(&write_wal(100))?;
    let end = first.sql("SELECT pg_current_wal_flush_lsn()")?;
    second.wait_sql(&format!("SELECT pg_last_wal_receive_lsn() >= '{end}'"), "t")?;
    third.wait_sql(&format!("SELECT pg_last_wal_replay_lsn() >= '{end}'"), "t")?;
    // The agents probe their servers once a second.
    sleep(Duration::from_secs(3));
    first.crash()?;
    assert_eq!(cluster.wait_primary()?, third);
    Ok(())
}

/// A switchover succeeds although the standby lags. A limit of one byte makes continuous writes exceed it on
/// any hardware.
fn switchover_under_writes(cluster: &Cluster) -> Result<()> {
    cluster.dcs(json!({"maximum_lag_on_failover": 1}));
    let [first, second] = cluster.start()?;
    cluster.wait_electable(&[&second])?;
    let writes = "DO $$ BEGIN FOR i IN 1..20000 LOOP PERFORM pg_logical_emit_message(true, 'lab', repeat('x', 100000)); \
                  COMMIT; END LOOP; END $$";
    let _writer = first.spawn_sql("postgres", &[writes])?;
    first.wait_sql("SELECT pg_current_wal_lsn() > '0/10000000'", "t")?;
    cluster.switchover(&first, &second)?;
    assert_eq!(cluster.wait_healthy()?, second);
    Ok(())
}
