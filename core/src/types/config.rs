//! The settings of a node.

use super::ids::{MachineId, Name};
use super::time::Span;
use core::fmt;

/// The settings of one node. Create them with [`Config::new`], change fields, then call
/// [`validate`](Config::validate). [`Input::Configure`](crate::Input::Configure) replaces them at run time.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Config {
    /// This member's name.
    pub me: Name,
    /// The environment in which the agent runs.
    pub machine: MachineId,
    /// The lease TTL: how long a candidate must see no heartbeat before it treats the lease as expired. The
    /// leader publishes it in the lease record, so a lower setting on another member cannot shorten the
    /// lease.
    pub ttl: Span,
    /// The margin for clock drift: the leader's lease ends this much before `ttl`. At least twice the largest
    /// relative clock error times `ttl`.
    pub drift: Span,
    /// The time that the guard may need to kill all PostgreSQL processes.
    pub stop_budget: Span,
    /// The heartbeat interval; a quarter of `ttl` by default.
    #[cfg_attr(feature = "serde", serde(rename = "beat_every"))]
    pub heartbeat_interval: Span,
    /// The timeout of one store request, after which its outcome is unknown.
    #[cfg_attr(feature = "serde", serde(rename = "store_patience"))]
    pub store_timeout: Span,
    /// The delay before a failed store request or PostgreSQL operation is retried.
    pub retry_after: Span,
    /// The upper limit of the exponential backoff for operations that rejoin a standby.
    pub retry_longest: Span,
    /// How long before the kill deadline an asynchronous primary begins a clean shutdown.
    pub demote_lead: Span,
    /// How long a candidate waits for the other electable members to publish their WAL positions.
    pub election_window: Span,
    /// How long a candidate waits for each better or preferred candidate before it claims the lease itself.
    #[cfg_attr(feature = "serde", serde(rename = "handover_patience"))]
    pub handover_timeout: Span,
    /// How long a crashed primary may take to restart before a failover to another member.
    #[cfg_attr(feature = "serde", serde(default = "minute"))]
    #[cfg_attr(feature = "serde", serde(rename = "start_patience"))]
    pub start_timeout: Span,
    /// The timeout of a clean shutdown.
    #[cfg_attr(feature = "serde", serde(default = "minute"))]
    #[cfg_attr(feature = "serde", serde(rename = "stop_patience"))]
    pub stop_timeout: Span,
    /// The timeout of short operations: a probe, changing the upstream, quarantining a data directory.
    #[cfg_attr(feature = "serde", serde(rename = "instance_patience"))]
    pub instance_timeout: Span,
    /// The upper limit for operations that run while they make progress, such as a clone, promotion or checkpoint.
    #[cfg_attr(feature = "serde", serde(rename = "clone_patience"))]
    pub clone_timeout: Span,
    /// How long a primary may show no sign of working before it is replaced by a live standby. Zero disables
    /// the check.
    #[cfg_attr(feature = "serde", serde(default))]
    pub health_age: Span,
    /// How many times a crashing primary is restarted before the leader releases the lease.
    pub restarts_max: u8,
    /// A standby that is more than this many bytes behind the leader's last published position is not elected
    /// automatically.
    pub lag_bytes_max: u64,
    /// Whether a diverged data directory may be repaired with `pg_rewind`. Otherwise it is re-cloned.
    pub rewind: bool,
    /// The failover priority among candidates with equal WAL; higher wins. 0 excludes this member from
    /// elections.
    pub priority: u32,
    /// The number of standbys that must flush a commit before it is acknowledged. 0 means asynchronous
    /// replication.
    #[cfg_attr(feature = "serde", serde(default))]
    pub acks: usize,
    /// Whether the synchronous standbys are a fixed set of `acks` members, and only those are electable.
    /// Otherwise any `acks` standbys form a quorum.
    #[cfg_attr(feature = "serde", serde(default))]
    pub chosen: bool,
    /// The priority for being chosen as a synchronous standby; higher wins. 0 means never.
    #[cfg_attr(feature = "serde", serde(default = "default_priority"))]
    pub sync_priority: u32,
    /// A fixed synchronous standby that lags by more than this many bytes is replaced if another standby does
    /// not. 0 disables the limit.
    #[cfg_attr(feature = "serde", serde(default))]
    pub sync_lag_max: u64,
    /// Whether commits block while fewer than `acks` standbys are available. Otherwise the available standbys
    /// suffice.
    #[cfg_attr(feature = "serde", serde(default))]
    pub strict: Strict,
    /// In synchronous mode, how long heartbeats must be missing before a leader that also fails a direct
    /// probe is replaced ahead of lease expiry. Published in the lease record. Zero disables early failover.
    #[cfg_attr(feature = "serde", serde(default))]
    pub suspect_after: Span,
    /// How long early failover stays disabled after a new leader is activated, so that hosts that all stall
    /// occasionally do not keep replacing each other.
    #[cfg_attr(feature = "serde", serde(default))]
    pub calm_after: Span,
    /// Whether the leader stays primary while the store is unreachable, provided that enough members agree
    /// not to hold an election.
    #[cfg_attr(feature = "serde", serde(default))]
    pub failsafe: bool,
    /// In asynchronous mode, how long a member may be absent while others stream before it stops being
    /// electable. Failsafe mode needs a grant from every electable member. Zero keeps absent members
    /// electable.
    #[cfg_attr(feature = "serde", serde(default))]
    pub forget_after: Span,
    /// Whether [maintenance mode](crate::pause) is on when the node starts. Later changes arrive as
    /// [`Command::Pause`](crate::Command::Pause).
    #[cfg_attr(feature = "serde", serde(default))]
    pub paused: bool,
    /// The number of timelines that the promotion of a standby cluster leaves to the other site; see
    /// [`timelines_to_skip`](crate::policy::standby_cluster::timelines_to_skip).
    #[cfg_attr(feature = "serde", serde(default))]
    pub timelines_to_skip: u32,
    /// The member can create its data directory from a backup while the cluster has no running leader.
    #[cfg_attr(feature = "serde", serde(default))]
    pub clone_without_leader: bool,
    /// A new cluster is restored from a backup. That can take hours, so the member keeps renewing its bootstrap claim.
    #[cfg_attr(feature = "serde", serde(default))]
    pub bootstrap_from_backup: bool,
    /// In failsafe mode, how long the renewal of a needed grant may fail before the leader demotes itself. Without this limit the
    /// leader keeps trying until its lease ends.
    #[cfg_attr(feature = "serde", serde(default))]
    pub retry_timeout: Option<Span>,
    /// A failover may [replace crash recovery](crate::policy::crash).
    #[cfg_attr(feature = "serde", serde(default))]
    pub crash_failover: bool,
    /// A primary in failsafe mode hands over once its standbys have been able to write to the store for this long.
    #[cfg_attr(feature = "serde", serde(default = "minute"))]
    pub cut_off_timeout: Span,
    /// A primary whose lease ends is suspended for at most this long instead of killed, and resumes if the lease is renewed in the same
    /// epoch. A standby that has been cut off from the store gives a living leader time for that. The caller must perform
    /// [`Output::Suspend`](crate::Output::Suspend).
    #[cfg_attr(feature = "serde", serde(default))]
    pub suspend_timeout: Option<Span>,
}

