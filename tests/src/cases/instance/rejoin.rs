//! Cases for rewinds, clones and replication slots.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cases::harness::{Case, Cluster, Node, TIMEOUT, wait_until};
use crate::host::volume::Volume;

pub(crate) const CASES: &[Case] = &[
    Case::full("wal_reserved_before_promotion", wal_reserved_before_promotion),
    Case::full("idle_slot_xmin", idle_slot_xmin),
    Case::full("slot_space_bound", slot_space_bound),
    Case::full("rewind_other_database", rewind_other_database),
    Case::full("rewind_without_sql", rewind_without_sql),
    Case::full("rewind_saves_commits", rewind_saves_commits),
    Case::full("rewind_saves_unacknowledged_wal", rewind_saves_unacknowledged_wal),
    Case::full("rewind_on_full_volume", rewind_on_full_volume),
    Case::full("abandoned_rewind", abandoned_rewind),
    Case::full("reclone_half_full", reclone_half_full),
    Case::full("reclone_keeps_unique_data", reclone_keeps_unique_data),
    Case::full("volume_fills_quickly", volume_fills_quickly),
];

/// Configures 1 MB WAL segments that only replication slots retain.
fn small_wal(cluster: &Cluster) {
    cluster.configure(json!({ "bootstrap": { "initdb": [{ "wal-segsize": "1" }] } }));
    cluster.parameters(json!({ "wal_keep_size": "0", "wal_recycle": "off" }));
}

fn write_segments(node: &Node, count: u32) -> Result<()> {
    let switch = "SELECT pg_logical_emit_message(false, 'x', 'x'), pg_switch_wal()";
    node.sql(&format!("{switch} FROM generate_series(1, {count})")).map(drop)
}

fn catch_up(standby: &Node, primary: &Node) -> Result<()> {
    let end = primary.sql("SELECT pg_current_wal_flush_lsn()")?;
    standby.wait_sql(&format!("SELECT pg_last_wal_replay_lsn() >= '{end}'"), "t")
}

/// Commits a transaction that the successor does not receive.
fn diverge(primary: &Node, successor: &Node) -> Result<()> {
    catch_up(successor, primary)?;
    let sender =
        format!("SELECT pid FROM pg_stat_replication WHERE application_name = '{}'", successor.name());
    primary.sh(&format!("kill -STOP {}", primary.sql(&sender)?))?;
    primary.sql("CREATE TABLE lost ()").map(drop)
}

/// Returns a crashed, diverged primary and its successor.
fn failed_over(cluster: &Cluster) -> Result<[Node; 2]> {
    small_wal(cluster);
    let [a, b] = cluster.start()?;
    diverge(&a, &b)?;
    a.crash()?;
    b.wait_ok("/primary")?;
    Ok([a, b])
}

fn has_aside(node: &Node) -> Result<bool> {
    Ok(node.sh("ls")?.contains("data.aside-"))
}

fn was_recloned(node: &Node) -> bool {
    node.log().contains("moved the data directory aside")
}

/// Checks that `pg_waldump` finds the reported commit in the WAL that the report names.
fn check_saved_wal(node: &Node) -> Result<()> {
    let report: Value = serde_json::from_str(&node.sh("cat $(ls data.losses/*.json | head -n 1)")?)?;
    let dump = node.sh(&format!(
        "pg_waldump --path {} --timeline {} --start {} --end {}",
        report["saved_wal"]["path"], report["fork"]["timeline"], report["fork"]["lsn"], report["end"]["lsn"]
    ))?;
    let transaction = format!(" {}, lsn", report["listed"][0]["xid"]);
    ensure!(dump.lines().any(|line| line.contains(&transaction) && line.contains("COMMIT")), "{dump}");
    let history = node.cli(&["history"])?.checked()?;
    ensure!(history.contains("data.losses/"), "{history}");
    Ok(())
}

/// In asynchronous mode, the commit can still be read after the rewind, from its WAL and from a copy of the data directory.
fn rewind_saves_commits(cluster: &Cluster) -> Result<()> {
    cluster.dcs(json!({ "synchronous_mode": false }));
    let [a, _] = failed_over(cluster)?;
    a.start()?;
    cluster.wait_healthy()?;
    ensure!(!was_recloned(&a), "it was re-cloned");
    check_saved_wal(&a)?;
    let answer = a.sh("cd data.aside-*[0-9]; rm -f standby.signal postmaster.pid; \
         echo 'SELECT count(*) AS found FROM lost' | postgres --single -D . postgres")?;
    ensure!(answer.contains("found = \"0\""), "{answer}");
    Ok(())
}

