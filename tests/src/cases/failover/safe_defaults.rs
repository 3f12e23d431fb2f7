//! Cases in which a cluster without any replication setting must keep every acknowledged commit.

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cases::harness::{Case, Cluster, Node, TIMEOUT, wait_for, wait_until};
use crate::network::CLIENT;

pub(crate) const CASES: &[Case] = &[
    Case::quick("primary-loses-wal", primary_loses_wal),
    Case::full("standby-loses-wal", standby_loses_wal),
    Case::full("restart-ends-at-damage", restart_ends_at_damage),
    Case::full("strict-by-default", strict_by_default),
    Case::full("strict-with-outdated-password", strict_with_outdated_password),
    Case::full("strict-with-partial-record", strict_with_partial_record),
    Case::full("strict-with-delayed-standby", strict_with_delayed_standby),
    Case::full("subscription-failover", subscription_failover),
];

const ROWS: &str = "SELECT count(*) FROM t";
const TABLE: &str = "CREATE TABLE t (n int PRIMARY KEY)";

/// Starts three members with the table `t`. The lab's files would otherwise turn synchronous mode off.
fn start(cluster: &Cluster) -> Result<[Node; 3]> {
    cluster.dcs(json!({"synchronous_mode": null}));
    let [primary, b, c] = cluster.start()?;
    cluster.wait_electable(&[&b, &c])?;
    primary.sql(TABLE)?;
    Ok([primary, b, c])
}

/// The `dd` operands that write at the present end of the WAL.
fn wal_end(primary: &Node) -> Result<String> {
    primary.sql(
        "SELECT format('of=data/pg_wal/%s seek=%s oflag=seek_bytes conv=notrunc', file_name, file_offset) \
           FROM pg_walfile_name_offset(pg_current_wal_flush_lsn())",
    )
}

fn primary_loses_wal(cluster: &Cluster) -> Result<()> {
    let nodes = start(cluster)?;
    let [primary, ..] = &nodes;
    primary.sql("CHECKPOINT")?;
    let lost = wal_end(primary)?;
    primary.sql("INSERT INTO t SELECT generate_series(1, 100)")?;
    for node in &nodes {
        node.wait_sql(ROWS, "100")?;
    }
    nodes.iter().try_for_each(Node::crash)?;
    primary.sh(&format!("dd if=/dev/zero {lost} bs=1M count=1"))?;
    nodes.iter().try_for_each(Node::start)?;
    ensure!(cluster.wait_healthy()? != *primary, "the member that has lost WAL leads");
    nodes.iter().try_for_each(|node| node.wait_sql(ROWS, "100"))
}

/// The only standby has lost commits, so it waits for the primary's host instead of taking over.
fn standby_loses_wal(cluster: &Cluster) -> Result<()> {
    cluster.dcs(json!({"synchronous_mode": null, "ttl": 10}));
    cluster.configure(json!({"primacy": {"early_failover": false}}));
    let [primary, standby] = cluster.start()?;
    cluster.wait_electable(&[&standby])?;
    primary.sql(TABLE)?;
    let lost = wal_end(&primary)?;
    // The next heartbeat publishes the replicated position.
    primary.sql_in("postgres", &["INSERT INTO t SELECT generate_series(1, 100)", "SELECT pg_sleep(4)"])?;
    primary.crash()?;
    standby.crash()?;
    standby.sh(&format!("dd if=/dev/zero {lost} bs=1M count=1"))?;
    standby.start()?;
    wait_until("the standby explains its wait", TIMEOUT, || {
        Ok(standby.get("/patroni")?.body["waits"].to_string().contains("storage has lost WAL"))
    })?;
    primary.start()?;
    cluster.wait_healthy()?;
    [primary, standby].iter().try_for_each(|node| node.wait_sql(ROWS, "100"))
}

/// The damage is in an earlier segment than the end of the WAL, so only crash recovery finds it.
fn restart_ends_at_damage(cluster: &Cluster) -> Result<()> {
    let nodes = start(cluster)?;
    let [primary, ..] = &nodes;
    primary.sql("CHECKPOINT")?;
    let damaged = wal_end(primary)?;
    let statements = ["INSERT INTO t VALUES (1)", "SELECT pg_switch_wal()", "INSERT INTO t VALUES (2)"];
    primary.sql_in("postgres", &statements)?;
    for node in &nodes {
        node.wait_sql(ROWS, "2")?;
    }
    primary.sh(&format!(
        "dd if=/dev/zero {damaged} bs=64 count=1; kill -KILL $(head -n 1 data/postmaster.pid)"
    ))?;
    wait_until("the primary reports the loss", TIMEOUT, || Ok(primary.has_logged_event("lacks_wal")))?;
    nodes.iter().try_for_each(|node| node.wait_sql(ROWS, "2"))
}

