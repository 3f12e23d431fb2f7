//! The runbook's "Disks are full". Each host has one small volume for PostgreSQL, etcd and the run directory.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cases::api::doctor::{MACHINE, expect, expect_none};
use crate::cases::harness::{Case, Cluster, Node, Output, TIMEOUT, wait_until};
use crate::cases::instance::slots::{has_failover_slots, logical, wait_health};
use crate::cluster::deployment::{etcdctl, init, join, refused, wait_voters};
use crate::cluster::ledger::Ledger;
use crate::cluster::mounts::{as_root, leave_free, mount_ext4};
use crate::cluster::pgbouncer::{Pooler, section};
use crate::network::CLIENT;

pub(crate) const CASES: &[Case] = &[
    Case::full("full-disks-drop", dropping),
    Case::full("full-disks-standbys", standbys_and_wal),
    Case::full("full-disks-primary-lost", losing_the_primary),
    Case::full("full-disks-enlarge", enlarging),
    Case::full("full-disks-other-files", other_files),
    Case::full("full-disks-standby-down", absent_standby),
    Case::full("full-disks-reclone", recloning),
    Case::full("full-disks-clients", clients),
    Case::full("full-disks-new-writers", new_writers),
    Case::full("full-disks-tablespace", tablespace),
];

/// Adds 2 MB to the table, and as much WAL.
const INSERT: &str = "INSERT INTO big SELECT repeat('x', 1000) FROM generate_series(1, 2000)";

/// The error of a write at the level `low`.
const CANCELED: &str = "canceling statement due to user request";

/// Creates the cluster, and leaves each host this many megabytes beside its reserve.
fn start(cluster: &Cluster, mount: fn(&Node) -> Result<()>, free: [u32; 3]) -> Result<(Ledger, [Node; 3])> {
    let nodes = cluster.nodes::<3>();
    for node in &nodes {
        if *node == nodes[0] { init(node, &[]) } else { join(node, &nodes[0], &[]) }?.checked()?;
        let volume = node.home().join("volume");
        mount(node)?;
        node.sh("test ! -e etcd || mv etcd volume/")?;
        // The cases assert that no role changes, which must also hold on a busy machine.
        node.configure(json!({
            "postgresql": {"data_dir": volume.join("data")},
            "primacy": {"etcd": {"data_dir": volume.join("etcd")}, "early_failover": false, "health_age": 30},
            "bootstrap": {"dcs": {"ttl": 15}},
        }));
        node.start()?;
        node.wait_ok(if *node == nodes[0] { "/primary" } else { "/replica" })?;
    }
    wait_voters(&nodes[0], 3)?;
    let ledger = Ledger::create(cluster.client(), &nodes[0])?;
    nodes[0].sql("CREATE TABLE big (line text)")?;
    ledger.write(&nodes[0])?;
    for (node, free) in nodes.iter().zip(free) {
        node.sh("touch volume/data/global/mark-$$; ls volume/data/global/mark-* > mark")?;
        leave_free(node, "volume", free)?;
    }
    Ok((ledger, nodes))
}

/// Repeats `statement` over TCP until it fails.
fn repeat(node: &Node, statement: &str) -> Result<Output> {
    fs::write(node.home().join("load.sql"), format!("{statement}; SELECT pg_sleep(0.1);\n").repeat(600))?;
    node.cli(&["query", "--command", "SELECT 1"])?.checked()?;
    let (program, file) = (node.program(), node.config_file());
    node.try_run(&[&program, "query", "-c", &file, "--", "-qo/dev/null", "-vON_ERROR_STOP=1", "-fload.sql"])
}

fn wait_refusal(node: &Node, statement: &str, reason: &str) -> Result<()> {
    wait_until(reason, TIMEOUT, || {
        refused(node.cli(&["query", "--command", statement])?, reason).map(|()| true)
    })
}

/// Runs the runbook's command that deletes data.
fn drop_table(primary: &Node) -> Result<()> {
    primary.sh("psql -h $PWD/volume/data.run -c 'DROP TABLE big'").map(drop)
}

