//! What the world remembers so that invariants can judge it: what is done to copies of the data.
//!
//! The truth is told from timelines and who wrote them, never from what nodes or their records say.

use super::event::{HostId, Site};
use super::host::Host;
use super::postgres::{Data, Timeline};
use super::{World, DataViolation};
use primacy_core::event::{Eligibility, NeedsOperator};
use primacy_core::instance::{Op, Operation};
use primacy_core::pause::FOREVER;
use primacy_core::store::{QuorumRecord, Record, Request};
use primacy_core::{DataDirId, Epoch, Event, Lsn, Name, Node, Role, lineage};

/// How long news may be on their way, and an agent late.
const NOTICE: u64 = 1_000_000;

impl World {
    /// A copy is about to be replaced. Whatever of the elected history it holds, another copy must hold, too; what it
    /// holds beyond that must be said to be lost; and there must be something beyond it. A copy that went through, or was
    /// ordered to, a reign whose number was given twice, which only a store that went back can bring about, is beyond that.
    pub(crate) fn watch_discard(&mut self, host: HostId, order: &Operation) {
        let one = &self.hosts[usize::from(host)];
        let Some(data) = &one.postgres.data else { return };
        let timelines = data.timelines.iter().map(|at| at.epoch);
        let mut reigns = timelines.chain(one.saved.lineage.iter().map(|(epoch, _)| *epoch));
        if data.torn || reigns.any(|epoch| self.record.unwarned.contains(&epoch)) {
            return;
        }
        for ((epoch, by), end) in &self.record.acknowledged {
            let Some(reached) = data.reaches(*epoch, *by) else { continue };
            let (held, elected) = (reached.min(*end), self.elected_end(*epoch, *by));
            let start = self.record.promotions.get(epoch).map_or(Lsn(0), |timeline| timeline.start);
            let needed = held.min(elected);
            let elsewhere = (0..).zip(&self.hosts).any(|(other, one)| {
                let copy = one.postgres.data.as_ref().filter(|copy| other != host && !copy.torn);
                copy.is_some_and(|copy| copy.holds(*epoch, *by, needed))
            });
            // What storage forgets once a copy was given up for want of WAL, nobody could know; it still lies aside.
            if needed > start && !elsewhere && !self.record.forgetful {
                self.record.wrong = Some((host, DataViolation::Destroyed));
            }
            let said = order.left.is_some_and(|left| left.lsn <= needed.max(start));
            if held > needed.max(start) && !said {
                self.record.wrong = Some((host, DataViolation::Unreported));
            }
        }
        // Who isn't admitted yet may need others that have its WAL. It is taken beside the copy that was moved aside, or over
        // it once nobody else has come. The newest reign may not have begun its timeline; then the one before it counts.
        let waits = self.setup.configs[usize::from(host)].acks > 0;
        let last = if waits && self.may_be_unadmitted(order) { self.led() } else { None }
            .unwrap_or_else(|| self.admitted());
        let elected = |at: &Timeline| {
            data.reaches(at.epoch, at.by)
                .is_some_and(|end| end <= self.end_on_the_way_to(last, at.epoch, at.by))
        };
        // One that lacks what nobody has any more can't.
        let follows = self
            .hosts
            .iter()
            .all(|one| one.postgres.data.as_ref().is_none_or(|source| source.kept_from <= data.end));
        let one = &self.hosts[usize::from(host)];
        let wanted = one.given_up == Some(one.saved.copy);
        // Who was never admitted may send WAL where others acknowledge it. A copy that took some by itself, and was told to
        // follow somebody else then, doesn't know whose it is.
        let followed = |at: &Timeline| one.saved.lineage.iter().any(|(epoch, _)| *epoch == at.epoch);
        let unknown = waits && !data.timelines.iter().all(followed);
        if data.end > Lsn(0) && !wanted && !unknown && follows && data.timelines.iter().all(elected) {
            self.record.wrong = Some((host, DataViolation::Needless));
        }
    }

    /// Whether this order may rest on a reign that isn't admitted yet. One that writes over a copy only if those who could
    /// follow as they are have had time to.
    fn may_be_unadmitted(&self, order: &Operation) -> bool {
        let Op::Rewind(from) = &order.op else { return true };
        let patience =
            self.setup.host(from).map(|from| &self.setup.configs[usize::from(from)].handover_patience);
        let late = |opened: &u64| patience.is_some_and(|patience| self.now >= opened + patience.0 * 9 / 10);
        self.admitted() < order.epoch
            && (self.setup.instant || self.record.opened.get(&order.epoch).is_some_and(late))
    }

