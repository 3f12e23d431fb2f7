//! Who may stand for election, and from when.
//!
//! | right | who | when |
//! |---|---|---|
//! | [`HandedOver`](Right::HandedOver) | listed, has everything up to the end of a clean shutdown, and knows its WAL as that reign's | at once if named, or if nobody is; else after a patience |
//! | [`Leader`](Right::Leader) | wrote the rule in force, with the copy it has now, and lacks no more of what was published than may be lost | at once if the store still names it holder, on this machine; else when the lease has lapsed |
//! | [`Consented`](Right::Consented) | an operator has named it, and knows what it may lack | when the lease has lapsed or was released |
//! | [`Pledged`](Right::Pledged) | where commits wait for others: listed with the copy it has now, and the best of so many who have pledged to take no more WAL that one of them must have each acknowledged commit | when the lease has lapsed or was released, or its holder has gone silent |
//! | [`Complete`](Right::Complete) | where commits wait for others: has followed a leader that was elected after the last admission, and so had all that was ever acknowledged | when the lease has lapsed or was released |
//! | [`Listed`](Right::Listed) | where they don't: listed with the copy it has now, or the leader that lost more, or of a reign that began after the last admission; part of the elected history but for reigns of its own that came to nothing, not too far behind | when the lease has lapsed or was released |
//!
//! While a holder hasn't been admitted yet (its rule isn't written), the rule before it stays the one that elects:
//! nothing that it wrote can have been acknowledged to anybody.

use crate::event::Eligibility;
use crate::instance::{Data, Instance};
use crate::node::Node;
use crate::quorum::Quorum;
use crate::store::{LeaseRecord, QuorumRecord, Refusal, WalSeal};
use crate::{DataDirId, Epoch, Lsn, Name, Position, Span, Time, lineage};
use alloc::collections::BTreeMap;
use core::cmp::Reverse;

impl Node {
    /// The right by which this node may stand, and the time from which it may; none if it may not.
    pub fn eligibility(&self) -> Option<(Eligibility, Time)> {
        let (right, from) = self.right()?;
        let given_back = self.view.reign.as_ref().is_some_and(|reign| reign.released.is_some());
        if self.keeps_off() && !given_back && !self.is_allowed(self.view.epoch()) {
            return None;
        }
        // A person knows whether what failed was mended. And others may need its pledge.
        let rest = self
            .rest
            .as_ref()
            .filter(|_| !self.is_allowed(self.view.epoch()) && right != Eligibility::Pledged);
        Some((right, rest.map_or(from, |rest| from.max(rest.until)).max(self.granted_until())))
    }

    /// The same for one that doesn't rest, and has promised nothing.
    pub(crate) fn right(&self) -> Option<(Eligibility, Time)> {
        let Instance::Standby { data, ready: true, .. } = &self.instance else { return None };
        let (reign, rule) = (self.view.reign.as_ref()?, self.view.rule.as_ref()?);
        let behind = reign.epoch < self.saved.highest || self.store_is_behind().is_some();
        let known = lineage::is_known(&self.saved, data) && !self.saved.is_promoted_by_hand();
        if behind || !known {
            return None;
        }
        let allowed = self.is_allowed(reign.epoch);
        let listed = rule.quorum.members.get(&self.config.me) == Some(&self.saved.copy);
        let lacks_room = self.full && rule.leader != self.config.me && !allowed;
        if self.config.priority == 0 || lacks_room {
            // Others may need its pledge.
            let pledges = rule.quorum.acks > 0 && listed && self.belongs(data);
            return pledges.then(|| (Eligibility::Pledged, self.pledged_from(reign)));
        }
        if listed && let Some(from) = self.handed_over(reign, data.position) {
            return Some((Eligibility::HandedOver, from));
        }
        let led = rule.leader == self.config.me && rule.leader_copy == self.saved.copy;
        if led && !self.has_lost_wal(rule.epoch, data.position) {
            return Some((Eligibility::Leader, self.leader_from(reign)));
        }
        if allowed {
            return Some((Eligibility::Consented, self.consented_from(reign)));
        }
        let newer = data.position.epoch > rule.epoch;
        if rule.quorum.acks > 0 && newer && self.belongs(data) {
            return Some((Eligibility::Complete, self.listed_from(reign)));
        }
        if rule.quorum.acks > 0 {
            return (listed && self.belongs(data)).then(|| (Eligibility::Pledged, self.pledged_from(reign)));
        }
        ((listed || led || newer) && self.belongs(data))
            .then(|| (Eligibility::Listed, self.listed_from(reign)))
    }

