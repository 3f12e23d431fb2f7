//! The observations that the rules judge.

use super::crash::CrashHandling;
use super::sites::SiteFacts;
use primacy_features::backup::copy::Description;
use primacy_features::pooler::protocol::SeenPooler;
use primacy_member::status::member::MemberStatus;
use primacy_os::memory::ServerMemory;
use primacy_postgres::adoption::DebianCluster;
use primacy_postgres::{SoftwareReport, Workload};
use primacy_store::backend::Server;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// An observation, or the reason why it could not be made.
pub type Fact<T> = Result<T, String>;

/// Everything that one run has observed.
#[derive(Clone, Debug)]
pub struct Facts {
    /// This host's wall clock, in seconds since 1970.
    pub now: i64,
    /// The version of this program.
    pub version: String,
    /// The member that etcd names as the leader, if any.
    pub leader: Fact<Option<String>>,
    /// `None` without the store, and if it has no record of a failover.
    pub(super) last_failover: Option<Failover>,
    /// The dynamic configuration.
    pub config: Fact<ClusterConfig>,
    /// All known members that run PostgreSQL.
    pub members: Vec<Member>,
    /// The reports of the members that have answered `GET /diagnostics`.
    pub(crate) reports: BTreeMap<String, MemberReport>,
    /// The reports of the members that have examined their software.
    pub software: BTreeMap<String, Fact<SoftwareReport>>,
    /// `None` without the store, or without a valid dynamic configuration.
    pub(super) sites: Option<SiteFacts>,
    /// The members that have run in a second cluster after a recovery of etcd.
    pub split: Vec<String>,
    /// The hosts of those members, and this host if it is a witness.
    pub hosts: Vec<Host>,
    /// The number of standing errors of each witness.
    pub witnesses: Vec<(String, Fact<u64>)>,
    /// The servers of a store other than etcd, as far as they are known. `etcd` then has only the latency.
    pub servers: Option<Vec<Server>>,
    /// The etcd cluster.
    pub etcd: Etcd,
}

/// An election that was no switchover.
#[derive(Clone, Debug)]
pub(super) struct Failover {
    /// In seconds since 1970.
    pub at: i64,
    pub from: Option<String>,
    pub to: String,
}

/// The cluster-wide settings that the rules need.
#[derive(Clone, Debug, Default)]
pub struct ClusterConfig {
    /// Whether commits wait for a standby.
    pub is_synchronous: bool,
    /// `primacy.expendable_unlogged_tables` is set.
    pub expendable_unlogged_tables: bool,
    /// Set in maintenance mode: its end time and its reason, where given.
    pub maintenance: Option<(Option<String>, Option<String>)>,
    /// The `ttl` in effect.
    pub timing: Timing,
    /// Longer values of `ttl` to recommend, in ascending order.
    pub longer_timings: Vec<Timing>,
}

/// A `ttl` with the timeout of etcd requests that results from it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timing {
    pub ttl_seconds: u64,
    pub request_timeout: Duration,
}

/// A member of the PostgreSQL cluster.
#[derive(Clone, Debug)]
pub struct Member {
    pub name: String,
    /// Whether its member key exists, which its agent must keep renewing; `None` if etcd did not answer.
    pub is_registered: Option<bool>,
    /// Its `GET /patroni` document.
    pub status: Fact<MemberStatus>,
}

/// An agent's description of its member. Agents of different releases exchange it, so a new field needs a default.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MemberReport {
    /// `None` while PostgreSQL is stopped.
    pub memory: Option<Fact<ServerMemory>>,
    /// The restored copies on its host.
    pub copies: Option<Fact<Vec<Description>>>,
    /// The registrations of the data directory with Debian's tools.
    pub debian_clusters: Option<Fact<Vec<DebianCluster>>>,
    pub crash: Option<CrashHandling>,
    /// The poolers that report to it.
    pub poolers: Vec<SeenPooler>,
    /// `None` while PostgreSQL does not accept sessions.
    pub workload: Option<Fact<Workload>>,
    pub new_session: NewSession,
    pub replay_stalled_seconds: u64,
    /// Why this standby gets no WAL.
    pub stream_problem: Option<String>,
}

/// The result of an agent's attempt to open a session on its server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NewSession {
    #[default]
    NotTried,
    Opened,
    TimedOut,
    /// With PostgreSQL's message.
    Failed(String),
}

/// The host of a member or of a witness.
#[derive(Clone, Debug)]
pub struct Host {
    /// The member's name.
    pub name: String,
    pub report: Fact<HostReport>,
    /// The lower and upper bound, in milliseconds, of the time by which its clock is ahead of this host's.
    pub clock_offset_ms: Fact<(i64, i64)>,
}

