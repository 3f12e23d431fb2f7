//! State shared between the event loop and the rest of the agent: the topics, the event feed, and the channels for
//! commands and reload requests.
//!
//! Each topic has one owner, which takes its [writer](Topic::writer) at startup. Neither reading nor writing one can block the
//! event loop.

pub mod advice;
pub mod archive;
pub mod disk;
pub mod elections;
pub mod events;
pub mod losses;
pub mod member;
pub mod progress;
pub mod restart;
pub mod routing;
pub mod software;
mod topic;
pub mod upstream;
pub mod wait_reason;

pub use member::MemberStatus;
pub use topic::{Shared, Topic, Writer};

use crate::host::clock::duration;
use crate::settings::STORE;
use crate::status::archive::ArchiveStatus;
use crate::status::events::Events;
use crate::status::progress::ProgressReport;
use crate::status::restart::{PendingRestart, ScheduledRestart};
use primacy_core::output::Reply;
use primacy_core::policy::reclone_space::Consent;
use primacy_core::policy::slots::logical::SlotHealth;
use primacy_core::policy::slots::unlisted::UnlistedSlots;
use primacy_core::policy::standby_cluster::Verdict;
use primacy_core::{Command, DataDirId, Epoch, Input, Lsn, Node, Position, Status, Time};
use primacy_postgres::{ChecksumStatus, CommitLibrary, Timestamp, Workload};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::{Mutex, mpsc, oneshot, watch};

/// The field of the member key that lists [`Addresses::own`].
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
    /// Notified when [`Topics::node`] has a new state.
    pub node_changed: watch::Sender<()>,
    /// The records to publish in the store. Each key has one writer, and all run on the event loop's thread.
    pub notes: Shared<Notes>,
    /// The requests to examine what a switchover would lose.
    pub losses: losses::Examiner,
    topics: Arc<Topics>,
    commands: mpsc::UnboundedSender<Request>,
    messages: mpsc::UnboundedSender<Input>,
    /// Only the event loop receives.
    inbox: Arc<Mutex<mpsc::UnboundedReceiver<Input>>>,
}

/// Informational records that this member publishes in the store, such as loss reports, by key below `primacy/`. The core
/// does not read them.
pub type Notes = BTreeMap<String, Value>;

