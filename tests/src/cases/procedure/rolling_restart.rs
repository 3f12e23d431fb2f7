//! Cases for `primacy restart --rolling` and `primacy.automatic_restart`.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cases::agent_upgrade::rolling::{check_writes, wait_for_writes};
use crate::cases::harness::{Case, Cluster, Node, TIMEOUT, wait_until};
use crate::client::Clients;
use crate::cluster::deployment::refused;

pub(crate) const CASES: &[Case] = &[
    Case::full("rolling-restart", by_command),
    Case::full("rolling-restart-stops", stops),
    Case::full("rolling-restart-automatic", automatic),
    Case::full("rolling-restart-unreadable-record", unreadable_record),
];

/// Limits are raised with a switchover and lowered without one. The synchronous standby hands its role over first.
fn by_command(cluster: &Cluster) -> Result<()> {
    cluster.mode("on");
    let nodes = cluster.start::<3>()?;
    let clients = Clients::start(cluster.lab())?;
    wait_for_writes(&clients, &nodes[0])?;
    let [first, second] = if nodes[1].is_ok("/sync") { ["h3", "h2"] } else { ["h2", "h3"] };

    set(&nodes[0], &["max_connections=120"])?;
    let steps = roll(&nodes[0], &["--pending"])?;
    let switchover = format!("switching over from h1 to {first}, which restarts h1");
    assert_eq!(
        steps,
        [format!("restarting the standby {first}"), format!("restarting the standby {second}"), switchover]
    );
    all_show(&nodes, "max_connections", "120")?;
    let log = nodes.iter().find(|node| node.name() == second).expect("a member").log();
    ensure!(
        log.contains("handed the synchronous role over"),
        "{second} restarted as the synchronous standby"
    );
    assert_eq!(roll(&nodes[0], &["--pending"])?, Vec::<String>::new());

    println!("  one limit is lowered and another is raised");
    set(&nodes[0], &["max_connections=90", "max_locks_per_transaction=100"])?;
    let steps = roll(&nodes[0], &["--pending"])?;
    assert_eq!((steps.len(), &steps[2]), (5, &format!("restarting the primary {first}")));
    all_show(&nodes, "max_connections", "90")?;
    all_show(&nodes, "max_locks_per_transaction", "100")?;
    ensure!(
        !nodes.iter().any(|node| node.log().contains("WAL replay is paused")),
        "a standby had too low a limit"
    );
    wait_for_writes(&clients, &cluster.wait_healthy()?)?;
    check_writes(clients)
}

/// A restart that does not help leaves the other members alone. Without a candidate, the primary restarts in place.
fn stops(cluster: &Cluster) -> Result<()> {
    cluster.nodes::<2>()[1].configure(json!({ "tags": { "nofailover": true } }));
    let [primary, standby] = cluster.start()?;
    let before = primary.processes()?.postmaster;
    let output = primary.cli(&["restart", "--rolling", "--force", "--pg-version=99.1"])?;
    ensure!(!output.success && output.text.contains("h2 still runs PostgreSQL"), "{}", output.text);
    assert_eq!(primary.processes()?.postmaster, before);

    standby.freeze()?;
    wait_until("the standby is unhealthy", TIMEOUT, || Ok(!standby.is_ok("/replica")))?;
    let output = primary.cli(&["restart", "--rolling", "--force", "--timeout=1"])?;
    ensure!(!output.success && output.text.contains("h2 is not running or not streaming"), "{}", output.text);
    assert_eq!(primary.processes()?.postmaster, before);
    standby.thaw();
    assert_eq!(roll(&primary, &[])?, ["restarting the standby h2", "restarting the primary h1"]);
    Ok(())
}

fn automatic(cluster: &Cluster) -> Result<()> {
    cluster.dcs(json!({ "synchronous_mode": "quorum", "primacy": { "automatic_restart": true } }));
    let nodes = cluster.start::<2>()?;
    let postmasters =
        || nodes.iter().map(|node| Ok(node.processes()?.postmaster)).collect::<Result<Vec<_>>>();
    let stay_up = || {
        let before = postmasters()?;
        std::thread::sleep(Duration::from_secs(6));
        ensure!(postmasters()? == before, "a member was restarted");
        Ok(())
    };
    nodes[0].cli(&["pause"])?.checked()?;
    set(&nodes[0], &["max_connections=120"])?;
    stay_up()?;
    nodes[0].cli(&["resume"])?.checked()?;
    nodes.iter().try_for_each(|node| node.wait_sql("SHOW max_connections", "120"))?;
    assert_eq!(cluster.wait_healthy()?, nodes[1]);

    println!("  a standby whose limit is below the primary's is restarted once");
    nodes[0].sql_in("postgres", &["ALTER SYSTEM SET max_connections = 50", "SELECT pg_reload_conf()"])?;
    nodes[0].cli(&["reload", "h1"])?.checked()?;
    nodes[1].wait_log("automatic restart stopped: h1 still waits for a restart for max_connections")?;
    set(&nodes[0], &["work_mem=5MB"])?;
    stay_up()?;
    assert_eq!(nodes[1].log().matches("restarting the standby h1").count(), 1);
    Ok(())
}

fn set(node: &Node, parameters: &[&str]) -> Result<()> {
    let options = parameters.iter().flat_map(|parameter| ["--pg", parameter]);
    node.cli(&["edit-config", "--force"].into_iter().chain(options).collect::<Vec<_>>())?.checked().map(drop)
}

/// Runs a rolling restart, and returns its steps.
fn roll(node: &Node, options: &[&str]) -> Result<Vec<String>> {
    let output = node.cli(&[&["restart", "--rolling", "--force"], options].concat())?.checked()?;
    let mut steps: Vec<String> = output.lines().map(str::to_owned).collect();
    steps.iter().for_each(|step| println!("  {step}"));
    steps.pop();
    Ok(steps)
}

fn all_show(nodes: &[Node], parameter: &str, value: &str) -> Result<()> {
    for node in nodes {
        assert_eq!(node.sql(&format!("SHOW {parameter}"))?, value, "{parameter} on {node:?}");
    }
    Ok(())
}

/// A damaged record and one of a later format each block procedures, and `doctor` reports them until the key is deleted.
fn unreadable_record(cluster: &Cluster) -> Result<()> {
    let key = "/service/lab/primacy/procedure";
    let [primary, _standby] = cluster.start()?;
    let wait_reported = |expected: bool| {
        wait_until("doctor's report changes", TIMEOUT, || {
            Ok(primary.cli(&["doctor"])?.text.contains("the record of the last procedure") == expected)
        })
    };
    roll(&primary, &[])?;
    let mut later: serde_json::Value =
        serde_json::from_str(&cluster.etcdctl(&["get", key, "--print-value-only"])?)?;
    later["version"] = json!(99);
    for record in [later.to_string().as_str(), r#"{"id": 3, "goal"#] {
        cluster.etcdctl(&["put", key, record])?;
        wait_reported(true)?;
        refused(
            primary.cli(&["restart", "--rolling", "--force"])?,
            "delete the cluster's key primacy/procedure",
        )?;
        cluster.etcdctl(&["del", key])?;
        wait_reported(false)?;
    }
    cluster.wait_healthy()?;
    roll(&primary, &[]).map(drop)
}
