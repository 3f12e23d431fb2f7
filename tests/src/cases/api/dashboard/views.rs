//! The dashboard's picture of a cluster, in health and during faults.

use anyhow::{Result, ensure};
use serde_json::json;

use super::page::{LAST_CHANGE, assert_clean, chain, open, origin, row, tile};
use crate::cases::harness::{Cluster, Node, Signal, Target, Tool};
use crate::cases::managed_etcd::operation::manage;
use crate::client::browser::Browser;
use crate::host::Service;
use crate::network::CLIENT;

/// Leaves the picture for the README as `dashboard.png`.
pub(super) fn failover(cluster: &Cluster) -> Result<()> {
    cluster.archive(Tool::Cp)?;
    let [first, second, third] = cluster.nodes();
    second.configure(json!({"tags": {"zone": "west"}}));
    third.configure(json!({"tags": {"nofailover": true, "zone": "west"}}));
    first.configure(json!({"tags": {"zone": "east"}}));
    cluster.start::<3>()?;
    let browser = open(cluster, &third)?;
    browser.wait_text("#verdict", &["Healthy", "h1 is the primary"])?;
    browser.wait_text(&row(&first), &["Primary", "Accepts writes", "Timeline 1"])?;
    browser.wait_text(&row(&second), &["Standby", "Streaming", "0 B 0 B", "zone: west"])?;
    browser.wait_text(&tile("Replication"), &["Asynchronous"])?;
    browser.wait_text(&tile("etcd"), &["Has quorum", "1 of 1 member up"])?;
    browser.wait_text(&tile("WAL archive"), &["Up to date"])?;
    shows_lag(&browser, &first, &third)?;

    // Stopped WAL senders keep three commits from the standbys.
    first.sql("CREATE TABLE t (n int)")?;
    second.wait_sql("SELECT count(*) FROM t", "0")?;
    third.wait_sql("SELECT count(*) FROM t", "0")?;
    first.sh("psql -XAtc 'SELECT pid FROM pg_stat_replication' | xargs kill -STOP")?;
    first.sql_in("postgres", &["INSERT INTO t VALUES (1)"; 3])?;
    first.crash()?;
    browser
        .wait_text(LAST_CHANGE, &["Failover h1 to h2", "h1 stopped sending heartbeats", "Loss unknown"])?;
    browser.wait_text(&row(&first), &["Unknown", "Unreachable"])?;
    browser.wait_text("#verdict", &["Degraded", "h2 is the primary"])?;
    browser.screenshot("dashboard-degraded")?;
    first.start()?;
    browser.wait_text(LAST_CHANGE, &["Failover h1 to h2", "3 transactions lost", "h1 discarded"])?;

    cluster.wait_healthy()?;
    first.cli(&["edit-config", "--force", "-s", "synchronous_mode=quorum"])?.checked()?;
    cluster.wait_healthy()?;
    cluster.switchover(&second, &first)?;
    browser
        .wait_text(LAST_CHANGE, &["Switchover h2 to h1", "h2 handed over on request", "No commit lost"])?;
    browser.wait_text(&chain(&[&first, &second]), &["quorum", "Quorum standby"])?;
    browser.wait_text(&tile("Replication"), &["Quorum", "Commits wait for h2"])?;
    browser.wait_text("#verdict", &["Healthy", "h1 is the primary"])?;
    browser.wait_text(&tile("WAL archive"), &["Up to date"])?;
    shows_themes_and_sizes(&browser)?;
    assert_clean(&browser, &origin(&third), &[])
}

