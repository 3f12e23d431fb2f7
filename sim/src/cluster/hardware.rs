//! The settings of a topology file that depend on the hardware and the application.

use crate::rng::Rng;
use primacy_core::Span;
use serde::Deserialize;

/// The longest duration that a topology file may give, in seconds.
const SECONDS_MAX: f64 = 3_600.0;

/// Parses a duration with a unit, such as `0.5ms`, `2s` or `3min`.
///
/// # Errors
/// Shows the expected format.
pub fn parse_span(text: &str) -> Result<Span, String> {
    let units = [("us", 1e-6), ("ms", 1e-3), ("s", 1.0), ("min", 60.0)];
    let seconds = units.into_iter().find_map(|(unit, seconds)| {
        Some(text.trim().strip_suffix(unit)?.trim().parse::<f64>().ok()? * seconds)
    });
    let seconds = seconds.filter(|seconds| (0.0..=SECONDS_MAX).contains(seconds));
    seconds.map(|seconds| Span((seconds * 1e6).round() as u64)).ok_or_else(|| {
        format!(
            "expected a duration of up to 60min with the unit us, ms, s or min, such as 1.5s, found {text:?}"
        )
    })
}

/// A duration that is drawn uniformly between two limits. It is written as `100ms..300ms`, or as one value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Interval {
    /// The shortest duration.
    pub min: Span,
    /// The longest duration.
    pub max: Span,
}

impl Interval {
    const fn millis(min: u64, max: u64) -> Interval {
        Interval { min: Span::millis(min), max: Span::millis(max) }
    }

    /// A random duration in microseconds.
    pub(crate) fn draw(self, rng: &mut Rng) -> u64 {
        rng.between(self.min.0, self.max.0)
    }
}

impl TryFrom<String> for Interval {
    type Error = String;

    fn try_from(text: String) -> Result<Interval, String> {
        let (min, max) = text.split_once("..").unwrap_or((&text, &text));
        let (min, max) = (parse_span(min)?, parse_span(max)?);
        if min > max {
            return Err(format!("write the shorter duration first in {text:?}"));
        }
        Ok(Interval { min, max })
    }
}

/// The durations of operations, without network delays. The defaults are those of a small, idle database.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Durations {
    /// Stopping the WAL receiver before an election.
    pub stop_replication: Interval,
    /// Promoting a standby, including the replay of its remaining WAL.
    pub promote: Interval,
    /// Changing a setting of a running server.
    pub reload: Interval,
    /// From the moment at which a standby could stream from a server until it does.
    pub start_replication: Interval,
    /// The checkpoint before a planned shutdown, during which clients continue.
    pub checkpoint: Interval,
    /// A clean shutdown.
    pub shutdown: Interval,
    /// Starting a standby.
    pub start: Interval,
    /// Restarting a crashed primary in place.
    pub crash_recovery: Interval,
    /// From a commit until a standby has flushed it.
    pub replication_lag: Interval,
    /// Committing a write in etcd.
    pub etcd_write: Interval,
    /// The `--election-timeout` of an etcd that the agents do not manage.
    pub etcd_election_timeout: Interval,
    /// From the crash of an agent until the service manager has started a new one.
    pub agent_restart: Interval,
    /// The time that clients need to find a new or restarted primary.
    pub client_reconnect: Interval,
}

impl Default for Durations {
    fn default() -> Durations {
        Durations {
            stop_replication: Interval::millis(20, 60),
            promote: Interval::millis(60, 180),
            reload: Interval::millis(5, 25),
            start_replication: Interval::millis(120, 420),
            checkpoint: Interval::millis(20, 100),
            shutdown: Interval::millis(120, 280),
            start: Interval::millis(100, 300),
            crash_recovery: Interval::millis(180, 340),
            replication_lag: Interval::millis(1, 3),
            etcd_write: Interval::millis(2, 8),
            etcd_election_timeout: Interval::millis(1_000, 1_000),
            agent_restart: Interval::millis(1_000, 1_300),
            client_reconnect: Interval::millis(10, 60),
        }
    }
}

impl Durations {
    /// The sum of the longest durations of all steps that a failover can take.
    pub(crate) fn longest_failover(&self) -> Span {
        let old_primary =
            [self.checkpoint, self.shutdown, self.agent_restart, self.crash_recovery, self.start];
        let election = [self.etcd_election_timeout, self.etcd_election_timeout, self.stop_replication];
        let new_primary = [self.promote, self.reload, self.start_replication, self.replication_lag];
        Span(old_primary.iter().chain(&election).chain(&new_primary).map(|interval| interval.max.0).sum())
    }
}

/// The writes of all clients together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Workload {
    /// The rate of commits.
    pub commits_per_second: u64,
    /// The WAL that one transaction writes.
    pub wal_bytes_per_commit: u64,
    /// The WAL that crash recovery has to replay.
    pub recovery_wal_bytes: u64,
}

impl Default for Workload {
    fn default() -> Workload {
        Workload { commits_per_second: 100, wal_bytes_per_commit: 1_000, recovery_wal_bytes: 0 }
    }
}