/// After an automatic failover in quorum mode, no copy of the data directory delays the rewind.
fn rewind_saves_unacknowledged_wal(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    let [a, b] = cluster.start()?;
    cluster.wait_electable(&[&b])?;
    a.sh("kill -STOP $(psql -XAtc 'SELECT pid FROM pg_stat_replication')")?;
    let _commit = a.spawn_sql("postgres", &["CREATE TABLE lost ()"])?;
    a.wait_sql("SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep'", "t")?;
    a.crash()?;
    b.wait_ok("/primary")?;
    a.start()?;
    cluster.wait_healthy()?;
    ensure!(!has_aside(&a)?, "the data directory was copied");
    check_saved_wal(&a)
}

/// Without space for a copy of the data directory, the member saves the WAL and rejoins.
fn rewind_on_full_volume(cluster: &Cluster) -> Result<()> {
    cluster.dcs(json!({ "synchronous_mode": false }));
    let [a, _] = failed_over(cluster)?;
    let _volume = small_volume(cluster, &a)?;
    leave_free(&a, 40)?;
    a.start()?;
    cluster.wait_healthy()?;
    ensure!(!has_aside(&a)? && a.log().contains("rewinding without a copy"), "the data directory was copied");
    check_saved_wal(&a)
}

/// Moves a stopped node onto a volume with 256 MB of free space.
fn small_volume(cluster: &Cluster, node: &Node) -> Result<Volume> {
    let volume = Volume::mount(&cluster.lab().name, node.host)?;
    node.crash()?;
    Ok(volume)
}

fn leave_free(node: &Node, megabytes: u32) -> Result<()> {
    node.sh(&format!("fallocate -l $(( $(df -m --output=avail . | tail -1) - {megabytes} ))M ballast"))
        .map(drop)
}

/// The new leader retains the WAL needed by a standby that was down and by a former primary that has recycled
/// its own.
fn wal_reserved_before_promotion(cluster: &Cluster) -> Result<()> {
    small_wal(cluster);
    let [a, b, c] = cluster.start()?;
    b.wait_sql("SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots", "h1 h3")?;
    c.stop()?;
    write_segments(&a, 6)?;
    a.sql("CHECKPOINT")?;
    write_segments(&a, 6)?;
    diverge(&a, &b)?;
    a.sql("CHECKPOINT")?;
    b.sql("CHECKPOINT")?;
    a.crash()?;
    b.wait_ok("/primary")?;
    b.sql("CHECKPOINT")?;
    for node in [&a, &c] {
        node.start()?;
        catch_up(node, &b)?;
        ensure!(!was_recloned(node), "{node:?} was re-cloned");
    }
    b.sql("CHECKPOINT")?;
    catch_up(&c, &b)?;
    c.sql("CHECKPOINT")?;
    c.wait_sql(
        "SELECT slot_name, CASE slot_name WHEN 'h2' THEN restart_lsn = redo_lsn ELSE restart_lsn >= redo_lsn END \
         FROM pg_replication_slots, pg_control_checkpoint() ORDER BY 1",
        "h1|t\nh2|t",
    )
}

/// An inactive replication slot has its `xmin` cleared but still retains WAL, both on a former primary and on
/// the leader.
fn idle_slot_xmin(cluster: &Cluster) -> Result<()> {
    const STATE: &str = "SELECT xmin IS NOT NULL, restart_lsn IS NOT NULL FROM pg_replication_slots";
    cluster.dcs(json!({ "slots": { "h1": { "type": "physical" }, "h2": { "type": "physical" } } }));
    cluster.parameters(json!({ "hot_standby_feedback": "on", "wal_receiver_status_interval": "1s" }));
    let [a, b] = cluster.start()?;
    a.wait_sql(STATE, "t|t")?;
    cluster.switchover(&a, &b)?;
    a.wait_sql(STATE, "f|t")?;
    b.wait_sql(STATE, "t|t")?;
    a.crash()?;
    b.wait_sql(STATE, "f|t")
}

/// The slot of a stalled member is advanced or dropped when disk space runs low. A user's slot is left alone.
fn slot_space_bound(cluster: &Cluster) -> Result<()> {
    small_wal(cluster);
    let [a] = cluster.nodes();
    let _volume = small_volume(cluster, &a)?;
    let [a, b] = cluster.start()?;
    a.sql("SELECT pg_create_physical_replication_slot('mine', true)")?;
    b.stop()?;
    // Keeps the member's slot active without advancing it.
    let _receiver = a.spawn(&["sh", "-c", "mkdir wal; echo $$ > pid; exec pg_receivewal -n -D wal -S h2"])?;
    a.wait_sql("SELECT active FROM pg_replication_slots WHERE slot_name = 'h2'", "t")?;
    a.sh("kill -STOP $(cat pid)")?;
    write_segments(&a, 140)?;
    a.sql("CHECKPOINT")?;
    let lag =
        "SELECT slot_name, pg_current_wal_lsn() - restart_lsn > 1e8 FROM pg_replication_slots ORDER BY 1";
    a.wait_sql(lag, "h2|f\nmine|t")
}

