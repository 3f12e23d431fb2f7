//! What a member does as its volumes fill up.
//!
//! Replicated data fills the volumes of all members together, so a switchover does not help. Each agent therefore keeps a
//! reserve allocated. When the rest of a volume is used up, it frees three quarters of the reserve for PostgreSQL and stops
//! the writers, so that all servers keep running and can apply a `DROP TABLE`. The last quarter is for etcd and the agent.
//!
//! A volume with only tablespaces restricts nobody, because PostgreSQL fails just the statements that need its space.

#[cfg(test)]
mod model;

pub use crate::protocol::conditions::Level;
use crate::types::{Span, Time};

const MB: u64 = 1 << 20;

/// The default size of a WAL segment.
const SEGMENT: u64 = 16 * MB;

/// Stays allocated even without a reserve, for the files that a re-clone writes before it may delete anything.
const FOR_RECLONE: u64 = 4 * MB;

/// Members with the same data differ by up to this much WAL: the default of `max_wal_size`.
const WAL_VARIATION: u64 = 1024 * MB;

/// A volume that would be low within this time is filling: a switchover has to finish before then.
const FILLS_WITHIN: Span = Span::secs(15);

/// A volume that was filling stays tight for this long, because writes pause during a switchover.
const TIGHT_FOR: Span = Span::secs(30);

/// A sort that spills to disk may fill a volume for this long without causing a switchover.
const FULL_AFTER: Span = Span::secs(3);

/// Follows the free space of one volume. Sizes are in bytes.
#[derive(Clone, Debug, Default)]
pub struct Gauge {
    level: Level,
    available: u64,
    reserve: u64,
    /// The measurement from which the next rate is computed.
    sample: Option<(Time, u64)>,
    /// The growth within [`FILLS_WITHIN`] at the last rate.
    growth: u64,
    tight_until: Time,
    /// Until when the volume counts as one that would be low within a minute.
    shrinking_until: Time,
}

impl Gauge {
    /// Records a measurement. `available` includes what the agent has allocated, and `reserve` is the configured size.
    pub fn observe(&mut self, now: Time, available: u64, capacity: u64, reserve: u64) -> Level {
        self.available = available;
        self.reserve = reserve.min(capacity / 4);
        let (then, before) = *self.sample.get_or_insert((now, available));
        if now.since(then) >= Span::millis(900) {
            self.growth = before.saturating_sub(available).saturating_mul(FILLS_WITHIN.0) / now.since(then).0;
            self.sample = Some((now, available));
        }
        if self.headroom() / 4 < self.growth {
            self.shrinking_until = now + TIGHT_FOR;
        }
        let quarter = self.reserve / 4;
        let has_reserve = self.reserve > 0;
        let hysteresis = if has_reserve { self.margin() } else { 3 * SEGMENT };
        let is_below = |level, limit| available < limit + if self.level >= level { hysteresis } else { 0 };
        self.level = if is_below(Level::Exhausted, if has_reserve { quarter + quarter / 4 } else { SEGMENT })
        {
            Level::Exhausted
        } else if has_reserve && is_below(Level::Critical, 3 * quarter) {
            Level::Critical
        } else if has_reserve && is_below(Level::Low, self.reserve + self.margin()) {
            Level::Low
        } else if self.headroom() < self.growth {
            self.tight_until = now + TIGHT_FOR;
            Level::Filling
        } else if now < self.tight_until || self.headroom() < WAL_VARIATION.min(capacity / 4) {
            Level::Tight
        } else {
            Level::Ample
        };
        self.level
    }

    /// The free space at which the agent acts, so that no write fails between two measurements.
    fn margin(&self) -> u64 {
        if self.reserve > 0 { (self.reserve / 4).min(4 * SEGMENT) } else { SEGMENT }
    }

    /// How much can be written before the volume is low.
    pub fn headroom(&self) -> u64 {
        self.available.saturating_sub(self.reserve + self.margin())
    }

    /// Whether this many bytes of old WAL stay for an absent member, although they exceed the free space. They are given up
    /// only if that lets writes continue, and early enough to prevent a switchover. Without a reserve, it could then be too late.
    pub fn spares_wal(&self, now: Time, bytes: u64) -> bool {
        let blocks_writes = if self.level >= Level::Low {
            self.available.saturating_add(bytes) >= self.reserve + 2 * self.margin()
        } else {
            now < self.shrinking_until || self.headroom() < self.margin()
        };
        self.reserve > 0 && !blocks_writes
    }