fn strict_by_default(cluster: &Cluster) -> Result<()> {
    let [primary, b, c] = start(cluster)?;
    b.stop()?;
    primary.sql("INSERT INTO t VALUES (1)")?;
    c.stop()?;
    let commit = primary.spawn_sql("postgres", &["INSERT INTO t VALUES (2)"])?;
    wait_until("the status explains the wait", TIMEOUT, || {
        Ok(primary.get("/patroni")?.body["waits"].to_string().contains("synchronous_mode_strict"))
    })?;
    assert_eq!(primary.sql(ROWS)?, "1");
    wait_for("a member is forgotten", TIMEOUT, || primary.cli(&["forget", &b.name()])?.checked().map(Some))?;
    ensure!(commit.wait(TIMEOUT)?.success, "the commit has failed");
    wait_until("the primary reports that it commits alone", TIMEOUT, || {
        Ok(primary.has_logged_event("commits_alone"))
    })
}

/// As in the middle of a rotation, the role has another password than the members' files when all hosts lose power.
fn strict_with_outdated_password(cluster: &Cluster) -> Result<()> {
    let nodes = start(cluster)?;
    let [primary, ..] = &nodes;
    primary.sql("ALTER ROLE replicator PASSWORD 'former'")?;
    // The next heartbeat begins strict mode.
    primary.sql("SELECT pg_sleep(3)")?;
    nodes.iter().try_for_each(Node::crash)?;
    nodes.iter().try_for_each(Node::start)?;
    cluster.wait_healthy()?.sql("INSERT INTO t VALUES (1)").map(drop)
}

/// Both standbys have the start of a large record, up to the end of a segment, when the primary is lost.
fn strict_with_partial_record(cluster: &Cluster) -> Result<()> {
    let [primary, b, c] = start(cluster)?;
    let writer = primary.sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter'")?;
    primary.sh(&format!("kill -STOP {writer}"))?;
    let record = "SELECT pg_logical_emit_message(false, 'large', repeat('x', 30000000))";
    let _session = primary.spawn_sql("postgres", &[record, "SELECT pg_sleep(100)"])?;
    for standby in [&b, &c] {
        standby.wait_sql("SELECT pg_last_wal_receive_lsn() - pg_last_wal_replay_lsn() > 10000000", "t")?;
    }
    primary.crash()?;
    cluster.wait_primary()?.spawn_sql("postgres", &["INSERT INTO t VALUES (1)"])?.wait(TIMEOUT)?.checked()?;
    [b, c].iter().try_for_each(|node| node.wait_sql(ROWS, "1"))
}

/// The delayed standby cannot follow a new primary, which therefore commits alone.
fn strict_with_delayed_standby(cluster: &Cluster) -> Result<()> {
    let [.., delayed] = cluster.nodes::<3>();
    delayed.configure(json!({"postgresql": {"parameters": {"recovery_min_apply_delay": "1h"}}}));
    cluster.dcs(json!({"synchronous_mode": null}));
    let [primary, standby, _] = cluster.start()?;
    cluster.wait_electable(&[&standby])?;
    primary.sql(TABLE)?;
    primary.crash()?;
    standby.wait_ok("/primary")?;
    standby.spawn_sql("postgres", &["INSERT INTO t VALUES (1)"])?.wait(TIMEOUT)?.checked().map(drop)
}

/// The primary applies and flushes rows that reach no standby, and is then lost.
fn subscription_failover(cluster: &Cluster) -> Result<()> {
    let ([primary, ..], client) = (start(cluster)?, cluster.client());
    client.sh("initdb -N -A trust -D publisher; echo 'host all all all trust' >> publisher/pg_hba.conf")?;
    let command = "exec postgres -D publisher -k $HOME -p 5500 -c listen_addresses='*' -c wal_level=logical";
    let _server = client.spawn(&["sh", "-c", command])?;
    let publisher = format!("host={} port=5500 dbname=postgres", client.home().display());
    let setup = [TABLE, "CREATE PUBLICATION p FOR TABLE t"];
    wait_for("the publisher starts", TIMEOUT, || client.sql_in(&publisher, &setup).map(Some))?;
    let source = format!("host={} port=5500 dbname=postgres", CLIENT.address());
    primary.sql(&format!("CREATE SUBSCRIPTION s CONNECTION '{source}' PUBLICATION p"))?;
    primary.wait_sql("SELECT srsubstate FROM pg_subscription_rel", "r")?;
    primary.sql("INSERT INTO t VALUES (0)")?;

    let senders = primary.sql("SELECT string_agg(pid::text, ' ') FROM pg_stat_replication")?;
    primary.sh(&format!("kill -STOP {senders}"))?;
    for row in 1..=10 {
        client.sql_in(&publisher, &[&format!("INSERT INTO t VALUES ({row})"), "SELECT pg_sleep(0.2)"])?;
    }
    primary.crash()?;
    let successor = cluster.wait_primary()?;
    client.sql_in(&publisher, &["INSERT INTO t VALUES (11)"])?;
    successor.wait_sql("SELECT max(n) FROM t", "11")?;
    assert_eq!(successor.sql(ROWS)?, "12");
    Ok(())
}
