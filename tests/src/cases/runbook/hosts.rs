//! "Replacing a host" and "Removing a member" in members.md, and the faults of one host in managed-etcd.md.

use anyhow::{Result, ensure};

use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_for, wait_until};
use crate::cluster::deployment::{self, Deployment, refused};
use crate::cluster::ledger::Rows;
use crate::network::{Action, Peer, Rule};

/// Each host in turn loses etcd's directory, and joins again without an operator.
pub(crate) fn lose_etcd_directory(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = start(cluster)?;
    let client = site.ledger.keep_writing(&[&a, &b, &c])?;
    // The first host's file names no other member. An agent of the second release has kept no copy of the member list.
    for (node, lost) in
        [(&a, "etcd data.run/etcd-members.json"), (&a, "etcd data.run/member-addresses.json"), (&b, "etcd")]
    {
        println!("  {node:?} loses {lost}");
        let old = voter_id(node)?;
        stop_with_etcd(&[node])?;
        node.sh(&format!("rm -rf {lost}"))?;
        refused(node.cli(&["etcd", "recover", "--accept-loss"])?, "is running")?;
        node.start()?;
        wait_replaced(cluster, node, &old)?;
    }
    println!("  {c:?} loses the directory while its agent runs");
    let old = voter_id(&c)?;
    c.sh("mv etcd etcd.lost")?;
    wait_replaced(cluster, &c, &old)?;
    drop(client);
    site.check(&[&a, &b, &c], &Rows::new())
}

pub(crate) fn replace(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = start(cluster)?;
    let token = deployment::token(&b)?;
    let try_to_replace = |name: &str| {
        let words = ["join", &b.host.address(), "--token", &token, "--replace", "--name", name];
        cluster
            .client()
            .try_run(&[&[b.program().as_str()], &words[..], &["--dir", "/nonexistent/main"]].concat())
    };
    println!("  the old host is running, with or without a connection to etcd");
    refused(try_to_replace("h3")?, "is running")?;
    let cut = |from, to| Rule { from, to, ports: vec![2379, 2380], action: Action::Drop };
    cluster.lab().set_rules(vec![cut(Peer::Only(c.host), Peer::Any), cut(Peer::Any, Peer::Only(c.host))])?;
    wait_until("only its agent shows that h3 runs", TIMEOUT, || {
        refused(try_to_replace("h3")?, "is running (h3: reached").map(|()| true)
    })?;
    cluster.lab().set_rules(Vec::new())?;
    ensure!(cluster.wait_healthy()? == a);

    println!("  the old host is the leader, and maintenance mode prevents a failover");
    a.cli(&["pause", "--wait"])?.checked()?;
    site.ledger.write(&a)?;
    a.crash()?;
    erase(&a)?;
    wait_until("h1 counts as down", TIMEOUT, || {
        refused(deployment::join(&a, &b, &["--replace"])?, "no other member has taken over").map(|()| true)
    })?;
    wait_until("a standby has all rows", TIMEOUT, || {
        Ok(site.ledger.missing(&b)?.is_empty() || site.ledger.missing(&c)?.is_empty())
    })?;
    // The command fails while the member key of h1 exists, because h1 does not confirm the change.
    b.cli(&["resume"])?;
    b.cli(&["failover", "--accept-loss"])?.checked()?;
    cluster.wait_primary()?;

    refused(deployment::join(&a, &b, &[])?, "--replace")?;
    let report = deployment::join(&a, &b, &["--replace"])?.checked()?;
    ensure!(report.contains("h1: agent stopped") && report.contains("not reached: h1"), "{report}");
    deployment::join(&a, &b, &["--replace"])?.checked()?;
    a.start()?;
    deployment::wait_voters(&a, 3)?;
    site.check(&[&a, &b, &c], &Rows::new())
}

