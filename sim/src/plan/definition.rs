//! The contents of a plan. These types are the format of saved plans.

use super::fault::{HOSTS, PlannedFault};
use crate::world::event::HostId;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The input of a run, apart from its seed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// See [`PlanSettings`].
    #[serde(rename = "knobs")]
    pub settings: PlanSettings,
    /// The faults, in no particular order.
    #[serde(rename = "troubles")]
    pub faults: Vec<PlannedFault>,
    /// The length of the fault phase in milliseconds.
    pub length_ms: u64,
    /// Whether to test succession: when all other faults are repaired, the last leader's host stays down
    /// until another member is primary.
    #[serde(default)]
    #[serde(rename = "bereaved")]
    pub loses_leader: bool,
}

/// The parameters of a run: cluster settings, and the quality of clocks, network and hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanSettings {
    /// The lease TTL in milliseconds.
    pub ttl_ms: u64,
    /// The maximum clock rate error that the nodes are configured to tolerate, in parts per million.
    pub rate_ppm: u64,
    /// The actual rate error of each host's clock in parts per million, within `rate_ppm`. Its length is the number of hosts.
    pub clock_ppm: Vec<i64>,
    /// The maximum one-way message delay in microseconds. Most messages are much faster.
    pub delay_us: u64,
    /// Messages lost, per thousand.
    pub loss_permille: u32,
    /// The maximum delay of an agent's timer in milliseconds. Most timers fire on time.
    pub late_ms: u64,
    /// PostgreSQL operations that fail, per thousand.
    pub failing_permille: u32,
    /// The factor on the duration of PostgreSQL operations, in tenths: 10 is normal speed.
    pub slowness: u64,
    /// The client's commits per second.
    pub commits_per_s: u64,
    /// The maximum lag of a failover candidate, in WAL records.
    pub lag_max: u64,
    /// Store messages, per thousand, that start a blackout: a period in which no message passes between that
    /// host and the store. Each direction has its own duration.
    pub silence_permille: u32,
    /// The number of synchronous standbys that must confirm a commit; 0 is asynchronous replication.
    #[serde(default)]
    pub acks: usize,
    /// Strict synchronous mode: commits block while too few standbys are available.
    #[serde(default)]
    pub strict: bool,
    /// Early failover: in synchronous mode, an unresponsive leader may be replaced before its lease expires.
    #[serde(default)]
    pub early: bool,
    /// Use a fixed set of synchronous standbys, preferring the last host, instead of a quorum of all
    /// standbys.
    #[serde(default)]
    pub chosen: bool,
    /// Failsafe mode: while the store is unreachable, the leader may extend its lease with grants from other
    /// members.
    #[serde(default)]
    pub failsafe: bool,
}

impl PlanSettings {
    /// The number of hosts, which excludes a second site.
    pub fn hosts(&self) -> HostId {
        self.clock_ppm.len() as HostId
    }

    /// Parameters without background faults: punctual timers, exact clocks and no message loss.
    pub fn quiet(ttl_ms: u64) -> PlanSettings {
        PlanSettings {
            ttl_ms,
            rate_ppm: 1_000,
            clock_ppm: vec![0; usize::from(HOSTS)],
            delay_us: 2_000,
            loss_permille: 0,
            late_ms: 0,
            failing_permille: 0,
            slowness: 10,
            commits_per_s: 4,
            lag_max: 1_000_000,
            silence_permille: 0,
            acks: 0,
            strict: false,
            early: false,
            chosen: false,
            failsafe: false,
        }
    }
}

impl fmt::Display for PlanSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let clocks: Vec<_> = self.clock_ppm.iter().map(i64::to_string).collect();
        write!(
            f,
            "{} nodes, ttl {} s, clock errors {} ppm (limit {} ppm), message delay up to {} us, \
             message loss {}/1000, store blackouts {}/1000, timers late up to {} ms, \
             failing operations {}/1000, operation time {}/10, maximum lag {} records, ",
            self.hosts(),
            self.ttl_ms / 1_000,
            clocks.join("/"),
            self.rate_ppm,
            self.delay_us,
            self.loss_permille,
            self.silence_permille,
            self.late_ms,
            self.failing_permille,
            self.slowness,
            self.lag_max,
        )?;
        match self.acks {
            0 => f.write_str("asynchronous")?,
            count => write!(f, "{count} synchronous standby(s)")?,
        }
        let options = [
            (self.chosen && self.acks > 0, ", fixed standbys"),
            (self.strict, ", strict"),
            (self.early && self.acks > 0, ", early failover"),
            (self.failsafe, ", failsafe mode"),
        ];
        options.into_iter().filter(|(on, _)| *on).try_for_each(|(_, text)| f.write_str(text))
    }
}