macro_rules! topics {
    ($($(#[$doc:meta])* $name:ident: $type:ty,)*) => {
        /// What the components of the agent know about this member. The comment of each topic begins with its owner.
        #[derive(Default)]
        pub struct Topics { $($(#[$doc])* pub $name: Topic<$type>,)* }

        /// A copy of all topics, for a document or a decision that combines several.
        #[derive(Clone, Default)]
        pub struct Overview { $($(#[$doc])* pub $name: $type,)* }

        impl Topics {
            fn copy(&self) -> Overview {
                Overview { $($name: Arc::unwrap_or_clone(self.$name.get()),)* }
            }
        }
    };
}

topics! {
    /// Event loop: the node after its last input; `None` before the first one.
    node: Option<Arc<Node>>,
    /// Event loop: when the node handled that input.
    last_input: Time,
    /// Operation reporter: the operation in progress, as a value of Patroni's `state` field.
    activity: Option<&'static str>,
    /// Clone request: while a clone waits for disk space, the shortage and the operator's choices.
    space_wait: Option<String>,
    /// Monitor: the error of the last start of PostgreSQL, if that has failed or the agent would have refused it.
    start_error: Option<String>,
    /// Follower: why this member gets no data from the upstream of its standby cluster.
    remote_problem: Option<String>,
    /// Follower: the result of the last comparison with the WAL of the standby leader or of its upstream.
    source_verdict: Option<Verdict>,
    /// Replica creator: a replica method has restored the data directory, and the standby has not streamed yet.
    is_fresh_backup: bool,
    /// Slot manager: the condition of the logical slots. That of a slot without an entry is not known yet.
    logical_slots: BTreeMap<String, SlotHealth>,
    /// Slot manager: the slots that are copied although the configuration does not name them.
    unlisted_slots: UnlistedSlots,
    /// Monitor: the details from the last probe of PostgreSQL.
    details: Details,
    /// Progress meter: the progress of a long operation.
    progress: Option<ProgressReport>,
    /// Checksum watch: PostgreSQL's statistics, while it runs and reports them.
    checksums: Option<ChecksumStatus>,
    /// Workload watch: the sessions and slots, while PostgreSQL runs and reports them.
    workload: Option<Workload>,
    /// Replay watch: since when this standby has replayed none of the WAL that it has received.
    replay_stalled_since: Option<Time>,
    /// Follower: why this standby gets no WAL from its upstream.
    stream_problem: Option<String>,
    /// Fitness watch: the state of locales, libraries and indexes.
    software: software::SoftwareStatus,
    /// Freshness watch: this standby gets no reads, because it is not known to be recent.
    is_stale: bool,
    /// Space thread: the free disk space.
    disk: disk::DiskStatus,
    /// Space task: the effect of full disks on PostgreSQL.
    disk_limit: disk::DiskLimit,
    /// Router: where this standby gets its WAL.
    upstream: upstream::UpstreamStatus,
    /// Delay watch: this standby's `recovery_min_apply_delay`.
    delay: upstream::DelayStatus,
    /// Check of a primary: what a failover would lose; `None` until the check is complete, and on a standby.
    unreplicated: Option<Unreplicated>,
    /// Check of kept WAL: whether this member may have commits that the leader lacks.
    kept_wal: KeptWal,
    /// Address tracker: where the members connect from.
    addresses: Addresses,
    /// Archiver: the state of WAL archiving, if it is enabled.
    archive: Option<ArchiveStatus>,
    /// Archiver: the highest timeline that this member has found in the archive.
    archived_timeline: Epoch,
    /// Archiver: the last timeline for which it has enabled PostgreSQL's archiver.
    archiver_opened: Epoch,
    /// Archiver: the site that was promoted while this one was down. This member stays out of elections.
    promoted_site: Option<archive::PromotedSite>,
    /// PostgreSQL reloader: its last query for parameters that need a restart; `None` before the first one.
    pending: Option<PendingRestart>,
    /// PostgreSQL reloader: whether the server that it has last queried has the commit library.
    commit_library: Option<CommitLibrary>,
    /// Restart scheduler: the scheduled restart, until it starts.
    scheduled_restart: Option<ScheduledRestart>,
    /// Demoter: `demote-cluster` was run while this member was stopped, and the node does not know of the demotion yet.
    demotion_pending: bool,
    /// Startup: `watchdog.mode` is `required`, but the device cannot be used.
    watchdog_failed: bool,
    /// Replica creator: why the data directory could not be cloned from the upstream of a standby cluster.
    remote_clone_error: Option<String>,
    /// Check of kept WAL: a data directory that has diverged from the leader, with the result of the comparison.
    diverged: Option<(DataDirId, Verdict)>,
    /// Check of replay: why this standby cannot replay the leader's WAL, and the operator's choices.
    replay_conflict: Option<String>,
    /// Coverage watch: the extent to which commits reach the archive, while PostgreSQL reports it.
    archive_coverage: Option<primacy_postgres::archive::Coverage>,
}

impl Topics {
    /// The node after its last input; `None` before the first one.
    pub fn node(&self) -> Option<Arc<Node>> {
        Arc::unwrap_or_clone(self.node.get())
    }

    /// Whether the node has had an input and satisfies `condition`.
    pub fn node_is(&self, condition: impl FnOnce(&Node) -> bool) -> bool {
        self.node().is_some_and(|node| condition(&node))
    }

    /// A copy of the node's records of the cluster; empty until there is a node.
    pub fn view(&self) -> primacy_core::store::View {
        self.node().map(|node| node.view().clone()).unwrap_or_default()
    }

    /// The node, unless an operation is changing PostgreSQL.
    pub fn idle_node(&self) -> Option<Arc<Node>> {
        let Overview { node, activity, .. } = self.overview();
        if activity.is_none() { node } else { None }
    }

    /// All topics, as they were between two consecutive inputs of the node.
    pub fn overview(&self) -> Overview {
        loop {
            let before = self.node.get();
            let overview = self.copy();
            if Arc::ptr_eq(&before, &self.node.get()) {
                return overview;
            }
        }
    }
}

/// What only the primary has.
#[derive(Clone, Default)]
pub struct Unreplicated {
    /// The places where a `synchronous_commit` setting bypasses synchronous replication.
    pub opted_out: Vec<String>,
    /// The slots without a copy, except permanent ones.
    pub slots: Vec<String>,
    /// The number of unlogged tables in each database that has any.
    pub unlogged_tables: BTreeMap<String, u64>,
}

/// The contents of the WAL that the node keeps although the leader lacks it.
#[derive(Clone, Default)]
pub struct KeptWal {
    /// Set while it may contain commits: its contents and the operator's choices.
    pub commits: Option<String>,
    /// The last range that was found to contain no commit.
    pub commit_free: Option<(Position, Position)>,
}

/// The addresses from which the members connect. They are known without the store and without DNS.
#[derive(Clone, Default)]
pub struct Addresses {
    /// Those of this member, published for the `pg_hba.conf` of the others.
    pub own: BTreeSet<IpAddr>,
    /// Those of the other members.
    pub others: BTreeSet<IpAddr>,
}

const START_FAILS: &str = "PostgreSQL does not start: ";
const UPSTREAM_FAILS: &str = "no data arrives from the upstream: ";

/// The beginnings of those results of [`Overview::local_wait`] that can go on to quote another program.
pub const QUOTING_WAITS: [&str; 2] = [START_FAILS, UPSTREAM_FAILS];

impl Overview {
    /// The parameters that need a restart, or JSON null if there are none; `None` until this server has been queried. While
    /// PostgreSQL is down, the answer of its last server stays.
    pub fn pending_restart(&self) -> Option<&Value> {
        let started = &self.details.postmaster_start_time;
        let is_down = started.is_none() && self.details.postmaster.is_none();
        self.pending.as_ref().filter(|it| is_down || it.server == *started).map(|it| &it.parameters)
    }

    /// Whether the running server has the commit library; `None` until it has been queried.
    pub fn running_library(&self) -> Option<&CommitLibrary> {
        let is_current = self.details.postmaster_start_time.is_some() && self.pending_restart().is_some();
        if is_current { self.commit_library.as_ref() } else { None }
    }

    /// The parameters that need a restart, if any are known to.
    pub fn waits_for_restart(&self) -> Option<&Value> {
        self.pending_restart().filter(|parameters| !parameters.is_null())
    }

    /// The node's status at `now`; `None` before its first input.
    pub fn status(&self, now: Time) -> Option<Status> {
        self.node.as_deref().map(|node| node.status(now))
    }

    /// The reason why this member needs an operator, with the remedy.
    pub fn needs_operator(&self) -> Option<String> {
        let reason = self.node.as_deref().and_then(Node::needs_operator);
        reason
            .map(|reason| STORE.name_in(&reason.to_string()))
            .or_else(|| self.unique_commits().or(self.untrusted_standby()).cloned())
    }

    /// Set while this member may have commits that the leader lacks: the finding and the operator's choices.
    pub(crate) fn unique_commits(&self) -> Option<&String> {
        self.kept_wal.commits.as_ref().or(self.replay_conflict.as_ref())
    }

    /// Why the running standby must not serve clients: its data is not known to be a state that the primary has had.
    pub fn untrusted_standby(&self) -> Option<&String> {
        let node = self.node.as_deref().filter(|node| node.instance().is_running())?;
        if node.is_reverted() { self.start_error.as_ref() } else { self.unique_commits() }
    }

    /// Whether this standby must get no new sessions, because it is unfit or stale.
    pub fn refuses_reads(&self) -> bool {
        self.is_stale || self.node.as_deref().is_some_and(|node| !node.serves_reads())
    }

    /// Whether this member needs an operator and has a database, even a damaged one or one of another major version.
    pub fn waits_with_data(&self) -> bool {
        use primacy_core::instance::{Foreign, Instance};
        self.node.as_deref().filter(|node| node.needs_operator().is_some()).is_some_and(|node| {
            !matches!(
                node.instance(),
                Instance::Unknown | Instance::Absent | Instance::Foreign(Foreign::NotPostgres)
            )
        })
    }

    /// Why PostgreSQL does not start; `None` while it runs, also if an operator has started it.
    pub fn failed_start(&self) -> Option<&String> {
        self.start_error
            .as_ref()
            .filter(|_| !self.node.as_deref().is_some_and(|node| node.instance().is_running()))
    }

    /// The local reason for which this member cannot proceed, if there is one.
    pub fn local_wait(&self) -> Option<String> {
        let start = || Some(format!("{START_FAILS}{}", self.failed_start()?));
        let remote = || Some(format!("{UPSTREAM_FAILS}{}", self.upstream_problem()?));
        let space = self.space_wait.clone().or_else(|| self.disk_limit.problem(&self.disk));
        space.or_else(remote).or_else(start).or_else(|| self.software.repair.clone())
    }

    /// Why this member gets no data from the upstream of its standby cluster, or cannot clone it.
    fn upstream_problem(&self) -> Option<&String> {
        let has_data = self.node.as_deref().is_some_and(|node| node.instance().data().is_some());
        if has_data || self.remote_problem.is_some() {
            self.remote_problem.as_ref()
        } else {
            self.remote_clone_error.as_ref()
        }
    }

    /// How the present data directory compares with the WAL of its source.
    pub fn verdict(&self) -> Option<Verdict> {
        let present = self.node.as_deref().map(|node| node.persistent_state().copy);
        match self.diverged {
            Some((data_dir, verdict)) if Some(data_dir) == present => Some(verdict),
            Some(_) | None => self.source_verdict,
        }
    }

    /// Whether the cluster is in maintenance mode.
    pub fn is_paused(&self) -> bool {
        self.node.as_deref().is_some_and(Node::is_paused)
    }

    /// The seconds for which this standby has replayed none of the WAL that it has received.
    pub fn replay_stalled_seconds(&self, now: Time) -> u64 {
        self.replay_stalled_since.map_or(0, |since| duration(now.since(since)).as_secs())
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
    /// The number of backends whose commit waits for a synchronous standby.
    pub waiting_commits: u64,
}

/// The parameters of a request for a re-clone that the core does not need.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct CloneOptions {
    /// Copy the leader, even if a standby has the `clonefrom` tag.
    pub from_leader: bool,
    /// The old data directories that the agent may delete.
    pub delete_for_space: Consent,
}

/// A command, the sender for its reply, and the options of a re-clone.
type Request = (Command, oneshot::Sender<Reply>, Option<CloneOptions>);

/// The event loop's end of the command channel.
pub type Commands = mpsc::UnboundedReceiver<Request>;

impl std::ops::Deref for StatusHandle {
    type Target = Topics;

    fn deref(&self) -> &Topics {
        &self.topics
    }
}

impl StatusHandle {
    /// Creates a handle whose topics have no owners yet, and the receiver for its commands.
    pub fn new() -> (StatusHandle, Commands) {
        let (commands, receiver) = mpsc::unbounded_channel();
        let (messages, inbox) = mpsc::unbounded_channel();
        let handle = StatusHandle {
            events: Events::default(),
            reload_requests: watch::Sender::default(),
            reloads_completed: watch::Sender::default(),
            config_revision: watch::Sender::default(),
            node_changed: watch::Sender::default(),
            notes: Shared::default(),
            losses: losses::Examiner::default(),
            topics: Arc::default(),
            commands,
            messages,
            inbox: Arc::new(Mutex::new(inbox)),
        };
        (handle, receiver)
    }

    /// Publishes `value` in the store, under `key` below `primacy/`.
    pub fn note(&self, key: String, value: Value) {
        self.notes.update(|notes| notes.insert(key, value));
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
        self.request(command, None).await
    }

    /// Like [`command`](Self::command). The options apply only if the reply is [`Reply::Reinitializes`].
    pub async fn request(&self, command: Command, options: Option<CloneOptions>) -> Option<Reply> {
        let (sender, reply) = oneshot::channel();
        self.commands.send((command, sender, options)).ok()?;
        reply.await.ok()
    }

    /// Passes an observation to the node.
    pub fn tell(&self, message: Input) {
        // Sending cannot fail, because this handle keeps the receiver.
        let _ = self.messages.send(message);
    }

    /// Waits for the next observation.
    pub async fn next_message(&self) -> Option<Input> {
        self.inbox.lock().await.recv().await
    }

    /// Sends a command to the node without waiting for a reply.
    pub fn send(&self, command: Command) {
        // Sending fails only while the agent exits.
        let _ = self.commands.send((command, oneshot::channel().0, None));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::{Config, Incarnation, Span};

    #[test]
    fn the_overview_has_the_findings_of_the_extra_topics() {
        let status = StatusHandle::new().0;
        let config = Config::new("a".into(), Span::secs(5));
        let node = Node::new(Arc::new(config), Incarnation(1), Default::default(), None);
        let own = node.persistent_state().copy;
        status.node.writer().set(Some(Arc::new(node)));
        status.replay_conflict.writer().set(Some("conflict".to_owned()));
        status.remote_clone_error.writer().set(Some("refused".to_owned()));
        assert_eq!(status.overview().needs_operator().as_deref(), Some("conflict"));
        assert_eq!(status.overview().local_wait(), Some(format!("{UPSTREAM_FAILS}refused")));

        status.source_verdict.writer().set(Some(Verdict::Behind));
        let diverged = status.diverged.writer();
        for (data_dir, expected) in [(own, Verdict::Unverified), (DataDirId(own.0 + 1), Verdict::Behind)] {
            diverged.set(Some((data_dir, Verdict::Unverified)));
            assert_eq!(status.overview().verdict(), Some(expected));
        }
    }
}