/// An agent's description of its host. Agents of different releases exchange it, so a new field needs a default.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HostReport {
    /// Whether the REST API accepts changes from any client.
    pub rest_is_open: bool,
    /// Only a running agent knows them.
    pub routes: Option<super::routes::Routes>,
    /// Settings that give too many clients access, each with its remedy.
    #[serde(default)]
    pub exposures: Vec<(String, String)>,
    pub certificates: Vec<Certificate>,
    pub volumes: Vec<Volume>,
    /// Whether the member runs PostgreSQL and etcd on one volume without `primacy.disk_reserve_mb`.
    #[serde(default)]
    pub lacks_reserve: bool,
    /// The standing errors in the agent's log; `None` unless the agent itself reports them.
    pub errors: Option<Vec<String>>,
    /// The keys of `bootstrap.dcs` that were edited without effect.
    pub bootstrap_edits: Option<Fact<Vec<String>>>,
    /// `None` if the host does not run systemd.
    pub competitors: Option<Fact<Vec<Competitor>>>,
    /// Only a running agent with a database knows it.
    #[serde(default)]
    pub scheduling: Option<Scheduling>,
}

/// How an agent competes with PostgreSQL for the CPU, and how much it was delayed in the last five to ten minutes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Scheduling {
    pub agent_nice: i32,
    /// `None` while PostgreSQL is stopped.
    pub postgres_nice: Option<i32>,
    /// Whether the kernel gives each PostgreSQL session as much CPU time as the agent, whatever their nice values.
    pub has_autogroups: bool,
    /// Whether the agent runs in a container of its own, where no systemd unit applies.
    #[serde(default)]
    pub is_in_container: bool,
    /// If its cgroup has a CPU limit, the number of periods in which that has stopped it.
    #[serde(default)]
    pub throttled_periods: Option<u64>,
    /// The longest time by which the event loop has missed a timer.
    pub wake_up_delay_ms: u64,
    /// The duration of the slowest successful write to the store.
    pub write_latency_ms: u64,
    pub ttl_ms: u64,
}

/// The [`Certificate::path`] of the certificate that PostgreSQL presents, if no listed file has it. It completes the words "the certificate"
/// in the messages of every release.
pub(super) const SERVED_BY_POSTGRES: &str = "that PostgreSQL serves";

/// A certificate file that the configuration names.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Certificate {
    pub path: PathBuf,
    /// Whether the file holds trusted certificate authorities instead of this member's own certificate.
    pub is_authority: bool,
    /// Set if the agent renews it: the validity of a new one, in seconds.
    pub renewed_for: Option<i64>,
    /// The first and last second of its validity, since 1970.
    pub validity: Fact<(i64, i64)>,
}

/// The file system of a directory with PostgreSQL's or etcd's data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Volume {
    pub path: PathBuf,
    /// The bytes that are available, and the bytes in use.
    pub space: Fact<(u64, u64)>,
}

/// A systemd unit that would interfere with the agent, and is running or starts at boot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Competitor {
    pub unit: String,
    pub conflict: Conflict,
    pub is_running: bool,
    /// The `start.conf` through which Debian's `postgresql.service` starts the unit, if it does.
    pub start_conf: Option<PathBuf>,
}

/// The way in which a [`Competitor`] interferes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Conflict {
    /// It starts PostgreSQL on this member's data directory.
    DataDirectory,
    /// It starts another PostgreSQL on this member's port.
    Port,
    /// It is another failover manager.
    Manager,
    /// It starts an etcd on the ports of the managed one.
    Etcd,
}

/// The etcd cluster.
#[derive(Clone, Debug)]
pub struct Etcd {
    /// Whether the agents run it.
    pub is_managed: bool,
    /// How long managed etcd keeps its history.
    pub retention: Option<Duration>,
    /// The Raft election timeout. Only that of managed etcd is known.
    pub election_timeout: Option<Duration>,
    /// The duration of the fastest of a few linearizable reads from this host.
    pub read_latency: Fact<Duration>,
    pub members: Fact<Vec<EtcdMember>>,
}

/// A member of the etcd cluster.
#[derive(Clone, Debug)]
pub struct EtcdMember {
    /// Whether its keys were found to differ from another member's.
    pub differs: bool,
    pub name: String,
    pub is_learner: bool,
    /// Whether it runs on this host.
    pub is_local: bool,
    pub status: Fact<EtcdStatus>,
    pub metrics: Fact<EtcdMetrics>,
}

/// An etcd member's answer to a status request.
#[derive(Clone, Debug, Default)]
pub struct EtcdStatus {
    pub version: String,
    pub has_leader: bool,
    pub alarms: Vec<String>,
}

/// Values from an etcd member's `/metrics`. Counters begin at the start of its process.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EtcdMetrics {
    pub uptime_seconds: f64,
    pub quota_bytes: f64,
    pub size_bytes: f64,
    pub in_use_bytes: f64,
    pub revision: f64,
    /// 0 if etcd has never compacted.
    pub compacted_revision: f64,
    pub puts: f64,
    pub leader_changes: f64,
    /// The histogram of WAL fsyncs: upper bounds in seconds, ascending up to infinity, with cumulative counts.
    pub fsync_buckets: Vec<(f64, f64)>,
    /// The number and mean duration of the WAL fsyncs while doctor was watching.
    pub recent_fsyncs: (u64, Duration),
    /// The duration of the fastest of a few status requests from this host.
    pub round_trip: Duration,
}
