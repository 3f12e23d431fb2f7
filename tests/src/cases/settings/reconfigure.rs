//! Cases for configuration changes that a running agent must apply in place.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal as UnixSignal, kill_process};
use serde_json::{Value, json};

use crate::cases::harness::{Case, Cluster, Node, Signal, TIMEOUT, Target, wait_until};
use crate::lab::logs::{AgentLogs, events};

pub(crate) const CASES: &[Case] = &[
    Case::quick("reconfigure-dynamic", dynamic),
    Case::quick("reconfigure-sighup", sighup),
    Case::full("sighup-burst", sighup_burst),
    Case::full("crash-after-zero-start-timeout", crash_after_zero_start_timeout),
];

/// The events that the core emits only when a node changes its role or its agent restarts.
const ROLE_EVENTS: [&str; 7] = ["stands", "took", "resumed", "leads", "lost_lease", "hands_over", "released"];

/// The identity of a node's processes, for detecting restarts.
struct Processes {
    agent: i32,
    postmaster: Option<i32>,
    /// The agent's environment and auxiliary vector. `execve` keeps the PID but replaces these.
    image: [Vec<u8>; 2],
}

impl Processes {
    fn of(node: &Node) -> Result<Processes> {
        let status = node.processes()?;
        let agent = status.agent.with_context(|| format!("the agent of {node:?} has exited"))?;
        let read = |file: &str| fs::read(format!("/proc/{agent}/{file}"));
        Ok(Processes { agent, postmaster: status.postmaster, image: [read("environ")?, read("auxv")?] })
    }
}

/// The state of a healthy cluster before a configuration change.
struct Baseline<'a> {
    cluster: &'a Cluster,
    primary: Node,
    processes: Vec<(Node, Processes)>,
    logs: AgentLogs,
}