/// The age of the newest backup, and then a failure.
pub(super) fn backups(cluster: &Cluster) -> Result<()> {
    let repository = cluster.client().sh("mkdir backups; realpath backups")?;
    cluster.dcs(json!({"primacy": {"backup": {"repository": repository}}}));
    let [first, second] = cluster.start()?;
    let browser = open(cluster, &second)?;
    browser.wait_text(&tile("Last backup"), &["s ago", "On schedule"])?;
    browser.wait_text(&tile("Recoverable"), &["Last ", "Not verified yet"])?;
    cluster.client().sh("mv backups unmounted")?;
    ensure!(!first.cli(&["backup", "run"])?.success, "the backup has succeeded");
    browser.wait_text(&tile("Last backup"), &["1 failure"])?;
    browser.wait_text(
        "#verdict",
        &["Degraded", "The last backup has failed", "h1 cannot use the backup repository"],
    )?;
    browser.resize(1280, 820)?;
    browser.screenshot("dashboard-backups")?;
    assert_clean(&browser, &origin(&second), &[])
}

fn shows_lag(browser: &Browser, primary: &Node, standby: &Node) -> Result<()> {
    standby.sql("SELECT pg_wal_replay_pause()")?;
    // The message adds 20 MB to the WAL.
    primary.sql("SELECT pg_logical_emit_message(true, 'lag', repeat('x', 20 << 20))")?;
    browser.wait_text(&row(standby), &["Replay paused", "0 B 20 MB"])?;
    browser.wait_text("#verdict", &["Degraded", "h3 is 20 MB behind"])?;
    standby.sql("SELECT pg_wal_replay_resume()")?;
    browser.wait_text(&tile("Highest lag"), &["0 B", "2 of 2 standbys streaming"]).map(drop)
}

fn shows_themes_and_sizes(browser: &Browser) -> Result<()> {
    let background = || browser.run("return getComputedStyle(document.body).backgroundColor", json!([]));
    browser.resize(1280, 820)?;
    browser.screenshot("dashboard")?;
    let light = background()?;
    browser.click("#theme")?;
    ensure!(background()? != light, "the theme has not changed");
    browser.resize(360, 1900)?;
    browser.screenshot("dashboard-narrow")?;
    assert_eq!(browser.run("return document.documentElement.scrollWidth", json!([]))?, 360);
    Ok(())
}

/// A cascade, a pending restart, a clone, a failover without loss, and then the loss of etcd and of the serving agent.
pub(super) fn outages(cluster: &Cluster) -> Result<()> {
    cluster.dcs(json!({"failsafe_mode": true}));
    let [first, second, third] = cluster.nodes();
    third.configure(json!({"tags": {"replicatefrom": second.name(), "nofailover": true}}));
    cluster.start::<3>()?;
    let browser = open(cluster, &second)?;
    browser.wait_text(&chain(&[&first, &second, &third]), &["async", "Streaming"])?;
    browser.wait_text(&tile("WAL archive"), &["Not in use"])?;

    third.configure(json!({"postgresql": {"basebackup": [{"max-rate": "2M"}]}}));
    third.cli(&["reload"])?.checked()?;
    second.configure(json!({"postgresql": {"parameters": {"shared_buffers": "40MB"}}}));
    second.cli(&["reload"])?.checked()?;
    browser.wait_text(&row(&second), &["Restart pending: shared_buffers"])?;
    third.cli(&["reinit", "--force", "lab", &third.name()])?.checked()?;
    browser.wait_text(&row(&third), &["Copy from another member", " % · ", "MB/s", " left"])?;
    browser.wait_text(&format!("{} progress[value]", row(&third)), &[])?;
    browser.screenshot("dashboard-clone")?;
    cluster.wait_healthy()?;

    // The standby has every commit. The former primary needs a rewind only if it has written background WAL since.
    first.sql("CHECKPOINT")?;
    let end = first.sql("SELECT pg_current_wal_lsn()")?;
    second.wait_sql(&format!("SELECT pg_last_wal_replay_lsn() >= '{end}'"), "t")?;
    first.crash()?;
    browser.wait_text(LAST_CHANGE, &["Failover h1 to h2", "Loss unknown"])?;
    first.start()?;
    browser.wait_text(LAST_CHANGE, &["Failover h1 to h2", "No commit lost"])?;
    cluster.wait_healthy()?;
    cluster.wait_electable(&[&first])?;

    cluster.lab().set_enabled(CLIENT, Service::Etcd, false)?;
    cluster.lab().signal(CLIENT, &[Target::Etcd], Signal::Kill)?;
    browser
        .wait_text("#verdict", &["Critical", "h2 is the primary", "has not reached etcd", "failsafe mode"])?;
    browser.wait_text(&tile("etcd"), &["Unreachable"])?;
    shows_replay_state(&browser, &first)?;
    browser.screenshot("dashboard-without-etcd")?;
    assert_clean(&browser, &origin(&second), &[])?;

    second.crash()?;
    browser.wait_text("#verdict", &["Stale data", "h2 does not answer", "another member: h1 h3"])?;
    browser.wait_text("#switchover:disabled", &[])?;
    browser.screenshot("dashboard-stale")?;
    browser.run("document.querySelector('#verdict a').click()", json!([]))?;
    browser
        .wait_text("#verdict", &["Critical", "No member answers as the leader", "h2 is unreachable"])
        .map(drop)
}