    /// A whole copy isn't moved aside once the member to take another one from is gone, as far as anybody can know.
    pub(crate) fn watch_abandoned(&mut self, host: HostId) {
        let one = &self.hosts[usize::from(host)];
        let whole = one.postgres.data.as_ref().is_some_and(|data| !data.torn);
        let unused = one.saved.lineage.is_empty();
        let set = self.setup.configs[usize::from(host)].ttl;
        let usual = one.node().map_or(set, |node| node.config().ttl);
        let reign = self.store.view.reign.as_ref().filter(|reign| reign.ttl != FOREVER);
        let ttl = reign.map_or(usual, |reign| reign.ttl.max(usual)).0;
        // Who has just begun to look, or was away, waits for a lease anew.
        let since = self.record.beaten.max(one.postgres.hangs_since).max(one.heard_of_lease);
        if whole && !unused && !self.setup.instant && self.now > since + ttl * 6 / 5 + NOTICE {
            self.record.wrong = Some((host, DataViolation::Abandoned));
        }
    }

    /// How far this timeline belongs to the history of the last reign that was admitted; 0 if it doesn't. Where that promised
    /// nothing, whoever has followed it may lack some, whether it is admitted yet or not.
    fn elected_end(&self, epoch: Epoch, by: HostId) -> Lsn {
        // A rule without members lets nobody else lead.
        let promises = |rule: &QuorumRecord| rule.quorum.acks > 0 || rule.quorum.members.is_empty();
        // Who makes the store anew from one copy gives up what the others have beyond it.
        let is_anew = |rule: &QuorumRecord| {
            let led = self.record.promotions.get(&rule.epoch);
            led.is_some_and(|timeline| self.setup.host(&rule.leader) != Some(timeline.by))
        };
        let promised = self.history().rule.as_ref().is_some_and(|rule| promises(rule) && !is_anew(rule));
        let newest = self.end_on_the_way_to(self.led().unwrap_or_else(|| self.admitted()), epoch, by);
        // An agent whose own file lets commits wait for nobody acknowledges them before its reign is admitted.
        if !promised || epoch > self.admitted() {
            return newest;
        }
        // Who hasn't waited for others is told that they may lack it.
        let waited = self.record.promised.get(&(epoch, by)).copied().unwrap_or_default();
        self.end_on_the_way_to(self.admitted(), epoch, by).min(newest.max(waited))
    }

    /// The newest reign that has begun its timeline.
    fn led(&self) -> Option<Epoch> {
        let leads = |epoch: &Epoch| lineage::path(self.history(), *epoch).is_some();
        (self.admitted().0..=self.history().epoch().0).rev().map(Epoch).find(leads)
    }

    fn admitted(&self) -> Epoch {
        self.history().rule.as_ref().map_or(Epoch(0), |rule| rule.epoch)
    }

    /// The same for the history of this reign.
    fn end_on_the_way_to(&self, last: Epoch, epoch: Epoch, by: HostId) -> Lsn {
        let view = self.history();
        let path = lineage::path(view, last).unwrap_or_default();
        let Some(at) = path.iter().position(|(step, _)| *step == epoch) else { return Lsn(0) };
        if self.record.promotions.get(&epoch).is_none_or(|timeline| timeline.by != by) {
            return Lsn(0);
        }
        let next = path.get(at + 1).and_then(|(next, _)| view.epochs.get(next)?.fork);
        next.map_or(Lsn(u64::MAX), |fork| fork.lsn)
    }

    /// A new copy must not pass for another one, nor for the one that was there before.
    pub(crate) fn watch_copy(&mut self, host: HostId, order: &Operation) {
        let (mark, view) = (order.saved.copy, &self.store.view);
        let me = self.setup.name(host);
        let known = view.members.get(me).is_some_and(|member| member.copy == mark);
        let listed = view.rule.as_ref().is_some_and(|rule| {
            rule.leader_copy == mark || rule.quorum.members.values().any(|copy| *copy == mark)
        });
        if known || listed || self.hosts.iter().any(|one| one.saved.copy == mark) {
            self.record.wrong = Some((host, DataViolation::SameMark));
        }
    }