    /// How much the agent keeps allocated, given that it has `allocated` now.
    pub fn allocation(&self, allocated: u64, is_recloning: bool) -> u64 {
        let wanted = if self.level < Level::Low {
            self.reserve
        } else {
            (self.reserve / 4).min(self.available.saturating_sub(self.reserve / 8))
        };
        let least = if self.available >= SEGMENT { FOR_RECLONE } else { allocated.min(FOR_RECLONE) };
        if is_recloning { wanted } else { wanted.max(least) }
    }

    /// Like [`Gauge::allocation`], for a volume with only tablespaces. A primary never frees its reserve, so its statements fail
    /// while the standbys, which free theirs, still have space to replay all that it has written.
    pub fn tablespace_allocation(&self, allocated: u64, is_primary: bool) -> u64 {
        if is_primary {
            // A file system may refuse to allocate its last blocks.
            allocated.max(self.available.saturating_sub(self.reserve / 8)).min(self.reserve)
        } else if self.level < Level::Low {
            self.reserve
        } else {
            0
        }
    }

    /// The free space, beside the agent's allocation, at which a low volume stops being so.
    pub fn needed(&self) -> u64 {
        if self.reserve > 0 { self.reserve - self.reserve / 4 + 2 * self.margin() } else { 4 * SEGMENT }
    }

    /// The time until the next measurement. A writer is assumed to fill at most 1 MB per millisecond.
    pub fn interval(&self) -> Span {
        Span::millis((self.headroom() / MB).clamp(if self.reserve > 0 { 100 } else { 1_000 }, 3_000))
    }
}

/// How a member with a reserve keeps PostgreSQL from using more space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Restriction {
    /// PostgreSQL runs as configured.
    #[default]
    None,
    /// Clients can connect and read, and their writes fail.
    ReadOnly,
    /// Only the local superuser can connect.
    NoClients,
    /// The standby is stopped while there is a leader.
    Stopped,
}

/// The restriction of a member. A leader that is short of space itself also stops for a standby that is fuller and still runs,
/// because a stopped standby could not replay the deletion of data.
pub fn restriction(own: Level, is_leader: bool, others: &[Level]) -> Restriction {
    let replaying = others.iter().copied().filter(|level| *level < Level::Exhausted);
    let fullest = if is_leader && own > Level::Ample { replaying.max() } else { None };
    match own.max(fullest.unwrap_or_default()) {
        Level::Ample | Level::Tight | Level::Filling => Restriction::None,
        Level::Low => Restriction::ReadOnly,
        Level::Exhausted if !is_leader => Restriction::Stopped,
        Level::Critical | Level::Exhausted => Restriction::NoClients,
    }
}

/// Whether a switchover would stop writes that the leader still accepts.
pub fn stops_writes(leader: Level, candidate: Level) -> bool {
    leader < Level::Low && candidate >= Level::Low
}

/// Decides whether a member's disk counts as full, which makes a leader switch over and a standby ineligible.
/// That is useful only if another standby has more space. An ineligible standby acknowledges no commits, so one that still runs
/// stays eligible while the others are too few for that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct FullDisk {
    since: Option<Time>,
}

