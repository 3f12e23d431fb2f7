//! Cases for SQL activity that must not block a role change.

use anyhow::Result;
use serde_json::json;

use crate::cases::harness::{Case, Cluster, Node, wait_until};

pub(crate) const CASES: &[Case] = &[
    Case::full("crash-under-catalog-lock", crash_under_catalog_lock),
    Case::full("subtransaction-overflow", subtransaction_overflow),
    Case::full("hot-standby-off", hot_standby_off),
    Case::full("session-defaults", session_defaults),
    Case::full("prepared-locks", prepared_locks),
    Case::full("superuser-nologin", superuser_nologin),
    Case::full("accept-loss-without-sql", accept_loss_without_sql),
    Case::full("restore-command-hangs", restore_command_hangs),
    Case::full("restore-command-missing", restore_command_missing),
];

const SLEEP: &str = "SELECT pg_sleep(3600)";

fn start_in_strict_mode<const N: usize>(cluster: &Cluster) -> Result<[Node; N]> {
    cluster.mode("quorum");
    cluster.dcs(json!({"synchronous_mode_strict": true}));
    // In strict mode, the first node does not report itself as primary until it has a standby.
    let nodes: [Node; N] = cluster.nodes();
    nodes[0].start()?;
    nodes[0].wait_sql("SELECT 1", "1")?;
    nodes[1..].iter().try_for_each(Node::start)?;
    cluster.wait_healthy()?;
    nodes[0].sql("CREATE TABLE t AS SELECT 42")?;
    let standbys = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'";
    nodes[0].wait_sql(standbys, &(N - 1).to_string())?;
    Ok(nodes)
}

/// Asserts that the cluster becomes healthy, still has the first row and can commit another.
fn assert_writable(cluster: &Cluster) -> Result<()> {
    assert_eq!(cluster.wait_healthy()?.sql("INSERT INTO t SELECT * FROM t LIMIT 1 RETURNING *")?, "42");
    Ok(())
}

/// After all nodes crash, each replays a catalog lock that blocks logins until a promotion. A node must be
/// promoted anyway.
fn crash_under_catalog_lock(cluster: &Cluster) -> Result<()> {
    let nodes: [Node; 3] = start_in_strict_mode(cluster)?;
    let _lock = nodes[0].spawn_sql("postgres", &["BEGIN", "REINDEX TABLE pg_authid", "CHECKPOINT", SLEEP])?;
    for standby in &nodes[1..] {
        wait_until("logins block", 60, || {
            Ok(standby.sql_in("dbname=postgres connect_timeout=2", &["SELECT"]).is_err())
        })?;
    }
    nodes.iter().try_for_each(Node::crash)?;
    nodes.iter().try_for_each(Node::start)?;
    assert_writable(cluster)
}

/// After a subtransaction overflow, no node accepts connections until a primary writes a snapshot. A node
/// must be promoted anyway.
fn subtransaction_overflow(cluster: &Cluster) -> Result<()> {
    let nodes: [Node; 2] = cluster.start()?;
    let [primary, standby] = &nodes;
    primary.sql("CREATE TABLE t AS SELECT 42")?;
    let inserts = "DO $$ BEGIN FOR i IN 1..100 LOOP \
                   BEGIN INSERT INTO t VALUES (i); EXCEPTION WHEN others THEN END; END LOOP; END $$";
    let _open = primary.spawn_sql("postgres", &["BEGIN", inserts, "CHECKPOINT", SLEEP])?;
    primary.wait_sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", "1")?;
    let lsn = primary.sql("SELECT pg_current_wal_flush_lsn()")?;
    standby.wait_sql(&format!("SELECT pg_last_wal_replay_lsn() >= '{lsn}'"), "t")?;
    standby.sql("CHECKPOINT")?;
    nodes.iter().try_for_each(Node::crash)?;
    nodes.iter().try_for_each(Node::start)?;
    assert_writable(cluster)
}

fn hot_standby_off(cluster: &Cluster) -> Result<()> {
    let [primary, standby] = start_in_strict_mode(cluster)?;
    standby.sql("ALTER SYSTEM SET hot_standby = off")?;
    standby.stop()?;
    standby.start()?;
    primary.sql("INSERT INTO t VALUES (42)")?;
    wait_until("the standby streams", 60, || {
        Ok(standby.get("/patroni")?.body["replication_state"] == "streaming")
    })?;
    assert!(!standby.is_ok("/replica"), "it cannot serve reads");
    cluster.switchover(&primary, &standby)?;
    assert_writable(cluster)
}

