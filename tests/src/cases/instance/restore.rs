//! Cases for clusters and standbys that are created from backups.

mod bad_input;
mod barman;
mod targets;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cases::harness::{Archive, Case, Cluster, Node, TIMEOUT, Tool, wait_until};

pub(crate) const CASES: &[Case] = &[
    Case::full("restore-point-in-time", point_in_time),
    Case::full("restore-later-backup", targets::later_backup),
    Case::full("restore-abandoned-timelines", targets::abandoned_timelines),
    Case::full("restore-slow-bootstrap", slow_bootstrap),
    Case::full("restore-replica-methods", replica_methods),
    Case::full("restore-copied-standby", copied_standby),
    Case::full("restore-barman", barman::bootstrap_and_replica),
    Case::full("restore-bad-bootstrap", bad_input::bootstrap),
    Case::full("restore-bad-replica", bad_input::replica),
];

const ROWS: &str = "SELECT string_agg(n::text, ',' ORDER BY n) FROM t";

/// Creates an archive that the members also restore from.
fn archive(c: &Cluster, tool: Tool) -> Result<Archive> {
    c.configure(json!({ "bootstrap": { "initdb": [{ "wal-segsize": "1" }] } }));
    let archive = c.archive(tool)?;
    c.dcs(json!({ "postgresql": { "recovery_conf": { "restore_command": archive.restore_command() } } }));
    Ok(archive)
}

fn bootstrap_with(node: &Node, method: Value) {
    node.configure(json!({ "bootstrap": { "method": "backup", "backup": null } }));
    node.configure(json!({ "bootstrap": { "backup": method } }));
}

/// Sets the replica methods to `backup`, followed by `fallback`.
fn replicas_with(node: &Node, method: Value, fallback: &[&str]) {
    let methods = [&["backup"], fallback].concat();
    node.configure(json!({ "postgresql": { "create_replica_methods": methods, "backup": null } }));
    node.configure(json!({ "postgresql": { "backup": method } }));
}

/// The steps of the manual that clear a cluster for a restore. The first node is the primary.
fn remove_cluster(nodes: &[&Node]) -> Result<()> {
    nodes.iter().rev().try_for_each(|node| node.stop())?;
    nodes[0].cli(&["remove", "lab", "--confirm", "lab"])?.checked()?;
    nodes.iter().try_for_each(|node| node.sh("mv data data.before-restore; rm -r data.run").map(drop))
}

fn asides(node: &Node) -> Result<usize> {
    Ok(node.sh("find . -maxdepth 1 -type d -name 'data.aside-*' | wc -l")?.parse()?)
}

fn data_dir_id(node: &Node) -> Result<Value> {
    Ok(serde_json::from_str::<Value>(&node.sh("cat data/primacy.json")?)?["copy"].take())
}

fn timeline(node: &Node) -> Result<Value> {
    Ok(node.get("/patroni")?.body["timeline"].take())
}

/// Checks that a standby without a leader is not promoted, and that it has seen the lease released.
fn stays_standby(node: &Node) -> Result<()> {
    node.wait_sql("SELECT pg_is_in_recovery()", "t")?;
    node.wait_log("no leader")?;
    ensure!(
        node.sql("SELECT pg_is_in_recovery()")? == "t" && !node.is_ok("/primary"),
        "{node:?} was promoted"
    );
    Ok(())
}

