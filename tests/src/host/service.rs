//! The services of a host, and the commands that control them.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A service that a host's init process manages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Service {
    /// The host's etcd member.
    Etcd,
    /// The Primacy agent, which starts the guard and PostgreSQL.
    Agent,
}

/// The definition of a service, like a systemd unit file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unit {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// The complete environment; nothing is inherited.
    pub environment: Vec<(String, String)>,
    /// The file to which stdout and stderr are appended.
    pub log: std::path::PathBuf,
}

/// A command from the supervisor to a host's init process, sent as one line of JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InitCommand {
    /// Starts the service unless it is running, and restarts it whenever it exits.
    Enable(Service, Unit),
    /// Stops restarting the service. A running process is not signalled.
    Disable(Service),
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Service::Etcd => "etcd",
            Service::Agent => "agent",
        })
    }
}
