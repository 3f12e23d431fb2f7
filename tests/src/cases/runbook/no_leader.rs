//! The runbook's "No leader is elected", and the causes for which a failover is the wrong remedy.

use anyhow::{Result, ensure};
use serde_json::json;

use super::data_directory::wait_status;
use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_until};
use crate::cluster::deployment::{Deployment, etcdctl, refused};
use crate::cluster::ledger::Rows;
use crate::network::{Action, Peer, Rule};

/// Drops the traffic on `ports`, or all traffic, between `node` and `others`. The client still reaches every host.
pub(super) fn cut(cluster: &Cluster, node: &Node, others: &[&Node], ports: &[u16]) -> Result<()> {
    let rule = |from: &Node, to: &Node| Rule {
        from: Peer::Only(from.host),
        to: Peer::Only(to.host),
        ports: ports.to_vec(),
        action: Action::Drop,
    };
    let rules = others.iter().flat_map(|other| [rule(node, other), rule(other, node)]).collect();
    cluster.lab().set_rules(rules).map(drop)
}

fn expect(text: &str, parts: &[&str]) -> Result<()> {
    parts.iter().try_for_each(|part| {
        ensure!(text.contains(part), "expected {part:?} in: {text}");
        Ok(())
    })
}

/// Stops both standbys, `first` before it has all rows. Returns the rows that only the primary has.
fn commit_alone(site: &Deployment, primary: &Node, [first, second]: [&Node; 2]) -> Result<Rows> {
    first.stop()?;
    site.ledger.write(primary)?;
    wait_until("the standby has all rows", TIMEOUT, || Ok(site.ledger.missing(second)?.is_empty()))?;
    second.stop()?;
    primary.wait_sql("SHOW synchronous_standby_names", "")?;
    site.ledger.write(primary)
}

/// The primary is believed dead, but keeps running in failsafe mode.
pub(crate) fn forced_failover(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    let mut lost = commit_alone(&site, &a, [&b, &c])?;
    wait_until("no standby is electable", TIMEOUT, || {
        Ok(etcdctl(&a, &["get", "/service/main/primacy/rule"])?.checked()?.contains(r#""electable":{}"#))
    })?;
    cut(cluster, &a, &[&b, &c], &[2379, 2380, 5432])?;
    for standby in [&b, &c] {
        standby.start()?;
    }
    for standby in [&b, &c] {
        wait_status(standby, "state", "running")?;
    }
    wait_until("the leader key expires", TIMEOUT, || {
        Ok(etcdctl(&b, &["get", "/service/main/leader"])?.checked()?.is_empty())
    })?;

    println!("  the old primary still answers");
    refused(b.cli(&["failover", "--accept-loss", "--force"])?, "PostgreSQL on h1 is running")?;
    let response = c.rest("POST", "/failover", json!({"candidate": "h3", "consent": true}))?;
    expect(&response.text, &["PostgreSQL on h1 is running"])?;

    println!("  the old primary is cut off, and the wrong standby is named");
    cut(cluster, &a, &[&b, &c], &[])?;
    wait_status(&c, "waits", "there is no leader")?;
    refused(b.cli(&["failover", "--force"])?, "Pass --accept-loss")?;
    refused(b.cli(&["failover", "--candidate", "h2", "--accept-loss"])?, "--exclude h3")?;
    let response = b.rest("POST", "/failover", json!({"candidate": "h2", "consent": true}))?;
    expect(&response.text, &["h3 has WAL up to"])?;
    ensure!(!b.is_ok("/primary") && !c.is_ok("/primary"), "a refused failover has promoted a standby");

    let output = b.cli(&["failover", "--accept-loss", "--force"])?.checked()?;
    let report = ["h1: not reached", "h3: reached; replica", "may lose", "without a time limit", "to \"h3\""];
    expect(&output, &report)?;
    lost.extend(site.ledger.write(&a)?);

    println!("  repeating the command is a switchover, and the old primary reports its loss");
    b.wait_ok("/quorum")?;
    site.ledger.write(&c)?;
    wait_until("the switchover", TIMEOUT, || {
        b.cli(&["failover", "--candidate", "h2", "--accept-loss"])?.checked().map(|_| true)
    })?;
    cluster.lab().set_rules(Vec::new())?;
    wait_until("h1 reports its loss", TIMEOUT, || Ok(!a.sh("ls data.losses")?.is_empty()))?;
    a.wait_ok("/replica")?;
    site.check(&[&a, &b, &c], &lost)
}

/// `list`, `doctor` and `failover` name the cause, and the cluster returns without a failover.
pub(crate) fn harmless_remedies(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    let shows = |node: &Node, command: &str, cause: &str| {
        wait_until(&format!("{command} shows {cause:?}"), TIMEOUT, || {
            let text = node.cli(&[command])?.text;
            ensure!(text.contains(cause) && !text.contains("primacy failover"), "{text}");
            Ok(true)
        })
    };

    println!("  etcd has no quorum");
    a.crash()?;
    b.crash()?;
    shows(&c, "list", "cannot read from etcd")?;
    refused(c.cli(&["failover", "--accept-loss"])?, "Start the etcd members")?;

    println!("  PostgreSQL starts nowhere");
    c.crash()?;
    for node in [&a, &b, &c] {
        node.sh("echo \"shared_preload_libraries = 'missing'\" >> data/postgresql.auto.conf")?;
        node.start()?;
    }
    shows(&c, "list", "could not access file \"missing\"")?;
    shows(&c, "doctor", "could not access file \"missing\"")?;
    for node in [&a, &b, &c] {
        node.sh("sed -i /missing/d data/postgresql.auto.conf")?;
    }
    site.check(&[&a, &b, &c], &Rows::new())?;
    ensure!(a.get("/patroni")?.body["start_error"].is_null(), "the error has outlived a successful start");
    Ok(())
}

/// "Another member has more WAL", which the operator gives up.
pub(crate) fn excluded_member(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    commit_alone(&site, &a, [&b, &c])?;
    a.crash()?;
    c.configure(json!({"tags": {"nofailover": true}}));
    for standby in [&b, &c] {
        standby.start()?;
        wait_status(standby, "state", "running")?;
    }
    let lost = site.ledger.missing(&b)?;
    wait_until("h2 is promoted", TIMEOUT, || {
        refused(b.cli(&["failover", "--candidate", "h2", "--accept-loss"])?, "--exclude h3")?;
        b.cli(&["failover", "--candidate", "h2", "--accept-loss", "--exclude", "h3"])?.checked().map(|_| true)
    })?;
    a.start()?;
    [&a, &c].iter().try_for_each(|node| node.wait_log("discarding diverged WAL"))?;
    site.check(&[&a, &b, &c], &lost)
}
