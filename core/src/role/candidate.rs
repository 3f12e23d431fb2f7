//! Stands for the lease of a holder that is gone: closes its WAL sources, publishes its position, and lets the best go first.

use super::Role;
use super::claiming::ClaimKind;
use crate::asking::Watched;
use crate::election::merit;
use crate::event::Eligibility;
use crate::instance::{Instance, Op};
use crate::node::{Node, Out, Timer};
use crate::store::{Key, Record, Versioned, WalSeal};
use crate::{DataDirId, Event, Name, Position, Revision, Span, Time};
use alloc::vec;
use alloc::vec::Vec;

/// See the [module](self).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Candidate {
    /// Reign and beat as they were when it began to stand. If either moves, the holder lives or somebody was faster.
    pub(crate) base: Watched,
    /// When it began to stand.
    pub(crate) since: Time,
    /// Its sources were proved closed, and its position read after that.
    pub(crate) closed: bool,
    /// Why it doesn't claim yet was told.
    pub(crate) yields: bool,
}

impl Candidate {
    pub(crate) fn new(node: &Node, now: Time) -> Candidate {
        Candidate { base: node.watched(), since: now, closed: false, yields: false }
    }
}

impl Node {
    pub(super) fn candidate(&mut self, out: &mut Out) -> Option<Role> {
        let Role::Candidate(candidate) = self.role.clone() else { return None };
        if let Some(role) = self.held_back(out) {
            return Some(role);
        }
        if self.watched() != candidate.base {
            self.tell_why_not(out);
            return Some(Role::Standby);
        }
        if !matches!(self.instance, Instance::Standby { .. }) {
            return Some(Role::Standby);
        }
        if !candidate.closed {
            self.order(out, Op::CloseSources);
            return None;
        }
        if self.stale {
            // The holder may be back, or the store restored.
            return None;
        }
        // An operator's consent, say, doesn't count before the lapse; a silence does.
        let Some((right, from)) = self.eligibility() else { return Some(Role::Standby) };
        if out.now < from {
            self.tell_why_not(out);
            return Some(Role::Standby);
        }
        if right == Eligibility::Complete {
            // By the time its sources were closed it had received WAL of a later reign.
            return self.claim(out, ClaimKind::Takeover(right));
        }
        let position = self.compared(self.instance.data()?);
        let (epoch, member) = (self.view.reign.as_ref()?.epoch, self.config.me.clone());
        let pledge = WalSeal { member, epoch, held: true, position, copy: self.saved.copy };
        if self
            .view
            .pledges
            .get(&self.config.me)
            .is_none_or(|known| *known.value != pledge || !self.counts(known))
        {
            self.ask_to_put(out, &[Key::Reign], vec![Record::Pledge(pledge)]);
            return None;
        }
        if self.is_allowed(epoch) {
            // Whoever consented has seen where this copy ends, and waits for no better one.
            return self.claim(out, ClaimKind::Takeover(Eligibility::Consented));
        }
        if out.now < self.turn(&candidate) || self.asking.is_some() {
            self.tell_yield(out, &pledge);
            return None;
        }
        if self.view.rule.as_ref().is_some_and(|rule| rule.quorum.acks > 0) {
            self.tell_lack(out);
            return if self.config.priority == 0 || out.now < self.rests_until(&candidate) {
                None
            } else {
                self.claim(out, ClaimKind::Takeover(Eligibility::Pledged))
            };
        }
        let behind = self.lacks(position);
        if behind > self.config.lag_bytes_max {
            self.tell_too_far(out, behind);
            return None;
        }
        self.claim(out, ClaimKind::Takeover(Eligibility::Listed))
    }

    fn tell_why_not(&self, out: &mut Out) {
        let Some(reign) = &self.view.reign else { return };
        let holder = reign.holder.clone();
        let Role::Candidate(candidate) = &self.role else { return };
        let moved_on = self.view.reign != candidate.base.reign;
        out.tell(if moved_on { Event::LostElection { to: holder } } else { Event::HolderIsBack { holder } });
    }

