//! The two systems under test: their settings, and their installation on the lab's hosts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, setpriority_process};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Node, member_config};
use crate::host::store;
use crate::lab::{EtcdOptions, Lab, Options};
use crate::network::{CLIENT, Host, NODES, SUBNET};
use crate::patroni::install::Installation;
use crate::system::command::capture;
use crate::system::packages;
use crate::system::stores::Store;

/// A program that manages PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(super) enum System {
    /// The agent under test.
    Primacy,
    /// Patroni, from PyPI.
    Patroni,
}

impl System {
    /// The name in tables.
    pub(super) fn title(self) -> &'static str {
        match self {
            System::Primacy => "Primacy",
            System::Patroni => "Patroni",
        }
    }

    /// The time after which a cluster that has become healthy fails over at full speed.
    pub(crate) fn settling_time(self) -> Duration {
        match self {
            // There is no early failover for 10 s after a promotion.
            System::Primacy => Duration::from_secs(10),
            // Every member has seen the final quorum after two loops.
            System::Patroni => Duration::from_secs(2),
        }
    }
}

/// The configuration of a cluster.
pub(super) struct Setup<'a> {
    /// The system to install.
    pub system: System,
    /// Further keys of the dynamic configuration.
    pub overrides: &'a [(String, String)],
    /// PostgreSQL's `shared_buffers`.
    pub shared_buffers: &'a str,
    /// PostgreSQL's `max_connections`.
    pub max_connections: u32,
    /// Further parameters of PostgreSQL.
    pub parameters: &'a [(&'a str, &'a str)],
    /// Whether `primacy init` creates the cluster. Otherwise etcd is a service, and nothing uses TLS.
    pub uses_init: bool,
}

impl Setup<'_> {
    /// The dynamic configuration, apart from its `postgresql` section.
    pub(super) fn settings(&self) -> Value {
        let mut settings = match self.system {
            System::Primacy => json!({}),
            // The lowest values that Patroni accepts. With the last one, it fails over at once after a crash.
            System::Patroni => {
                json!({ "ttl": 20, "loop_wait": 1, "retry_timeout": 3, "primary_start_timeout": 0 })
            }
        };
        settings["synchronous_mode"] = "quorum".into();
        for (key, value) in self.overrides {
            settings[key] = serde_json::from_str(value).unwrap_or_else(|_| value.as_str().into());
        }
        settings
    }

    /// Starts a lab and the system's agents. Returns the cluster, and the system's name and version.
    pub(super) fn start(&self, options: &Options) -> Result<(Cluster, String)> {
        ensure!(
            !options.etcd.is_managed,
            "each benchmark chooses how etcd runs; remove --managed-etcd and --init"
        );
        packages::check()?;
        let etcd =
            EtcdOptions { is_managed: self.uses_init, uses_init: self.uses_init, ..options.etcd.clone() };
        let cluster = Cluster::of(Lab::start(&Options { etcd, ..options.clone() })?)?;
        let (lab, nodes) = (cluster.lab(), cluster.nodes::<3>());
        lab.power_on_idle(CLIENT)?;
        if let Err(error) = prioritize_network(lab) {
            eprintln!("cannot raise the priority of the lab's network, so load delays packets: {error:#}");
        }
        for node in &nodes {
            node.replace_config(self.file(lab.store(), node.host, node.directory())?);
        }
        let mut version = Command::new(lab.agent());
        if self.system == System::Patroni {
            Installation::copy_into(lab)?.replace_agents(&nodes)?;
            version = Command::new(nodes[0].program());
            version.arg("agent");
        } else {
            // A live upgrade executes the path from which the agent was started, so each host needs its own.
            nodes.iter().try_for_each(Node::install_tested_agent)?;
        }
        version.arg("--version");
        let version = capture(version).context("ask for the version")?.trim().to_owned();
        if !self.uses_init {
            cluster.etcd().wait_until_complete()?;
        }
        lab.start_agents()?;
        Ok((cluster, version))
    }

    fn file(&self, store: Store, host: Host, directory: &Path) -> Result<Value> {
        let mut dcs = self.settings();
        dcs["postgresql"] = json!({ "use_pg_rewind": true, "parameters": self.parameters() });
        let mut file = member_config::common(host, directory)?;
        file["namespace"] = "/service/".into();
        // The client host acts as the operator.
        file["restapi"]["allowlist"] = json!([SUBNET]);
        let (name, section) = store::section(store, &NODES, host);
        file[name] = section;
        file["bootstrap"] = json!({ "dcs": dcs, "initdb": [{ "encoding": "UTF8" }, { "locale": "C.UTF-8" }, "data-checksums"] });
        file["postgresql"]["pgpass"] = json!(directory.join("postgres/pgpass"));
        if self.uses_init {
            // The generated file inherits the parameters from here.
            file["postgresql"]["parameters"].as_object_mut().context("no parameters")?.extend(
                self.parameters()
                    .as_object()
                    .into_iter()
                    .flatten()
                    .map(|(name, value)| (name.clone(), value.clone())),
            );
        }
        if self.system == System::Patroni {
            // Primacy does all of this by default.
            for key in ["use_unix_socket", "use_unix_socket_repl", "remove_data_directory_on_rewind_failure"]
            {
                file["postgresql"][key] = true.into();
            }
            file["postgresql"]["basebackup"] = json!({ "checkpoint": "fast" });
        }
        Ok(file)
    }

    fn parameters(&self) -> Value {
        let mut parameters = json!({
            "shared_buffers": self.shared_buffers,
            "max_connections": self.max_connections,
            "log_line_prefix": "%m [%p] ",
            "log_timezone": "UTC",
        });
        for (name, value) in self.parameters {
            parameters[name] = (*value).into();
        }
        if self.system == System::Patroni {
            // The values that Primacy supplies by default.
            parameters["wal_retrieve_retry_interval"] = "100ms".into();
            parameters["wal_receiver_timeout"] = "5s".into();
            parameters["wal_sender_timeout"] = "5s".into();
            parameters["recovery_init_sync_method"] = "syncfs".into();
        }
        parameters
    }
}

/// Lets the switch run ahead of the hosts' processes, because a real network does not wait for their CPU.
fn prioritize_network(lab: &Lab) -> Result<()> {
    let supervisor = PathBuf::from(format!("/proc/{}", lab.status()?.supervisor));
    for thread in fs::read_dir(supervisor.join("task"))?.flatten() {
        if fs::read_to_string(thread.path().join("comm")).is_ok_and(|name| name.trim() == "switch") {
            let id = Pid::from_raw(thread.file_name().to_string_lossy().parse()?).context("a thread ID")?;
            setpriority_process(Some(id), -20)?;
        }
    }
    let autogroup = supervisor.join("autogroup");
    if autogroup.exists() {
        fs::write(autogroup, "-20")?;
    }
    Ok(())
}
