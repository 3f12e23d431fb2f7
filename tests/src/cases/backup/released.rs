//! The backups and copies of a released agent, after a live upgrade and after a downgrade.

use anyhow::{Context, Result, ensure};

use super::fixture::{self, Copy, Repository, types, wait_finding};
use super::whole_cluster::{check, moment, spawn_accept};
use crate::cases::harness::{Cluster, Node, TIMEOUT};
use crate::cases::runbook::hosts::stop_with_etcd;
use crate::cluster::deployment::replace_agent;
use crate::cluster::ledger::Rows;
use crate::system::released;

pub(super) fn upgrade(cluster: &Cluster) -> Result<()> {
    let old = released::BASELINE.agent()?;
    cluster.nodes::<2>().iter().try_for_each(|node| node.install_agent(&old))?;
    let (ledger, nodes) = fixture::start::<2>(cluster)?;
    Repository::directory(cluster)?.encrypted(cluster)?.set_up(&nodes[0], &[])?.checked()?;
    let primary = cluster.wait_healthy()?;
    let standby = nodes.iter().find(|node| **node != primary).context("no standby")?;
    let (early_rows, early) = moment(&ledger, &primary)?;
    ledger.write(&primary)?;
    primary.cli(&["backup", "run"])?.checked()?;
    let (late_rows, late) = moment(&ledger, &primary)?;
    let old_copy = Copy::restore(standby, &[&late])?;

    println!("  an upgraded standby restores beside a released primary");
    replace_agent(standby, None)?;
    check_restore(standby, &early, &early_rows)?;

    println!("  an upgraded primary adds to the released agent's backups, and verifies them");
    replace_agent(&primary, None)?;
    ledger.write(&primary)?;
    primary.cli(&["backup", "run"])?.checked()?;
    let listed = types(&primary)?;
    ensure!(listed.starts_with("full incr incr"), "{listed}");
    primary.cli(&["backup", "verify", "--checksums"])?.checked()?;
    primary.cli(&["backup", "verify"])?.checked()?;

    println!("  the cluster accepts the released agent's copy");
    let name = old_copy.fields["copy"].as_str().context("no name")?;
    wait_finding(&primary, name)?;
    spawn_accept(standby, name)?.wait(2 * TIMEOUT)?.checked()?;
    let primary = check(cluster, &ledger, &nodes, &late_rows)?;
    primary.cli(&["backup", "run"])?.checked()?;
    wait_finding(&primary, "")?;

    println!("  after a downgrade, the released agent restores the new backups");
    nodes.iter().try_for_each(|node| replace_agent(node, Some(&old)))?;
    let (last_rows, _) = moment(&ledger, &primary)?;
    check_restore(&primary, "latest", &last_rows)?;
    primary.cli(&["backup", "run"])?.checked().map(drop)
}

/// The tested agents start on the stopped cluster that `init` of this release has made, and use its backups.
pub(super) fn stopped(cluster: &Cluster, release: released::Release) -> Result<()> {
    let old = release.agent()?;
    cluster.nodes::<2>().iter().try_for_each(|node| node.install_agent(&old))?;
    let (ledger, nodes) = fixture::start::<2>(cluster)?;
    Repository::directory(cluster)?.encrypted(cluster)?.set_up(&nodes[0], &[])?.checked()?;
    let (rows, target) = moment(&ledger, &cluster.wait_healthy()?)?;
    stop_with_etcd(&[&nodes[1], &nodes[0]])?;
    nodes.iter().try_for_each(Node::install_tested_agent)?;
    nodes.iter().try_for_each(Node::start)?;
    let primary = cluster.wait_healthy()?;
    ledger.write(&primary)?;
    primary.cli(&["backup", "run"])?.checked()?;
    primary.cli(&["backup", "verify", "--checksums"])?.checked()?;
    check_restore(&primary, &target, &rows)
}

fn check_restore(node: &Node, target: &str, expected: &Rows) -> Result<()> {
    let copy = Copy::restore(node, &[target])?;
    let found: Rows = copy.sql("TABLE ledger")?.lines().map(String::from).collect();
    ensure!(
        found == *expected,
        "the copy at {target} has {} rows instead of {}",
        found.len(),
        expected.len()
    );
    copy.discard()
}