fn ext4(node: &Node) -> Result<()> {
    mount_ext4(node, &node.home().join("volume"), 1200)
}

fn tmpfs(node: &Node) -> Result<()> {
    as_root(
        node,
        "mkdir volume; mount -t tmpfs -o size=800M,mode=700 tmpfs volume; chown postgres: volume",
        &[],
    )
    .map(drop)
}

fn enlarge(node: &Node) -> Result<()> {
    as_root(node, "mount -o remount,size=2G $PWD/volume", &[]).map(drop)
}

/// Checks that `primary` commits, that no member lacks a row or was re-cloned, and that etcd has never failed.
fn check(ledger: &Ledger, nodes: &[Node], primary: &Node, timeline: u32) -> Result<()> {
    wait_until("the primary commits", TIMEOUT, || ledger.write(primary).map(|_| true))?;
    ensure!(primary.get("/patroni")?.body["timeline"] == timeline, "the primary has changed");
    for node in nodes {
        wait_until(&format!("{node:?} has all rows"), TIMEOUT, || Ok(ledger.missing(node)?.is_empty()))?;
        node.sh("test -e $(cat mark)")?;
        node.sh("! grep -i 'no space left' volume/etcd/etcd.log")?;
    }
    Ok(())
}

/// A growing table fills all volumes, that of a standby first. The table is dropped.
pub(super) fn dropping(cluster: &Cluster) -> Result<()> {
    let (ledger, nodes) = start(cluster, ext4, [300, 260, 290])?;
    let [a, b, _] = &nodes;
    expect(a, &[("warning host.disk h1", "enlarge")])?;
    let client = ledger.keep_writing(&nodes.each_ref())?;
    ensure!(!repeat(a, INSERT)?.success, "the volumes did not fill up");
    wait_refusal(a, INSERT, CANCELED)?;
    expect(b, &[("critical cluster.members h1", "Disks are full")])?;
    ensure!(b.cli(&["list"])?.text.contains("is full, so statements that write are canceled"));
    b.stop()?;
    b.start()?;
    b.wait_sql("SELECT count(*) > 0 FROM big", "t")?;
    drop_table(a)?;
    drop(client);
    check(&ledger, &nodes, a, 1)?;
    expect_none(a, MACHINE)
}

/// One statement fills all volumes at full speed, and then the primary is lost. A full standby replaces it.
pub(crate) fn losing_the_primary(cluster: &Cluster) -> Result<()> {
    let (ledger, nodes) = start(cluster, ext4, [400; 3])?;
    let [a, b, c] = &nodes;
    let load = format!("{INSERT} a, generate_series(1, 1000) b");
    refused(a.cli(&["query", "--command", &load])?, "terminating connection")?;
    for standby in [b, c] {
        standby.wait_sql(
            &format!("SELECT pg_last_wal_replay_lsn() >= '{}'", a.sql("SELECT pg_current_wal_lsn()")?),
            "t",
        )?;
    }
    ensure!(a.is_ok("/primary") && !a.has_logged_event("lacks_room"), "the primary has changed");
    a.crash()?;
    let primary = cluster.wait_primary()?;
    drop_table(&primary)?;
    check(&ledger, &nodes[1..], &primary, 2)
}

