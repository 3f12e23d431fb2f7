//! Cases for the synchronous modes.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cases::harness::{Case, Cluster, Node, wait_until};

pub(crate) const CASES: &[Case] = &[
    Case::full("strict-failover-serves-reads", strict_failover_serves_reads),
    Case::full("sync-standby-stops-replaying", sync_standby_stops_replaying),
    Case::full("last-quorum-standby", last_quorum_standby),
    Case::full("slow-crash-keeps-quorum", slow_crash_keeps_quorum),
];

const TIMEOUT_SECONDS: u64 = 60;

fn wait_sync_key(cluster: &Cluster, leader: &Node, standby: Option<&Node>) -> Result<()> {
    let expected = json!({"leader": leader.name(), "quorum": 0, "sync_standby": standby.map(Node::name)});
    wait_until(&format!("the sync key is {expected}"), TIMEOUT_SECONDS, || {
        let value = cluster.etcdctl(&["get", "--print-value-only", "/service/lab/sync"])?;
        Ok(serde_json::from_str::<Value>(&value)? == expected)
    })
}

/// The last member of a strict cluster admits clients, and acknowledges no commit until the crashed leader is back.
fn strict_failover_serves_reads(cluster: &Cluster) -> Result<()> {
    cluster.mode("on");
    let [old, new] = cluster.start()?;
    old.cli(&["edit-config", "--force", "--set", "synchronous_mode_strict=true"])?.checked()?;
    wait_until("the standby has the setting", TIMEOUT_SECONDS, || {
        Ok(new.get("/config")?.body["synchronous_mode_strict"] == true)
    })?;
    old.sql("CREATE TABLE t AS SELECT 42 AS n")?;
    wait_sync_key(cluster, &old, Some(&new))?;
    old.crash()?;

    new.wait_ok("/primary")?;
    assert_eq!(new.sql_in("host=192.0.2.2 dbname=postgres", &["TABLE t"])?, "42");
    wait_sync_key(cluster, &new, Some(&old))?;
    new.wait_log("commits are blocked by synchronous_mode_strict")?;
    let commit = new.spawn_sql("postgres", &["INSERT INTO t VALUES (43)"])?;
    new.wait_sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'", "1")?;

    old.start()?;
    commit.wait(TIMEOUT_SECONDS)?.checked()?;
    old.wait_sql("SELECT max(n) FROM t", "43")
}

/// With `remote_apply`, a synchronous standby that receives WAL without replaying it is replaced, also in maintenance mode.
fn sync_standby_stops_replaying(cluster: &Cluster) -> Result<()> {
    cluster.mode("on");
    cluster.dcs(json!({"maximum_lag_on_syncnode": 1_000_000}));
    cluster.parameters(json!({"synchronous_commit": "remote_apply"}));
    let [primary, mut stuck, mut other] = cluster.start()?;
    if other.is_ok("/sync") {
        std::mem::swap(&mut stuck, &mut other);
    }
    wait_sync_key(cluster, &primary, Some(&stuck))?;
    primary.cli(&["pause", "--wait"])?.checked()?;
    stuck.sql("SELECT pg_wal_replay_pause()")?;
    let load = primary.spawn_sql("postgres", &["CREATE TABLE t AS SELECT generate_series(1, 100000)"])?;
    load.wait(TIMEOUT_SECONDS)?.checked()?;
    assert_eq!(other.sql("SELECT count(*) FROM t")?, "100000");
    wait_sync_key(cluster, &primary, Some(&other))
}

/// The only standby in quorum mode is a quorum standby, and the `sync` key outlasts it.
fn last_quorum_standby(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    let [primary, standby] = cluster.start()?;
    standby.wait_ok("/quorum")?;
    standby.wait_ok("/sync")?;
    wait_until("the status shows the role", TIMEOUT_SECONDS, || {
        let status = standby.get("/patroni")?.body;
        Ok(status["quorum_standby"] == true && status["sync_standby"].is_null())
    })?;
    let list = primary.cli(&["list"])?.checked()?;
    ensure!(list.contains("Quorum Standby"), "{list}");
    standby.stop()?;
    wait_sync_key(cluster, &primary, None)
}

/// After a crash, the postmaster waits for a process that does not exit, as on failing storage. The WAL senders have already ended,
/// but the standbys must stay electable.
fn slow_crash_keeps_quorum(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    let [primary, second, third] = cluster.start()?;
    cluster.wait_electable(&[&second, &third])?;
    primary.sql("CREATE TABLE t AS SELECT 42")?;
    primary.sh("child() { pgrep -P $(head -1 data/postmaster.pid) -f \": $1\"; }
         kill -STOP $(child 'background writer'); kill -KILL $(child walwriter); sleep 3")?;
    primary.crash()?;
    assert_eq!(cluster.wait_primary()?.sql("TABLE t")?, "42");
    Ok(())
}
