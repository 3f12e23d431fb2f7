//! "Changing a host's address" in managed-etcd.md.

use std::process::Command;

use anyhow::{Result, ensure};

use super::hosts::{self, default_etcd, wait_members};
use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_until};
use crate::cluster::deployment::{etcdctl, refused};

/// A standby moves as planned, and the primary while it runs, which makes it hand over. Both keep their etcd members.
pub(crate) fn three_hosts(cluster: &Cluster) -> Result<()> {
    let [a, b, c] = hosts::start(cluster, &default_etcd(cluster))?;
    for (node, is_planned) in [(&c, true), (&a, false)] {
        let before = wait_members(node, 3)?;
        if is_planned {
            hosts::stop(node)?;
        }
        change_address(cluster, node)?;
        if !is_planned {
            hosts::check_writes(&[&b, &c])?;
            wait_until("the unreachable member is ineligible", TIMEOUT, || {
                let records = etcdctl(&b, &["get", "--prefix", "/service/main/primacy/"])?.checked()?;
                Ok(records.lines().any(|it| it.contains(r#""name":"h1""#) && it.contains(r#""priority":0"#)))
            })?;
            hosts::stop(node)?;
        }
        edit_file(node, node)?;
        node.start()?;
        wait_registered(&b, node)?;
        assert_eq!(wait_members(node, 3)?["id"], before["id"]);
        hosts::check_writes(&[&a, &b, &c])?;
    }
    b.crash()?;
    wait_until("the two moved members are a quorum", TIMEOUT, || Ok(a.cli(&["etcd", "status"])?.success))?;
    hosts::check_writes(&[&a, &c])
}

/// The learner moves, and then the only voter.
pub(crate) fn two_hosts(cluster: &Cluster) -> Result<()> {
    let [a, b] = hosts::start(cluster, &default_etcd(cluster))?;
    for (node, other) in [(&b, &a), (&a, &b)] {
        hosts::stop(node)?;
        change_address(cluster, node)?;
        edit_file(node, node)?;
        node.start()?;
        if *node == a {
            edit_file(other, node)?;
            other.stop()?;
            other.start()?;
        }
        wait_registered(other, node)?;
        assert_eq!(wait_members(&b, 2)?["role"], "learner");
        hosts::check_writes(&[&a, &b])?;
    }
    Ok(())
}

/// No member can reach another at a known address, so etcd must be recovered.
pub(super) fn all_hosts(cluster: &Cluster) -> Result<()> {
    let [a, b, c] = hosts::start(cluster, &default_etcd(cluster))?;
    let nodes = [&c, &b, &a];
    nodes.iter().try_for_each(|node| node.stop())?;
    for node in nodes {
        hosts::stop(node)?;
        change_address(cluster, node)?;
        nodes.iter().try_for_each(|moved| edit_file(node, moved))?;
    }
    refused(a.cli(&["etcd", "recover", "--accept-loss"])?, "--hosts")?;
    let addresses = nodes.map(|node| node.host.second_address()).join(",");
    a.cli(&["etcd", "recover", "--accept-loss", "--hosts", &addresses])?.checked()?;
    a.start()?;
    hosts::check_writes(&[&a])?;
    b.start()?;
    c.start()?;
    wait_members(&a, 3)?;
    hosts::check_writes(&nodes)
}

fn change_address(cluster: &Cluster, node: &Node) -> Result<()> {
    let namespace = format!("--net={}", cluster.lab().namespace(node.host)?.display());
    for (verb, address) in [("delete", node.host.address()), ("add", node.host.second_address())] {
        let words = [&namespace, "ip", "address", verb, &format!("{address}/24"), "dev", "lab0"];
        ensure!(Command::new("nsenter").args(words).status()?.success(), "could not {verb} {address}");
    }
    Ok(())
}

fn edit_file(node: &Node, moved: &Node) -> Result<()> {
    let (old, new) = (moved.host.address().replace('.', r"\."), moved.host.second_address());
    node.sh(&format!(r"sed -i 's/\b{old}\b/{new}/g' primacy.yml")).map(drop)
}

fn wait_registered(observer: &Node, moved: &Node) -> Result<()> {
    let url = format!("https://{}:2380", moved.host.second_address());
    wait_until(&format!("etcd lists {url}"), TIMEOUT, || {
        Ok(observer.sh("cat etcd/members.json")?.contains(&url))
    })
}
