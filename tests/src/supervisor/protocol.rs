//! The protocol of the supervisor's control socket: requests and replies, one JSON value per line.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::host::Service;
use crate::network::{Host, Rule};
use crate::system::processes::{Signal, Target};
use crate::system::time::Timestamp;

/// A request to the supervisor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Returns the [`Status`] of the lab.
    Status,
    /// Replaces all network rules.
    Rules(Vec<Rule>),
    /// Signals processes of a host. All PIDs are collected before the first signal is sent.
    Signal(Host, Vec<Target>, Signal),
    /// Enables a service (`true`: start it and restart it on exit) or disables it (`false`: do not restart
    /// it).
    Service(Host, Service, bool),
    /// Powers a host on (`true`) or off. Powering off kills all its processes at once.
    Power(Host, bool),
    /// Removes the etcd and PostgreSQL data of a powered-off host.
    Wipe(Host),
    /// Removes only the PostgreSQL data directory of a powered-off host.
    WipeData(Host),
    /// Keeps the lab running after the program that started it exits.
    Detach,
    /// Shuts the lab down.
    Quit,
}

/// The supervisor's reply to a request.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Reply {
    /// The time just before the request was executed.
    pub at: Timestamp,
    /// The error message, if the request failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The lab's status, in a reply to [`Request::Status`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<Status>,
}

/// The state of a lab.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Status {
    /// The PID of the supervisor.
    #[serde(rename = "keeper")]
    pub supervisor: u32,
    /// All hosts, with the client host last.
    pub hosts: Vec<HostStatus>,
    /// The current network rules.
    pub rules: Vec<Rule>,
    /// Dynamic configuration settings that override the agent's defaults at bootstrap.
    pub dynamic: Vec<(String, String)>,
}

/// The state of one host. PIDs are as seen from outside the host.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HostStatus {
    /// The host.
    pub host: Host,
    /// The path of the host's network namespace.
    pub namespace: PathBuf,
    /// Whether the host is powered on.
    pub on: bool,
    /// The PID of etcd, if it is running.
    pub etcd: Option<i32>,
    /// The PID of the agent, if it is running.
    pub agent: Option<i32>,
    /// The PID of the guard, if it is running.
    pub guard: Option<i32>,
    /// The PID of the postmaster, if it is running.
    pub postmaster: Option<i32>,
    /// The number of PostgreSQL processes other than the postmaster and the checkpointer.
    pub backends: usize,
}
