//! The procedures that remove a cluster, or create one from existing data.

use anyhow::{Context, Result, ensure};

use super::data_directory::{quarantined, wait_status};
use super::lost_quorum::wait_replicated;
use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_until};
use crate::cluster::deployment::{self, Deployment, refused};
use crate::cluster::ledger::{self, Rows};
use crate::network::Rule;

const REMOVE: [&str; 3] = ["remove", "--confirm", "main"];
const ADOPT: [&str; 2] = ["adopt", "--accept-loss"];
const FORGET_IDENTITY: &str = "rm -f data/primacy.json data/primacy-recovered.json data.run/primacy.json";

fn save_config(node: &Node) -> Result<()> {
    node.sh(&format!("{} show-config -c primacy.yml > dynamic.yml", node.program())).map(drop)
}

/// The end of step 3, and step 4, of "Recreating the cluster from one member".
fn start_first(node: &Node) -> Result<()> {
    node.start()?;
    restore_config(node)
}

fn restore_config(node: &Node) -> Result<()> {
    node.wait_ok("/primary")?;
    refused(node.cli(&["edit-config", "--replace", "/dev/null", "--force"])?, "is empty")?;
    node.cli(&["edit-config", "--replace", "dynamic.yml", "--force"])?.checked().map(drop)
}

/// Step 5 of that procedure.
fn start_other(node: &Node) -> Result<()> {
    node.sh("mv -T data data.old && mv -T data.run data.run.old")?;
    node.start()
}

/// The chosen member lacks commits, and steps are skipped and repeated.
pub(crate) fn from_stale_member(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    wait_until("the standby has all rows", TIMEOUT, || Ok(site.ledger.missing(&c)?.is_empty()))?;
    c.stop()?;
    let at_risk = site.ledger.write(&a)?;
    save_config(&c)?;
    refused(c.cli(&REMOVE)?, "the agent of h1 is running")?;
    b.stop()?;
    a.stop()?;
    let output = c.cli(&REMOVE)?.checked()?;
    ensure!(output.contains("h2: agent stopped") && output.contains("most recent data is on h1"), "{output}");
    refused(c.cli(&REMOVE)?, "no cluster")?;
    let refusal = c.cli(&ADOPT)?.text;
    c.sh(refusal
        .split_once("first run: ")
        .and_then(|(_, rest)| rest.lines().next())
        .context(refusal.clone())?)?;
    refused(c.cli(&["adopt"])?, "but h1 has reached")?;

    println!("  a host cannot be reached");
    cluster.lab().set_rules(Rule::isolate(b.host))?;
    wait_until("h2 must be excluded", TIMEOUT, || {
        refused(c.cli(&["adopt", "--exclude", "h1"])?, "--exclude h2").map(|()| true)
    })?;
    let output = c.cli(&ADOPT)?.checked()?;
    cluster.lab().set_rules(Vec::new())?;
    ensure!(output.contains("missing here will be lost"), "{output}");
    start_first(&c)?;
    let lost = site.ledger.missing(&c)?;
    ensure!(lost.is_subset(&at_risk), "rows are lost that the chosen member had");
    start_other(&b)?;

    println!("  step 5 is skipped on the last primary");
    a.start()?;
    wait_status(&a, "needs_operator", "has WAL that the primary lacks")?;
    a.cli(&["reinit", "--accept-loss"])?.checked()?;
    a.wait_ok("/replica")?;
    ensure!(quarantined(&a)? == 1, "the rows that were given up are not kept in quarantine");
    site.check(&[&a, &b, &c], &lost)
}

/// The primary has continued after its agent's last heartbeat, which the chosen standby has reached.
pub(crate) fn in_maintenance_mode(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    save_config(&a)?;
    a.cli(&["pause", "--wait"])?.checked()?;
    [&a, &b, &c].iter().try_for_each(|node| node.stop())?;
    for node in [&c, &a] {
        site.ledger.write(&a)?;
        node.sh("pg_ctl stop")?;
        node.sh(FORGET_IDENTITY)?;
    }
    b.sh("pg_ctl stop")?;
    c.cli(&REMOVE)?.checked()?;
    refused(c.cli(&["adopt"])?, "h1 has not recorded a clean shutdown")?;
    a.cli(&["adopt", "--accept-loss", "--exclude", "h2", "--exclude", "h3"])?.checked()?;
    println!("  the agent starts without etcd, from its copy of the removed cluster's configuration");
    cluster.lab().set_rules(Rule::isolate(a.host))?;
    a.start()?;
    wait_until("the agent is paused", TIMEOUT, || Ok(a.get("/patroni")?.body["pause"] == true))?;
    cluster.lab().set_rules(Vec::new())?;
    restore_config(&a)?;
    [&b, &c].into_iter().try_for_each(start_other)?;
    site.check(&[&a, &b, &c], &Rows::new())
}

