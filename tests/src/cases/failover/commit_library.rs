//! Cases for cancelled commits, and for members that lack the commit library.

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cases::api::doctor;
use crate::cases::harness::{Case, Cluster, Node, TIMEOUT, wait_until};
use crate::cluster::mounts::as_root;
use crate::network::Rule;

pub(crate) const CASES: &[Case] = &[
    Case::quick("cancelled-commit", cancelled_commit),
    Case::full("commit-library-missing", missing_library),
];

fn wait_state(node: &Node, state: &str) -> Result<()> {
    wait_until(&format!("the commit library is {state}"), TIMEOUT, || {
        Ok(node.get("/patroni")?.body["commit_library"]["state"] == state)
    })
}

fn metric(node: &Node, name: &str) -> Result<Option<String>> {
    let page = node.get("/metrics")?.text;
    let sample = page.lines().find(|line| line.starts_with(&format!("{name}{{")));
    Ok(sample.and_then(|line| line.rsplit(' ').next()).map(str::to_owned))
}

/// The primary is cut off for less than the long `ttl`. The commit appears only once the standby has it.
fn cancelled_commit(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    cluster.dcs(json!({"ttl": 60}));
    cluster.configure(json!({"primacy": {"early_failover": false}}));
    let [primary, standby] = cluster.start()?;
    cluster.wait_electable(&[&standby])?;
    primary.sql("CREATE TABLE orders (id int)")?;
    wait_state(&primary, "active")?;

    cluster.lab().set_rules(Rule::isolate(primary.host))?;
    let waiting = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let commit = primary.spawn_sql("postgres", &["INSERT INTO orders VALUES (1)"])?;
    primary.wait_sql(&format!("SELECT count(*) {waiting}"), "1")?;
    primary.sql(&format!("SELECT pg_cancel_backend(pid) {waiting}"))?;
    let output = commit.wait(TIMEOUT)?;
    ensure!(!output.success && output.text.contains("closed the connection"), "{}", output.text);
    assert_eq!(primary.sql("SELECT count(*) FROM orders")?, "0");
    wait_until("the status counts the commit", TIMEOUT, || {
        Ok(primary.get("/patroni")?.body["waiting_commits"] == 1)
    })?;

    cluster.lab().set_rules(Vec::new())?;
    primary.wait_sql("SELECT count(*) FROM orders", "1")?;
    standby.wait_sql("SELECT count(*) FROM orders", "1")
}

/// The run directory is on a `noexec` mount. The member asks for a restart only once there is a packaged copy.
fn missing_library(cluster: &Cluster) -> Result<()> {
    let [node] = cluster.nodes();
    node.sh("mkdir -m 700 data.run")?;
    as_root(&node, "mount --bind data.run data.run; mount -o remount,bind,noexec data.run", &[])?;
    node.start()?;
    node.wait_ok("/primary")?;
    wait_state(&node, "failed")?;
    ensure!(node.get("/patroni")?.body["pending_restart"].is_null(), "a restart would not help");
    assert_eq!(metric(&node, "primacy_commit_library_missing")?.as_deref(), Some("1"));
    doctor::expect(&node, &[("warning postgres.commit_library", "does not load")])?;

    let packaged = node.directory().with_file_name("lib/primacy");
    as_root(&node, "install -D -m 644 -t \"$1\" data.run/libprimacy_commit.so", &[&packaged])?;
    wait_state(&node, "pending_restart")?;
    doctor::expect(&node, &[("warning postgres.restart", "primacy.commit_library")])?;
    node.cli(&["restart", &node.name(), "--pending", "--force"])?.checked()?;
    wait_state(&node, "active")?;
    assert_eq!(metric(&node, "primacy_commit_library_missing")?.as_deref(), Some("0"));

    node.configure(json!({"primacy": {"commit_library": false}}));
    node.cli(&["reload"])?.checked()?;
    doctor::expect(&node, &[("warning postgres.restart", "primacy.commit_library")])?;
    node.cli(&["restart", &node.name(), "--pending", "--force"])?.checked()?;
    wait_state(&node, "off")
}
