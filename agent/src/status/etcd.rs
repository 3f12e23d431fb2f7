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

impl EtcdReport {
    /// The Prometheus metrics, each with its name, type, help text and value.
    pub fn metrics(&self) -> Vec<(String, &'static str, &'static str, f64)> {
        let flag = |on: bool| f64::from(u8::from(on));
        let mut gauges = vec![
            ("running", "1 if the managed etcd process is running", flag(self.is_running)),
            (
                "healthy",
                "1 if the local etcd member follows the leader and has caught up",
                flag(self.is_healthy),
            ),
            ("leader", "1 if the local etcd member is the leader", flag(self.is_leader)),
            ("learner", "1 if the local etcd member has no vote", flag(self.is_learner)),
            ("has_quorum", "1 if etcd answers linearizable reads", flag(self.has_quorum)),
            ("alarm", "1 if etcd has a NOSPACE or CORRUPT alarm", flag(self.has_alarm)),
            ("voters", "Voting etcd members", self.voters as f64),
            ("healthy_voters", "Voting etcd members that are healthy", self.healthy_voters as f64),
            ("size_bytes", "Size of the local etcd database", self.size_bytes as f64),
            ("in_use_bytes", "Part of the local etcd database that holds data", self.in_use_bytes as f64),
            (
                "election_timeout_seconds",
                "Election timeout of the local etcd member",
                self.election_timeout.as_secs_f64(),
            ),
            (
                "round_trip_seconds",
                "Round trip to the most distant etcd member",
                self.round_trip.as_secs_f64(),
            ),
            ("fsync_seconds", "Typical fsync time of the slowest etcd member", self.fsync.as_secs_f64()),
        ];
        let age = self.snapshot_age.map(|age| age.as_secs() as f64);
        gauges.extend(age.map(|age| ("snapshot_age_seconds", "Age of the newest local etcd snapshot", age)));
        let exits = ("exits_total", "counter", "Unexpected exits of the local etcd", self.exits as f64);
        let all = gauges.into_iter().map(|(name, help, value)| (name, "gauge", help, value)).chain([exits]);
        all.map(|(name, kind, help, value)| (format!("primacy_etcd_{name}"), kind, help, value)).collect()
    }
}
