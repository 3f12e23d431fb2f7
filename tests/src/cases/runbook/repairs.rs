//! Repairs after a tool, an operator or a lost volume has changed a member's files.

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::data_directory::wait_status;
use super::hosts::stop_with_etcd;
use crate::cases::harness::{Cluster, TIMEOUT, wait_until};
use crate::cluster::deployment::Deployment;
use crate::cluster::deployment::as_root;
use crate::cluster::ledger::Rows;

/// A server that was stopped while it started leaves its lock file.
const RESET: &str = "rm -f data/postmaster.pid; pg_resetwal -f data";

/// The data directories become writable for the group, as Kubernetes makes them. One server restarts, and the other is rewound.
pub(crate) fn changed_mode(cluster: &Cluster) -> Result<()> {
    let [a, b] = cluster.start()?;
    [&a, &b].iter().try_for_each(|node| node.sh("chmod 2770 data").map(drop))?;
    a.crash()?;
    b.wait_ok("/primary")?;
    a.start()?;
    cluster.wait_healthy()?;
    b.cli(&["restart", "--force", &b.name()])?.checked()?;
    cluster.wait_healthy()?;
    for node in [&a, &b] {
        let mode = node.sh("stat -c %a data")?;
        ensure!(mode.ends_with("750"), "the data directory of {node:?} has mode {mode}");
        ensure!(!node.log().contains("moved the data directory aside"), "{node:?} was cloned again");
    }
    Ok(())
}

/// "WAL was reset": the last copy has lost its WAL, and the operator runs the command that the agent names.
pub(crate) fn reset_wal(cluster: &Cluster) -> Result<()> {
    let [a] = cluster.start()?;
    println!("  the only member leads again by itself");
    a.stop()?;
    a.sh(RESET)?;
    a.start()?;
    a.wait_ok("/primary")?;

    println!("  with a second member, an operator decides");
    let [_, b] = cluster.start()?;
    b.stop()?;
    a.sql("CREATE TABLE kept AS SELECT 1")?;
    a.stop()?;
    a.sh("rm data/pg_wal/0???????????????????????")?;
    a.start()?;
    a.wait_log("starting PostgreSQL as a standby")?;
    wait_until("it is a standby", TIMEOUT, || Ok(a.data().join("standby.signal").exists()))?;
    a.stop()?;
    a.sh(RESET)?;
    a.start()?;
    wait_status(&a, "start_error", "pg_resetwal")?;
    let status = a.get("/patroni")?.body;
    let command = status["start_error"].as_str().and_then(|error| error.split_once("start it again: "));
    a.stop()?;
    a.sh(command.context("no command is named")?.1)?;
    a.start()?;
    a.wait_ok("/primary")?;
    b.start()?;
    b.wait_sql("TABLE kept", "1")?;

    println!("  the WAL of a standby is reset while the primary has the data");
    b.stop()?;
    b.sh(RESET)?;
    for _ in 0..3 {
        a.sql("INSERT INTO kept VALUES (2); SELECT pg_switch_wal()")?;
    }
    b.start()?;
    wait_status(&b, "start_error", "primacy reinit --accept-loss")?;
    b.cli(&["reinit", "--accept-loss"])?.checked()?;
    b.wait_sql("SELECT count(*) FROM kept", "4")
}

/// The data directory and the run directory are lost, and `waldir` is on another volume.
pub(crate) fn lost_data_volume(cluster: &Cluster) -> Result<()> {
    let [_, b] = cluster.nodes();
    b.configure(json!({"postgresql": {"basebackup": [{"waldir": b.home().join("wal")}]}}));
    cluster.start::<2>()?;
    b.stop()?;
    let segments = b.sh("ls wal")?;
    b.sh("rm -r data data.*")?;
    b.start()?;
    cluster.wait_healthy()?;
    ensure!(b.data().join("pg_wal").is_symlink(), "the clone does not use waldir");
    ensure!(b.sh("ls data.aside-*/pg_wal/")? == segments, "the old WAL is not kept");

    println!("  the WAL is that of another database system");
    b.stop()?;
    b.sh("rm -r data data.* wal*; initdb -N -X $PWD/wal other; rm -r other")?;
    b.start()?;
    b.wait_log("is not empty: move its contents away")
}

/// Root demotes a site whose etcd is down, and recovers one that has lost etcd's directory.
pub(crate) fn emergency_as_root(cluster: &Cluster) -> Result<()> {
    let (site, [a]) = Deployment::start(cluster)?;
    stop_with_etcd(&[&a])?;
    as_root(cluster, &a, &["demote-cluster", "--restore-command", "false", "--accept-loss"])?.checked()?;
    a.sh("test -O data.run/demotion.json; rm data.run/demotion.json; rm -r etcd")?;
    as_root(cluster, &a, &["etcd", "recover", "--accept-loss"])?.checked()?;
    let roots = a.sh("find . -user root")?;
    ensure!(roots.is_empty(), "root owns {roots}");
    a.start()?;
    site.check_members(&[&a], &Rows::new()).map(drop)
}