    /// A node says what it is about to do.
    pub(crate) fn watch_told(&mut self, host: HostId, event: &Event) {
        match event {
            Event::Stands { epoch, right, .. } => {
                let (one, pledged) = (self.host(host), *right == Eligibility::Pledged);
                one.elected = if pledged { *epoch } else { Epoch(0) };
                one.doubts = if pledged { one.doubts } else { Epoch(0) };
                self.watch_candidate(host, *epoch, *right);
            }
            Event::HolderIsBack { .. } | Event::Lapsed { .. } => self.host(host).doubts = Epoch(0),
            Event::Reinitializes { .. } => self.watch_given_up(host),
            Event::HolderIsSilent { .. } => {
                let known = self.hosts[usize::from(host)].node().map(|node| node.view().epoch());
                self.host(host).doubts = known.unwrap_or_default();
            }
            Event::Took { epoch, .. } | Event::Resumed { epoch } => {
                self.count_from_now(host);
                let (me, boot) = (self.setup.name(host), self.hosts[usize::from(host)].boot);
                let named = self.store.view.reign.as_ref();
                let is_named = named.is_some_and(|reign| {
                    reign.holder == *me
                        && reign.boot == boot
                        && reign.epoch == *epoch
                        && reign.released.is_none()
                });
                // If it isn't, that answer was only late, and the reign one of the store before.
                if is_named && self.is_unwarned() {
                    self.record.unwarned.insert(*epoch);
                    self.record.retaken = true;
                }
            }
            Event::Consented { .. } if self.hosts[usize::from(host)].consents => self.record.consented = true,
            Event::Consented { .. } if !self.hosts[usize::from(host)].consents => {
                self.record.wrong = Some((host, DataViolation::Unasked));
            }
            _ => {}
        }
    }

    /// Whether the reign that the store names was taken of one that went back, and nobody who knew better had said so by then, or
    /// could have.
    fn is_unwarned(&self) -> bool {
        let view = &self.store.view;
        let Some(reign) = view.reign.as_ref().filter(|_| self.record.forgotten.is_some()) else {
            return false;
        };
        let mut words = view.epochs.range(reign.epoch.next()..).map(|(_, word)| word.revision);
        let warned = words.clone().any(|word| word < reign.revision);
        !warned && (words.next().is_some() || !self.record.kept_quiet)
    }

    /// The store gives a reign: whoever knows by then that it has forgotten a later one must have said so, or be about to.
    pub(crate) fn watch_reign(&mut self) {
        let silent = |one: &Host| {
            // Who only knows that its revisions went back has no reign to name.
            let frozen = |node: &Node| matches!(node.role(), Role::Frozen(NeedsOperator::StoreWentBack { seen, found }) if seen > found);
            one.running().is_some_and(|node| frozen(node) && !node.awaits_store())
        };
        self.record.kept_quiet = self.record.forgotten.is_some() && self.hosts.iter().any(silent);
        let before = self.record.forgotten.as_ref().and_then(|before| before.reign.as_ref());
        if let Some(before) = before.filter(|_| self.is_unwarned()) {
            let known = self.record.overruled.as_ref().filter(|(_, epoch, _)| *epoch == before.epoch);
            let until = known.map_or(self.now + before.ttl.0 * 6 / 5, |(_, _, until)| *until);
            self.record.overruled = Some((before.holder.clone(), before.epoch, until));
        }
    }

    /// Whether this request takes a reign by pledges, and the store has too few that count: given since the rule was written, by the
    /// copies it lists, and by none that has more than this member.
    pub(crate) fn lacks_pledges(&self, host: HostId, request: &Request) -> bool {
        let (view, elected) = (&self.store.view, self.hosts[usize::from(host)].elected);
        let takes = |record: &Record| matches!(record, Record::Reign(reign) if reign.epoch == elected);
        let Request::Transact(txn) = request else { return false };
        let (Some(rule), Some(reign)) = (&view.rule, &view.reign) else { return false };
        if reign.epoch >= elected || !txn.put.iter().any(takes) {
            return false;
        }
        let ours = view.pledges.get(self.setup.name(host)).map(|pledge| pledge.position);
        let backs = |(name, copy): &(&Name, &DataDirId)| {
            let same = view.members.get(*name).is_none_or(|member| member.copy == **copy);
            same && view.pledges.get(*name).is_some_and(|pledge| {
                let present = pledge.held && pledge.epoch == reign.epoch && pledge.revision > rule.revision;
                present && pledge.copy == **copy && Some(pledge.position) <= ours
            })
        };
        let (members, acks) = (&rule.quorum.members, rule.quorum.acks);
        acks > 0 && members.iter().filter(backs).count() + acks <= members.len()
    }