impl FullDisk {
    /// `leader` is the level of the leader if that is another member. `others` are the other standbys that could take over, and
    /// `acks` of all standbys must acknowledge a commit.
    pub fn observe(
        &mut self,
        now: Time,
        own: Level,
        is_leader: bool,
        leader: Option<Level>,
        others: &[Level],
        acks: usize,
    ) -> bool {
        let has_target = others.contains(&Level::Ample);
        let leader_leaves = has_target && leader >= Some(Level::Filling);
        let is_full = match own {
            Level::Ample | Level::Tight => false,
            _ if is_leader => has_target,
            Level::Exhausted => true,
            _ => others.iter().filter(|level| **level <= Level::Tight).count() >= acks.max(1),
        };
        self.since = is_full.then(|| self.since.unwrap_or(now));
        // A standby does not wait, so that it is ineligible before the leader chooses its target.
        (leader_leaves && own > Level::Ample) || self.since.is_some_and(|since| now.since(since) > FULL_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::Level::*;
    use super::*;

    /// The level and the allocated megabytes after each measurement of the available megabytes on a 100 GB volume.
    fn follow<const N: usize>(reserve: u64, seconds: u64, available: [u64; N]) -> [(Level, u64); N] {
        let mut gauge = Gauge::default();
        let mut now = Time(0);
        let mut allocated = 0;
        available.map(|available| {
            now = now + Span::secs(seconds);
            let level = gauge.observe(now, available * MB, 100 << 30, reserve * MB);
            allocated = gauge.allocation(allocated, false);
            (level, allocated / MB)
        })
    }

    #[test]
    fn volume_stays_full_until_the_upper_threshold() {
        let levels = follow(0, 60, [16, 15, 63, 64]).map(|(level, _)| level);
        assert_eq!(levels, [Tight, Exhausted, Exhausted, Tight]);
        assert_eq!(follow(256, 60, [320, 319, 383, 384]), [(Tight, 256), (Low, 64), (Low, 64), (Tight, 256)]);
    }

    #[test]
    fn the_last_quarter_is_freed_gradually() {
        assert_eq!(follow(256, 60, [191, 79, 4]), [(Critical, 64), (Exhausted, 47), (Exhausted, 4)]);
        assert_eq!(follow(256, 60, [4]), [(Exhausted, 0)], "a starting agent needs what is left");
    }

    #[test]
    fn two_agents_on_one_volume_settle() {
        let mut gauges = <[Gauge; 2]>::default();
        let mut allocated = [256 * MB; 2];
        let mut free = 60 * MB;
        let mut levels = alloc::vec::Vec::new();
        for step in 0..8 {
            let now = Time(0) + Span::secs(60 * step);
            let agent = step as usize % 2;
            // Both measure before either has freed its reserve.
            let available = if step < 2 { 60 * MB } else { free } + allocated[agent];
            levels.push(gauges[agent].observe(now, available, 100 << 30, 256 * MB));
            let wanted = gauges[agent].allocation(allocated[agent], false);
            free = free + allocated[agent] - wanted;
            allocated[agent] = wanted;
        }
        assert_eq!(levels, [Low, Low, Tight, Low, Tight, Low, Tight, Low]);
    }

    #[test]
    fn old_wal_is_given_up_only_if_that_lets_writes_continue() {
        let spares = |reserve: u64, before: u64, after: u64, wal: u64| {
            let mut gauge = Gauge::default();
            let now = Time(0) + Span::secs(1);
            gauge.observe(Time(0), before * MB, 100 << 30, reserve * MB);
            gauge.observe(now, after * MB, 100 << 30, reserve * MB);
            gauge.spares_wal(now, wal * MB)
        };
        assert!(spares(256, 5_050, 5_000, 9_000) && !spares(256, 5_100, 5_000, 9_000));
        assert!(spares(256, 384, 384, 9_000) && !spares(256, 383, 383, 9_000));
        assert!(spares(256, 100, 100, 283) && !spares(256, 100, 100, 284));
        assert!(!spares(0, 5_000, 5_000, 9_000));
    }

    #[test]
    fn a_pause_of_the_writers_makes_no_switchover_target() {
        let levels = follow(0, 10, [9_000, 5_000, 5_000, 5_000, 5_000]).map(|(level, _)| level);
        assert_eq!(levels, [Ample, Filling, Tight, Tight, Ample]);
    }

    #[test]
    fn a_member_is_full_only_if_another_has_more_space() {
        let is_full = |own, is_leader, leader, others: &[Level]| {
            let mut full = FullDisk::default();
            [0, 4].map(|at| full.observe(Time(0) + Span::secs(at), own, is_leader, leader, others, 1))
        };
        assert_eq!(is_full(Low, true, None, &[Tight, Ample]), [false, true]);
        assert_eq!(is_full(Exhausted, true, None, &[Tight, Low]), [false, false]);
        assert_eq!(is_full(Tight, false, Some(Low), &[Ample]), [true, true]);
        assert_eq!(is_full(Low, false, None, &[Low]), [false, false], "it can replace a lost primary");
        assert_eq!(is_full(Low, false, Some(Ample), &[]), [false, false], "commits need it");
        assert_eq!(is_full(Low, false, None, &[Tight]), [false, true]);
    }

    #[test]
    fn a_full_standby_does_not_stop_a_primary_with_ample_space() {
        assert_eq!(restriction(Ample, true, &[Low, Critical]), Restriction::None);
        assert_eq!(restriction(Tight, true, &[Exhausted]), Restriction::None);
        assert_eq!(restriction(Tight, true, &[Low]), Restriction::ReadOnly);
    }
}
