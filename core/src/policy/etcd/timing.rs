//! etcd's heartbeat interval and election timeout, derived from measured round trips and fsync times.
//!
//! Each agent decides from its own samples, because the timeouts matter most when etcd has no stable leader and cannot coordinate
//! anything. The members' settings may therefore differ. That is harmless: no round trip is more than twice a member's longest one,
//! so its election timeout still spans several of any leader's heartbeats.

use crate::types::{Span, Time};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;

/// The longest election timeout that etcd accepts.
pub(crate) const ELECTION_MAX: Span = Span::secs(50);

/// How long the timeouts must have been at least 2.5 times as long as necessary before they are lowered.
pub(crate) const LOWER_AFTER: Span = Span::secs(600);

/// How many of a member's latest samples are used.
pub const WINDOW: usize = 9;

/// A member with fewer samples is ignored.
const SAMPLES_MIN: usize = 5;

/// The age at which a sample is dropped.
const SAMPLE_LIFETIME: Span = Span::secs(120);

/// Both timeouts are multiples of this.
const STEP: Span = Span::millis(100);

/// The values of etcd's `--heartbeat-interval` and `--election-timeout`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// The time between two heartbeats of the leader.
    pub heartbeat: Span,
    /// The time without a heartbeat after which a follower may start an election.
    pub election: Span,
}

impl Timeouts {
    /// etcd's defaults, which are also the minimum.
    pub const DEFAULT: Timeouts = Timeouts { heartbeat: STEP, election: Span::secs(1) };

    /// Returns the timeouts for these delays, with a quarter to spare so that jitter causes no further change.
    pub fn suited_to(round_trip: Span, fsync: Span) -> Timeouts {
        let heartbeat = round_up(round_trip.min(Span(ELECTION_MAX.0 / 10)), STEP).max(STEP);
        let required = required_election(round_trip, fsync);
        // etcd counts the election timeout in whole heartbeats.
        let election = round_up(required + Span(required.0 / 4), heartbeat).max(heartbeat.times(10));
        Timeouts { heartbeat, election: election.min(ELECTION_MAX) }
    }
}

/// Returns the shortest adequate election timeout. A leader sends no heartbeat during an fsync, and a vote takes one on each side.
pub(crate) fn required_election(round_trip: Span, fsync: Span) -> Span {
    (round_trip.min(ELECTION_MAX).times(10) + fsync.min(ELECTION_MAX).times(4)).min(ELECTION_MAX)
}

fn round_up(span: Span, step: Span) -> Span {
    step.times(span.0.div_ceil(step.0))
}

/// Collects samples and decides which timeouts the local member should have.
#[derive(Clone, Debug)]
pub struct Tuner {
    wanted: Timeouts,
    round_trips: Samples,
    fsyncs: Samples,
    /// Since when `wanted` has been too long, and the longest timeouts that were suitable in that time.
    excessive: Option<(Time, Timeouts)>,
}

impl Tuner {
    /// Starts from the timeouts with which the local member last ran.
    pub fn new(current: Timeouts) -> Tuner {
        Tuner {
            wanted: current,
            round_trips: Samples::default(),
            fsyncs: Samples::default(),
            excessive: None,
        }
    }

    /// Records a round trip to another member. A probe that failed is not a sample.
    pub fn record_round_trip(&mut self, now: Time, member: &str, round_trip: Span) {
        self.round_trips.record(now, member, round_trip);
    }

    /// Records a member's mean fsync time since its previous sample. Any member's disk matters, because it may become the leader.
    pub fn record_fsync(&mut self, now: Time, member: &str, fsync: Span) {
        self.fsyncs.record(now, member, fsync);
    }

    /// Returns the round trip to the most distant member. It is the lower quartile, because retransmissions inflate samples.
    pub fn round_trip(&self) -> Option<Span> {
        self.round_trips.worst_quartile(1)
    }

    /// Returns the median fsync time of the member with the slowest disk.
    pub fn fsync(&self) -> Option<Span> {
        self.fsyncs.worst_quartile(2)
    }

    /// Returns the timeouts that the local member should have. Call it after each round of samples.
    pub fn decide(&mut self, now: Time) -> Timeouts {
        self.round_trips.expire(now);
        self.fsyncs.expire(now);
        let round_trip = self.round_trip();
        let fsync = self.fsync().unwrap_or_default();
        let required = required_election(round_trip.unwrap_or_default(), fsync);
        let suited = Timeouts::suited_to(round_trip.unwrap_or_default(), fsync);
        // A member that reaches no other has no evidence that the network has become faster. Rounding alone can double a timeout.
        let is_excessive = round_trip.is_some()
            && required.times(5) <= self.wanted.election.times(2)
            && suited.election < self.wanted.election;
        self.excessive = is_excessive.then(|| match self.excessive {
            Some((since, longest)) if longest.election > suited.election => (since, longest),
            Some((since, _)) => (since, suited),
            None => (now, suited),
        });
        if required > self.wanted.election {
            self.wanted = suited;
        } else if let Some((_, longest)) = self.excessive.take_if(|it| now.since(it.0) >= LOWER_AFTER) {
            self.wanted = longest;
        }
        self.wanted
    }
}

/// The latest samples of each member, oldest first.
#[derive(Clone, Debug, Default)]
struct Samples(BTreeMap<String, VecDeque<(Time, Span)>>);

impl Samples {
    fn record(&mut self, now: Time, member: &str, value: Span) {
        let window = match self.0.get_mut(member) {
            Some(window) => window,
            None => self.0.entry(member.into()).or_default(),
        };
        if window.len() == WINDOW {
            window.pop_front();
        }
        window.push_back((now, value));
    }

    fn expire(&mut self, now: Time) {
        let is_current = |(at, _): &(Time, Span)| now.since(*at) < SAMPLE_LIFETIME;
        if self.0.values().all(|window| window.iter().all(is_current)) {
            return;
        }
        self.0.retain(|_, window| {
            window.retain(is_current);
            !window.is_empty()
        });
    }

    fn worst_quartile(&self, quartile: usize) -> Option<Span> {
        let of_member = |window: &VecDeque<(Time, Span)>| {
            let mut values = [Span(u64::MAX); WINDOW];
            for (slot, (_, value)) in values.iter_mut().zip(window) {
                *slot = *value;
            }
            // The sample of that rank is the largest one with at most that many below it. Counting needs no branches.
            let rank = (window.len() - 1) * quartile / 4;
            let below = |value: Span| values.iter().filter(|other| other.0 < value.0).count();
            Span(values.iter().map(|value| if below(*value) <= rank { value.0 } else { 0 }).fold(0, u64::max))
        };
        self.0.values().filter(|window| window.len() >= SAMPLES_MIN).map(of_member).max()
    }
}

#[cfg(test)]
mod tests;
