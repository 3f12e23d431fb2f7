//! Cases for standbys whose replay waits for a query, so that PostgreSQL starts no new WAL receiver.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cases::harness::{Case, Cluster, Job, Node, TIMEOUT, wait_until};
use crate::network::Rule;

pub(crate) const CASES: &[Case] = &[
    Case::full("query-and-packet-loss", packet_loss),
    Case::full("query-and-reconnection", reconnection),
    Case::full("query-and-new-primary", new_primary),
];

/// The statement of a standby's transaction, the change on the primary that conflicts with it, and replay's wait event.
type Conflict = (&'static str, &'static [&'static str], &'static str);

const LOCK: Conflict = ("TABLE report", &["ALTER TABLE report ADD m int"], "relation");
const SNAPSHOT: Conflict =
    ("TABLE report", &["DELETE FROM report WHERE n = 2", "VACUUM report"], "RecoveryConflictSnapshot");
const PIN: Conflict = ("DECLARE c CURSOR FOR TABLE report; FETCH c", &["VACUUM FREEZE report"], "Buffer%");

fn start<const N: usize>(cluster: &Cluster) -> Result<[Node; N]> {
    cluster.mode("on");
    cluster.parameters(json!({"max_standby_streaming_delay": -1, "autovacuum": "off"}));
    cluster.start()
}

fn set(node: &Node, setting: &str) -> Result<()> {
    node.cli(&["edit-config", "--force", "--set", setting])?.checked().map(drop)
}

fn block_replay(primary: &Node, standby: &Node, (read, changes, event): Conflict) -> Result<Job> {
    let create = "DROP TABLE IF EXISTS report; CREATE TABLE report AS SELECT generate_series(1, 9) AS n";
    // Removing the aborted row conflicts with a pin, but with no snapshot.
    primary.sql_in("postgres", &[create, "BEGIN; INSERT INTO report VALUES (0); ROLLBACK"])?;
    commit(primary)?;
    let end = primary.sql("SELECT pg_current_wal_flush_lsn()")?;
    standby.wait_sql(&format!("SELECT pg_last_wal_replay_lsn() >= '{end}'"), "t")?;
    let report = standby
        .spawn_sql("postgres", &["BEGIN ISOLATION LEVEL REPEATABLE READ", read, "SELECT pg_sleep(900)"])?;
    standby.wait_sql("SELECT count(*) FROM pg_stat_activity WHERE query = 'SELECT pg_sleep(900)'", "1")?;
    primary.sql_in("postgres", changes)?;
    commit(primary)?;
    let waits =
        format!("SELECT wait_event LIKE '{event}' FROM pg_stat_activity WHERE backend_type = 'startup'");
    standby.wait_sql(&waits, "t").map(|()| report)
}

fn commit(primary: &Node) -> Result<()> {
    primary.spawn_sql("postgres", &["CREATE TABLE t (); DROP TABLE t"])?.wait(15)?.checked().map(drop)
}

fn cut_stream(cluster: &Cluster, standby: &Node) -> Result<()> {
    let cut = Rule::isolate(standby.host).into_iter().map(|rule| Rule { ports: vec![5432], ..rule });
    cluster.lab().set_rules(cut.collect()).map(drop)
}

fn end_streams(primary: &Node) -> Result<()> {
    primary.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_replication").map(drop)
}

/// Commits continue without the standby, which keeps its stream. Its query also outlasts the end of that stream.
fn packet_loss(cluster: &Cluster) -> Result<()> {
    let [primary, standby] = start(cluster)?;
    standby.wait_ok("/sync")?;
    let mut report = block_replay(&primary, &standby, LOCK)?;
    cut_stream(cluster, &standby)?;
    commit(&primary)?;
    sleep(Duration::from_secs(3));
    cluster.lab().set_rules(Vec::new())?;
    primary.wait_sql("SELECT sync_state FROM pg_stat_replication", "sync")?;
    commit(&primary)?;

    end_streams(&primary)?;
    commit(&primary)?;
    standby.wait_log("replay waits for a query")?;
    ensure!(report.is_running(), "a query was ended although no commit waited: {}", report.text());
    standby.wait_sql("SHOW wal_receiver_timeout", "5s")
}

/// In strict mode, each kind of conflict costs only the session that causes it.
fn reconnection(cluster: &Cluster) -> Result<()> {
    let [primary, standby] = start(cluster)?;
    standby.wait_ok("/sync")?;
    set(&primary, "synchronous_mode_strict=true")?;
    let mut other = standby.spawn_sql("postgres", &["BEGIN", "\\! sleep 900"])?;
    for conflict in [LOCK, SNAPSHOT, PIN] {
        let report = block_replay(&primary, &standby, conflict)?;
        if conflict == PIN {
            primary.cli(&["restart", "--force", &primary.name()])?.checked()?;
            primary.wait_ok("/primary")?;
        } else if conflict == SNAPSHOT {
            cut_stream(cluster, &standby)?;
            sleep(Duration::from_secs(30));
            cluster.lab().set_rules(Vec::new())?;
        } else {
            end_streams(&primary)?;
        }
        commit(&primary)?;
        ensure!(!report.wait(TIMEOUT)?.success);
    }
    let log = standby.log();
    ensure!(other.is_running() && log.matches("terminated a session").count() == 3, "{log}");
    ensure!(log.contains("pg_sleep(900)"), "the log does not name the query");
    Ok(())
}

/// A blocked standby takes over in a switchover. After a failover, both survivors are blocked, and commits need both.
fn new_primary(cluster: &Cluster) -> Result<()> {
    let [first, second, third] = start(cluster)?;
    set(&first, "synchronous_mode_strict=true")?;
    wait_until("there is a synchronous standby", TIMEOUT, || {
        Ok(second.is_ok("/sync") || third.is_ok("/sync"))
    })?;
    let (second, third) = if second.is_ok("/sync") { (second, third) } else { (third, second) };
    let _report = block_replay(&first, &second, SNAPSHOT)?;
    cluster.switchover(&first, &second)?;
    cluster.wait_healthy()?;
    second.sql("CREATE TABLE other ()")?;
    first.wait_sql("SELECT count(*) FROM other", "0")?;
    let _other = first.spawn_sql("postgres", &["BEGIN", "TABLE other", "SELECT pg_sleep(900)"])?;
    let _report = block_replay(&second, &third, LOCK)?;
    second.sql("DROP TABLE other")?;
    second.crash()?;
    commit(&cluster.wait_primary()?)
}
