//! The procedures that replace the data directory of one member.

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_until};
use crate::cluster::deployment::{Deployment, etcdctl, refused};
use crate::cluster::ledger::Rows;

const MOVE: &str = "mv -T data data.old";

/// The runbook's "Replacing a member's data directory".
fn replace(node: &Node) -> Result<()> {
    node.stop()?;
    node.sh(MOVE)?;
    node.start()
}

/// Waits until `field` of the member's status contains `text`.
pub(super) fn wait_status(node: &Node, field: &str, text: &str) -> Result<()> {
    wait_until(&format!("{field} of {node:?} says {text:?}"), TIMEOUT, || {
        let status = node.get("/patroni")?.body;
        ensure!(status[field].as_str().is_some_and(|found| found.contains(text)), "{status}");
        Ok(true)
    })
}

/// The number of quarantined data directories.
pub(super) fn quarantined(node: &Node) -> Result<usize> {
    Ok(node
        .sh("ls")?
        .lines()
        .filter(|name| name.starts_with("data.aside-") && !name.ends_with("json"))
        .count())
}

pub(super) fn replacing(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    let client = site.ledger.keep_writing(&[&a, &b, &c])?;
    replace(&c)?;
    cluster.wait_healthy()?;

    println!("  repeated, and without stopping the agent");
    ensure!(c.sh(MOVE).is_err(), "the old directory was overwritten");
    b.sh(MOVE)?;
    b.stop()?;
    b.start()?;
    cluster.wait_healthy()?;

    println!("  on the primary");
    replace(&a)?;
    let primary = cluster.wait_healthy()?;
    drop(client);

    println!("  on the only member that has the last commits");
    let standbys: Vec<_> = [&a, &b, &c].into_iter().filter(|node| **node != primary).collect();
    standbys.iter().try_for_each(|node| node.stop())?;
    primary.wait_sql("SHOW synchronous_standby_names", "")?;
    site.ledger.write(&primary)?;
    primary.sh("rm -r data.old")?;
    replace(&primary)?;
    standbys.iter().try_for_each(|node| node.start())?;
    wait_status(&primary, "waits", "Put this member's data directory back")?;
    primary.stop()?;
    primary.sh("mv -T data.old data")?;
    primary.start()?;
    site.check(&[&a, &b, &c], &Rows::new())
}

/// The runbook's "The agent refuses the data directory or the cluster": another cluster's data, and a damaged `pg_control`.
pub(super) fn unusable(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    let client = site.ledger.keep_writing(&[&a, &b, &c])?;
    c.stop()?;
    c.sh("mv data data.own && initdb -N")?;
    refused(c.cli(&["adopt", "--accept-loss"])?, "has system identifier")?;
    c.start()?;
    wait_status(&c, "needs_operator", "has system identifier")?;
    let identifier = |node: &Node| node.sh("pg_controldata data | grep 'system identifier' | tr -dc 0-9");
    let (stored, foreign) = (etcdctl(&c, &["get", "/service/main/initialize"])?.checked()?, identifier(&c)?);
    ensure!(stored.contains(&identifier(&a)?) && !stored.contains(&foreign), "{stored}");
    refused(c.cli(&["reinit", "--force", "--accept-loss", "--delete-old-data"])?, "needs an operator")?;
    ensure!(identifier(&c)? == foreign, "the other cluster's data was replaced");
    replace(&c)?;
    cluster.wait_healthy()?;

    println!("  pg_control is moved and put back on the primary, and damaged on a standby");
    for (node, damage) in [(&a, "mv data/global/pg_control ."), (&b, "echo x > data/global/pg_control")] {
        node.stop()?;
        node.sh(damage)?;
        node.start()?;
        wait_status(node, "needs_operator", "pg_control is missing or damaged")?;
        refused(node.cli(&["reinit", "--force", "--accept-loss"])?, "needs an operator")?;
        ensure!(quarantined(node)? == 0, "the damaged directory was moved");
        if *node == a {
            node.sh("mv pg_control data/global/")?;
            node.stop()?;
            node.start()?;
        } else {
            replace(node)?;
        }
        cluster.wait_healthy()?;
    }
    drop(client);
    site.check(&[&a, &b, &c], &Rows::new())
}

/// "Re-cloning a standby", and "Standby was promoted manually" while there is a primary.
pub(super) fn recloning(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    let client = site.ledger.keep_writing(&[&a, &b, &c])?;
    refused(a.cli(&["reinit", "h3", "--wait"])?, "not confirmed")?;
    refused(c.cli(&["reinit", "h1", "--force", "--accept-loss"])?, "I am the leader")?;
    for _ in 0..2 {
        let output = a.cli(&["reinit", "h3", "--wait", "--force"])?.checked()?;
        ensure!(output.contains("h1: reached; primary") && output.contains("kept in quarantine"), "{output}");
        cluster.wait_healthy()?;
    }
    drop(client);

    println!("  a standby is promoted manually");
    b.try_run(&["pg_ctl", "promote", "-W"])?;
    wait_until("it is quarantined", TIMEOUT, || Ok(quarantined(&b)? == 1))?;
    ensure!(cluster.wait_healthy()? == a, "the promoted standby has become the leader");

    println!("  the leader is lost in maintenance mode, and one standby has the last commits");
    c.stop()?;
    site.ledger.write(&a)?;
    a.cli(&["pause"])?.checked()?;
    wait_until("the standby is paused", TIMEOUT, || Ok(b.get("/patroni")?.body["pause"] == true))?;
    a.crash()?;
    wait_until("the re-clone is refused", TIMEOUT, || {
        let output = b.cli(&["reinit", "--force", "--accept-loss", "--delete-old-data"])?;
        Ok(output.success || output.text.contains("may have the last copy"))
    })?;
    let response = b.rest("POST", "/reinitialize", json!({"consent": true}))?;
    ensure!(response.text.contains("may have the last copy"), "{}", response.text);
    ensure!(site.ledger.missing(&b)?.is_empty(), "the standby has lost rows");
    a.start()?;
    c.start()?;
    wait_until("maintenance mode ends", TIMEOUT, || b.cli(&["resume"])?.checked().map(|_| true))?;
    site.check(&[&a, &b, &c], &Rows::new())
}

/// A quarantined directory is put back: by mistake on the only member with the last commits, and then on a standby.
pub(crate) fn putting_back(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    let swap = |script: &str| b.stop().and_then(|()| b.sh(script)).and_then(|_| b.start());
    a.cli(&["reinit", "h2", "--wait", "--force"])?.checked()?;
    cluster.wait_healthy()?;
    cluster.switchover(&a, &b)?;
    [&a, &c].iter().try_for_each(|node| node.stop())?;
    b.wait_sql("SHOW synchronous_standby_names", "")?;
    site.ledger.write(&b)?;
    swap("mv data newer; mv data.aside-*[0-9] data")?;
    wait_status(&b, "waits", "put that directory back")?;
    swap("mv data older; mv newer data")?;
    b.wait_ok("/primary")?;
    [&a, &c].iter().try_for_each(|node| node.start())?;
    cluster.wait_healthy()?;
    cluster.switchover(&b, &a)?;
    swap("mv data newer; mv older data")?;
    site.check(&[&a, &b, &c], &Rows::new())
}
