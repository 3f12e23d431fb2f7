//! Cases for `failover_priority`, `retry_timeout` and the watchdog's settings.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;

use anyhow::{Result, ensure};
use rustix::fs::OFlags;
use serde_json::{Value, json};

use crate::cases::harness::{Case, Cluster, Signal, TIMEOUT, Target, wait_until};
use crate::network::CLIENT;

pub(crate) const CASES: &[Case] = &[
    Case::full("handover-priority", handover_priority),
    Case::full("shutdown-awaits-standby", shutdown_awaits_standby),
    Case::full("crash-fails-over", crash_fails_over),
    Case::full("failsafe-retry-timeout", retry_timeout),
    Case::full("watchdog-monitors-agent", watchdog_monitors_agent),
];

/// A leader that is stopped while its only standby is disconnected lets it reconnect, so that the failover loses no commit.
fn shutdown_awaits_standby(cluster: &Cluster) -> Result<()> {
    let [primary, standby] = cluster.start()?;
    cluster.wait_electable(&[&standby])?;
    // PostgreSQL starts no WAL receiver while replay is paused.
    standby.sql("SELECT pg_wal_replay_pause()")?;
    standby.wait_sql("SELECT pg_get_wal_replay_pause_state()", "paused")?;
    primary.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_replication")?;
    wait_until("the leader reports no standby", TIMEOUT, || {
        Ok(primary.get("/patroni")?.body["replication"].is_null())
    })?;
    primary.sql("CREATE TABLE t AS SELECT 42")?;
    primary.supervise(false)?;
    primary.signal(&[Target::Agent], Signal::Terminate)?;
    std::thread::sleep(std::time::Duration::from_secs(2));
    standby.sql("SELECT pg_wal_replay_resume()")?;
    standby.wait_ok("/primary")?;
    assert_eq!(standby.sql("TABLE t")?.trim(), "42");
    Ok(())
}

/// A synchronous primary restarts in place after a crash with little WAL to replay, and fails over after one with much.
fn crash_fails_over(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    let [primary, second, third] = cluster.start()?;
    let crash = |rows: u32| -> Result<()> {
        cluster.wait_electable(&[&second, &third])?;
        primary.sql("CHECKPOINT")?;
        primary.sql(&format!("INSERT INTO t SELECT repeat('x', 1000) FROM generate_series(1, {rows})"))?;
        let end = primary.sql("SELECT pg_current_wal_flush_lsn()")?;
        for standby in [&second, &third] {
            standby.wait_sql(&format!("SELECT pg_last_wal_replay_lsn() >= '{}'", end.trim()), "t")?;
        }
        primary.signal(&[Target::Postmaster], Signal::Kill)
    };
    primary.sql("CREATE TABLE t (filler text)")?;
    crash(1)?;
    wait_until("the primary runs again", TIMEOUT, || primary.sql("CHECKPOINT").map(|_| true))?;
    cluster.wait_healthy()?;
    assert_eq!(cluster.wait_primary()?, primary);
    crash(30_000)?;
    primary.wait_log("failing over to a synchronous standby")?;
    wait_until("a standby is promoted", TIMEOUT, || Ok(cluster.wait_primary()? != primary))?;
    cluster.wait_primary()?.wait_sql("SELECT count(*) FROM t", "30001")?;
    cluster.wait_healthy().map(drop)
}

/// Each clean shutdown hands over to the standby with the highest priority, and `history` tells that from a failover.
fn handover_priority(cluster: &Cluster) -> Result<()> {
    cluster.nodes::<3>()[2].configure(json!({"tags": {"failover_priority": 2}}));
    let [first, second, third] = cluster.start()?;
    cluster.wait_electable(&[&second, &third])?;
    first.stop()?;
    assert_eq!(cluster.wait_primary()?, third);
    first.configure(json!({"tags": {"failover_priority": 3}}));
    first.start()?;
    cluster.wait_healthy()?;
    cluster.wait_electable(&[&first, &second])?;
    third.stop()?;
    assert_eq!(cluster.wait_primary()?, first);
    first.sql("CREATE TABLE t AS SELECT 42")?;
    second.wait_sql("TABLE t", "42")?;
    first.crash()?;
    second.wait_ok("/primary")?;
    wait_until("history shows the causes", TIMEOUT, || {
        let shown: Value = serde_json::from_str(&second.cli(&["history", "-o", "json"])?.checked()?)?;
        Ok([0, 1, 2].map(|at| &shown["history"][at]["Cause"]) == ["switchover", "switchover", "failover"])
    })
}

/// A leader that has lost etcd and then its standby becomes a standby itself. Its lease would outlast the case's timeout.
fn retry_timeout(cluster: &Cluster) -> Result<()> {
    cluster.dcs(json!({"ttl": 100, "retry_timeout": 3}));
    let [primary, standby] = cluster.start()?;
    cluster.wait_electable(&[&standby])?;
    cluster.lab().signal(CLIENT, &[Target::Etcd], Signal::Stop)?;
    wait_until("failsafe mode begins", 90, || {
        Ok(primary.get("/patroni")?.body["failsafe_mode_is_active"] == true)
    })?;
    primary.sql("CREATE TABLE t AS SELECT 42")?;
    standby.crash()?;
    wait_until("the primary is in recovery", 60, || {
        Ok(primary.sql("SELECT pg_is_in_recovery()").is_ok_and(|answer| answer == "t"))
    })?;
    cluster.lab().signal(CLIENT, &[Target::Etcd], Signal::Continue)?;
    primary.wait_ok("/primary")?;
    assert_eq!(primary.sql("INSERT INTO t VALUES (1); SELECT count(*) FROM t")?.lines().last(), Some("2"));
    Ok(())
}

/// The testing driver's reset is postponed while the agent only cannot renew the lease, but not while the agent is frozen.
fn watchdog_monitors_agent(cluster: &Cluster) -> Result<()> {
    cluster.dcs(json!({"ttl": 15, "failsafe_mode": false}));
    let [node] = cluster.nodes();
    let path = node.home().join("watchdog");
    node.run(&["mkfifo", "watchdog"])?;
    let mut pipe =
        File::options().read(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed()).open(&path)?;
    node.configure(json!({"watchdog": {"mode": "required", "driver": "testing", "device": path}}));
    let mut read_until = |text: &str| {
        let mut written = Vec::new();
        wait_until(text, TIMEOUT, || {
            // The pipe reports an error when it is empty.
            let _ = pipe.read_to_end(&mut written);
            Ok(String::from_utf8_lossy(&written).contains(text))
        })?;
        anyhow::Ok(String::from_utf8(written)?)
    };
    let [node] = cluster.start()?;
    read_until("Ctimeout=10\n")?;
    cluster.lab().signal(CLIENT, &[Target::Etcd], Signal::Stop)?;
    let written = read_until("V")?;
    ensure!(written.contains("Ctimeout="), "the reset was not postponed: {written:?}");
    cluster.lab().signal(CLIENT, &[Target::Etcd], Signal::Continue)?;
    node.wait_ok("/primary")?;
    read_until("Ctimeout=10\n")?;
    node.signal(&[Target::Agent], Signal::Stop)?;
    let written = read_until("V")?;
    ensure!(!written.contains("Ctimeout="), "the reset was postponed: {written:?}");
    Ok(())
}
