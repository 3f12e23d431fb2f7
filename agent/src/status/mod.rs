//! State shared between the event loop and the rest of the agent: a snapshot of the node, the event feed, and the
//! channels for commands and reload requests.

pub mod advice;
pub mod archive;
pub mod disk;
pub mod elections;
pub mod etcd;
pub mod events;
pub mod pgbouncer;
pub mod progress;
pub mod proxies;
pub mod restart;
pub mod routing;
pub mod upstream;
pub mod wait_reason;

use crate::status::archive::ArchiveStatus;
use crate::status::events::Events;
use crate::status::progress::ProgressReport;
use crate::status::restart::ScheduledRestart;
use primacy_core::effect::Reply;
use primacy_core::policy::reclone_space::Consent;
use primacy_core::policy::slots::logical::SlotHealth;
use primacy_core::policy::standby_cluster::Verdict;
use primacy_core::{Command, Lsn, Node, Position, Status, Time};
use primacy_postgres::{ChecksumStatus, Timestamp};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{mpsc, oneshot, watch};

/// The field of the member key that lists [`StatusSnapshot::source_addresses`].
pub const SOURCE_ADDRESSES_FIELD: &str = "source_addresses";

/// A handle to the shared state. Clones refer to the same state and may be used from any thread.
#[derive(Clone)]
pub struct StatusHandle {
    /// The feed behind `GET /events`.
    pub events: Events,
    /// The number of reloads requested over REST.
    pub reload_requests: watch::Sender<u64>,
    /// The number of successful reloads. Each one triggers the `on_reload` callback.
    pub reloads_completed: watch::Sender<u64>,
    /// The store revision of the last dynamic configuration that the node has applied or the agent has rejected.
    pub config_revision: watch::Sender<i64>,
    /// This standby is about to restart, and asks the leader to choose another synchronous standby.
    pub leaving_sync: watch::Sender<bool>,
    /// This leader has something that a failover would lose, so its lease must not allow an early failover.
    pub suspends_early_failover: watch::Sender<bool>,
    /// Notified when the snapshot has a new state of the node.
    pub node_changed: watch::Sender<()>,
    /// The state of each PgBouncer, and the requests to pause them.
    pub pgbouncer: pgbouncer::PgBouncers,
    /// The proxies that use this agent.
    pub proxies: proxies::Proxies,
    snapshot: Arc<Mutex<StatusSnapshot>>,
    commands: mpsc::UnboundedSender<(Command, oneshot::Sender<Reply>)>,
}

/// Informational records that this member publishes in the store, such as loss reports, by key below `primacy/`. The core
/// does not read them.
pub type Notes = BTreeMap<String, Value>;

/// The node's state after its last input, and details of PostgreSQL that the core does not need.
#[derive(Clone, Default)]
pub struct StatusSnapshot {
    /// `None` before the first input.
    pub node: Option<Node>,
    /// When the node handled its last input.
    pub last_input: Time,
    /// The operation in progress on PostgreSQL, as a value of Patroni's `state` field.
    pub activity: Option<&'static str>,
    /// The progress of that operation, if it is a long one.
    pub progress: Option<ProgressReport>,
    /// The details from the last probe of PostgreSQL.
    pub details: Details,
    /// Where this standby gets its WAL.
    pub upstream: upstream::UpstreamStatus,
    /// The places where a `synchronous_commit` setting bypasses synchronous replication.
    pub opted_out: Vec<String>,
    /// The slots that only this primary has, except permanent logical ones.
    pub unreplicated_slots: Vec<String>,
    /// The number of unlogged tables in each database that has any.
    pub unlogged_tables: BTreeMap<String, u64>,
    /// PostgreSQL parameters that need a restart, with their old and new values. JSON null if there are none; `None` until
    /// PostgreSQL has been queried.
    pub pending_restart: Option<Value>,
    /// The store revision of the dynamic configuration that `pending_restart` reflects.
    pub pending_revision: i64,
    /// The scheduled restart, until it starts.
    pub scheduled_restart: Option<ScheduledRestart>,
    /// The state of WAL archiving, if it is enabled.
    pub archive: Option<ArchiveStatus>,
    /// The state of the local etcd member, if the agent runs one.
    pub etcd: Option<etcd::EtcdReport>,
    /// PostgreSQL's checksum statistics, while it runs and reports them.
    pub checksums: Option<ChecksumStatus>,
    /// The condition of each permanent logical slot on this member.
    pub logical_slots: BTreeMap<String, SlotHealth>,
    /// The records to publish in the store.
    pub notes: Notes,
    /// The next re-clone must copy from the leader, even if a standby has the `clonefrom` tag.
    pub copy_leader: bool,
    /// The old data directories that the request for the present re-clone allows the agent to delete.
    pub delete_for_space: Consent,
    /// The free disk space.
    pub disk: disk::DiskStatus,
    /// Set while a clone waits for disk space: the shortage and the operator's choices.
    pub space_wait: Option<String>,
    /// Set while the node keeps WAL that may contain commits: its contents and the operator's choices.
    pub kept_commits: Option<String>,
    /// The last range of kept WAL that was found to contain no commit.
    pub commit_free_wal: Option<(Position, Position)>,
    /// The result of the last comparison with the WAL of the standby leader or of its upstream.
    pub source_verdict: Option<Verdict>,
    /// The error of the last start of PostgreSQL, if that has failed.
    pub start_error: Option<String>,
    /// A replica method has restored the data directory, and the standby has not streamed yet.
    pub is_fresh_backup: bool,
    /// Why this member gets no data from the upstream of its standby cluster.
    pub remote_problem: Option<String>,
    /// `watchdog.mode` is `required`, but the device cannot be used.
    pub watchdog_failed: bool,
    /// The addresses from which this member connects to others, published for their `pg_hba.conf`.
    pub source_addresses: BTreeSet<IpAddr>,
}