/// "Standby was promoted manually", when its data must be kept.
pub(crate) fn from_promoted_standby(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    wait_until("the standby has all rows", TIMEOUT, || Ok(site.ledger.missing(&c)?.is_empty()))?;
    [&c, &b, &a].iter().try_for_each(|node| node.stop())?;
    c.crash()?;
    c.sh("pg_ctl start -l manual.log -o '-c synchronous_standby_names=' && pg_ctl promote")?;
    c.sql("INSERT INTO ledger SELECT gen_random_uuid()")?;
    let kept = ledger::rows(&c)?;
    refused(a.cli(&REMOVE)?, "PostgreSQL on h3 is running")?;
    c.sh("pg_ctl stop")?;
    c.start()?;
    wait_status(&c, "needs_operator", "promoted outside Primacy")?;
    wait_until("the failover is refused", TIMEOUT, || {
        refused(c.cli(&["failover", "--accept-loss"])?, "promoted outside Primacy").map(|()| true)
    })?;

    c.stop()?;
    save_config(&c)?;
    c.cli(&REMOVE)?.checked()?;
    c.sh(FORGET_IDENTITY)?;
    c.cli(&ADOPT)?.checked()?;
    start_first(&c)?;
    [&a, &b].into_iter().try_for_each(start_other)?;
    ensure!(kept.is_subset(&ledger::rows(&c)?), "a row of the promoted standby is lost");
    site.check(&[&a, &b, &c], &Rows::new())
}

/// "Interrupted rewind" on the member that has the last copy of the data. The operator first tries to promote it.
pub(crate) fn after_interrupted_rewind(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    wait_replicated(&site, &b)?;
    b.stop()?;
    site.ledger.write(&a)?;
    wait_replicated(&site, &c)?;
    c.stop()?;
    a.crash()?;
    b.start()?;
    wait_until("the member that is behind is promoted", TIMEOUT, || {
        b.cli(&["failover", "--candidate", "h2", "--accept-loss", "--force"])?.checked().map(|_| true)
    })?;
    b.wait_ok("/primary")?;
    // The rewind marker cannot be written, so pg_rewind never starts.
    c.sh("pg_ctl start -l manual.log -o '-c primary_conninfo= -c restore_command=' && pg_ctl stop -m immediate")?;
    c.sh("mkdir data.primacy-new")?;
    c.start()?;
    c.wait_log("record the start of the rewind")?;
    c.stop()?;
    c.sh("rmdir data.primacy-new")?;
    b.stop()?;
    c.start()?;
    c.wait_log("recovery for an abandoned rewind wrote local WAL")?;
    let forced = c.cli(&["failover", "--candidate", "h3", "--accept-loss", "--force"])?;
    ensure!(!forced.success, "a member with local WAL was promoted: {}", forced.text);

    save_config(&c)?;
    refused(c.cli(&REMOVE)?, "is running")?;
    c.stop()?;
    c.cli(&[&REMOVE[..], &["--exclude", "h1"]].concat())?.checked()?;
    refused(c.cli(&ADOPT)?, "belonged to a Primacy cluster")?;
    c.sh(FORGET_IDENTITY)?;
    refused(c.cli(&["adopt"])?, "pass --accept-loss")?;
    c.cli(&["adopt", "--accept-loss", "--exclude", "h1", "--exclude", "h2"])?.checked()?;
    start_first(&c)?;
    [&a, &b].into_iter().try_for_each(start_other)?;
    site.check(&[&a, &b, &c], &Rows::new())
}

