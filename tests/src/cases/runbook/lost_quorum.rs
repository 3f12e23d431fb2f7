//! "Recovering from a lost quorum" and "Two clusters after a recovery" in managed-etcd.md.

use anyhow::{Result, ensure};

use super::hosts::{erase, start, stop_with_etcd};
use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_until};
use crate::cluster::deployment::{self, Deployment, refused};
use crate::cluster::ledger::Rows;
use crate::network::{Action, Peer, Rule};

const RECOVER: &[&str] = &["etcd", "recover", "--accept-loss"];

/// The two lost hosts have commits that the survivor lacks, and return after the recovery.
pub(crate) fn hosts_return(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = start(cluster)?;
    wait_replicated(&site, &c)?;
    stop_with_etcd(&[&c])?;
    refused(c.cli(RECOVER)?, "is running")?;
    let left_out = site.ledger.write(&a)?;
    a.crash()?;
    b.crash()?;
    cluster.lab().set_rules(Rule::isolate(a.host))?;

    println!("  steps are skipped and repeated");
    c.start()?;
    c.wait_ok("/liveness")?;
    refused(c.cli(RECOVER)?, "agent")?;
    c.stop()?;
    refused(c.cli(RECOVER)?, "primacy etcd stop")?;
    c.cli(&["etcd", "stop"])?.checked()?;
    refused(c.cli(&["etcd", "recover"])?, "are stopped on h1;")?;
    for _ in 0..2 {
        let report = c.cli(RECOVER)?.checked()?;
        ensure!(
            report.contains("etcd on h1: not reached") && report.contains("etcd on h2: stopped"),
            "{report}"
        );
    }
    lead(&c)?;
    site.ledger.write(&c)?;

    println!("  the lost hosts return, and wait for consent");
    cluster.lab().set_rules(Vec::new())?;
    a.start()?;
    b.start()?;
    for node in [&a, &b] {
        wait_keeping_commits(node)?;
        refused(node.cli(&["reinit", "--force"])?, "--accept-loss")?;
        ensure!(!node.log().contains("discarding diverged WAL"));
        node.cli(&["reinit", "--accept-loss"])?.checked()?;
    }
    deployment::wait_voters(&c, 3)?;
    site.check(&[&a, &b, &c], &left_out)
}

/// The lost hosts boot after the recovery, and reach each other as soon as the recovered host.
pub(crate) fn hosts_boot_before_network(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = start(cluster)?;
    wait_replicated(&site, &c)?;
    stop_with_etcd(&[&c, &b, &a])?;
    cluster.lab().set_rules([Rule::isolate(a.host), Rule::isolate(b.host)].concat())?;
    c.cli(RECOVER)?.checked()?;
    lead(&c)?;
    site.ledger.write(&c)?;
    for node in [&a, &b] {
        node.start()?;
    }
    for node in [&a, &b] {
        wait_until("etcd runs without a quorum", TIMEOUT, || Ok(node.processes()?.etcd.is_some()))?;
    }
    cluster.lab().set_rules(Vec::new())?;
    [&a, &b].iter().try_for_each(|node| node.wait_log("joining the new one"))?;
    ensure!(cluster.wait_healthy()? == c && !c.log().contains("recovered on this host stops"));
    site.check_members(&[&a, &b, &c], &Rows::new()).map(drop)
}

/// The operator chooses a member that is behind, twice.
pub(super) fn wrong_host(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = start(cluster)?;
    println!("  only the primary's shutdown checkpoint is left out, so nobody is asked");
    wait_replicated(&site, &b)?;
    stop_with_etcd(&[&c, &b, &a])?;
    recover_on(&b, [&a, &c])?;
    site.check_members(&[&a, &b, &c], &Rows::new())?;
    a.wait_log("No committed transaction is affected")?;
    deployment::wait_voters(&b, 3)?;

    println!("  commits are left out, and a second recovery brings them back");
    ensure!(cluster.wait_healthy()? == b);
    c.stop()?;
    site.ledger.write(&b)?;
    stop_with_etcd(&[&a, &b])?;
    c.cli(&["etcd", "stop"])?.checked()?;
    let report = recover_on(&c, [&a, &b])?;
    ensure!(report.contains("bytes before that of the last primary, h2"), "{report}");
    [&a, &b].into_iter().try_for_each(wait_keeping_commits)?;
    let given_up = site.ledger.write(&c)?;
    stop_with_etcd(&[&a, &b, &c])?;
    recover_on(&b, [&a, &c])?;
    wait_keeping_commits(&c)?;
    c.cli(&["reinit", "--accept-loss"])?.checked()?;
    site.check(&[&a, &b, &c], &given_up)
}