/// The value of `synchronous_mode_strict`. [`View::is_strict`](crate::store::View::is_strict) tells its present effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(from = "Option<bool>", into = "Option<bool>")
)]
pub enum Strict {
    /// The available standbys suffice.
    #[default]
    Off,
    /// Commits block without enough standbys.
    On,
    /// The key is absent: strict mode applies where no single failure would block commits.
    Automatic,
}

impl From<Option<bool>> for Strict {
    fn from(key: Option<bool>) -> Strict {
        match key {
            Some(false) => Strict::Off,
            Some(true) => Strict::On,
            None => Strict::Automatic,
        }
    }
}

impl From<Strict> for Option<bool> {
    fn from(strict: Strict) -> Option<bool> {
        match strict {
            Strict::Off => Some(false),
            Strict::On => Some(true),
            Strict::Automatic => None,
        }
    }
}

/// Hashes only the name, because the model checker hashes states millions of times. A node hashes its number
/// of configuration changes separately.
impl core::hash::Hash for Config {
    fn hash<H: core::hash::Hasher>(&self, state: &mut H) {
        self.me.hash(state);
    }
}

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// The name of the field.
    pub field: &'static str,
    /// The requirement that the field violates.
    pub rule: &'static str,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.rule)
    }
}

impl core::error::Error for ConfigError {}

/// The timeout used by releases whose journals lack the field.
#[cfg(feature = "serde")]
fn minute() -> Span {
    Span::secs(60)
}

/// The priority of a member that has not configured one.
pub(crate) fn default_priority() -> u32 {
    1
}

impl Config {
    /// The defaults for a lease of `ttl`, assuming a clock error of at most 0.1 %.
    pub fn new(me: Name, ttl: Span) -> Config {
        Config {
            me,
            machine: MachineId(0),
            ttl,
            drift: Span(ttl.0.div_ceil(500)),
            stop_budget: Span::millis(500),
            heartbeat_interval: Span(ttl.0 / 4),
            store_timeout: Span::millis(400),
            retry_after: Span::millis(100),
            retry_longest: Span::millis(1_600),
            demote_lead: Span::secs(1),
            election_window: Span::millis(400),
            handover_timeout: Span::secs(1),
            start_timeout: Span::secs(300),
            stop_timeout: Span::secs(60),
            instance_timeout: Span::secs(60),
            clone_timeout: Span::secs(24 * 3600),
            health_age: Span::secs(3),
            restarts_max: 3,
            lag_bytes_max: 1_048_576,
            rewind: true,
            priority: 1,
            acks: 0,
            chosen: false,
            sync_priority: default_priority(),
            sync_lag_max: 0,
            strict: Strict::Off,
            suspect_after: Span::ZERO,
            calm_after: Span::secs(10),
            failsafe: false,
            forget_after: Span::ZERO,
            paused: false,
            timelines_to_skip: 0,
            clone_without_leader: false,
            bootstrap_from_backup: false,
            retry_timeout: None,
            crash_failover: false,
            cut_off_timeout: Config::default_cut_off_timeout(ttl),
            suspend_timeout: None,
        }
    }

