//! Cases that upgrade a running cluster from a [released](crate::system::released) agent, under writes.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::after_init;
use crate::analysis;
use crate::cases::harness::{Case, Cluster, Node, Signal, TIMEOUT, Target, wait_until};
use crate::cases::runbook::standby_cluster;
use crate::client::Clients;
use crate::network::CLIENT;
use crate::system::released::BASELINE;
use crate::system::time::Timestamp;

pub(crate) const CASES: &[Case] = &[
    Case::full("upgrade-rolling", rolling),
    Case::full("upgrade-paused", paused),
    Case::full("upgrade-live", after_init::from_release),
    Case::full("upgrade-sites", standby_cluster::upgrade),
];

/// The lease duration in seconds.
const TTL: u64 = 10;

fn rolling(cluster: &Cluster) -> Result<()> {
    let [old, new, third] = start_released(cluster)?;
    let clients = Clients::start(cluster.lab())?;
    wait_for_writes(&clients, &old)?;
    restart_upgraded(cluster, &new)?;
    for (leader, standby) in [(&old, &new), (&new, &old)] {
        println!("  leader {leader:?}: re-clone {standby:?}, lose etcd, fail over");
        reclone(cluster, standby)?;
        survive_without_etcd(cluster, &clients, leader)?;
        cluster.wait_healthy()?;
        leader.crash()?;
        wait_for_writes(&clients, standby)?;
        leader.start()?;
        assert_eq!(cluster.wait_healthy()?, *standby);
    }

    println!("  the new agent takes over a running primary and its old guard");
    let before = old.processes()?;
    old.install_tested_agent()?;
    old.signal(&[Target::Agent], Signal::Kill)?;
    std::thread::sleep(Duration::from_secs(TTL + 1));
    assert_eq!(cluster.wait_healthy()?, old);
    let after = old.processes()?;
    assert_ne!(after.agent, before.agent);
    assert_eq!((after.guard, after.postmaster), (before.guard, before.postmaster));
    old.signal(&[Target::Agent], Signal::Stop)?;
    wait_until("the old guard fences", TIMEOUT, || Ok(old.processes()?.postmaster.is_none()))?;
    wait_for_writes(&clients, &new)?;
    old.thaw();

    restart_upgraded(cluster, &third)?;
    cluster.switchover(&new, &old)?;
    wait_for_writes(&clients, &old)?;
    check_writes(clients)
}

/// Upgrades and then downgrades all agents, without restarting PostgreSQL.
fn paused(cluster: &Cluster) -> Result<()> {
    let nodes = start_released(cluster)?;
    let clients = Clients::start(cluster.lab())?;
    let postmasters =
        || nodes.iter().map(|node| Ok(node.processes()?.postmaster)).collect::<Result<Vec<_>>>();
    for (leader, standby, upgrade) in [(&nodes[0], &nodes[1], true), (&nodes[1], &nodes[0], false)] {
        wait_for_writes(&clients, leader)?;
        let before = postmasters()?;
        leader.cli(&["pause", "--wait"])?.checked()?;
        for node in &nodes {
            node.stop()?;
            if upgrade { node.install_tested_agent() } else { node.install_agent(&BASELINE.agent()?) }?;
            node.start()?;
            node.wait_ok("/health")?;
        }
        leader.cli(&["resume", "--wait"])?.checked()?;
        assert_eq!(cluster.wait_healthy()?, *leader);
        assert_eq!(postmasters()?, before);
        let explained = leader.cli(&["explain"])?.checked()?;
        // An older `explain` skips the journal entries that it does not know.
        assert!(
            explained.contains("primary") && !(upgrade && explained.contains("unreadable")),
            "{explained}"
        );
        cluster.switchover(leader, standby)?;
        cluster.wait_healthy()?;
    }
    check_writes(clients)
}

/// Starts three nodes with the released agent. The third cannot be elected, so each failover has a known
/// target.
fn start_released(cluster: &Cluster) -> Result<[Node; 3]> {
    cluster.dcs(json!({ "synchronous_mode": "quorum", "failsafe_mode": true, "ttl": TTL }));
    let (nodes, released) = (cluster.nodes::<3>(), BASELINE.agent()?);
    nodes[2].configure(json!({ "tags": { "nofailover": true, "nosync": true } }));
    nodes.iter().try_for_each(|node| node.install_agent(&released))?;
    cluster.start()
}

fn restart_upgraded(cluster: &Cluster, node: &Node) -> Result<()> {
    node.install_tested_agent()?;
    node.stop()?;
    node.start()?;
    cluster.wait_healthy()?;
    ensure!(!node.sh("ls")?.contains("aside"), "the upgrade re-cloned {node:?}");
    Ok(())
}

fn reclone(cluster: &Cluster, node: &Node) -> Result<()> {
    node.mark()?;
    let response = node.rest("POST", "/reinitialize", json!({}))?;
    ensure!(response.code == 200, "{}", response.text);
    wait_until("the data directory is replaced", TIMEOUT, || Ok(!node.is_marked()))?;
    cluster.wait_healthy().map(drop)
}

fn survive_without_etcd(cluster: &Cluster, clients: &Clients, leader: &Node) -> Result<()> {
    cluster.lab().signal(CLIENT, &[Target::Etcd], Signal::Stop)?;
    std::thread::sleep(Duration::from_secs(TTL + 1));
    wait_for_writes(clients, leader)?;
    cluster.lab().signal(CLIENT, &[Target::Etcd], Signal::Continue).map(drop)
}

pub(crate) fn wait_for_writes(clients: &Clients, node: &Node) -> Result<()> {
    let since = Timestamp::now();
    wait_until(&format!("{node:?} acknowledges writes"), TIMEOUT, || {
        Ok(clients.with_history(|history| {
            history.acks.last().is_some_and(|ack| ack.host == node.host && ack.sent > since)
        }))
    })
}

pub(crate) fn check_writes(clients: Clients) -> Result<()> {
    let (history, missing) = clients.finish()?;
    let missing = missing?;
    ensure!(missing.is_empty(), "{} of {} acknowledged rows are lost", missing.len(), history.acks.len());
    let overlaps = analysis::overlaps(&analysis::primary_periods(&history.samples));
    ensure!(overlaps.is_empty(), "two primaries at once: {overlaps:?}");
    println!("  all {} acknowledged rows are present", history.acks.len());
    Ok(())
}