/// "Existing data but no cluster in etcd", first tried on a standby's data.
pub(crate) fn from_existing_data(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    c.stop()?;
    site.ledger.write(&a)?;
    b.stop()?;
    a.stop()?;
    b.cli(&REMOVE)?.checked()?;
    for node in [&a, &c] {
        node.sh(FORGET_IDENTITY)?;
    }
    refused(c.cli(&["adopt"])?, "h3 was a standby")?;
    for node in [&a, &c] {
        node.start()?;
        wait_status(node, "needs_operator", "etcd has no cluster in this scope")?;
    }
    ensure!(!a.cli(&ADOPT)?.success, "the data was adopted while its agent ran");
    a.stop()?;
    refused(a.cli(&ADOPT)?, "the agent of h3 is running")?;
    c.stop()?;
    refused(a.cli(&["adopt"])?, "h1 may have been replaced")?;
    for _ in 0..2 {
        a.cli(&ADOPT)?.checked()?;
    }
    a.start()?;
    a.wait_ok("/primary")?;
    c.cli(&ADOPT)?.checked()?;
    c.start()?;
    start_other(&b)?;
    site.check(&[&a, &b, &c], &Rows::new())
}

/// The operator skips `adopt`, and starts a member without data beside the one that has it.
pub(crate) fn without_adoption(cluster: &Cluster) -> Result<()> {
    let [a, b] = cluster.start()?;
    a.sql("CREATE TABLE kept AS SELECT 1")?;
    b.stop()?;
    a.stop()?;
    a.cli(&["remove", "--confirm", "lab"])?.checked()?;
    a.sh(FORGET_IDENTITY)?;
    b.sh("rm -r data data.run")?;
    a.start()?;
    wait_status(&a, "needs_operator", "etcd has no cluster in this scope")?;
    b.start()?;
    wait_until("the empty member decides", TIMEOUT, || {
        Ok(b.log().contains("h1 has a database and needs an operator") || b.is_ok("/primary"))
    })?;
    a.stop()?;
    ensure!(!b.data().join("PG_VERSION").exists(), "an empty cluster was created");
    b.stop()?;
    a.cli(&ADOPT)?.checked()?;
    [&a, &b].iter().try_for_each(|node| node.start())?;
    b.wait_sql("TABLE kept", "1")
}

/// "Removing a cluster": `remove` refuses until every server is stopped, and a host that is skipped keeps its data.
pub(super) fn removing(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    a.cli(&["pause", "--wait"])?.checked()?;
    [&c, &b, &a].iter().try_for_each(|node| node.stop())?;
    wait_until("the member keys expire", TIMEOUT, || {
        Ok(deployment::etcdctl(&a, &["get", "--prefix", "/service/main/members/"])?.checked()?.is_empty())
    })?;
    refused(b.cli(&["remove", "--confirm", "main", "--exclude", "h1"])?, "PostgreSQL on h1 is running")?;
    [&a, &b].iter().try_for_each(|node| node.sh("pg_ctl stop").map(drop))?;
    cluster.lab().set_rules(Rule::isolate(c.host))?;
    wait_until("h3 must be excluded", TIMEOUT, || {
        refused(a.cli(&["remove"])?, "--exclude h3").map(|()| true)
    })?;
    refused(a.cli(&REMOVE)?, "--exclude h3")?;
    refused(a.cli(&["remove", "--exclude", "h3"])?, "Pass --confirm main")?;
    cluster.lab().set_rules(Vec::new())?;
    [&a, &b, &c].iter().try_for_each(|node| node.start())?;
    wait_until("maintenance mode ends", TIMEOUT, || a.cli(&["resume"])?.checked().map(|_| true))?;
    let primary = site.check_members(&[&a, &b, &c], &Rows::new())?;
    ensure!(primary != c, "the case needs h3 as a standby");

    println!("  the procedure skips a host, and a new cluster is created");
    for node in [&b, &a] {
        node.stop()?;
        for _ in 0..2 {
            node.cli(&["etcd", "stop"])?.checked()?;
        }
        node.sh("rm -r primacy.yml data data.* etcd tls")?;
        let left = node.processes()?;
        ensure!(left.postmaster.is_none() && left.etcd.is_none(), "a server is left on {node:?}");
    }
    deployment::init(&a, &[])?.checked()?;
    a.start()?;
    a.wait_ok("/primary")?;
    ensure!(ledger::rows(&a).is_err(), "the new cluster has the old data");
    wait_until("the skipped host keeps its rows", TIMEOUT, || Ok(site.ledger.missing(&c)?.is_empty()))
}
