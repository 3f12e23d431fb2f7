//! The lab's cluster fixture: three nodes, their etcd, and the client host.
//!
//! `Cluster::new` starts a lab in which the caller configures and starts the agents. `Cluster::attach` controls a lab that
//! is already running.

#[cfg(feature = "full")]
pub(crate) mod deployment;
#[cfg(feature = "full")]
pub(crate) mod ledger;
pub mod member_config;
#[cfg(feature = "full")]
pub(crate) mod mounts;
mod node;
#[cfg(feature = "full")]
pub(crate) mod pgbench;
#[cfg(feature = "full")]
pub(crate) mod pgbouncer;
pub(crate) mod size;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::{Value, json};

pub use self::node::{Node, TIMEOUT};
use crate::client::Etcd;
use crate::host::Service;
use crate::lab::backup::{Archive, Tool};
use crate::lab::logs::AgentLogs;
use crate::lab::shell::{Shell, wait_for, wait_until};
use crate::lab::{Lab, Options};
use crate::network::{CLIENT, Host, NODES};
use crate::supervisor::protocol::Request;
use crate::system::paths;
use crate::system::processes::Target;
use crate::system::stores::Store;

/// The refusal of a switchover to a standby that is not streaming, as worded by the current and the released agent.
const NOT_STREAMING: [&str; 2] = ["is not streaming", "doesn't stream"];

/// The nodes of a lab.
#[derive(Debug)]
pub struct Cluster {
    lab: Arc<Lab>,
    etcd: Etcd,
    nodes: Vec<Node>,
}

impl Cluster {
    /// Takes over a lab as it is. If this program has started the lab, it ends with the cluster.
    pub(crate) fn of(lab: Lab) -> Result<Cluster> {
        let (etcd, lab) = (Etcd::new(&lab)?, Arc::new(lab));
        let nodes = NODES.into_iter().map(|host| Node::new(lab.clone(), etcd.clone(), host));
        Ok(Cluster { nodes: nodes.collect::<Result<_>>()?, lab, etcd })
    }

    /// The cluster of a lab that keeps running afterwards.
    pub(crate) fn attach(lab: &Lab) -> Result<Cluster> {
        Cluster::of(lab.share())
    }

    /// Starts a lab with a single etcd member on the client host. No agent is started yet.
    pub(crate) fn new(options: &Options) -> Result<Cluster> {
        let cluster = Cluster::of(Lab::start_powered_off(options)?)?;
        cluster.lab.power(CLIENT, true)?;
        for node in &cluster.nodes {
            cluster.lab.power_on_idle(node.host)?;
            node.replace_config(member_config::with_client_store(
                options.etcd.store,
                node.host,
                node.directory(),
            )?);
            node.install_tested_agent()?;
        }
        for (key, value) in &options.dynamic {
            cluster.dcs(json!({ key: serde_json::from_str(value).unwrap_or_else(|_| json!(value)) }));
        }
        wait_until("the store is up", TIMEOUT, || match options.etcd.store {
            Store::Etcd => cluster.etcdctl(&["get", "/"]).map(|_| true),
            _ => cluster.etcd.values("/service").map(|_| true),
        })?;
        Ok(cluster)
    }

    /// Runs `work` on a [new](Cluster::new) cluster. A panic of `work` or of an agent is an error, after which the logs are
    /// kept under `name`.
    pub(crate) fn run<T>(
        name: &str,
        options: &Options,
        keep_logs: bool,
        work: impl FnOnce(&Cluster) -> Result<T>,
    ) -> Result<T> {
        let cluster =
            Cluster::new(&Options { name: format!("case-{}", std::process::id()), ..options.clone() })?;
        let logs = AgentLogs::from_now(&cluster.lab.name);
        let result = catch_unwind(AssertUnwindSafe(|| work(&cluster)))
            .unwrap_or_else(|_| Err(anyhow!("an assertion failed")))
            .and_then(|value| logs.panics().first().map_or(Ok(value), |panic| Err(anyhow!("{panic}"))));
        if keep_logs || result.is_err() {
            let directory = paths::reports().join(format!("case-{name}-logs"));
            let _ = std::fs::remove_dir_all(&directory);
            cluster.save_logs(&directory);
        }
        result
    }

    /// Copies the hosts' logs. A failure is only reported, because it must not hide the result of the run.
    pub fn save_logs(&self, directory: &Path) {
        match self.lab.save_logs(directory) {
            Ok(()) => eprintln!("logs saved to {}", directory.display()),
            Err(error) => eprintln!("cannot save the logs: {error:#}"),
        }
    }

    /// The underlying lab, for example to set network rules.
    pub fn lab(&self) -> &Lab {
        &self.lab
    }

    /// A client for the etcd members on the nodes.
    pub fn etcd(&self) -> &Etcd {
        &self.etcd
    }

    /// The node on `host`, which must not be the client host.
    pub fn node(&self, host: Host) -> &Node {
        self.nodes.iter().find(|node| node.host == host).expect("the host is a node")
    }

    /// Powers on one of the [spare hosts](crate::network::SPARES). It is not among the cluster's nodes.
    pub(crate) fn spare(&self, host: Host) -> Result<Node> {
        self.lab.power_on_idle(host)?;
        let node = Node::new(self.lab.clone(), self.etcd.clone(), host)?;
        node.install_tested_agent()?;
        Ok(node)
    }

    /// A shell on the client host, which is not a member.
    pub fn client(&self) -> Shell {
        Shell::new(&self.lab.name, CLIENT)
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
        let archive = Archive::create(&self.lab.name, tool)?;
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
    pub(crate) fn wait_primary(&self) -> Result<Node> {
        wait_for("a primary", TIMEOUT, || Ok(self.primary()))
    }

    /// Waits until all started nodes stream from a primary, and returns the primary. In the synchronous modes, also
    /// waits for a synchronous standby. Uses no SQL.
    pub(crate) fn wait_healthy(&self) -> Result<Node> {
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
    pub(crate) fn wait_electable(&self, standbys: &[&Node]) -> Result<()> {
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

    /// Undoes all faults: restores the network, power and the nodes' services, and resumes frozen processes.
    pub fn repair(&self) -> Result<()> {
        self.lab.set_rules(Vec::new())?;
        for host in NODES {
            self.lab.power(host, true)?;
            for service in [Service::Etcd, Service::Agent] {
                self.lab.set_enabled(host, service, true)?;
            }
            self.lab.thaw(host, &Target::ALL);
        }
        Ok(())
    }

    /// Stops the agents, and deletes the nodes' etcd and PostgreSQL data.
    pub fn wipe(&self) -> Result<()> {
        let all = |request: fn(Host) -> Request| {
            NODES.into_iter().try_for_each(|host| self.lab.request(request(host)).map(drop))
        };
        all(|host| Request::Service(host, Service::Agent, false))?;
        all(|host| Request::Power(host, false))?;
        all(Request::Wipe)?;
        all(|host| Request::Power(host, true))?;
        if self.lab.has_managed_etcd() {
            return self.lab.managed_etcd(NODES[0]).allow_bootstrap();
        }
        self.etcd.wait_until_complete()
    }
}