    /// Counts the looks while which an agent could have written down what the store has forgotten. One that still asks
    /// something of the store may not get through to it.
    pub(crate) fn count_quiet(&mut self, host: HostId) {
        let idle = self.hosts[usize::from(host)].running().filter(|node| !node.awaits_store());
        let known = idle.and_then(|node| match node.role() {
            // What it only knows from the store is gone with that.
            Role::Frozen(NeedsOperator::StoreWentBack { seen, found }) if seen > found => {
                Some(node.persistent_state().highest)
            }
            _ => None,
        });
        let (here, store) = (Site::Host(host), Site::Store);
        let reached = self.store.up && self.passes(here, store) && self.passes(store, here);
        let written = self.store.view.epochs.last_key_value().map(|(epoch, _)| *epoch);
        let quiet = &mut self.host(host).quiet;
        *quiet = if reached && known > written { quiet.saturating_add(1) } else { 0 };
    }

    /// An operator wants this copy replaced. Unless a loss was accepted, another one must hold all that it holds.
    fn watch_given_up(&mut self, host: HostId) {
        let one = self.host(host);
        one.given_up = Some(one.saved.copy);
        let one = &self.hosts[usize::from(host)];
        let Some(data) = one.postgres.data.as_ref().filter(|data| !data.torn && !one.consents) else {
            return;
        };
        let Some(last) = data.timeline() else { return };
        // What a person has begun there since the agent's last look, nobody can be asked about.
        let seen = one.node().and_then(|node| node.instance().data()).map(|data| data.position.epoch);
        if seen < Some(last.epoch) {
            return;
        }
        let elsewhere = (0..).zip(&self.hosts).any(|(other, one)| {
            let copy = one.postgres.data.as_ref().filter(|copy| other != host && !copy.torn);
            copy.is_some_and(|copy| copy.holds(last.epoch, last.by, data.end))
        });
        // What storage forgets just then, nobody can know of either.
        if !elsewhere && !self.record.forgetful {
            self.record.wrong = Some((host, DataViolation::Unasked));
        }
    }

    /// Somebody stands for election.
    pub(crate) fn watch_candidate(&mut self, host: HostId, epoch: Epoch, right: Eligibility) {
        self.record.handed = (right == Eligibility::HandedOver).then_some((epoch, host));
        if self.hosts[usize::from(host)].postgres.replays {
            self.record.wrong = Some((host, DataViolation::Unready));
        }
        if matches!(right, Eligibility::Listed | Eligibility::Leader) && self.lacks_too_much(host) {
            self.record.wrong = Some((host, DataViolation::TooShort));
        }
    }

    /// Whether more of what was published is missing at this host than may be lost without asking, and is there elsewhere:
    /// in a copy that may lead, of anybody but a successor that was never admitted and has gone.
    fn lacks_too_much(&self, host: HostId) -> bool {
        let one = &self.hosts[usize::from(host)];
        let (Some(node), Some(data)) = (one.node(), &one.postgres.data) else { return false };
        let (Some(beat), Some(rule), Some(reign)) =
            (&node.view().beat, &node.view().rule, &node.view().reign)
        else {
            return false;
        };
        let may_lead = |name: &Name, one: &Host| {
            let listed = rule.quorum.members.get(name).filter(|_| reign.holder != *name);
            Some(&one.saved.copy) == listed || (rule.leader == *name && rule.leader_copy == one.saved.copy)
        };
        let copies =
            self.setup.configs.iter().zip(&self.hosts).filter(|(config, one)| may_lead(&config.me, one));
        let whole = copies.filter_map(|(_, one)| one.postgres.data.as_ref().filter(|data| !data.torn));
        // What successors wrote that were never admitted is missing to nobody.
        let leader = self.setup.host(&rule.leader);
        let end = |data: &Data| leader.and_then(|by| data.reaches(rule.epoch, by)).unwrap_or(data.end);
        let there = whole.map(|data| end(data).min(beat.end)).max();
        there.is_some_and(|there| there.0.saturating_sub(data.end.0) > node.config().lag_bytes_max)
    }