    fn tell_yield(&mut self, out: &mut Out, ours: &WalSeal) {
        let better = self.rivals().into_iter().find(|rival| self.merit_of(rival) > self.merit_of(ours));
        let (Some(better), Role::Candidate(candidate)) = (better, &mut self.role) else { return };
        if !candidate.yields {
            candidate.yields = true;
            let best = better.member.clone();
            out.tell(Event::NotBest { best, theirs: better.position, ours: ours.position });
        }
    }

    fn tell_too_far(&mut self, out: &mut Out, behind: u64) {
        let bound = self.config.lag_bytes_max;
        let Role::Candidate(candidate) = &mut self.role else { return };
        if !candidate.yields {
            candidate.yields = true;
            out.tell(Event::TooFarBehind { behind, bound });
        }
    }

    fn tell_lack(&mut self, out: &mut Out) {
        let needed = self.view.rule.as_ref().map_or(0, |rule| rule.quorum.seals_needed());
        let have = self.pledges().count();
        let Role::Candidate(candidate) = &mut self.role else { return };
        if have < needed && !candidate.yields {
            candidate.yields = true;
            out.tell(Event::LacksPledges { have, needed });
        }
    }

    /// What the members of the rule have pledged for just this election.
    fn pledges(&self) -> impl Iterator<Item = Versioned<WalSeal>> {
        let listed = self.view.rule.iter().flat_map(|rule| &rule.quorum.members);
        // Whoever has another one by now may acknowledge commits again.
        let same = listed
            .filter(|(name, copy)| self.view.members.get(name).is_none_or(|member| member.copy == **copy));
        same.filter_map(|(name, copy)| self.heard(name, *copy)).filter(|pledge| self.counts(pledge))
    }

    /// Where commits wait for others, a pledge from before the present rule says nothing of what was acknowledged under it.
    fn counts(&self, pledge: &Versioned<WalSeal>) -> bool {
        self.view.rule.as_ref().is_none_or(|rule| rule.quorum.acks == 0 || pledge.revision > rule.revision)
    }

    /// Until when a candidate that has pledged lets others stand: it has no room, or has failed to lead just now.
    fn rests_until(&self, candidate: &Candidate) -> Time {
        let rest = self.rest.as_ref().map_or(candidate.since, |rest| rest.until);
        if self.full { rest.max(candidate.since + self.config.handover_patience.times(4)) } else { rest }
    }

    /// The pledges by which this member may lead where commits wait for others: so many that one of those who gave them has
    /// each acknowledged commit, and none of them has more than this member. What they were read as, and the copies they are of.
    pub(crate) fn electors(&self) -> Option<Vec<(Key, Revision)>> {
        let rule = self.view.rule.as_ref().filter(|rule| rule.quorum.acks > 0)?;
        let ours = self.pledges().find(|pledge| pledge.member == self.config.me)?.position;
        let behind = self.pledges().filter(|pledge| pledge.position <= ours);
        let electors: Vec<_> = behind.map(|pledge| pledge.member.clone()).collect();
        let keys = electors.iter().flat_map(|name| [Key::Pledge(name.clone()), Key::Member(name.clone())]);
        let compared = keys.map(|key| (key.clone(), self.view.revision(&key))).collect();
        (electors.len() >= rule.quorum.seals_needed()).then_some(compared)
    }

