//! The pauses between requests to other members, and the answers to the current successor query.

use crate::protocol::peer::Candidacy;
use crate::protocol::timer::{Timer, Timers};
use crate::protocol::visitor::StateVisitor;
use crate::rules::retry::{FailsafeRetries, PROBE_INTERVAL, SLOW_PROBE_INTERVAL, SuccessorQueries};
use crate::types::{Name, Span, Time};
use alloc::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct PeerRequests {
    next_probe: Time,
    grants: FailsafeRetries,
    queries: SuccessorQueries,
    candidacies: BTreeMap<Name, Candidacy>,
    /// This member's replay backlog in bytes, with which the candidacies are compared.
    backlog: u64,
}

impl PeerRequests {
    pub(crate) fn may_probe(&self, now: Time) -> bool {
        now >= self.next_probe
    }

    pub(crate) fn allow_probe(&mut self, now: Time) {
        self.next_probe = self.next_probe.min(now);
    }

    pub(crate) fn note_probed(&mut self, now: Time, is_leader_slow: bool) {
        self.next_probe = now + if is_leader_slow { SLOW_PROBE_INTERVAL } else { PROBE_INTERVAL };
    }

    pub(crate) fn try_request_grant(&mut self, member: &Name, now: Time) -> bool {
        self.grants.try_start(member, now)
    }

    pub(crate) fn allow_overlapping_grant_request(&mut self, member: &Name, now: Time) {
        self.grants.allow_overlap(member, now);
    }

    pub(crate) fn finish_grant_request(&mut self, member: &Name, now: Time, granted: bool) {
        self.grants.finish(member, now, granted);
    }

    /// Lets the pauses before probes and failsafe requests end by `end`.
    pub(crate) fn limit_pauses(&mut self, end: Time) {
        self.next_probe = self.next_probe.min(end);
        self.grants.limit_pauses(end);
    }

    pub(crate) fn may_query(&self, now: Time) -> bool {
        now >= self.queries.next_query()
    }

    pub(crate) fn end_queries(&mut self) {
        self.queries = SuccessorQueries::default();
    }

    pub(crate) fn presume_alive(&mut self, member: &Name, now: Time, ttl: Span) -> bool {
        self.queries.presume_alive(member, now, ttl)
    }

    pub(crate) fn end_presumption(&mut self, member: &Name) {
        self.queries.reset(member);
    }

    pub(crate) fn begin_query(&mut self, now: Time) {
        self.queries.start(now);
        self.candidacies.clear();
    }

    pub(crate) fn candidacies(&self) -> &BTreeMap<Name, Candidacy> {
        &self.candidacies
    }

    pub(crate) fn note_candidacy(&mut self, member: Name, candidacy: Option<Candidacy>) {
        self.candidacies.extend(candidacy.map(|candidacy| (member, candidacy)));
    }

    pub(crate) fn backlog(&self) -> u64 {
        self.backlog
    }

    pub(crate) fn set_backlog(&mut self, bytes: u64) {
        self.backlog = bytes;
    }

    pub(crate) fn timers(&self, timers: &mut Timers) {
        for time in self.grants.times().chain([self.next_probe, self.queries.next_query()]) {
            timers.add(time, Timer::Retry);
        }
    }

    pub(crate) fn visit(&mut self, visitor: &mut dyn StateVisitor, ttl: Span) {
        visitor.due(&mut self.next_probe);
        self.grants.visit(visitor);
        self.queries.visit(visitor, ttl);
    }
}
