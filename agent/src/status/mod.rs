//! What the REST interface and the mirror see of the node, and how commands reach it.

pub mod archive;
pub mod events;
pub mod progress;
pub mod wait_reason;

use crate::control::restart::Scheduled;
use crate::status::archive::ArchiveStatus;
use crate::status::events::Events;
use crate::status::progress::ProgressReport;
use primacy_core::effect::Reply;
use primacy_core::{Command, Lsn, Node, Time};
use primacy_postgres::Moment;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{mpsc, oneshot, watch};

/// The field of the member key that lists [`StatusSnapshot::source_addresses`].
pub const SOURCE_ADDRESSES_FIELD: &str = "source_addresses";

/// Shared by all parts of the agent.
#[derive(Clone)]
pub struct StatusHandle {
    /// See [`Events`].
    pub events: Events,
    /// How often somebody has asked for the configuration to be read again.
    pub reloads: watch::Sender<u64>,
    /// How often it was.
    pub reloaded: watch::Sender<u64>,
    seen: Arc<Mutex<StatusSnapshot>>,
    commands: mpsc::UnboundedSender<(Command, oneshot::Sender<Reply>)>,
}

/// What this member has to say to people through the store, by key below `primacy/`. Nothing is decided from it.
pub type Notes = BTreeMap<String, Value>;

/// The node as it was after its last input, and what PostgreSQL says beyond what the core needs.
#[derive(Clone, Default)]
pub struct StatusSnapshot {
    /// None before the first input.
    pub node: Option<Node>,
    /// When that input came.
    pub handled: Time,
    /// What is being done to PostgreSQL, in Patroni's words.
    pub activity: Option<&'static str>,
    /// How far that has come, if it takes long.
    pub progress: Option<ProgressReport>,
    /// See [`Details`].
    pub details: Details,
    /// Whose commits don't wait for standbys, though the mode says so.
    pub opted_out: Vec<String>,
    /// The settings of PostgreSQL that wait for a restart, with what they are and would be; null if none does, nothing while nobody
    /// knows.
    pub pending_restart: Option<Value>,
    /// A restart at a time to come.
    pub scheduled_restart: Option<Scheduled>,
    /// The state of WAL archiving, if it is enabled.
    pub archive: Option<ArchiveStatus>,
    /// See [`Notes`].
    pub notes: Notes,
    /// The next copy is to be one of the primary, whoever else offers it.
    pub copy_leader: bool,
    /// The watchdog that is required can't be used.
    pub watchdog_failed: bool,
    /// See [`crate::instance::member_addresses`].
    pub source_addresses: std::collections::BTreeSet<std::net::IpAddr>,
    /// The agent was asked to end.
    pub stopping: bool,
}

impl StatusSnapshot {
    /// What waits for a restart, if something does.
    pub fn waits_for_restart(&self) -> Option<&Value> {
        self.pending_restart.as_ref().filter(|settings| !settings.is_null())
    }
}

/// What PostgreSQL says beyond what the core needs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Details {
    /// As a number, 150018.
    pub server_version: Option<u32>,
    /// See [`Moment`].
    pub postmaster_start_time: Option<Moment>,
    /// A standby's end of received WAL.
    pub received: Option<Lsn>,
    /// A standby's end of replayed WAL.
    pub replayed: Option<Lsn>,
    /// The time of the last replayed transaction.
    pub replayed_timestamp: Option<Moment>,
    /// The server rejects all connections, as in crash recovery or without hot standby.
    pub rejects_connections: bool,
    /// Replay is paused.
    pub paused: bool,
    /// Why the guard's hold on the instance isn't complete, if so.
    pub guard_weak: Option<String>,
    /// A primary's WAL senders, as Patroni shows them.
    pub replication: Vec<Value>,
}

/// Commands on their way to the node.
pub type Commands = mpsc::UnboundedReceiver<(Command, oneshot::Sender<Reply>)>;

impl StatusHandle {
    /// An empty board, and the other end of its commands.
    pub fn new() -> (StatusHandle, Commands) {
        let (commands, receiver) = mpsc::unbounded_channel();
        (
            StatusHandle {
                events: Events::default(),
                reloads: watch::Sender::default(),
                reloaded: watch::Sender::default(),
                seen: Arc::default(),
                commands,
            },
            receiver,
        )
    }

    /// A look at it. Never held over an await.
    pub fn lock(&self) -> MutexGuard<'_, StatusSnapshot> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wants the configuration to be read again, and returns the number of this request.
    pub fn request_reload(&self) -> u64 {
        let mut request = 0;
        self.reloads.send_modify(|requests| {
            *requests += 1;
            request = *requests;
        });
        request
    }

    /// Gives the node a command, and waits for its answer; none if the agent ends before.
    pub async fn command(&self, command: Command) -> Option<Reply> {
        let (sender, reply) = oneshot::channel();
        self.commands.send((command, sender)).ok()?;
        reply.await.ok()
    }

    /// Gives the node a command that isn't answered.
    pub fn send(&self, command: Command) {
        // Nobody takes it only when the agent ends.
        let _ = self.commands.send((command, oneshot::channel().0));
    }
}