/// The hosts that were believed lost are only cut off, and keep their quorum.
pub(crate) fn quorum_survives(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = start(cluster)?;
    let client = site.ledger.keep_writing(&[&a, &b])?;
    let pairs = [(&a, &c), (&c, &a), (&b, &c), (&c, &b)];
    let cut = |(from, to): (&Node, &Node)| Rule {
        from: Peer::Only(from.host),
        to: Peer::Only(to.host),
        ports: Vec::new(),
        action: Action::Drop,
    };
    let recover_in_isolation = || {
        stop_with_etcd(&[&c])?;
        cluster.lab().set_rules(pairs.map(cut).to_vec())?;
        c.cli(RECOVER)?.checked()
    };
    println!("  the network returns before the recovered cluster starts");
    recover_in_isolation()?;
    cluster.lab().set_rules(Vec::new())?;
    c.start()?;
    c.wait_log("joining it instead of starting the recovered one")?;
    ensure!(cluster.wait_healthy()? == a);
    wait_until("h3 votes again", TIMEOUT, || {
        Ok(c.cli(&["etcd", "status"])?.checked()?.matches("running").count() == 3)
    })?;
    deployment::wait_voters(&c, 3)?;

    println!("  the network returns after both sides have committed");
    recover_in_isolation()?;
    lead(&c)?;
    let given_up = site.ledger.write(&c)?;
    // These history files lead a default restore to the wrong side.
    deployment::wait_archiving(&c)?;
    cluster.lab().set_rules(Vec::new())?;
    c.wait_log("the etcd cluster that was recovered on this host stays stopped")?;
    ensure!(!c.is_ok("/primary") && c.processes()?.etcd.is_none() && a.is_ok("/primary"));
    ensure!([&a, &b].iter().all(|node| !node.log().contains("joining the new one")));

    c.stop()?;
    erase(&c)?;
    deployment::join(&c, &a, &["--replace"])?.checked()?;
    c.start()?;
    cluster.wait_healthy()?;
    wait_until("the leader knows the other timeline in the archive", TIMEOUT, || {
        Ok(deployment::etcdctl(&a, &["get", "/service/main/primacy/pledge/@archive"])?
            .checked()?
            .contains("102"))
    })?;
    cluster.switchover(&a, &b)?;
    drop(client);
    site.check(&[&a, &b, &c], &given_up)
}

/// Steps 4 and 5. Returns the command's output.
fn recover_on(chosen: &Node, others: [&Node; 2]) -> Result<String> {
    let report = chosen.cli(RECOVER)?.checked()?;
    lead(chosen)?;
    others.into_iter().try_for_each(Node::start)?;
    Ok(report)
}

pub(super) fn lead(node: &Node) -> Result<()> {
    node.start()?;
    node.wait_ok("/primary")
}

pub(super) fn wait_replicated(site: &Deployment, standby: &Node) -> Result<()> {
    wait_until("the standby has all rows", TIMEOUT, || Ok(site.ledger.missing(standby)?.is_empty()))
}

pub(super) fn wait_keeping_commits(node: &Node) -> Result<()> {
    wait_until(&format!("{node:?} reports its commits"), TIMEOUT, || {
        let status = node.get("/patroni")?;
        let reason = status.body["needs_operator"].as_str().unwrap_or_default();
        ensure!(node.processes()?.postmaster.is_none(), "PostgreSQL is running");
        ensure!(reason.contains("transaction") && reason.contains("reinit --accept-loss"), "{}", status.text);
        Ok(true)
    })
}

/// A member is turned into a witness. All three hosts then lose their etcd directories.
pub(crate) fn without_keys(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = start(cluster)?;
    c.stop()?;
    c.crash()?;
    erase(&c)?;
    wait_until("h3 joins as a witness", TIMEOUT, || {
        deployment::join(&c, &a, &["--witness", "--replace"])?.checked().map(|_| true)
    })?;
    c.start()?;
    c.wait_ok("/readiness")?;
    deployment::wait_voters(&c, 3)?;
    site.ledger.write(&a)?;
    stop_with_etcd(&[&b, &a, &c])?;
    [&a, &b, &c].iter().try_for_each(|node| node.sh("rm -r etcd").map(drop))?;
    refused(c.cli(RECOVER)?, "a witness cannot become the primary")?;
    recover_on(&a, [&b, &c])?;
    deployment::wait_voters(&a, 3)?;
    site.check(&[&a, &b], &Rows::new())
}

/// "To keep the recovered side", after both sides have committed.
pub(crate) fn keep_recovered(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = start(cluster)?;
    wait_replicated(&site, &c)?;
    stop_with_etcd(&[&c])?;
    super::no_leader::cut(cluster, &c, &[&a, &b], &[])?;
    c.cli(RECOVER)?.checked()?;
    lead(&c)?;
    site.ledger.write(&c)?;
    let given_up = site.ledger.write(&a)?;
    cluster.lab().set_rules(Vec::new())?;
    c.wait_log("the etcd cluster that was recovered on this host stays stopped")?;
    for (node, command) in [(&a, "list"), (&a, "doctor"), (&c, "list"), (&c, "doctor")] {
        wait_until(&format!("{command} on {node:?} reports both sides"), TIMEOUT, || {
            let text = node.cli(&[command])?.text;
            let removes = text.contains("forget h3") || text.contains("etcd remove h3");
            ensure!(text.contains("Both sides have accepted writes") && !removes, "{text}");
            Ok(true)
        })?;
    }
    c.stop()?;
    refused(c.cli(RECOVER)?, "is running")?;
    stop_with_etcd(&[&b, &a])?;
    recover_on(&c, [&a, &b])?;
    for node in [&a, &b] {
        wait_keeping_commits(node)?;
        node.cli(&["reinit", "--accept-loss", "--delete-old-data"])?.checked()?;
    }
    site.check(&[&a, &b, &c], &given_up)
}
