//! The two systems under test: their settings, and their installation on the lab's hosts.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cases::harness::member_config;
use crate::network::{Host, NODES};
use crate::patroni::ctl::PYTHON;
use crate::patroni::install::python_tools;
use crate::system::command::capture;

/// A program that manages PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum System {
    /// The agent under test.
    Primacy,
    /// Patroni, from PyPI.
    Patroni,
}

impl System {
    /// The name in tables.
    pub fn title(self) -> &'static str {
        match self {
            System::Primacy => "Primacy",
            System::Patroni => "Patroni",
        }
    }

    /// The time after which a cluster that has become healthy fails over at full speed.
    pub fn settling_time(self) -> Duration {
        match self {
            // There is no early failover for 10 s after a promotion.
            System::Primacy => Duration::from_secs(10),
            // Every member has seen the final quorum after two loops.
            System::Patroni => Duration::from_secs(2),
        }
    }
}

/// The configuration of a cluster.
pub struct Setup<'a> {
    /// The system to install.
    pub system: System,
    /// Further keys of the dynamic configuration.
    pub overrides: &'a [(String, String)],
    /// PostgreSQL's `shared_buffers`.
    pub shared_buffers: &'a str,
    /// PostgreSQL's `max_connections`.
    pub max_connections: u32,
}

impl Setup<'_> {
    /// The dynamic configuration, apart from its `postgresql` section.
    pub fn settings(&self) -> Value {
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

    /// Writes the hosts' configuration files into the lab at `root`, and returns the system's name and version.
    pub fn install(&self, root: &Path) -> Result<String> {
        for host in NODES {
            let directory = root.join(host.to_string());
            fs::write(directory.join("agent.yml"), format!("{:#}\n", self.file(host, &directory)?))?;
        }
        let mut version = match self.system {
            System::Primacy => Command::new(root.join("bin/primacy")),
            System::Patroni => {
                install_patroni(root)?;
                let mut command = Command::new(root.join(NODES[0].to_string()).join("primacy"));
                command.arg("agent");
                command
            }
        };
        version.arg("--version");
        Ok(capture(version).context("ask for the version")?.trim().to_owned())
    }

    fn file(&self, host: Host, directory: &Path) -> Result<Value> {
        let mut dcs = self.settings();
        dcs["postgresql"] = json!({ "use_pg_rewind": true, "parameters": self.parameters() });
        let mut file = member_config::common(host, directory)?;
        file["namespace"] = "/service/".into();
        file["etcd3"] = json!({ "hosts": NODES.map(|node| format!("{}:2379", node.address())) });
        file["bootstrap"] = json!({ "dcs": dcs, "initdb": [{ "encoding": "UTF8" }, { "locale": "C.UTF-8" }, "data-checksums"] });
        file["postgresql"]["pgpass"] = json!(directory.join("postgres/pgpass"));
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

/// Copies Patroni to where the user postgres can read it, and makes it the agent service of each host.
fn install_patroni(root: &Path) -> Result<()> {
    let packages = root.join("python");
    let mut copy = Command::new("cp");
    // Python's byte code is valid only while the sources keep their modification times.
    copy.args(["-r", "--preserve=timestamps"]).arg(python_tools()?).arg(&packages);
    capture(copy)?;
    // The service runs `primacy agent FILE`.
    let script = format!(
        "#!/bin/sh\nTZ=UTC PYTHONPATH={0} exec {PYTHON} {0}/bin/patroni \"$2\"\n",
        packages.display()
    );
    for host in NODES {
        let program = root.join(host.to_string()).join("primacy");
        fs::write(&program, &script)?;
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}