fn session_defaults(cluster: &Cluster) -> Result<()> {
    let [primary, standby] = start_in_strict_mode(cluster)?;
    let defaults = [
        "default_transaction_isolation = serializable",
        "default_transaction_read_only = on",
        "statement_timeout = 1",
        "idle_session_timeout = 1",
        "role = pg_signal_backend",
        "session_preload_libraries = missing",
    ];
    primary.sql(&defaults.map(|default| format!("ALTER ROLE postgres SET {default};")).concat())?;
    standby.stop()?;
    standby.start()?;
    cluster.wait_healthy()?;
    cluster.switchover(&primary, &standby)?;
    assert_eq!(cluster.wait_healthy()?, standby);
    Ok(())
}

/// Catalog locks held by a prepared transaction survive promotions and restarts, and must block neither.
fn prepared_locks(cluster: &Cluster) -> Result<()> {
    cluster.parameters(json!({"max_prepared_transactions": 2}));
    let [primary, standby] = start_in_strict_mode(cluster)?;
    primary.sql(
        "BEGIN; LOCK pg_authid, pg_db_role_setting IN SHARE MODE; \
         LOCK pg_stat_wal_receiver, pg_settings, pg_file_settings; PREPARE TRANSACTION 'locks'",
    )?;
    cluster.switchover(&primary, &standby)?;
    assert_writable(cluster)?;
    assert_eq!(standby.rest("POST", "/restart", json!({}))?.code, 200);
    assert_writable(cluster)
}

fn superuser_nologin(cluster: &Cluster) -> Result<()> {
    let [primary, _standby] = start_in_strict_mode(cluster)?;
    primary.sql("ALTER ROLE postgres NOLOGIN")?;
    assert_eq!(primary.rest("POST", "/restart", json!({}))?.code, 200);
    assert_writable(cluster)
}

/// `failover --accept-loss` promotes an ineligible standby to which its agent cannot log in.
fn accept_loss_without_sql(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    let [primary, standby] = cluster.start()?;
    standby.stop()?;
    primary.wait_sql("SHOW synchronous_standby_names", "")?;
    primary.crash()?;
    standby.configure(json!({"postgresql": {"authentication": {"superuser": {"username": "missing"}}}}));
    standby.start()?;
    standby.wait_log("primacy failover")?;
    standby.cli(&["failover", "--accept-loss"])?.checked()?;
    standby.wait_ok("/primary")?;
    standby.sql_in("host=192.0.2.2 dbname=postgres", &["CREATE TABLE t ()"]).map(drop)
}

fn restore_command_hangs(cluster: &Cluster) -> Result<()> {
    let command = "test -e ../hang && sleep 3600 # %f %p";
    cluster.configure(json!({"postgresql": {"recovery_conf": {"restore_command": command}}}));
    let [primary, standbys @ ..]: [Node; 3] = start_in_strict_mode(cluster)?;
    let started = || {
        standbys.iter().map(|node| node.sql("SELECT pg_postmaster_start_time()")).collect::<Result<Vec<_>>>()
    };
    let before = started()?;
    for standby in &standbys {
        standby.sh("touch hang")?;
    }
    primary.crash()?;
    assert_writable(cluster)?;
    assert_eq!(started()?, before);
    let standby = standbys.iter().find(|node| !node.is_ok("/primary")).expect("there is one primary");
    standby.wait_sql("SELECT current_setting('restore_command') LIKE '%hang%'", "t")
}

fn restore_command_missing(cluster: &Cluster) -> Result<()> {
    cluster.parameters(json!({"logging_collector": "on"}));
    cluster.configure(json!({"postgresql": {"recovery_conf": {"restore_command": "/no/such/tool %f %p"}}}));
    let [primary, standby] = cluster.start()?;
    // A standby asks the archive only for a complete segment, and only while it cannot stream.
    standby.stop()?;
    primary.sql("ALTER ROLE replicator NOLOGIN")?;
    primary.sql_in("postgres", &["CREATE TABLE t ()", "SELECT pg_switch_wal()", "DROP TABLE t"])?;
    standby.start()?;
    standby.wait_log("FATAL:  could not restore file")?;
    standby.wait_log("delaying its next start")
}