    /// The default [`health_age`](Config::health_age) for the replication mode. It is longer in asynchronous mode, where a failover
    /// can lose commits.
    pub fn default_health_age(&self) -> Span {
        Span::secs(if self.acks > 0 { 3 } else { 10 })
    }

    /// The default [`cut_off_timeout`](Config::cut_off_timeout). The leader's keys expire after `ttl`, and only then are routes empty.
    pub fn default_cut_off_timeout(ttl: Span) -> Span {
        ttl + Span::secs(20)
    }

    /// How long a committed heartbeat extends the lease, counted from when it was sent.
    pub fn lease_duration(&self) -> Span {
        self.ttl - self.drift
    }

    /// These settings with a lease that lasts for the `absence` of the agent, if any. It permits no early failover, which only
    /// PostgreSQL's answer to a probe would then prevent, and a slow host may miss that.
    #[must_use]
    pub fn for_absence(self, absence: Option<Span>) -> Config {
        /// Covers the age of the last heartbeat.
        const MARGIN: Span = Span::millis(4_500);
        let Some(absence) = absence else { return self };
        let ttl = self.ttl.max(absence + self.stop_budget + MARGIN);
        let drift = Span(self.drift.0.saturating_mul(ttl.0).div_ceil(self.ttl.0));
        Config { ttl, drift, suspect_after: Span::ZERO, ..self }
    }

    /// These settings with the lease timings of `other`. The timings are validated against each other, so they only change together.
    pub(crate) fn with_lease_timing_of(&self, other: &Config) -> Config {
        Config {
            ttl: other.ttl,
            drift: other.drift,
            stop_budget: other.stop_budget,
            heartbeat_interval: other.heartbeat_interval,
            store_timeout: other.store_timeout,
            demote_lead: other.demote_lead,
            suspect_after: other.suspect_after,
            ..self.clone()
        }
    }

    /// Rejects settings with which the lease would be unsafe or could not be renewed in time.
    ///
    /// # Errors
    /// Names the first invalid field.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let fence = self.lease_duration() - self.stop_budget;
        let rules = [
            ("ttl", "must be at least 3 s", self.ttl >= Span::secs(3)),
            ("stop_budget", "must leave more than half of ttl", fence.0 * 2 > self.ttl.0),
            (
                "heartbeat_interval",
                "must be at most a third of ttl",
                self.heartbeat_interval.times(3) <= self.ttl,
            ),
            ("heartbeat_interval", "must not be zero", self.heartbeat_interval > Span::ZERO),
            (
                "store_timeout",
                "a heartbeat, one retry and a clean shutdown must fit before the kill deadline",
                self.heartbeat_interval + self.store_timeout.times(2) + self.demote_lead <= fence,
            ),
            ("retry_after", "must not be zero", self.retry_after > Span::ZERO),
            (
                "health_age",
                "must be zero or at least 1 s",
                self.health_age == Span::ZERO || self.health_age >= Span::secs(1),
            ),
            ("suspect_after", "must be at most half of ttl", self.suspect_after.times(2) <= self.ttl),
        ];
        match rules.iter().find(|(_, _, holds)| !holds) {
            Some((field, rule, _)) => Err(ConfigError { field, rule }),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_from_three_seconds() {
        for secs in [3, 5, 10, 30] {
            let mut config = Config::new("a".into(), Span::secs(secs));
            if secs == 3 {
                config.demote_lead = Span::millis(500);
            }
            assert_eq!(config.validate(), Ok(()), "ttl {secs}");
        }
    }

    #[test]
    fn validate_names_the_invalid_field() {
        let good = Config::new("a".into(), Span::secs(5));
        let refused = |change: fn(&mut Config)| {
            let mut config = good.clone();
            change(&mut config);
            config.validate().unwrap_err().field
        };
        assert_eq!(refused(|c| c.ttl = Span::secs(2)), "ttl");
        assert_eq!(refused(|c| c.stop_budget = Span::millis(2_490)), "stop_budget");
        assert_eq!(refused(|c| c.heartbeat_interval = Span::millis(1_667)), "heartbeat_interval");
        assert_eq!(refused(|c| c.heartbeat_interval = Span::ZERO), "heartbeat_interval");
        assert_eq!(refused(|c| c.store_timeout = Span::millis(1_121)), "store_timeout");
        assert_eq!(refused(|c| c.retry_after = Span::ZERO), "retry_after");
        assert_eq!(refused(|c| c.health_age = Span::millis(999)), "health_age");
        assert_eq!(refused(|c| c.suspect_after = Span::millis(2_501)), "suspect_after");
        for off_or_least in [Span::ZERO, Span::secs(1)] {
            assert_eq!(Config { health_age: off_or_least, ..good.clone() }.validate(), Ok(()));
        }
    }

    #[test]
    fn lease_duration_allows_for_clock_drift() {
        let config = Config::new("a".into(), Span::secs(5));
        assert_eq!(config.lease_duration(), Span::millis(4_990));
    }
}