/// Only the standbys are short of space. They keep acknowledging commits. WAL that fills the primary's volume is then removed.
pub(crate) fn standbys_and_wal(cluster: &Cluster) -> Result<()> {
    let (ledger, nodes) = start(cluster, ext4, [500, 40, 40])?;
    let [a, b, c] = &nodes;
    expect(a, &[("warning cluster.members h2", "is full"), ("warning cluster.members h3", "is full")])?;
    // A member reports a full disk after 3 s.
    std::thread::sleep(Duration::from_secs(8));
    ensure!(b.is_ok("/quorum") && c.is_ok("/quorum"), "replication has become asynchronous");
    refused(a.cli(&["switchover", "--force"])?, "would be full")?;
    c.sh("fallocate -l 140M volume/other")?;
    wait_until("the standby that rejects clients gets none", TIMEOUT, || Ok(!c.is_ok("/replica")))?;
    c.sh("rm volume/other")?;

    for node in &nodes {
        node.sh("rm volume/ballast; sync -f volume")?;
        wait_until(
            "the reserve is allocated",
            TIMEOUT,
            || Ok(node.get("/patroni")?.body["waits"].is_null()),
        )?;
        leave_free(node, "volume", 340)?;
    }
    let switch = "TRUNCATE big; SELECT pg_switch_wal(), pg_sleep(0.3)";
    ensure!(!repeat(a, switch)?.success, "the volumes did not fill up");
    wait_until("checkpoints have freed the space", 3 * TIMEOUT, || ledger.write(a).map(|_| true))?;
    check(&ledger, &nodes, a, 1)
}

/// A client writes WAL without using a table, and is rejected. The volumes are enlarged.
pub(crate) fn enlarging(cluster: &Cluster) -> Result<()> {
    let (ledger, nodes) = start(cluster, tmpfs, [120; 3])?;
    let (a, insert) = (&nodes[0], "SELECT pg_logical_emit_message(false, '', repeat('x', 4000000))");
    wait_until("the client is rejected", TIMEOUT, || Ok(repeat(a, insert).is_err()))?;
    wait_refusal(a, insert, "pg_hba.conf rejects connection")?;
    for node in &nodes {
        etcdctl(node, &["put", "/lab/key", &"x".repeat(100_000)])?.checked()?;
    }
    a.sh("psql -h $PWD/volume/data.run -c CHECKPOINT")?;
    enlarge(a)?;
    wait_until("the primary commits", TIMEOUT, || ledger.write(a).map(|_| true))?;
    nodes[1..].iter().try_for_each(enlarge)?;
    check(&ledger, &nodes, a, 1)?;
    expect_none(a, MACHINE)
}

/// Another program takes all free space at once: on all hosts, which keeps the primary, and then only on the primary's.
pub(crate) fn other_files(cluster: &Cluster) -> Result<()> {
    let (ledger, nodes) = start(cluster, ext4, [200; 3])?;
    let [a, _, c] = &nodes;
    let fill = |node: &Node| {
        node.sh("fallocate -l $(df -B1 --output=avail volume | tail -1) $(mktemp volume/other.XXX) || :")
    };
    nodes.iter().try_for_each(|node| fill(node).map(drop))?;
    wait_refusal(a, INSERT, CANCELED)?;
    a.cli(&["restart", "h1", "--force"])?.checked()?;
    wait_refusal(a, INSERT, CANCELED)?;

    println!("  one standby has ample space again");
    nodes[1].sh("rm volume/other.*")?;
    c.sh("rm volume/other.* volume/ballast")?;
    check(&ledger, &nodes, c, 2)?;

    println!("  the former primary runs out of space, and stops before etcd does");
    fill(a)?;
    expect(c, &[("warning cluster.members h1", "is full, so this standby stays stopped")])?;
    ledger.write(c)?;
    etcdctl(a, &["put", "/lab/key", "value"])?.checked()?;
    a.sh("rm volume/other.*")?;
    check(&ledger, &nodes, c, 2)
}

