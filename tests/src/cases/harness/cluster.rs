//! The cluster of a case: up to three nodes, and a single etcd member on the client host.

use std::sync::{Arc, Mutex, MutexGuard};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::node::{Node, TIMEOUT};
use crate::lab::backup::{Archive, Tool};
use crate::lab::shell::{Shell, wait_for, wait_until};
use crate::lab::{Lab, Options};
use crate::network::{CLIENT, NODES};
use crate::supervisor::protocol::Request;

/// The refusal of a switchover to a standby that is not streaming, as worded by the current and the released agent.
const NOT_STREAMING: [&str; 2] = ["is not streaming", "doesn't stream"];

/// A lab in which etcd runs and no agent has been started yet.
pub struct Cluster {
    nodes: Vec<Node>,
}

impl Cluster {
    pub(crate) fn new(options: &Options) -> Result<Cluster> {
        let lab = Lab::start_powered_off(options)?;
        lab.request(Request::Power(CLIENT, true))?;
        for host in NODES {
            lab.power_on_idle(host)?;
        }
        let lab = Arc::new(Mutex::new(lab));
        let nodes = NODES.into_iter().map(|host| Node::new(lab.clone(), host)).collect::<Result<_>>()?;
        let cluster = Cluster { nodes };
        for (key, value) in &options.dynamic {
            cluster.dcs(json!({ key: serde_json::from_str(value).unwrap_or_else(|_| json!(value)) }));
        }
        wait_until("etcd is up", TIMEOUT, || cluster.etcdctl(&["get", "/"]).map(|_| true))?;
        Ok(cluster)
    }

    /// Locks the underlying lab, for example to set network rules. Drop the guard before the next call to the
    /// harness.
    pub fn lab(&self) -> MutexGuard<'_, Lab> {
        self.nodes[0].lab()
    }

    /// A shell on the client host, which is not a member.
    pub fn client(&self) -> Shell {
        Shell::new(&self.lab().name, CLIENT)
    }

    /// Runs `etcdctl`. The cluster's keys are under `/service/lab/`.
    pub fn etcdctl(&self, args: &[&str]) -> Result<String> {
        self.client().run(&[&["etcdctl"], args].concat())
    }

    /// Applies [`Node::configure`] to all nodes.
    pub fn configure(&self, patch: Value) {
        self.nodes.iter().for_each(|node| node.configure(patch.clone()));
    }

    /// Merges settings into `bootstrap.dcs`.
    pub fn dcs(&self, patch: Value) {
        self.configure(json!({ "bootstrap": { "dcs": patch } }));
    }

    /// Merges settings into `bootstrap.dcs.postgresql.parameters`.
    pub fn parameters(&self, patch: Value) {
        self.dcs(json!({ "postgresql": { "parameters": patch } }));
    }

    /// Sets `synchronous_mode` for the bootstrap: `off`, `on` or `quorum`.
    pub fn mode(&self, mode: &str) {
        self.dcs(json!({ "synchronous_mode": mode }));
    }

    /// Creates an archive and sets `archive_mode` and `archive_command` for the bootstrap.
    pub fn archive(&self, tool: Tool) -> Result<Archive> {
        let archive = Archive::create(&self.lab().name, tool)?;
        self.parameters(json!({ "archive_mode": "on", "archive_command": archive.archive_command() }));
        Ok(archive)
    }

    /// The first `N` of the three nodes, without starting them.
    pub fn nodes<const N: usize>(&self) -> [Node; N] {
        std::array::from_fn(|index| self.nodes[index].clone())
    }

    /// Starts `N` nodes and waits until the cluster is healthy. The first one is the primary.
    pub fn start<const N: usize>(&self) -> Result<[Node; N]> {
        let nodes = self.nodes::<N>();
        nodes[0].start()?;
        nodes[0].wait_ok("/primary")?;
        nodes[1..].iter().try_for_each(Node::start)?;
        ensure!(self.wait_healthy()? == nodes[0], "the cluster failed over while it was starting");
        Ok(nodes)
    }

    /// The node that reports itself as the primary now.
    pub fn primary(&self) -> Option<Node> {
        self.nodes.iter().find(|node| node.is_started() && node.is_ok("/primary")).cloned()
    }

    /// Waits until there is a primary.
    pub fn wait_primary(&self) -> Result<Node> {
        wait_for("a primary", TIMEOUT, || Ok(self.primary()))
    }

    /// Waits until all started nodes stream from a primary, and returns the primary. In the synchronous modes, also
    /// waits for a synchronous standby. Uses no SQL.
    pub fn wait_healthy(&self) -> Result<Node> {
        wait_for("a healthy cluster", TIMEOUT, || {
            let primary = self.primary().context("no primary")?;
            let timeline = primary.get("/patroni")?.body["timeline"].take();
            let standbys: Vec<_> =
                self.nodes.iter().filter(|node| node.is_started() && **node != primary).collect();
            for standby in &standbys {
                let status = standby.get("/replica")?;
                let streams =
                    status.body["replication_state"] == "streaming" && status.body["timeline"] == timeline;
                ensure!(status.code == 200 && streams, "{standby:?} is not streaming: {}", status.text);
            }
            let mode = primary.get("/config")?.body["synchronous_mode"].take();
            if !standbys.is_empty() && (mode == true || mode == "on" || mode == "quorum") {
                let synchronous = standbys.iter().any(|node| node.is_ok("/sync") || node.is_ok("/quorum"));
                ensure!(synchronous, "no synchronous standby");
            }
            Ok(Some(primary))
        })
    }

    /// Waits until the election quorum record in etcd lists these standbys.
    pub fn wait_electable(&self, standbys: &[&Node]) -> Result<()> {
        wait_until("the standbys are electable", TIMEOUT, || {
            let quorum = self.etcdctl(&["get", "/service/lab/primacy/rule"])?;
            Ok(standbys.iter().all(|standby| quorum.contains(&standby.name())))
        })
    }

    /// Requests a switchover and waits until `to` is the primary.
    pub fn switchover(&self, from: &Node, to: &Node) -> Result<()> {
        // The leader notices a standby that has just connected at its next probe.
        let response = wait_for("the leader sees the candidate stream", TIMEOUT, || {
            let request = json!({ "leader": from.name(), "candidate": to.name() });
            let response = from.rest("POST", "/switchover", request)?;
            Ok(Some(response)
                .filter(|response| !NOT_STREAMING.iter().any(|text| response.text.contains(text))))
        })?;
        ensure!(response.code == 200, "the switchover returned {}: {}", response.code, response.text);
        to.wait_ok("/primary")
    }
}
