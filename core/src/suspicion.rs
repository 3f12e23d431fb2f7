//! Where commits wait for others, a holder that has gone silent is replaced before its lease lapses: once its beats are missing
//! for a while, and it gives no other sign of life either.
//!
//! No clock makes that safe, but the pledges do: whoever has pledged takes no more WAL of it, and so many have by then that
//! the old holder can't get another commit acknowledged ([`quorum`](crate::quorum)). It may answer who connects to it directly until
//! it finds out, or its fence falls; but it isn't called the primary any more ([`Node::is_primary`]), unless those have promised not to
//! replace it by whom that would have to be done ([`failsafe`](crate::failsafe)).

use crate::input::ProbeResult;
use crate::node::Node;
use crate::store::{LeaseRecord, QuorumRecord};
use crate::{Epoch, Name, Role, Span, Time};

/// Whom an agent has to ask for a sign of life.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeTarget {
    /// The reign it is about.
    pub epoch: Epoch,
    /// Its holder.
    pub holder: Name,
}

impl Node {
    /// Whom this node's agent has to ask now, as beats are missing and this member may replace the holder.
    pub fn probe_target(&self, now: Time) -> Option<ProbeTarget> {
        let reign = self.view.reign.as_ref()?;
        let missing = now >= self.seen + Span(reign.suspect_after.0 / 2);
        let may_replace =
            matches!(self.role, Role::Standby | Role::Candidate(_)) && self.may_end_early(reign);
        (missing && may_replace).then(|| ProbeTarget { epoch: reign.epoch, holder: reign.holder.clone() })
    }

    /// Takes what came of it.
    pub(crate) fn hear_holder(&mut self, contact: ProbeResult) {
        let overtaken = !contact.answered && contact.asked < self.seen;
        if contact.epoch != self.view.epoch() || overtaken {
            return;
        }
        self.silent = !contact.answered;
        // Once it may have happened, only a beat can tell that it hasn't: who was replaced answers, too.
        if contact.answered && self.is_leader_current(contact.asked) {
            self.reached = self.reached.max(contact.asked);
        }
    }

    /// Whether it is certain, as far as this other member can tell, that the holder hasn't been replaced yet.
    pub fn is_leader_current(&self, now: Time) -> bool {
        let needs_us = |rule: &QuorumRecord| {
            let members = &rule.quorum.members;
            members.contains_key(&self.config.me) && rule.quorum.seals_needed() == members.len()
        };
        let kept = now < self.granted_until()
            && !self.may_have_pledged(self.view.epoch())
            && self.view.rule.as_ref().is_some_and(|rule| needs_us(rule));
        kept || self.view.reign.as_ref().is_some_and(|reign| {
            let patience = if self.may_end_early(reign) { reign.suspect_after } else { self.patience(reign) };
            now < (self.seen + patience).max(self.reached + Span(reign.suspect_after.0 / 2))
        })
    }

    /// Whether the holder of this reign may be replaced early, by those who have pledged.
    pub(crate) fn is_suspect(&self, reign: &LeaseRecord) -> bool {
        self.silent && self.may_end_early(reign)
    }

    /// From when on that is so.
    pub(crate) fn suspect_from(&self, reign: &LeaseRecord) -> Time {
        let (_, admitted) = self.admission;
        (self.seen + reign.suspect_after).max(admitted + self.config.calm_after)
    }

    /// Whether commits of this reign wait for others. While its holder hasn't been admitted nobody waits for it, and nobody streams from
    /// it.
    fn may_end_early(&self, reign: &LeaseRecord) -> bool {
        let waits =
            self.view.rule.as_ref().is_some_and(|rule| rule.quorum.acks > 0 && rule.epoch == reign.epoch);
        waits && reign.suspect_after > Span::ZERO && reign.released.is_none()
    }

    /// Until when the holder may call itself the primary: others may be quicker than its lease.
    pub(crate) fn leads_until(&self) -> Option<Time> {
        let (lease, patience) = (self.lease.as_ref()?, self.config.suspect_after);
        if !self.may_be_outvoted() {
            return Some(lease.authority);
        }
        // Clocks may differ by as much of it as of T.
        let drift = (patience.0 * self.config.drift.0).div_ceil(self.config.ttl.0);
        let beaten = self.sure_since()? + (patience - Span(drift));
        // By the rule as it is now: a smaller one may need other promises.
        let covered =
            self.covered_since(lease.authority).map_or(beaten, |since| since + self.config.lease_duration());
        Some(beaten.max(covered).min(lease.authority))
    }

    /// Whether others may replace this holder before its lease lapses. A rule of its own by which they have to acknowledge may be in
    /// force before it knows; PostgreSQL is told first.
    pub(crate) fn may_be_outvoted(&self) -> bool {
        self.config.suspect_after > Span::ZERO && self.commits_wait()
    }

    /// When the last beat was sent that the store has confirmed; or when others were asked for promises to live on, if that was later.
    pub(crate) fn sure_since(&self) -> Option<Time> {
        Some(self.lease_deadline()? - self.config.lease_duration())
    }

    /// The pause between two beats. Where one that is missing makes others act soon, there is time for another one.
    pub(crate) fn beat_every(&self) -> Span {
        let usual = self.config.beat_every;
        let watched = self.config.suspect_after > Span::ZERO && self.is_synchronous();
        if watched { usual.min(Span(self.config.suspect_after.0 / 2)) } else { usual }
    }

    /// While beats are missing for so long, members may stand, and have closed their sources of WAL. They get the time to come
    /// back before commits wait for fewer, or for nobody.
    pub(crate) fn excuse_followers(&mut self, now: Time) {
        let patience = self.config.suspect_after;
        if patience > Span::ZERO && self.sure_since().is_some_and(|sure| now >= sure + patience) {
            self.opened = now;
        }
    }
}
