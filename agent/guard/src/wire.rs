//! The messages between agent and guard. The serialized form must not change, because a running
//! guard outlives an agent upgrade.

use crate::exec::Executable;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// A request from the agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Report the guard's status.
    Status,
    /// Report the status, including whether any PostgreSQL process remains. This may scan all processes.
    Look,
    /// Set or extend the kill deadline.
    Arm {
        /// The epoch in which this node is the leader.
        epoch: u32,
        /// The kill deadline, in microseconds of `CLOCK_BOOTTIME`.
        until: u64,
    },
    /// Start PostgreSQL.
    Start(Start),
    /// Kill every PostgreSQL process now. Succeeds only once all have exited.
    Kill,
    /// Since version 2. Like [`Request::Kill`], but succeeds once every process has received SIGKILL.
    Fence,
    /// Since version 3. The guard executes another program, which then answers.
    Upgrade(Upgrade),
    /// Since version 3. The guard stops supervising, and leaves PostgreSQL running.
    Release,
    /// Since version 4. PostgreSQL stays suspended from the kill deadline of `epoch` on, and is killed at `until`.
    Suspend {
        /// The epoch of the lease.
        epoch: u32,
        /// The end of the suspension, in microseconds of `CLOCK_BOOTTIME`.
        until: u64,
    },
    /// Since version 5. Stops PostgreSQL before the kill deadline, or lets it run again.
    SuspendEarly(bool),
    /// A request of a later version.
    #[serde(untagged)]
    Unknown(serde_json::Value),
}

/// An executable that has been [seen to run](crate::client::check_executable) as a guard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    pub(crate) executable: Executable,
    /// The handover formats that it reads.
    pub(crate) formats: Vec<u32>,
}

/// The parameters for starting PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// The program and its arguments.
    pub argv: Vec<String>,
    /// The complete environment; nothing is inherited.
    pub env: Vec<(String, String)>,
    /// The file to which stdout and stderr are appended.
    pub log: PathBuf,
    /// The epoch in which PostgreSQL starts as a primary; `None` if it starts in recovery.
    pub primary: Option<u32>,
}

/// The guard's reply to a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// The request succeeded; this is the resulting status.
    Status(Status),
    /// The request was rejected for the given reason, and nothing has changed.
    Refused(String),
}

/// The guard's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The epoch and the kill deadline; `None` if PostgreSQL may run only in recovery.
    pub armed: Option<(u32, u64)>,
    /// Whether any PostgreSQL process remains. Set only in replies to [`Look`](Request::Look) and to a
    /// fencing request.
    pub left: Option<bool>,
    /// The guard's PID.
    pub pid: i32,
    /// The reasons why fencing is degraded, if it is: for example no cgroup, or no inotify watch on the data
    /// directory.
    pub weak: Option<String>,
    /// Whether the guard was started with a watchdog.
    #[serde(default)]
    pub watched: bool,
}

/// An unsolicited message from the guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Notification {
    /// The postmaster has exited, and no PostgreSQL process remains.
    Exited,
    /// The guard killed PostgreSQL on its own initiative, and no process remains.
    Killed(KillReason),
}

/// The reason why the guard killed PostgreSQL without a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KillReason {
    /// The kill deadline expired.
    Fence,
    /// PostgreSQL was promoted while the guard was not armed.
    Promotion,
}

/// A line from the agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestLine {
    /// An identifier that the guard repeats in its reply.
    pub id: u64,
    /// The request.
    pub request: Request,
}

/// A line from the guard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GuardLine {
    /// The reply to the request with this identifier.
    Answer(u64, Reply),
    /// An unsolicited message.
    News(Notification),
}