fn rewind_other_database(cluster: &Cluster) -> Result<()> {
    let [a, b] = failed_over(cluster)?;
    b.sql_in("template1", &["ALTER DATABASE postgres ALLOW_CONNECTIONS false"])?;
    a.start()?;
    cluster.wait_healthy()?;
    ensure!(!was_recloned(&a), "it was re-cloned");
    Ok(())
}

/// A lock that blocks `pg_rewind` in every database ends in a re-clone.
fn rewind_without_sql(cluster: &Cluster) -> Result<()> {
    let [a, b] = failed_over(cluster)?;
    let lock = b.spawn_sql("postgres", &["BEGIN", "LOCK pg_tablespace", "SELECT pg_sleep(600)"])?;
    a.start()?;
    a.wait_log("re-cloning instead")?;
    drop(lock);
    b.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_get_activity(NULL) WHERE wait_event = 'PgSleep'")?;
    cluster.wait_healthy()?;
    ensure!(was_recloned(&a), "the diverged data directory is gone");
    Ok(())
}

/// A standby runs crash recovery for a rewind that never starts. The former primary then becomes leader
/// again, with different WAL at the positions that the recovery wrote, so the standby must be re-cloned.
fn abandoned_rewind(cluster: &Cluster) -> Result<()> {
    small_wal(cluster);
    cluster.parameters(json!({ "archive_mode": "on", "archive_command": "true" }));
    let [a, b, c] = cluster.start()?;
    diverge(&a, &b)?;
    catch_up(&c, &a)?;
    c.crash()?;
    a.sql("CREATE TABLE t AS SELECT generate_series(1, 100)")?;
    a.crash()?;
    b.wait_ok("/primary")?;
    // Make writing the rewind marker fail, so that pg_rewind never starts.
    c.sh("mkdir data.primacy-new")?;
    c.start()?;
    c.wait_log("record the start of the rewind")?;
    c.crash()?;
    ensure!(
        !c.sh("ls data/pg_wal/archive_status")?.contains(".ready"),
        "local WAL is queued for the archive"
    );
    c.sh("rmdir data.primacy-new")?;
    b.crash()?;
    a.start()?;
    wait_until("the former primary is the leader again", TIMEOUT, || {
        a.cli(&["failover", "--candidate", "h1", "--accept-loss", "--force"])?;
        Ok(a.is_ok("/primary"))
    })?;
    c.start()?;
    c.wait_sql("SELECT count(*) FROM t", "100")?;
    ensure!(was_recloned(&c), "it follows with WAL that is not the leader's");
    Ok(())
}

fn reclone_half_full(cluster: &Cluster) -> Result<()> {
    small_wal(cluster);
    let [_, b] = cluster.nodes();
    let _volume = small_volume(cluster, &b)?;
    let [a, b] = cluster.start()?;
    a.sql_in("postgres", &["CREATE TABLE t AS SELECT repeat('x', 1000) FROM generate_series(1, 50000)"])?;
    catch_up(&b, &a)?;
    leave_free(&b, 50)?;
    ensure!(b.rest("POST", "/reinitialize", json!({ "delete_old_data": true }))?.code == 200);
    a.sql("INSERT INTO t VALUES ('y')")?;
    b.wait_log("moved the data directory aside")?;
    b.wait_sql("SELECT count(*) FROM t", "50001")?;
    b.wait_log("deleting a data directory that was set aside")
}

fn reclone_keeps_unique_data(cluster: &Cluster) -> Result<()> {
    cluster.dcs(json!({ "postgresql": { "use_pg_rewind": false } }));
    let [a, _] = failed_over(cluster)?;
    a.configure(json!({ "primacy": { "aside": { "delete_for_space": "redundant" } } }));
    let _volume = small_volume(cluster, &a)?;
    leave_free(&a, 10)?;
    a.start()?;
    a.wait_log("may have transactions that the leader lacks")?;
    a.sh("rm ballast")?;
    cluster.wait_healthy()?;
    ensure!(has_aside(&a)?, "the only copy of a transaction is gone");
    Ok(())
}

/// A primary that writes about 10 MB of WAL per second switches over before its disk is full.
fn volume_fills_quickly(cluster: &Cluster) -> Result<()> {
    small_wal(cluster);
    let [a] = cluster.nodes();
    let _volume = small_volume(cluster, &a)?;
    let [a, b] = cluster.start()?;
    a.sql("SELECT pg_create_physical_replication_slot('mine', true)")?;
    let load = "SELECT pg_logical_emit_message(false, 'x', 'x'), pg_switch_wal(), pg_sleep(0.1) FROM generate_series(1, 999)";
    let _load = a.spawn_sql("postgres", &[load])?;
    let has_panicked = || Ok::<_, anyhow::Error>(a.sh("cat data.run/postgres.log")?.contains("PANIC"));
    wait_until("a switchover", TIMEOUT, || Ok(b.is_ok("/primary") || has_panicked()?))?;
    ensure!(!has_panicked()?, "the primary ran out of space first");
    Ok(())
}