    /// When this candidate's turn comes: at once if it has heard from everybody who may stand and is the best; later,
    /// the more are better; and if somebody is silent, not before the window for positions has passed.
    fn turn(&self, candidate: &Candidate) -> Time {
        let own = self.view.pledges.get(&self.config.me).map(|pledge| self.merit_of(pledge));
        let rivals = self.rivals();
        let better = rivals.iter().filter(|rival| Some(self.merit_of(rival)) > own).count() as u64;
        let patience = self.config.handover_patience.times(better) + self.backlog_delay(candidate);
        // Who has just failed to lead doesn't stand for a while, if it is there at all.
        let holder = self.view.reign.as_ref().map(|reign| &reign.holder);
        let silent = |name: &Name, copy: &DataDirId| self.heard(name, *copy).is_none() && self.is_able(name);
        if self.electors().is_some() {
            return candidate.since + patience;
        }
        if !self.listed().any(|(name, copy)| Some(name) != holder && silent(name, copy)) {
            candidate.since + patience
        } else {
            candidate.since + self.config.election_window + patience
        }
    }

    /// How much longer a candidate with a large replay backlog waits: until every rival that it beats only by name has had its turn.
    fn backlog_delay(&self, candidate: &Candidate) -> Span {
        let own = self.view.pledges.get(&self.config.me).filter(|_| self.has_faster_rival(candidate.since));
        let Some(own) = own.map(|pledge| self.merit_of(pledge)) else { return Span::ZERO };
        let rivals = self.rivals();
        let ranks = rivals.iter().map(|rival| self.merit_of(rival));
        match ranks.filter(|rank| (rank.0, rank.1) == (own.0, own.1)).count() as u64 {
            0 if rivals.is_empty() => self.config.election_window,
            0 => Span::ZERO,
            equals => self.config.handover_patience.times(equals + 1),
        }
    }

    fn merit_of<'a>(&self, pledge: &'a WalSeal) -> (Position, u32, core::cmp::Reverse<&'a Name>) {
        merit(pledge, self.view.members.get(&pledge.member).map_or(0, |member| member.priority))
    }

    /// The others that may be elected, apart from the last leader.
    fn listed(&self) -> impl Iterator<Item = (&Name, &DataDirId)> {
        let electable = self.view.rule.iter().flat_map(|rule| rule.quorum.members.iter());
        electable.filter(|(name, _)| **name != self.config.me)
    }

    /// The others' positions, of just this election and of the copies that may be elected.
    fn rivals(&self) -> Vec<Versioned<WalSeal>> {
        let leader = self.leader().filter(|(name, _)| **name != self.config.me);
        self.listed().chain(leader).filter_map(|(name, copy)| self.heard(name, *copy)).collect()
    }

    /// The bytes this copy lacks of what others may have. That is what was published; but if the last leader compares like
    /// the others, it has lost some of that, and once all have said how far they go the best of them counts.
    fn lacks(&self, position: Position) -> u64 {
        let all = self.leader().into_iter().chain(self.listed());
        let heard: Option<Vec<_>> = all.map(|(name, copy)| self.heard(name, *copy)).collect();
        let left = heard.and_then(|heard| heard.iter().map(|pledge| pledge.position.lsn).max());
        let missing = self.behind(position);
        left.map_or(missing, |left| missing.min(left.0.saturating_sub(position.lsn.0)))
    }

    fn leader(&self) -> Option<(&Name, &DataDirId)> {
        self.view.rule.as_ref().map(|rule| (&rule.leader, &rule.leader_copy))
    }

    /// What this copy has pledged for just this election.
    fn heard(&self, name: &Name, copy: DataDirId) -> Option<Versioned<WalSeal>> {
        let (pledge, reign) = (self.view.pledges.get(name)?, self.view.reign.as_ref()?);
        (pledge.held && pledge.epoch == reign.epoch && pledge.copy == copy).then(|| pledge.clone())
    }

    pub(super) fn candidate_timers(&self, candidate: &Candidate, timer: &mut dyn FnMut(Time, Timer)) {
        if self.view.rule.as_ref().is_some_and(|rule| rule.quorum.acks > 0) {
            timer(self.rests_until(candidate), Timer::Again);
        }
        if candidate.closed {
            timer(self.turn(candidate), Timer::Election);
        }
    }
}