impl StatusSnapshot {
    /// The parameters that need a restart, if any are known to.
    pub fn waits_for_restart(&self) -> Option<&Value> {
        self.pending_restart.as_ref().filter(|parameters| !parameters.is_null())
    }

    /// The node's status at `now`; `None` before its first input.
    pub fn status(&self, now: Time) -> Option<Status> {
        self.node.as_ref().map(|node| node.status(now))
    }

    /// The reason why this member needs an operator, with the remedy.
    pub fn needs_operator(&self) -> Option<String> {
        let reason = self.node.as_ref().and_then(Node::needs_operator);
        reason.map(|reason| reason.to_string()).or_else(|| self.kept_commits.clone())
    }

    /// Why PostgreSQL does not start; `None` while it runs, also if an operator has started it.
    pub fn failed_start(&self) -> Option<&String> {
        self.start_error
            .as_ref()
            .filter(|_| !self.node.as_ref().is_some_and(|node| node.instance().is_running()))
    }

    /// The local reason for which this member cannot proceed, if there is one.
    pub fn local_wait(&self) -> Option<String> {
        let start = || Some(format!("PostgreSQL does not start: {}", self.failed_start()?));
        self.space_wait
            .clone()
            .or_else(|| self.disk.problem())
            .or_else(|| self.remote_problem.clone())
            .or_else(start)
    }

    /// Whether the cluster is in maintenance mode.
    pub fn is_paused(&self) -> bool {
        self.node.as_ref().is_some_and(Node::is_paused)
    }

    /// Bytes of WAL that this standby has received but not replayed; 0 if unknown.
    pub fn replay_backlog(&self) -> u64 {
        let positions = self.details.received.zip(self.details.replayed);
        positions.map_or(0, |(received, replayed)| received.0.saturating_sub(replayed.0))
    }
}

/// Results of a PostgreSQL probe that are reported in REST responses and the member key.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Details {
    /// `server_version_num`, for example 150018.
    pub server_version: Option<u32>,
    /// The result of `pg_postmaster_start_time()`.
    pub postmaster_start_time: Option<Timestamp>,
    /// The process ID of the postmaster.
    pub postmaster: Option<i32>,
    /// A standby's end of received WAL.
    pub received: Option<Lsn>,
    /// A standby's end of replayed WAL.
    pub replayed: Option<Lsn>,
    /// The commit time of the last replayed transaction.
    pub replayed_timestamp: Option<Timestamp>,
    /// The server rejects all connections, as in crash recovery or without hot standby.
    pub rejects_connections: bool,
    /// WAL replay is paused.
    pub paused: bool,
    /// Set if fencing is degraded: the reason why the guard may miss PostgreSQL processes.
    pub guard_weak: Option<String>,
    /// A primary's rows of `pg_stat_replication`, in Patroni's format.
    pub replication: Vec<Value>,
}

/// The event loop's end of the command channel. Each command comes with the sender for its reply.
pub type Commands = mpsc::UnboundedReceiver<(Command, oneshot::Sender<Reply>)>;

impl StatusHandle {
    /// Creates a handle with an empty snapshot, and the receiver for its commands.
    pub fn new() -> (StatusHandle, Commands) {
        let (commands, receiver) = mpsc::unbounded_channel();
        let handle = StatusHandle {
            events: Events::default(),
            reload_requests: watch::Sender::default(),
            reloads_completed: watch::Sender::default(),
            config_revision: watch::Sender::default(),
            leaving_sync: watch::Sender::default(),
            suspends_early_failover: watch::Sender::default(),
            node_changed: watch::Sender::default(),
            pgbouncer: pgbouncer::PgBouncers::default(),
            proxies: proxies::Proxies::default(),
            snapshot: Arc::default(),
            commands,
        };
        (handle, receiver)
    }

    /// Locks the snapshot. Never hold the lock across an await: the event loop needs it to renew the lease.
    pub fn lock(&self) -> MutexGuard<'_, StatusSnapshot> {
        self.snapshot.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Requests a reload of the configuration. Returns the number under which the `reload` event reports the result.
    pub fn request_reload(&self) -> u64 {
        let mut request = 0;
        self.reload_requests.send_modify(|requests| {
            *requests += 1;
            request = *requests;
        });
        request
    }

    /// Sends a command to the node and waits for the reply. Returns `None` if the agent exits first.
    pub async fn command(&self, command: Command) -> Option<Reply> {
        let (sender, reply) = oneshot::channel();
        self.commands.send((command, sender)).ok()?;
        reply.await.ok()
    }

    /// Sends a command to the node without waiting for a reply.
    pub fn send(&self, command: Command) {
        // Sending fails only while the agent exits.
        let _ = self.commands.send((command, oneshot::channel().0));
    }
}