/// The slot of a standby that is down retains more WAL than is free. It is dropped only once that stops the writers.
pub(super) fn absent_standby(cluster: &Cluster) -> Result<()> {
    const DROPPED: &str = "dropping a slot because it retains";
    let (ledger, nodes) = start(cluster, ext4, [600; 3])?;
    let [a, b, c] = &nodes;
    let fall_behind = || {
        c.stop()?;
        (0..15).try_for_each(|_| {
            a.sql("SELECT txid_current(), pg_logical_emit_message(false, '', ''), pg_switch_wal()").map(drop)
        })
    };
    let leave = |free| {
        [b, a].into_iter().try_for_each(|node| {
            node.sh(&format!(
                "fallocate -l $(($(df -m --output=avail volume | tail -1) - {free}))M volume/other{free}"
            ))
            .map(drop)
        })
    };
    // No switchover may relieve the primary.
    for standby in [b, c] {
        standby.configure(json!({"tags": {"nofailover": true}}));
        standby.cli(&["reload", &standby.name()])?.checked()?;
    }
    fall_behind()?;
    leave(200)?;
    // The agents remember the rapid growth for 30 s, and check the slots every second.
    std::thread::sleep(Duration::from_secs(35));
    a.sql("CHECKPOINT")?;
    std::thread::sleep(Duration::from_secs(5));
    ensure!(!a.log().contains(DROPPED), "the primary dropped the slot although it could write");
    [a, b, c].iter().try_for_each(|node| node.sh("rm -f volume/other200 volume/ballast").map(drop))?;
    c.start()?;
    check(&ledger, &nodes, a, 1)?;

    fall_behind()?;
    a.sql("CHECKPOINT")?;
    leave(100)?;
    a.wait_log(DROPPED)?;
    wait_until("the primary commits", TIMEOUT, || ledger.write(a).map(|_| true))
}

/// Without a reserve, `doctor` warns, and `reinit --delete-old-data` works on a volume without a free block.
pub(super) fn recloning(cluster: &Cluster) -> Result<()> {
    let (ledger, [a, b, _]) = start(cluster, ext4, [500; 3])?;
    // The old data has WAL that the clone does not need.
    (0..20).try_for_each(|_| a.sql(INSERT).map(drop))?;
    b.wait_sql("SELECT count(*) FROM big", "40000")?;
    b.configure(json!({"primacy": {"disk_reserve_mb": null}}));
    b.stop()?;
    b.start()?;
    b.wait_ok("/replica")?;
    expect(&a, &[("warning host.reserve h2", "disk_reserve_mb")])?;
    b.sh("rm volume/ballast; sync -f volume")?;
    leave_free(&b, "volume", 3)?;
    b.sh("for n in 1 2 3; do dd if=/dev/zero of=volume/rest$n bs=4k || :; sync -f volume; done")?;
    for key in 0..10 {
        etcdctl(&b, &["put", &format!("/lab/{key}"), &"x".repeat(100_000)])?.checked()?;
    }
    b.cli(&["reinit", "h2", "--force", "--wait", "--delete-old-data"])?.checked()?;
    ledger.write(&a)?;
    wait_until("the clone has all rows", TIMEOUT, || Ok(ledger.missing(&b)?.is_empty()))?;
    b.sh("test ! -e $(cat mark); ! grep -i 'no space left' volume/etcd/etcd.log").map(drop)
}