/// Shows that the row of another member is live.
fn shows_replay_state(browser: &Browser, standby: &Node) -> Result<()> {
    standby.sql("SELECT pg_wal_replay_pause()")?;
    browser.wait_text(&row(standby), &["Replay paused"])?;
    standby.sql("SELECT pg_wal_replay_resume()").map(drop)
}

/// A witness appears in the topology, and serves the dashboard without its actions.
pub(super) fn witness(cluster: &Cluster) -> Result<()> {
    let etcd = manage(cluster, json!({}))?;
    cluster.mode("on");
    let [first, second, witness] = cluster.nodes();
    witness.configure(
        json!({"postgresql": null, "bootstrap": null, "watchdog": null, "primacy": {"witness": true}}),
    );
    cluster.start::<2>()?;
    cluster.lab().set_enabled(witness.host, Service::Agent, true)?;
    etcd.wait_until_complete()?;
    let browser = open(cluster, &witness)?;
    browser.wait_text(&chain(&[&witness]), &["Witness", "Runs etcd only"])?;
    browser.wait_text(&chain(&[&first, &second]), &["Sync standby"])?;
    browser.wait_text(&tile("etcd"), &["Has quorum", "3 of 3 members up"])?;
    browser.wait_text("#switchover[hidden]", &[])?;

    first.crash()?;
    browser.wait_text(LAST_CHANGE, &["Failover h1 to h2", "No synchronous commit lost"])?;
    browser.wait_text(&tile("etcd"), &["Has quorum", "2 of 3 members up"])?;
    browser.wait_text("#verdict", &["h1 is unreachable", "commits wait for no standby"])?;
    browser.screenshot("dashboard-witness")?;
    assert_clean(&browser, &origin(&witness), &[])
}

pub(super) fn standby_cluster(cluster: &Cluster) -> Result<()> {
    let [primary, leader, member] = cluster.nodes();
    cluster.start::<1>()?;
    let upstream = json!({"host": primary.host.address()});
    for (node, path) in [(&leader, "/standby-leader"), (&member, "/replica")] {
        node.configure(json!({"scope": "remote", "bootstrap": {"dcs": {"standby_cluster": upstream}}}));
        node.start()?;
        node.wait_ok(path)?;
    }
    let browser = open(cluster, &member)?;
    browser.wait_text("#verdict", &["Healthy", "h2 leads this read-only standby cluster"])?;
    browser.wait_text("#topology .remote", &["192.0.2.1:5432", "Upstream"])?;
    browser.wait_text(&chain(&[&leader, &member]), &["Streaming"])?;
    browser.click("#switchover")?;
    browser.click("#confirm")?;
    browser.wait_text("#outcome", &["Successfully switched over to \"h3\""])?;
    browser.click("#cancel")?;
    browser.wait_text(&row(&member), &["Standby leader"])?;
    browser.wait_text(LAST_CHANGE, &["h2 to h3", "no commits to lose"])?;
    browser.screenshot("dashboard-standby-cluster")?;
    assert_clean(&browser, &origin(&member), &[])
}
