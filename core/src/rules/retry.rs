//! Timing of requests to other members: leader probes, successor queries and failsafe requests.

use crate::protocol::visitor::StateVisitor;
use crate::types::{Name, Span, Time};
use alloc::collections::BTreeMap;

/// A leader that answers no attempt of a probe within this time counts as unresponsive.
pub const PROBE_TIMEOUT: Span = Span::millis(400);

/// The pause between two probes, so that a leader whose heartbeats are slightly late is not flooded.
pub const PROBE_INTERVAL: Span = Span::millis(100);

/// The pause after a probe that has reached the leader. Its host may be short of CPU time, of which each probe takes some.
pub(crate) const SLOW_PROBE_INTERVAL: Span = Span::millis(350);

/// A leader is probed once its heartbeat has been missing for this long, so that ordinary jitter causes no probe.
pub(crate) const PROBE_DELAY: Span = Span::millis(40);

/// The first failsafe request is sent once a heartbeat has been unconfirmed for this long.
pub(crate) const FAILSAFE_DELAY: Span = Span::millis(25);

/// When a probe connects to the leader's REST API, counted from the start of the probe. It makes several attempts because
/// TCP would retransmit a lost SYN only after [`PROBE_TIMEOUT`].
pub const PROBE_AGENT_OFFSETS: [Span; 3] = [Span::ZERO, Span::millis(130), Span::millis(300)];

/// When a probe connects to the leader's PostgreSQL. These attempts start later, because the server may log each one and
/// the REST port usually accepts first.
pub const PROBE_POSTGRES_OFFSETS: [Span; 2] = [Span::millis(80), Span::millis(250)];

/// The time after which a failsafe request is repeated, including all its attempts.
pub const FAILSAFE_TIMEOUT: Span = Span::millis(700);

/// When a failsafe request connects, counted from its start. The second attempt covers a lost SYN.
pub const FAILSAFE_OFFSETS: [Span; 2] = [Span::ZERO, Span::millis(150)];

/// The pause before a member that refused or did not answer gets another failsafe request.
const FAILSAFE_BACKOFF: Span = Span::millis(200);

/// The minimum time between the starts of two successor queries.
const SUCCESSOR_INTERVAL: Span = Span::millis(500);

/// The timeout of a successor query. An answer must leave time to act on it.
pub(crate) const SUCCESSOR_TIMEOUT: Span = Span::millis(1_500);

/// Limits failsafe requests to one at a time per member, with a pause after a failure.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct FailsafeRetries(BTreeMap<Name, Attempt>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
enum Attempt {
    InFlight,
    NotBefore(Time),
}

impl FailsafeRetries {
    /// Returns whether a request may be sent to `member`. If so, the caller must send one and report its end to
    /// [`finish`](Self::finish) within [`FAILSAFE_TIMEOUT`].
    pub fn try_start(&mut self, member: &Name, now: Time) -> bool {
        let allowed = match self.0.get(member) {
            None => true,
            Some(Attempt::InFlight) => false,
            Some(Attempt::NotBefore(time)) => now >= *time,
        };
        if allowed {
            self.0.insert(member.clone(), Attempt::InFlight);
        }
        allowed
    }

    /// Records the end of the request to `member`. A grant can be renewed without a pause.
    pub fn finish(&mut self, member: &Name, now: Time, granted: bool) {
        let pause = if granted { Span::ZERO } else { FAILSAFE_BACKOFF };
        self.0.insert(member.clone(), Attempt::NotBefore(now + pause));
    }

    /// Permits the next request to `member` after [`FAILSAFE_TIMEOUT`], even if the one that starts now is still open then.
    pub(crate) fn allow_overlap(&mut self, member: &Name, now: Time) {
        self.0.insert(member.clone(), Attempt::NotBefore(now + FAILSAFE_TIMEOUT));
    }

    pub(crate) fn limit_pauses(&mut self, end: Time) {
        for attempt in self.0.values_mut() {
            if let Attempt::NotBefore(time) = attempt {
                *time = end.min(*time);
            }
        }
    }

    /// The ends of the pauses.
    pub(crate) fn times(&self) -> impl Iterator<Item = Time> {
        self.0
            .values()
            .filter_map(|attempt| if let Attempt::NotBefore(time) = attempt { Some(*time) } else { None })
    }

    pub(crate) fn visit(&mut self, visitor: &mut dyn StateVisitor) {
        for attempt in self.0.values_mut() {
            if let Attempt::NotBefore(time) = attempt {
                visitor.due(time);
            }
        }
    }
}

/// Paces successor queries, and tracks members that are registered in the store but do not answer them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct SuccessorQueries {
    not_before: Time,
    /// For each such member, the time of the first query that it did not answer.
    unreachable_since: BTreeMap<Name, Time>,
}

impl SuccessorQueries {
    /// The earliest start of the next query.
    pub fn next_query(&self) -> Time {
        self.not_before
    }

    /// Records the start of a query.
    pub fn start(&mut self, now: Time) {
        self.not_before = now + SUCCESSOR_INTERVAL;
    }

    /// Records that `member` answered a query, or that its registration is missing or cannot be read.
    pub fn reset(&mut self, member: &Name) {
        self.unreachable_since.remove(member);
    }

    /// Records that `member` is registered but did not answer, and returns whether its agent is running nevertheless.
    ///
    /// A firewall or TLS settings may block REST between members. A registration expires `ttl` after its agent dies, so
    /// one that persists for twice as long proves that the agent renews it.
    pub fn presume_alive(&mut self, member: &Name, now: Time, ttl: Span) -> bool {
        let since = *self.unreachable_since.entry(member.clone()).or_insert(now);
        now > since + ttl.times(2)
    }

    pub(crate) fn visit(&mut self, visitor: &mut dyn StateVisitor, ttl: Span) {
        // The default must stay as it is, or every input would change it back.
        if self.not_before > Time(0) {
            visitor.due(&mut self.not_before);
        }
        for since in self.unreachable_since.values_mut() {
            visitor.past(since, ttl.times(3));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Time {
        Time(0) + Span::millis(millis)
    }

    #[test]
    fn failsafe_requests_do_not_overlap_and_back_off_after_a_failure() {
        let mut retries = FailsafeRetries::default();
        let b = Name::from("b");
        let c = Name::from("c");
        assert!(retries.try_start(&b, ms(0)) && !retries.try_start(&b, ms(600)));
        assert!(retries.try_start(&c, ms(600)), "members are independent");
        retries.finish(&b, ms(700), false);
        assert!(!retries.try_start(&b, ms(899)) && retries.try_start(&b, ms(900)));
        retries.finish(&b, ms(910), true);
        assert!(retries.try_start(&b, ms(910)));
    }

    #[test]
    fn successor_queries_are_paced() {
        let mut queries = SuccessorQueries::default();
        queries.start(ms(60));
        assert_eq!(queries.next_query(), ms(560));
    }

    #[test]
    fn unreachable_member_is_presumed_alive_after_two_ttls() {
        let mut queries = SuccessorQueries::default();
        let b = Name::from("b");
        let ttl = Span::secs(5);
        assert_eq!(
            [0, 10_000, 10_001].map(|at| queries.presume_alive(&b, ms(at), ttl)),
            [false, false, true]
        );
        queries.reset(&b);
        assert!(!queries.presume_alive(&b, ms(20_000), ttl));
    }
}
