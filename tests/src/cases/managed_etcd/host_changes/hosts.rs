//! Hosts whose etcd program, `bin/etcd` in the home directory, can be replaced.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cases::harness::{Cluster, Node, Output, TIMEOUT, wait_for, wait_until};
use crate::cluster::deployment;
use crate::system::paths;

pub(crate) const BIN_OPTION: [&str; 2] = ["--etcd-bin", "bin/etcd"];

/// The program that the lab's `--etcd` selects.
pub(crate) fn default_etcd(cluster: &Cluster) -> PathBuf {
    paths::lab_dir(&cluster.lab().name).join("bin/etcd")
}

pub(super) fn install(node: &Node, etcd: &Path) -> Result<()> {
    node.run(&["sh", "-ec", r#"mkdir -p bin; ln -sf "$0" bin/etcd"#, &etcd.to_string_lossy()]).map(drop)
}

/// Installs a script that runs the shell command `first` and then `etcd`. None of etcd's tools is beside it.
pub(super) fn install_script(node: &Node, etcd: &Path, first: &str) -> Result<()> {
    let script = format!("#!/bin/sh\n{first}\nexec \"$0.real\" \"$@\"\n");
    let write =
        r#"mkdir -p bin; cd bin; ln -sf "$1" etcd.real; printf %s "$0" > new; chmod +x new; mv new etcd"#;
    node.run(&["sh", "-ec", write, &script, &etcd.to_string_lossy()]).map(drop)
}

pub(super) fn join(node: &Node, member: &Node) -> Result<Output> {
    deployment::join(node, member, &BIN_OPTION)
}

/// Creates a cluster with the table `t`. The first member leads.
pub(super) fn start<const N: usize>(cluster: &Cluster, etcd: &Path) -> Result<[Node; N]> {
    let nodes = cluster.nodes::<N>();
    nodes.iter().try_for_each(|node| install(node, etcd))?;
    deployment::init(&nodes[0], &BIN_OPTION)?.checked()?;
    // With no etcd member to spare, a busy machine could otherwise let the lease expire.
    nodes[0].configure(json!({"bootstrap": {"dcs": {"ttl": 20}}}));
    nodes[0].start()?;
    nodes[0].wait_ok("/primary")?;
    nodes[0].sql("CREATE TABLE t (n serial)")?;
    for (index, node) in nodes.iter().enumerate().skip(1) {
        join(node, &nodes[0])?.checked()?;
        node.start()?;
        wait_members(node, index + 1)?;
    }
    ensure!(cluster.wait_healthy()? == nodes[0]);
    Ok(nodes)
}

pub(super) fn stop(node: &Node) -> Result<()> {
    if node.processes()?.agent.is_some() {
        node.stop()?;
    }
    node.cli(&["etcd", "stop"])?.checked().map(drop)
}

/// Waits until etcd has `count` running members, of which only the second of two is a learner, and the node's agent has saved
/// them. Returns the node's entry in `primacy etcd status`.
pub(crate) fn wait_members(node: &Node, count: usize) -> Result<Value> {
    wait_for(&format!("{node:?} sees {count} etcd members"), TIMEOUT, || {
        let saved = fs::read_to_string(node.home().join("etcd/members.json"))?;
        let voters = saved.matches(r#""is_learner":false"#).count();
        ensure!(voters == count - usize::from(count == 2), "{saved}");
        // The command makes several TLS connections to each member.
        std::thread::sleep(Duration::from_secs(1));
        let status: Value = serde_json::from_str(&node.cli(&["etcd", "status", "-o", "json"])?.checked()?)?;
        let members = status["members"].as_array().context("no members")?;
        let learners = members.iter().filter(|member| member["role"] == "learner").count();
        let all_run = members.iter().all(|member| member["state"] == "running" && member["name"] != "");
        ensure!(all_run && members.len() == count && learners == usize::from(count == 2), "{status}");
        Ok(members.iter().find(|member| member["name"] == node.name()).cloned())
    })
}

/// Waits until the node's member has replaced the one with the entry `old`.
pub(crate) fn wait_replaced(node: &Node, count: usize, old: &Value) -> Result<()> {
    wait_until(&format!("{node:?} is a new etcd member"), TIMEOUT, || {
        Ok(wait_members(node, count)?["id"] != old["id"])
    })
}

/// Commits a row on whichever node is the primary, and waits until all have it.
pub(crate) fn check_writes(nodes: &[&Node]) -> Result<()> {
    let insert = |node: &&Node| node.sql("INSERT INTO t DEFAULT VALUES RETURNING n").ok();
    let row = wait_for("a commit", TIMEOUT, || Ok(nodes.iter().find_map(insert)))?;
    nodes.iter().try_for_each(|node| node.wait_sql("SELECT max(n) FROM t", &row))
}

pub(super) fn validate(node: &Node) -> Result<Output> {
    node.try_run(&[&node.program(), "validate", "--ignore-listen-port", &node.config_file()])
}

/// Writes a value to the dynamic configuration.
pub(crate) fn set_lag(node: &Node, bytes: usize) -> Result<()> {
    let setting = format!("maximum_lag_on_failover={bytes}");
    wait_until("the setting is saved", TIMEOUT, || {
        node.cli(&["edit-config", "--force", "--set", &setting])?.checked().map(|_| true)
    })
}

pub(crate) fn wait_lag(node: &Node, bytes: usize) -> Result<()> {
    wait_until(&format!("{node:?} uses the setting {bytes}"), TIMEOUT, || {
        Ok(node.get("/config")?.body["maximum_lag_on_failover"] == bytes)
    })
}