    /// How far a copy goes in what was written since somebody was admitted. Who promoted and never was, perhaps this member
    /// itself, has written beyond that: nobody lacks it, and nobody is better for it.
    pub(crate) fn compared(&self, data: &Data) -> Position {
        self.unadmitted(data).next().map_or(data.position, |(_, fork)| *fork)
    }

    /// The timelines of a copy that came after the last admission, and where each left the one before.
    fn unadmitted<'a>(&self, data: &'a Data) -> impl Iterator<Item = (&'a Epoch, &'a Position)> {
        let newer = data.forks.range(self.admitted().next()..);
        newer.take_while(|(epoch, _)| **epoch <= data.position.epoch)
    }

    /// Whether this copy is part of the elected history up to the last admission, and has at most reigns beyond it that came
    /// to nothing. There may be nobody else who could lead.
    fn belongs(&self, data: &Data) -> bool {
        let is_reign = |epoch: &Epoch| {
            let known = self.view.epochs.get(epoch);
            known.is_some_and(|record| self.saved.lineage.contains(&(*epoch, record.nonce)))
        };
        let part = Data { position: self.compared(data), ..data.clone() };
        self.unadmitted(data).all(|(epoch, _)| is_reign(epoch))
            && lineage::contains(&self.view, self.admitted(), &self.saved, &part) == Some(true)
    }

    /// Whether the last leader lacks more of what was published than may be lost without asking: its storage lost writes that
    /// it had confirmed, or somebody put an older copy in its place. A little is always missing after a crash, as that end
    /// may lie within a record. What it wrote in a later reign it was elected for as it is.
    fn has_lost_wal(&self, led: Epoch, position: Position) -> bool {
        position.epoch <= led && self.behind(position) > self.config.lag_bytes_max
    }

    /// Whether the store still names this node as holder, on this machine: nobody else can have been elected, and what
    /// an earlier agent started would be seen here, so no wait is needed (hazard A28).
    pub(crate) fn holds_on_paper(&self) -> bool {
        self.view.reign.as_ref().is_some_and(|reign| {
            reign.holder == self.config.me && reign.machine == self.config.machine && reign.released.is_none()
        })
    }

    fn handed_over(&self, reign: &LeaseRecord, position: Position) -> Option<Time> {
        let released = reign.released.as_ref()?;
        let end = Position { epoch: reign.epoch, lsn: released.end? };
        // WAL of that reign that came from elsewhere, by itself: its way here isn't known, and what follows from it
        // could never be verified.
        if self.saved.lineage.last() != Some(&(reign.epoch, reign.nonce)) {
            return None;
        }
        let named = released.to.as_ref().is_none_or(|to| *to == self.config.me);
        let from = if named { self.seen } else { self.seen + self.config.handover_patience };
        (position >= end).then_some(from)
    }

    fn leader_from(&self, reign: &LeaseRecord) -> Time {
        if self.holds_on_paper() {
            return Time(0);
        }
        match &reign.released {
            Some(_) if self.came_to_nothing(reign) => self.seen,
            // Those it was handed to come first; if nobody takes it, the old leader goes on.
            Some(_) => self.seen + self.config.handover_patience.times(2),
            // Its host was started again in a pause: what it left there without a fence is gone.
            None if reign.holder == self.config.me => self.seen + self.patience(reign),
            None => self.seen + reign.ttl,
        }
    }

    fn listed_from(&self, reign: &LeaseRecord) -> Time {
        match &reign.released {
            Some(released) if released.end.is_some() => self.seen + self.config.handover_patience.times(3),
            Some(_) if self.came_to_nothing(reign) => self.seen + self.config.handover_patience,
            Some(_) => self.seen,
            None => self.seen + reign.ttl,
        }
    }

    /// A person vouches that the holder's PostgreSQL is stopped. While it gives a sign of life that isn't believed.
    fn consented_from(&self, reign: &LeaseRecord) -> Time {
        if reign.released.is_some() { self.listed_from(reign) } else { self.seen + self.patience(reign) }
    }

    /// Who has pledged needs no clock where commits wait for others.
    fn pledged_from(&self, reign: &LeaseRecord) -> Time {
        let lapse = self.listed_from(reign);
        if self.is_suspect(reign) { self.suspect_from(reign).min(lapse) } else { lapse }
    }

    /// Whether whoever gave this reign back had taken over, and was never admitted. Then the last leader, if it is there,
    /// lacks nothing, and others may: it goes first.
    fn came_to_nothing(&self, released: &LeaseRecord) -> bool {
        self.view.rule.as_ref().is_some_and(|rule| rule.leader != released.holder)
    }

    /// The bytes this copy lacks against the position last published by the holder.
    pub(crate) fn behind(&self, position: Position) -> u64 {
        self.published_wal_end().0.saturating_sub(position.lsn.0)
    }

    /// The member a switchover goes to: the named one if it is fit for it, or the best.
    pub(crate) fn target(&self, wanted: Option<&Name>) -> Result<Name, Refusal> {
        let Instance::Primary { data, followers, .. } = &self.instance else {
            return Err(Refusal::NoCandidate);
        };
        let end = self.catch_up().map_or(data.position.lsn, |(end, _)| end);
        let fit = |name: &Name, flushed: Lsn| self.is_fit(name, flushed, end);
        if let Some(name) = wanted {
            let flushed = followers.get(name).ok_or(Refusal::NotStreaming)?;
            return fit(name, *flushed).map(|()| name.clone());
        }
        let candidates = followers.iter().filter(|(name, flushed)| fit(name, **flushed).is_ok());
        let best = candidates.min_by_key(|(name, flushed)| {
            let priority = self.view.members.get(*name).map_or(0, |member| member.priority);
            (Reverse(**flushed), Reverse(priority), (*name).clone())
        });
        best.map(|(name, _)| name.clone()).ok_or(Refusal::NoCandidate)
    }

    /// Whether a switchover would have a target if lag were ignored.
    pub(crate) fn has_streaming_target(&self, wanted: Option<&Name>) -> bool {
        let Instance::Primary { followers, .. } = &self.instance else { return false };
        let mut named = followers.iter().filter(|(name, _)| wanted.is_none_or(|wanted| wanted == *name));
        named.any(|(name, flushed)| self.is_fit(name, *flushed, *flushed).is_ok())
    }

    fn is_fit(&self, name: &Name, flushed: Lsn, end: Lsn) -> Result<(), Refusal> {
        let member = self.view.members.get(name).ok_or(Refusal::NotEligible)?;
        let rule = self.view.rule.as_ref().ok_or(Refusal::NotEligible)?;
        if member.priority == 0 || rule.quorum.members.get(name) != Some(&member.copy) {
            return Err(Refusal::NotEligible);
        }
        if end.0.saturating_sub(flushed.0) > self.config.lag_bytes_max {
            return Err(Refusal::TooFarBehind);
        }
        Ok(())
    }

    /// Whether this member would take over, as far as is known. One that has no room for the moment stays listed: nobody
    /// could list it again if the holder were gone by the time it has some.
    pub(crate) fn is_able(&self, name: &Name) -> bool {
        self.view.members.get(name).is_none_or(|member| member.priority > 0)
    }

    /// The rule this holder wants in force. Who streams from it may be elected once it has all that was there when this reign began:
    /// others may have acknowledged that. Whoever could be before stays, as long as it is the same copy and hasn't been away for long
    /// while others were there. Who is not part of the elected history by then can't use it.
    pub(crate) fn wanted_rule(&self, epoch: Epoch, now: Time) -> QuorumRecord {
        let me = &self.config.me;
        let begun =
            self.instance.data().and_then(|data| data.forks.get(&epoch)).map_or(Lsn(0), |fork| fork.lsn);
        let followers =
            if let Instance::Primary { followers, .. } = &self.instance { Some(followers) } else { None };
        let complete = followers.into_iter().flatten().filter(|(_, flushed)| **flushed >= begun);
        let complete = complete.filter(|(_, flushed)| self.has_synchronous_commits(**flushed));
        let members =
            complete.filter_map(|(name, _)| self.view.members.get(name)).filter(|member| member.priority > 0);
        let mut electable: BTreeMap<Name, DataDirId> =
            members.map(|member| (member.name.clone(), member.copy)).collect();
        let (forget, others) = (self.config.forget_after, !electable.is_empty());
        let streamed =
            |name: &Name| self.streamed.get(name).map_or(self.opened, |last| self.opened.max(*last));
        let forgotten = |name: &Name| others && forget > Span::ZERO && now >= streamed(name) + forget;
        if let Some(rule) = &self.view.rule {
            let before = rule.quorum.members.iter().chain([(&rule.leader, &rule.leader_copy)]);
            let same = |name: &Name, copy: &DataDirId| {
                self.view.members.get(name).is_none_or(|member| member.copy == *copy)
            };
            electable.extend(
                before
                    .filter(|(name, copy)| same(name, copy) && !forgotten(name))
                    .map(|(name, copy)| (name.clone(), *copy)),
            );
        }
        electable.remove(me);
        QuorumRecord {
            epoch,
            leader: me.clone(),
            leader_copy: self.saved.copy,
            quorum: Quorum { members: electable, acks: 0 },
        }
    }
}

/// How good a candidate is; the greatest goes first. Position before everything else, then preference, then name.
pub(crate) fn merit(pledge: &WalSeal, priority: u32) -> (Position, u32, Reverse<&Name>) {
    (pledge.position, priority, Reverse(&pledge.member))
}