    /// Whoever is handed a reign has all that was acknowledged in the one before.
    pub(crate) fn watch_hand_over(&mut self, host: HostId, epoch: Epoch) {
        if self.record.handed.take_if(|handed| *handed == (epoch, host)).is_none() {
            return;
        }
        let before = self.record.promotions.range(..epoch).next_back().map(|(_, timeline)| *timeline);
        let data = &self.hosts[usize::from(host)].postgres.data;
        let short = before.is_some_and(|before| {
            let end = self.record.acknowledged.get(&(before.epoch, before.by)).copied();
            let held = data.as_ref().and_then(|data| data.reaches(before.epoch, before.by));
            end.is_some_and(|end| held.is_none_or(|held| held < end))
        });
        if short {
            self.record.wrong = Some((host, DataViolation::Short));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::invariants::by_hand::{epoch, led, lease_record};
    use primacy_core::quorum::Quorum;
    use primacy_core::store::{LeaseRecord, QuorumRecord, Record, Request, Txn, WalSeal};
    use primacy_core::{DataDirId, Epoch, Event, Incarnation, Lsn, Position, Revision, Span};
    use std::sync::Arc;

    /// The answer to a claim from before the store went back may come when it has.
    #[test]
    fn only_what_the_store_names_now_was_taken_of_it() {
        let mut world = led();
        world.record.forgotten = Some(world.store.view.clone());
        let took = Event::Took { epoch: Epoch(2), fence_in: Span::secs(4) };
        world.watch_told(1, &took);
        assert!(world.record.unwarned.is_empty() && !world.record.retaken);
        lease_record(&mut world, 2, "b");
        world.host(1).boot = Incarnation(world.lease_record().unwrap().boot.0 + 1);
        world.watch_told(1, &took);
        assert!(!world.record.retaken, "another life of the same agent");
        world.host(1).boot = world.lease_record().unwrap().boot;
        world.watch_told(1, &took);
        assert!(world.record.unwarned.contains(&Epoch(2)) && world.record.retaken);
    }

    /// A word of a later reign that was there before the claim was.
    #[test]
    fn whoever_was_told_is_not_excused() {
        let mut world = led();
        world.record.forgotten = Some(world.store.view.clone());
        world.host(1).boot = world.lease_record().unwrap().boot;
        epoch(&mut world, 9, None);
        lease_record(&mut world, 2, "b");
        world.watch_told(1, &Event::Resumed { epoch: Epoch(2) });
        assert!(!world.record.retaken);
        epoch(&mut world, 9, None);
        world.watch_told(1, &Event::Resumed { epoch: Epoch(2) });
        assert!(world.record.retaken, "it came after the claim");
    }

    #[test]
    fn a_reign_is_taken_by_enough_pledges_of_now() {
        let mut world = led();
        epoch(&mut world, 1, None);
        let mut rule = QuorumRecord::clone(&world.store.view.rule.as_ref().unwrap().value);
        rule.quorum =
            Quorum { members: [("b".into(), DataDirId(2)), ("c".into(), DataDirId(3))].into(), acks: 1 };
        Arc::make_mut(&mut world.store.view).put(Record::Rule(rule), Revision(9));
        let reign = LeaseRecord { epoch: Epoch(2), ..world.lease_record().unwrap().clone() };
        let request = Request::Transact(Txn { compare: vec![], put: vec![Record::Reign(reign)] });
        world.host(1).elected = Epoch(2);
        let mut lacks = |name: &str, copy, lsn, revision| {
            let position = Position { epoch: Epoch(1), lsn: Lsn(lsn) };
            let (member, copy) = (name.into(), DataDirId(copy));
            let pledge = WalSeal { member, epoch: Epoch(1), held: true, position, copy };
            Arc::make_mut(&mut world.store.view).put(Record::Pledge(pledge), Revision(revision));
            world.lacks_pledges(1, &request)
        };
        assert!(lacks("b", 2, 5, 10), "both have to");
        assert!(lacks("c", 4, 5, 11), "another copy");
        assert!(lacks("c", 3, 6, 12), "it has more");
        assert!(!lacks("c", 3, 5, 13));
        world.host(1).elected = Epoch(0);
        Arc::make_mut(&mut world.store.view).pledges.clear();
        assert!(!world.lacks_pledges(1, &request), "it has another right");
    }
}
