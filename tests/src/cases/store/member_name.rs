//! Cases for two agents with one member name, and for renamed members.

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cases::harness::{Case, Cluster, Node};

pub(crate) const CASES: &[Case] = &[
    Case::full("duplicate-member-name", duplicate_member_name),
    Case::full("rename-in-maintenance-mode", rename_in_maintenance_mode),
    Case::full("rename-stopped-members", rename_stopped_members),
    Case::full("rename-cloned-machine", rename_cloned_machine),
];

fn restart_as(node: &Node, name: &str) -> Result<()> {
    node.configure(json!({"name": name}));
    node.start()
}

/// A primary and its synchronous standby are renamed while PostgreSQL keeps running, and can switch over afterwards.
fn rename_in_maintenance_mode(cluster: &Cluster) -> Result<()> {
    cluster.mode("on");
    let [a, b] = cluster.start()?;
    let started = || [&a, &b].map(|node| node.sql("SELECT pg_postmaster_start_time()").ok());
    let before = started();
    a.cli(&["pause", "--wait"])?.checked()?;
    for (node, name, path) in [(&a, "first", "/primary"), (&b, "second", "/replica")] {
        node.stop()?;
        restart_as(node, name)?;
        node.wait_ok(path)?;
    }
    a.cli(&["resume", "--wait"])?.checked()?;
    a.wait_sql("SELECT application_name, sync_state FROM pg_stat_replication", "second|sync")?;
    a.sql("CREATE TABLE t AS SELECT 42")?;
    assert_eq!(started(), before);
    cluster.switchover(&a, &b)?;
    ensure!(cluster.wait_healthy()? == b);
    b.wait_sql("TABLE t", "42")
}

/// A standby that is renamed while the primary is down takes over. The last leader leads again after its own renaming.
fn rename_stopped_members(cluster: &Cluster) -> Result<()> {
    cluster.mode("on");
    let [a, b] = cluster.start()?;
    a.sql("CREATE TABLE t AS SELECT 42")?;
    a.crash()?;
    b.crash()?;
    restart_as(&b, "second")?;
    b.wait_ok("/primary")?;
    b.stop()?;
    restart_as(&b, "third")?;
    b.wait_ok("/primary")?;
    restart_as(&a, "first")?;
    ensure!(cluster.wait_healthy()? == b);
    a.wait_sql("TABLE t", "42")?;
    [&a, &b].into_iter().try_for_each(Node::stop)?;
    restart_as(&a, "third")?;
    a.wait_log("the cluster has another member named third")
}

/// A copy of a member's whole disk that is started under another name joins as a new member.
fn rename_cloned_machine(cluster: &Cluster) -> Result<()> {
    let [a, b] = cluster.start()?;
    let [_, _, copy] = cluster.nodes();
    cluster.wait_electable(&[&b])?;
    b.stop()?;
    copy.sh(&format!("cp -a {0}/data {0}/data.run .", b.home().display()))?;
    b.start()?;
    copy.start()?;
    ensure!(cluster.wait_healthy()? == a);
    cluster.wait_electable(&[&b, &copy])?;
    ensure!(!copy.log().contains("renaming it"), "the copy has taken the records of its original");
    Ok(())
}

/// A second agent with a running member's name exits without touching anything, and replaces that member once it is gone.
fn duplicate_member_name(cluster: &Cluster) -> Result<()> {
    let [primary, standby] = cluster.start()?;
    let [_, _, moved] = cluster.nodes();
    moved.configure(json!({"name": standby.name()}));
    moved.start()?;
    moved.wait_log(&format!("already runs as member {}", standby.name()))?;
    ensure!(!moved.data().join("PG_VERSION").exists(), "the second agent has cloned the primary");
    ensure!(!standby.log().contains("another agent"), "the second agent has written the member key");

    standby.crash()?;
    primary.sql("CREATE TABLE t AS SELECT 42")?;
    moved.wait_sql("TABLE t", "42")
}
