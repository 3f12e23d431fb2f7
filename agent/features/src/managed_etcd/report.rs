//! The state of the etcd member that the agent runs.

use std::time::Duration;

/// The supervisor's latest observation.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EtcdReport {
    /// Whether the local etcd process exists.
    pub is_running: bool,
    /// Whether the local member follows the leader and has caught up.
    pub is_healthy: bool,
    /// Whether the local member is the leader.
    pub is_leader: bool,
    /// Whether the local member has no vote.
    pub is_learner: bool,
    /// Whether a linearizable read has succeeded.
    pub has_quorum: bool,
    /// Whether an alarm makes the cluster reject writes.
    pub has_alarm: bool,
    /// The number of voting members.
    pub voters: usize,
    /// The number of healthy voting members.
    pub healthy_voters: usize,
    /// How often etcd has exited unexpectedly since the agent started.
    pub exits: u64,
    /// The size of the local database file.
    pub size_bytes: u64,
    /// The part of that file that holds data.
    pub in_use_bytes: u64,
    /// The election timeout with which the local member runs.
    pub election_timeout: Duration,
    /// The round trip to the most distant member.
    pub round_trip: Duration,
    /// The fsync time of the member with the slowest disk.
    pub fsync: Duration,
    /// The age of the newest local snapshot.
    pub snapshot_age: Option<Duration>,
}
