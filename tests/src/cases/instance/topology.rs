//! Cascading replication, standbys that only restore from the archive, and delayed standbys.

mod standby_sources;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cases::harness::{Case, Cluster, Node, TIMEOUT, Tool, wait_until};

pub(crate) const CASES: &[Case] = &[
    Case::full("cascade-fallback", cascade_falls_back_and_returns),
    Case::full("cascade-promotion", cascaded_standby_is_promoted),
    Case::full("cascade-missing-wal", wal_missing_on_the_upstream),
    Case::full("cascade-synchronous", cascaded_standby_does_not_acknowledge),
    Case::full("cascade-bad-tags", bad_tags_mean_the_leader),
    Case::full("nostream", nostream_restores_from_the_archive),
    Case::full("delayed-standby", delay_survives_restart_and_divergence),
    Case::full("standby-backup-archive", standby_sources::backup_becomes_consistent_through_the_archive),
    Case::full("standby-backup-streaming", standby_sources::backup_becomes_consistent_by_streaming),
    Case::full("standby-silent-host", standby_sources::silent_upstream_host_is_skipped),
];

fn retag(node: &Node, tags: &Value) -> Result<()> {
    node.configure(json!({ "tags": tags }));
    ensure!(node.rest("POST", "/reload", Value::Null)?.code == 202, "the reload was refused");
    Ok(())
}

/// Waits until PostgreSQL on `node` streams from `upstream`.
fn wait_upstream(node: &Node, upstream: &Node) -> Result<()> {
    let query = "SELECT sender_host FROM pg_stat_wal_receiver WHERE status = 'streaming'";
    node.wait_sql(query, &upstream.host.address().to_string())
}

/// Creates a table on `primary`, and waits until `standby` has it.
fn replicate(primary: &Node, standby: &Node, table: &str) -> Result<()> {
    primary.sql(&format!("CREATE TABLE {table} ()"))?;
    primary.sql("SELECT pg_switch_wal()")?;
    standby.wait_sql(&format!("SELECT to_regclass('{table}')"), table)
}

/// Starts a cluster in which the third node streams through the second, which has these tags.
fn start_cascade(cluster: &Cluster, tags: &Value) -> Result<[Node; 3]> {
    let [_, middle, last] = cluster.nodes();
    middle.configure(json!({ "tags": tags }));
    last.configure(json!({"tags": {"replicatefrom": middle.name()}}));
    let nodes = cluster.start()?;
    wait_upstream(&last, &middle)?;
    Ok(nodes)
}

fn assert_marked(node: &Node) {
    assert!(node.is_marked(), "{node:?} was re-cloned or rewound");
}

fn cascade_falls_back_and_returns(cluster: &Cluster) -> Result<()> {
    let [primary, middle, last] = start_cascade(cluster, &json!({}))?;
    last.mark()?;
    wait_until("the list shows the cascade", TIMEOUT, || {
        Ok(primary.cli(&["topology"])?.checked()?.contains(&format!("|   + {} ", last.name())))
    })?;
    middle.crash()?;
    wait_upstream(&last, &primary)?;
    replicate(&primary, &last, "directly")?;
    middle.start()?;
    wait_upstream(&last, &middle)?;
    replicate(&primary, &last, "cascaded")?;
    cluster.switchover(&primary, &middle)?;
    cluster.wait_healthy()?;
    cluster.switchover(&middle, &primary)?;
    cluster.wait_healthy()?;
    wait_upstream(&last, &middle)?;
    replicate(&primary, &last, "switched")?;
    retag(&last, &json!({"replicatefrom": null}))?;
    wait_upstream(&last, &primary)?;
    assert_marked(&last);
    Ok(())
}

fn cascaded_standby_is_promoted(cluster: &Cluster) -> Result<()> {
    let [primary, middle] = cluster.nodes();
    middle.configure(json!({"tags": {"nofailover": true, "clonefrom": "true"}}));
    cluster.start::<2>()?;
    middle.mark()?;
    // This member never connects to the leader, which lists it from its reports alone.
    let [.., last] = cluster.nodes::<3>();
    last.configure(json!({"tags": {"replicatefrom": middle.name()}}));
    last.start()?;
    wait_upstream(&last, &middle)?;
    ensure!(last.data().join("global/mark-h2").exists(), "the member was not cloned from {middle:?}");
    cluster.wait_electable(&[&last])?;
    cluster.switchover(&primary, &last)?;
    cluster.wait_healthy()?;
    cluster.switchover(&last, &primary)?;
    cluster.wait_healthy()?;
    wait_upstream(&last, &middle)?;
    replicate(&primary, &last, "kept")?;
    wait_until("the leader has published the switch", TIMEOUT, || Ok(last.is_ok("/replica?lag=1kB")))?;
    primary.crash()?;
    last.wait_ok("/primary")?;
    assert_eq!(last.sql("SELECT to_regclass('kept')")?, "kept");
    wait_upstream(&middle, &last)
}

fn wal_missing_on_the_upstream(cluster: &Cluster) -> Result<()> {
    let [_, middle] = cluster.nodes();
    middle
        .configure(json!({"postgresql": {"parameters": {"wal_keep_size": 0, "max_slot_wal_keep_size": 0}}}));
    let [primary, middle, last] = start_cascade(cluster, &json!({}))?;
    last.mark()?;
    let needed = primary.sql("SELECT pg_walfile_name(pg_current_wal_lsn())")?;
    last.stop()?;
    let mut round = 0;
    wait_until("the upstream has removed the WAL", TIMEOUT, || {
        round += 1;
        replicate(&primary, &middle, &format!("t{round}"))?;
        primary.sql("CHECKPOINT")?;
        middle.sql("CHECKPOINT")?;
        Ok(!middle.data().join("pg_wal").join(&needed).exists())
    })?;
    last.start()?;
    last.wait_log("streaming from the leader")?;
    replicate(&primary, &last, "caught_up")?;
    wait_upstream(&last, &middle)?;
    assert_marked(&last);
    Ok(())
}