/// The host that is replaced is only cut off, and returns.
pub(crate) fn replace_isolated(cluster: &Cluster) -> Result<()> {
    let (site, [a, old]) = Deployment::start(cluster)?;
    let [.., new] = cluster.nodes::<3>();
    cluster.lab().set_rules(Rule::isolate(old.host))?;
    wait_until("h2 counts as down", TIMEOUT, || {
        let report = deployment::join(&new, &a, &["--replace", "--name", "h2"])?.checked()?;
        ensure!(report.contains("not reached: h2"), "{report}");
        Ok(true)
    })?;
    new.start()?;
    new.wait_ok("/replica")?;
    cluster.lab().set_rules(Vec::new())?;
    old.wait_log("has joined under this member's name")?;
    wait_until("the old standby has stopped", TIMEOUT, || Ok(!old.data().join("postmaster.pid").exists()))?;
    site.check(&[&a, &new], &Rows::new())
}

pub(crate) fn remove(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = start(cluster)?;
    let client = site.ledger.keep_writing(&[&a, &b, &c])?;
    println!("  the wrong member, the wrong host, and a second member that is down");
    refused(a.cli(&["etcd", "remove", "h2", "--force"])?, "h2 is running")?;
    refused(a.cli(&["etcd", "remove", "h4", "--force"])?, "no member")?;
    refused(a.cli(&["etcd", "leave"])?, "h1 is the last leader")?;
    c.crash()?;
    refused(b.cli(&["etcd", "leave", "--force"])?, "not reached: h3")?;

    println!("  a host that was removed as lost returns");
    let report = a.cli(&["etcd", "remove", "h3", "--force"])?.checked()?;
    ensure!(report.contains("reached: h1, h2; not reached: h3"), "{report}");
    refused(a.cli(&["etcd", "remove", "h3", "--force"])?, "no member")?;
    c.start()?;
    c.wait_log("this node was removed from etcd")?;
    cluster.wait_healthy()?;
    c.sh("rm etcd/left")?;
    deployment::wait_voters(&a, 3)?;

    println!("  the leader is removed without a switchover");
    ensure!(cluster.wait_healthy()? == a);
    a.stop()?;
    cluster.wait_primary()?;
    for _ in 0..2 {
        a.cli(&["etcd", "leave", "--force"])?.checked()?;
    }
    erase(&a)?;
    wait_until("h1 is forgotten", TIMEOUT, || b.cli(&["forget", "h1"])?.checked().map(|_| true))?;
    deployment::wait_voters(&b, 2)?;
    drop(client);
    site.check(&[&b, &c], &Rows::new())
}

/// Three members with a long lease. With no etcd member to spare, a busy machine could otherwise let it expire.
pub(super) fn start(cluster: &Cluster) -> Result<(Deployment, [Node; 3])> {
    let (site, nodes) = Deployment::start(cluster)?;
    nodes[0].cli(&["edit-config", "--force", "--set", "ttl=20"])?.checked()?;
    for node in &nodes {
        wait_until("the setting is saved", TIMEOUT, || {
            node.sh("grep -q '\"ttl\": *20' data.run/dynamic.json").map(|_| true)
        })?;
    }
    Ok((site, nodes))
}

/// Stops all agents, and then their etcd members.
pub(crate) fn stop_with_etcd(nodes: &[&Node]) -> Result<()> {
    nodes.iter().try_for_each(|node| node.stop())?;
    nodes.iter().try_for_each(|node| node.cli(&["etcd", "stop"])?.checked().map(drop))
}

/// Deletes all files of a stopped member.
pub(super) fn erase(node: &Node) -> Result<()> {
    node.sh("rm -rf data data.* etcd tls primacy.yml").map(drop)
}

/// Waits until the node's etcd member votes, and returns its ID.
fn voter_id(node: &Node) -> Result<String> {
    wait_for("the member votes", TIMEOUT, || {
        let list = deployment::etcdctl(node, &["member", "list"])?.checked()?;
        let own = list
            .lines()
            .find(|line| line.contains(&format!(", {}, ", node.name())) && line.ends_with("false"));
        Ok(own.and_then(|line| line.split(',').next()).map(str::to_owned))
    })
}

fn wait_replaced(cluster: &Cluster, node: &Node, old_id: &str) -> Result<()> {
    wait_until("the host has a new etcd member", TIMEOUT, || Ok(voter_id(node)? != old_id))?;
    deployment::wait_voters(node, 3)?;
    cluster.wait_healthy().map(drop)
}