/// An existing cluster goes back to a restore point on an earlier timeline, with the same archive and new passwords. Its
/// standby comes from the same backup, and a later default restore follows the new timeline.
fn point_in_time(c: &Cluster) -> Result<()> {
    let archive = archive(c, Tool::PgBackRest)?;
    let [a, b] = c.start()?;
    archive.initialize(&a)?;
    c.switchover(&a, &b)?;
    c.wait_healthy()?;
    b.sql("CREATE TABLE t AS SELECT 1 AS n")?;
    let backup = archive.backup(&b)?;
    b.sql_in(
        "postgres",
        &["INSERT INTO t VALUES (2)", "SELECT pg_create_restore_point('it''s good')", "DELETE FROM t"],
    )?;
    c.switchover(&b, &a)?;
    c.wait_healthy()?;
    archive.flush(&a, TIMEOUT)?;
    remove_cluster(&[&a, &b])?;

    let password = |password| json!({ "password": password });
    let authentication = json!({ "superuser": password("new-1"), "replication": password("new-2") });
    c.configure(json!({ "postgresql": { "authentication": authentication } }));
    let command = archive.restore_backup_command(&a, &backup, "--type=name \"--target=it''s good\"");
    bootstrap_with(&a, json!({ "command": command, "no_params": true, "keep_existing_recovery_conf": true }));
    replicas_with(
        &b,
        json!({ "command": archive.restore_backup_command(&b, &backup, ""), "no_params": true }),
        &[],
    );
    c.start::<2>()?;
    let begun = timeline(&a)?;
    ensure!(begun.as_u64() > Some(3 + 32), "the old cluster was on timeline 3, and could reach {begun}");
    a.sql("INSERT INTO t VALUES (3)")?;
    b.wait_sql(ROWS, "1,2,3")?;
    ensure!(asides(&b)? == 0, "the standby was restored twice");
    c.switchover(&a, &b)?;
    b.sql("INSERT INTO t VALUES (4)")?;
    archive.flush(&b, TIMEOUT)?;
    ensure!(archive.restore(&backup)?.sql(ROWS)? == "1,2,3,4");
    Ok(())
}

/// During a restore that outlasts the bootstrap claim, no other member takes over, and neither clients nor the archive get
/// anything from the restored server. Without the restoring member, the other one still creates no empty cluster.
fn slow_bootstrap(c: &Cluster) -> Result<()> {
    c.dcs(json!({ "ttl": 3 }));
    let archive = archive(c, Tool::Cp)?;
    let ([a], [_, b]) = (c.start()?, c.nodes());
    a.sql("CREATE TABLE t AS SELECT 1 AS n")?;
    let backup = archive.backup(&a)?;
    remove_cluster(&[&a])?;
    let archived = archive.files();

    let home = a.home().display().to_string();
    let wait = |file: &str| format!("until [ -e {home}/{file} ]; do sleep 0.2; done");
    let command = format!("sh -c 'cp -a {backup} {home}/data; echo copied the files; {}'", wait("restored"));
    let recovery =
        json!({ "restore_command": archive.restore_command(), "recovery_end_command": wait("recovered") });
    bootstrap_with(&a, json!({ "command": command, "no_params": true, "recovery_conf": recovery }));
    a.start()?;
    a.wait_log("backup: copied the files")?;
    b.start()?;
    wait_until("the list shows the progress for longer than a claim lasts", TIMEOUT, || {
        let (list, status) = (b.cli(&["list"])?.text, a.get("/patroni")?.body);
        Ok(list.contains("running custom bootstrap script")
            && list.contains("restore a backup")
            && status["progress"]["done_bytes"].as_u64() > Some(1 << 20)
            && status["progress"]["seconds"].as_u64() > Some(25))
    })?;
    ensure!(!b.has_logged_event("claimed_bootstrap"), "the other member took over the bootstrap");

    a.crash()?;
    b.wait_log("has begun to restore this cluster")?;
    b.stop()?;
    a.sh("touch restored")?;
    a.start()?;
    wait_until("recovery has begun its timeline", TIMEOUT, || {
        Ok(a.postgres_log().contains("selected new timeline"))
    })?;
    ensure!(asides(&a)? == 1 && !b.data().exists(), "the interrupted restore was not quarantined");
    ensure!(a.get("/patroni")?.body["progress"]["lsn"].is_string(), "no replay position");
    for host in [a.host.address().to_string(), format!("{home}/data.run"), format!("{home}/../run")] {
        ensure!(
            a.sql_in(&format!("host={host} dbname=postgres"), &["SELECT 1"]).is_err(),
            "{host} admits clients"
        );
    }
    ensure!(archive.files() == archived, "a server without the lease has archived");
    a.sh("touch recovered")?;
    a.wait_ok("/primary")?;
    b.start()?;
    b.wait_sql(ROWS, "1")
}