/// At `low`, direct and pooled clients read but do not write, and the operator deletes data. At `critical`, slots are still
/// synchronized. Afterwards all clients write, including a pooled session that began at `low`.
pub(super) fn clients(cluster: &Cluster) -> Result<()> {
    const WRITE: &str = "INSERT INTO t VALUES (1)";
    let (client, [a, b]) = (cluster.client(), cluster.nodes());
    let pooler = Pooler::start(&client, CLIENT, "")?;
    cluster.configure(section(&[&pooler]));
    cluster.dcs(json!({"slots": {"cdc": logical("pgoutput")}}));
    for node in [&a, &b] {
        tmpfs(node)?;
        let data_dir = node.home().join("volume/data");
        node.configure(json!({"postgresql": {"data_dir": data_dir}, "primacy": {"disk_reserve_mb": 256}}));
        node.start()?;
        node.wait_ok(if *node == a { "/primary" } else { "/replica" })?;
    }
    wait_health(&b, "cdc", "ready")?;
    a.sql_in("postgres", &["CREATE TABLE t AS SELECT 0 n", "CREATE TABLE old ()", "CREATE DATABASE other"])?;
    a.sql_in(
        "other",
        &["CREATE TABLE t (n int) PARTITION BY LIST (n); CREATE TABLE \"P 1\" PARTITION OF t DEFAULT"],
    )?;
    let direct = |database: &str| {
        format!("host={} dbname={database} target_session_attrs=read-write", a.host.address())
    };
    let idle =
        ["BEGIN", "DELETE FROM t WHERE false", "\\! touch idle; until test -e resumed; do sleep 0.1; done"];
    let _idle = client.spawn_sql(&direct("postgres"), &idle)?;
    wait_until("a session is idle in a transaction", TIMEOUT, || Ok(client.home().join("idle").exists()))?;
    for node in [&b, &a] {
        leave_free(node, "volume", 40)?;
        node.wait_log("is full")?;
    }
    let attempt = |conninfo: &str, statement: &str| client.spawn_sql(conninfo, &[statement])?.wait(TIMEOUT);
    let conninfos = [direct("postgres"), direct("other"), pooler.conninfo("postgres")];
    for conninfo in &conninfos {
        client.sql_in(conninfo, &["TABLE t"])?;
        wait_until("writes fail", TIMEOUT, || refused(attempt(conninfo, WRITE)?, CANCELED).map(|()| true))?;
        refused(attempt(conninfo, &format!("BEGIN READ WRITE; {WRITE}; COMMIT"))?, CANCELED)?;
        client.sql_in(conninfo, &["TABLE t"])?;
    }
    refused(
        attempt(&conninfos[0], "CREATE TABLE new AS SELECT 1 FROM pg_sleep(600)")?,
        "terminating connection",
    )?;
    a.sql_in(
        "postgres",
        &["DELETE FROM t WHERE false; DROP TABLE old", "BEGIN; LOCK t; DELETE FROM t; COMMIT", "VACUUM t"],
    )?;
    wait_until("writes fail again", TIMEOUT, || {
        refused(attempt(&conninfos[0], WRITE)?, CANCELED).map(|()| true)
    })?;
    let wait = "\\! touch connected; until test -e resumed; do sleep 0.1; done";
    let session = pooler.spawn_sql(&["TABLE t", wait, WRITE])?;
    wait_until("the session has read", TIMEOUT, || Ok(client.home().join("connected").exists()))?;

    a.sh("fallocate -l 110M volume/other")?;
    wait_until("clients are rejected", TIMEOUT, || {
        refused(attempt(&conninfos[0], "TABLE t")?, "pg_hba.conf rejects connection").map(|()| true)
    })?;
    if has_failover_slots(&b)? {
        wait_until("slots are synchronized", TIMEOUT, || {
            b.sql("SELECT pg_sync_replication_slots()").map(|_| true)
        })?;
    }
    for node in [&a, &b] {
        node.sh("rm -f volume/other volume/ballast")?;
        node.wait_log("there is free disk space again")?;
    }
    for conninfo in &conninfos {
        wait_until("writes work", TIMEOUT, || client.sql_in(conninfo, &[WRITE]).map(|_| true))?;
    }
    (0..5).try_for_each(|_| client.sql_in(&conninfos[2], &[WRITE]).map(drop))?;
    client.sh("touch resumed")?;
    session.wait(TIMEOUT)?.checked().map(drop)
}