impl<'a> Baseline<'a> {
    fn take(cluster: &'a Cluster, nodes: &[Node]) -> Result<Baseline<'a>> {
        let primary = cluster.wait_healthy()?;
        let processes =
            nodes.iter().map(|node| Ok((node.clone(), Processes::of(node)?))).collect::<Result<_>>()?;
        let logs = AgentLogs::from_now(&cluster.lab().name);
        Ok(Baseline { cluster, primary, processes, logs })
    }

    /// Fails if an agent or PostgreSQL has restarted, an agent has re-executed itself, or a role has changed.
    fn check_undisturbed(&self, change: &str) -> Result<()> {
        for (node, before) in &self.processes {
            let now = Processes::of(node)?;
            ensure!(now.agent == before.agent, "the agent of {node:?} exited after {change}");
            ensure!(now.image == before.image, "the agent of {node:?} re-executed itself after {change}");
            ensure!(now.postmaster == before.postmaster, "PostgreSQL on {node:?} restarted after {change}");
        }
        ensure!(self.cluster.wait_healthy()? == self.primary, "the primary changed after {change}");
        for (host, text) in self.logs.texts() {
            if let Some(event) = events(&text).find(|event| ROLE_EVENTS.contains(&event.name.as_str())) {
                anyhow::bail!("{host} changed its role after {change}: {}", event.message);
            }
        }
        Ok(())
    }
}

/// Sets one key of the dynamic configuration; `assignment` is `KEY=VALUE`.
fn edit_config(node: &Node, assignment: &str) -> Result<()> {
    node.cli(&["edit-config", "--force", "--set", assignment])?.checked().map(drop)
}

/// Waits until a numeric field of one of Primacy's etcd records equals `expected`. An omitted field counts as 0.
fn wait_record(cluster: &Cluster, key: &str, field: &str, expected: u64) -> Result<()> {
    wait_until(&format!("{field} is {expected} in the etcd record {key}"), TIMEOUT, || {
        let text = cluster.etcdctl(&["get", "--print-value-only", &format!("/service/lab/primacy/{key}")])?;
        let record: Value = serde_json::from_str(&text)?;
        ensure!(record.get(field).map_or(Some(0), Value::as_u64) == Some(expected), "it is {text}");
        Ok(true)
    })
}

/// Waits until the leader's lease record has this duration.
fn wait_lease_ttl(cluster: &Cluster, seconds: u64) -> Result<()> {
    wait_record(cluster, "reign", "ttl", seconds * 1_000_000)
}

fn wait_zone_tag(node: &Node, zone: &str) -> Result<()> {
    wait_until(&format!("{node:?} has the tag zone={zone}"), TIMEOUT, || {
        Ok(node.get("/patroni")?.body["tags"]["zone"] == zone)
    })
}

fn send_sighup(node: &Node, agent: i32) -> Result<()> {
    kill_process(Pid::from_raw(agent).context("a process ID")?, UnixSignal::HUP)
        .with_context(|| format!("the agent of {node:?} has exited"))
}

/// Changes of `ttl` and `synchronous_mode` in the dynamic configuration take effect without any restart.
fn dynamic(cluster: &Cluster) -> Result<()> {
    cluster.dcs(json!({ "ttl": 10 }));
    let nodes: [Node; 2] = cluster.start()?;
    let [primary, standby] = &nodes;
    let baseline = Baseline::take(cluster, &nodes)?;

    edit_config(standby, "ttl=15")?;
    wait_lease_ttl(cluster, 15)?;
    baseline.check_undisturbed("raising ttl")?;

    for (mode, sync_state, acks) in [("quorum", "quorum", 1), ("off", "async", 0)] {
        edit_config(standby, &format!("synchronous_mode={mode}"))?;
        primary.wait_sql("SELECT sync_state FROM pg_stat_replication", sync_state)?;
        wait_record(cluster, "rule", "acks", acks)?;
        primary.sql(&format!("CREATE TABLE mode_{mode} ()"))?;
        baseline.check_undisturbed(&format!("setting synchronous_mode to {mode}"))?;
    }
    Ok(())
}

/// Tags that are changed in a member's file take effect at SIGHUP without any restart, on a primary and a standby.
fn sighup(cluster: &Cluster) -> Result<()> {
    cluster.dcs(json!({ "ttl": 10 }));
    let nodes: [Node; 2] = cluster.start()?;
    let baseline = Baseline::take(cluster, &nodes)?;
    for (node, priority) in [(&nodes[1], 0), (&nodes[1], 3), (&nodes[0], 2)] {
        let zone = format!("zone-{priority}");
        node.configure(json!({ "tags": { "zone": zone, "failover_priority": priority } }));
        send_sighup(node, Processes::of(node)?.agent)?;
        wait_zone_tag(node, &zone)?;
        // The core publishes the priority, so this shows that the change has reached it.
        wait_record(cluster, &format!("members/{}", node.name()), "priority", priority)?;
        baseline.check_undisturbed("changing tags")?;
    }
    Ok(())
}

/// SIGHUPs that arrive while `ttl` and a tag are being changed neither terminate an agent nor lose the change.
fn sighup_burst(cluster: &Cluster) -> Result<()> {
    cluster.dcs(json!({ "ttl": 10 }));
    let nodes: [Node; 2] = cluster.start()?;
    let baseline = Baseline::take(cluster, &nodes)?;
    for round in 1..=8 {
        let zone = format!("zone-{round}");
        cluster.configure(json!({ "tags": { "zone": zone } }));
        edit_config(&nodes[0], &format!("ttl={}", 10 + round))?;
        // Each round starts the burst at a different phase of the change.
        sleep(Duration::from_millis(25 * (round - 1)));
        for _ in 0..200 {
            baseline.processes.iter().try_for_each(|(node, processes)| send_sighup(node, processes.agent))?;
            sleep(Duration::from_millis(2));
        }
        nodes.iter().try_for_each(|node| wait_zone_tag(node, &zone))?;
        wait_lease_ttl(cluster, 10 + round)?;
    }
    baseline.check_undisturbed("the SIGHUP bursts")
}

/// A postmaster crash immediately after setting `primary_start_timeout: 0` causes a failover, not a restart in place.
fn crash_after_zero_start_timeout(cluster: &Cluster) -> Result<()> {
    cluster
        .configure(json!({ "restapi": { "authentication": { "username": "lab", "password": "lab-rest" } } }));
    let [primary, standby] = cluster.start()?;
    cluster.wait_electable(&[&standby])?;
    // The REST API leaves less time between the change and the crash than starting the CLI would.
    let response = primary.rest("PATCH", "/config", json!({ "primary_start_timeout": 0 }))?;
    ensure!(response.code == 200, "PATCH /config returned {}: {}", response.code, response.text);
    primary.signal(&[Target::Postmaster], Signal::Kill)?;
    wait_until("the standby is promoted", 30, || Ok(standby.is_ok("/primary")))?;
    ensure!(cluster.wait_healthy()? == standby, "the former primary took over again");
    Ok(())
}