/// pgBackRest creates a standby, reuses its files for a `reinit`, and works without a leader.
fn replica_methods(c: &Cluster) -> Result<()> {
    let archive = archive(c, Tool::PgBackRest)?;
    let ([a], [_, b]) = (c.start()?, c.nodes());
    a.sql("CREATE TABLE t AS SELECT 1 AS n")?;
    let backup = archive.backup(&a)?;
    let command = archive.restore_backup_command(&b, &backup, "--delta --log-level-console=info");
    replicas_with(
        &b,
        json!({ "command": command, "no_params": true, "keep_data": true, "no_leader": true }),
        &[],
    );
    b.start()?;
    c.wait_healthy()?;
    b.wait_log("restore command end: completed successfully")?;

    let inode = || b.sh("stat -c %i data/base/1/1259");
    let (before, id) = (inode()?, data_dir_id(&b)?);
    b.cli(&["reinit", "--force", "--wait"])?.checked()?;
    c.wait_healthy()?;
    ensure!(inode()? == before && data_dir_id(&b)? != id && asides(&b)? == 0, "the files were not reused");
    let restores = || b.log().matches("running the method backup").count();
    b.cli(&["reinit", "--force", "--wait", "--from-leader"])?.checked()?;
    c.wait_healthy()?;
    ensure!(restores() == 2 && asides(&b)? == 1, "--from-leader did not run pg_basebackup");

    c.wait_electable(&[&b])?;
    b.stop()?;
    a.sql("INSERT INTO t VALUES (2)")?;
    archive.flush(&a, TIMEOUT)?;
    a.stop()?;
    b.sh("rm -r data")?;
    b.start()?;
    b.wait_sql(ROWS, "1,2")?;
    stays_standby(&b)?;
    a.start()?;
    ensure!(c.wait_healthy()? == a);
    Ok(())
}

/// Copies join without a re-clone, and an old backup of a synchronous standby does not take its place in an election.
fn copied_standby(c: &Cluster) -> Result<()> {
    c.mode("on");
    let ([a], [_, b, other]) = (c.start()?, c.nodes());
    let copy = |from: &Node, to: &str| {
        format!(
            "PGPASSWORD=lab-replication pg_basebackup -N -cfast -h {} -U replicator -D {to}",
            from.host.address()
        )
    };
    a.sql("CREATE TABLE t AS SELECT 1 AS n")?;
    for variant in ["", " -R; rm data/primacy.json"] {
        b.sh(&format!("rm -rf data; {}{variant}", copy(&a, "data")))?;
        b.mark()?;
        b.start()?;
        c.wait_healthy()?;
        ensure!(b.is_marked() && data_dir_id(&b)? != data_dir_id(&a)?, "the copy{variant}");
        b.stop()?;
    }
    other.sh(&format!("cp -a {} data", b.data().display()))?;
    other.start()?;
    c.wait_healthy()?;
    ensure!(asides(&other)? == 0 && data_dir_id(&other)? != data_dir_id(&b)?, "the copy of the files");
    other.stop()?;

    b.start()?;
    b.wait_ok("/sync")?;
    b.sh(&copy(&b, "old"))?;
    a.sql("INSERT INTO t VALUES (2)")?;
    b.crash()?;
    a.crash()?;
    b.sh("rm -r data; mv old data")?;
    b.start()?;
    stays_standby(&b)?;
    a.start()?;
    ensure!(c.wait_healthy()? == a && asides(&b)? == 0);
    b.wait_sql(ROWS, "1,2")
}