fn cascaded_standby_does_not_acknowledge(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    let [primary, middle, last] = start_cascade(cluster, &json!({}))?;
    let is_awaited = format!("SELECT current_setting('synchronous_standby_names') LIKE '%{}%'", last.name());
    primary.wait_sql(&is_awaited, "f")?;
    let refusal =
        primary.rest("POST", "/switchover", json!({"leader": primary.name(), "candidate": last.name()}))?;
    ensure!(refusal.text.contains("is not streaming from the primary"), "{}", refusal.text);
    // The member takes the place of its upstream, and leaves again when that is back.
    middle.crash()?;
    last.wait_ok("/quorum")?;
    replicate(&primary, &last, "acknowledged")?;
    middle.start()?;
    wait_upstream(&last, &middle)?;
    assert_eq!(primary.sql(&is_awaited)?, "f");
    cluster.wait_electable(&[&middle])?;
    primary.crash()?;
    middle.wait_ok("/primary")?;
    replicate(&middle, &last, "promoted")
}

fn bad_tags_mean_the_leader(cluster: &Cluster) -> Result<()> {
    let [primary, middle, last] = start_cascade(cluster, &json!({}))?;
    last.mark()?;
    retag(&middle, &json!({"replicatefrom": last.name()}))?;
    for node in [&middle, &last] {
        node.wait_log("the replicatefrom tags form a cycle")?;
        wait_upstream(node, &primary)?;
    }
    retag(&last, &json!({"replicatefrom": "h9"}))?;
    wait_upstream(&middle, &last)?;
    wait_until("the list shows the error", TIMEOUT, || {
        Ok(primary.cli(&["list"])?.checked()?.contains("no member named h9 is running"))
    })?;
    retag(&last, &json!({"replicatefrom": null, "nostream": true}))?;
    last.wait_log("tags.nostream needs a restore_command")?;
    replicate(&primary, &middle, "streamed")?;
    assert_marked(&last);
    Ok(())
}

fn nostream_restores_from_the_archive(cluster: &Cluster) -> Result<()> {
    let archive = cluster.archive(Tool::Cp)?;
    let cleanup = "touch ../cleaned-%r";
    let recovery = json!({"restore_command": archive.restore_command(), "archive_cleanup_command": cleanup,
        "recovery_end_command": "touch ../promoted"});
    cluster.configure(json!({"postgresql": {"recovery_conf": recovery}}));
    let [primary, standby, archived] = cluster.start()?;
    archived.mark()?;
    retag(&archived, &json!({"nostream": true}))?;
    archived.wait_sql("SHOW primary_conninfo", "")?;
    replicate(&primary, &archived, "restored")?;
    assert_eq!(archived.get("/replica")?.body["replication_state"], "in archive recovery");
    cluster.switchover(&primary, &standby)?;
    standby.sh("test -e promoted")?;
    replicate(&standby, &archived, "next_timeline")?;
    archived.sql("CHECKPOINT")?;
    wait_until("archive_cleanup_command has run", TIMEOUT, || archived.sh("ls cleaned-*").map(|_| true))?;
    retag(&primary, &json!({"replicatefrom": archived.name()}))?;
    wait_until("the standby streams from the member that restores", TIMEOUT, || {
        standby.sql("SELECT pg_switch_wal()")?;
        Ok(archived.sql("SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'")? == "1")
    })?;
    replicate(&standby, &primary, "behind_the_archive")?;
    assert_eq!(archived.sql("SELECT count(*) FROM pg_stat_wal_receiver")?, "0");
    assert_marked(&archived);
    Ok(())
}

fn delay_survives_restart_and_divergence(cluster: &Cluster) -> Result<()> {
    let [primary, standby] = cluster.start()?;
    primary.sql("CREATE TABLE dropped ()")?;
    let [.., delayed] = cluster.nodes::<3>();
    delayed.configure(json!({"postgresql": {"recovery_conf": {"recovery_min_apply_delay": "1h"}}}));
    delayed.start()?;
    wait_upstream(&delayed, &primary)?;
    cluster.wait_electable(&[&standby])?;
    delayed.mark()?;
    primary.sql("DROP TABLE dropped")?;
    standby.wait_sql("SELECT to_regclass('dropped')", "")?;
    // Only the delayed standby gets this commit, so it has diverged after the failover.
    standby.stop()?;
    primary.sql("CREATE TABLE lost ()")?;
    let end = primary.sql("SELECT pg_current_wal_flush_lsn()")?;
    delayed.wait_sql(&format!("SELECT pg_last_wal_receive_lsn() >= '{end}'"), "t")?;
    delayed.crash()?;
    primary.crash()?;
    standby.start()?;
    standby.wait_ok("/primary")?;
    delayed.start()?;
    delayed.wait_log("the replay delay is preserved")?;
    wait_until("the standby follows the new leader", TIMEOUT, || {
        Ok(delayed.get("/patroni")?.body["upstream"]["awaits_replay"] == true)
    })?;
    assert_eq!(delayed.sql("SELECT to_regclass('dropped')")?, "dropped");
    delayed.configure(json!({"postgresql": {"recovery_conf": {"recovery_min_apply_delay": 0}}}));
    retag(&delayed, &json!({}))?;
    replicate(&standby, &delayed, "caught_up")?;
    assert_eq!(delayed.sql("SELECT to_regclass('dropped') IS NULL AND to_regclass('lost') IS NULL")?, "t");
    assert_marked(&delayed);
    Ok(())
}