/// A table fills a tablespace that is smaller on the standby. Only writes to it fail, and the standby keeps replaying.
pub(super) fn tablespace(cluster: &Cluster) -> Result<()> {
    cluster.configure(json!({"primacy": {"disk_reserve_mb": 256}}));
    let [a, b] = cluster.start()?;
    let (client, path) = (cluster.client(), a.home().join("cold"));
    for (node, size) in [(&a, 200), (&b, 180)] {
        let mount =
            format!("mkdir -p $1; mount -t tmpfs -o size={size}M,mode=700 tmpfs $1; chown postgres: $1");
        as_root(node, &mount, &[&path])?;
    }
    let table = "CREATE TABLE big (line text) TABLESPACE cold";
    let create = format!("CREATE TABLESPACE cold LOCATION '{}'", path.display());
    a.sql_in("postgres", &[&create, table, "CREATE TABLE t (n int)"])?;
    for node in [&a, &b] {
        let is_allocated = format!("test $(df -m --output=used {} | tail -1) -ge 45", path.display());
        wait_until("the reserve is allocated", TIMEOUT, || node.sh(&is_allocated).map(|_| true))?;
    }
    let conninfo = format!("host={} dbname=postgres target_session_attrs=read-write", a.host.address());
    let load = [INSERT, "SELECT pg_sleep(0.1)"].repeat(120);
    refused(client.spawn_sql(&conninfo, &load)?.wait(3 * TIMEOUT)?, "No space left on device")?;
    client.sql_in(&conninfo, &["INSERT INTO t VALUES (1)", "SELECT count(*) FROM big"])?;
    b.wait_sql("TABLE t", "1")?;
    client.sql_in(&conninfo, &["DROP TABLE big", table, INSERT])?;
    b.wait_sql("SELECT count(*) FROM big", "2000")?;
    ensure!(!b.postgres_log().contains("No space left"), "the standby could not replay a write");
    ensure!(a.is_ok("/primary") && !a.log().contains("is full"), "the whole server was restricted");

    println!("  the writers of a database stop before its default tablespace has no space for connections");
    a.sql("CREATE DATABASE app TABLESPACE cold")?;
    let app = conninfo.replace("dbname=postgres", "dbname=app");
    client.sql_in(&app, &["CREATE TABLE t (n int)"])?;
    leave_free(&a, "cold", 5)?;
    wait_until("its writes fail", TIMEOUT, || {
        refused(client.spawn_sql(&app, &["INSERT INTO t VALUES (1)"])?.wait(TIMEOUT)?, CANCELED)
            .map(|()| true)
    })?;
    client.sql_in(&app, &["TABLE t"])?;
    client.sql_in(&conninfo, &["INSERT INTO t VALUES (2)", "CREATE TABLE u AS SELECT 1 FROM pg_sleep(3)"])?;
    a.sh("rm cold/ballast")?;
    wait_until("its writes work", TIMEOUT, || {
        client.sql_in(&app, &["INSERT INTO t VALUES (1)"]).map(|_| true)
    })
}

/// With more databases and tables than can be locked, the writers of a quiet one are stopped too. Their statements are not logged.
pub(super) fn new_writers(cluster: &Cluster) -> Result<()> {
    let [node] = cluster.nodes();
    tmpfs(&node)?;
    cluster.parameters(json!({"max_locks_per_transaction": 10, "log_statement": "mod"}));
    node.configure(json!({"postgresql": {"data_dir": node.home().join("volume/data")}, "primacy": {"disk_reserve_mb": 256}}));
    node.start()?;
    node.wait_ok("/primary")?;
    let run = |database: &str, statement: &str| {
        node.sql_in(&format!("host={} dbname={database}", node.host.address()), &[statement])
    };
    for database in (0..8).map(|number| format!("busy{number}")) {
        run("postgres", &format!("CREATE DATABASE {database}"))?;
        run(&database, "CREATE TABLE t AS SELECT generate_series(1, 50000)")?;
    }
    let tables: Vec<_> =
        (0..300).map(|number| format!("CREATE TABLE t{number} AS SELECT generate_series(1, 100)")).collect();
    run("postgres", &format!("{}; CREATE TABLE quiet (line text)", tables.join("; COMMIT; ")))?;
    leave_free(&node, "volume", 44)?;
    for (database, insert) in [
        ("busy0", "INSERT INTO t VALUES (1)"),
        ("postgres", "INSERT INTO t0 VALUES (1)"),
        ("postgres", "INSERT INTO quiet VALUES ('long text')"),
    ] {
        wait_until(&format!("{insert} is canceled"), 20, || {
            std::thread::sleep(Duration::from_millis(300));
            Ok(run(database, insert).is_err_and(|error| format!("{error:#}").contains(CANCELED)))
        })?;
    }
    node.sh("! grep 'long text' volume/data.run/postgres.log").map(drop)
}
