//! The holder's side of synchronous replication: lets commits wait for other members, and keeps the rule in the store such
//! that nobody is elected who lacks what was acknowledged ([`quorum`]).
//!
//! PostgreSQL acknowledges nothing from its start until the reign is admitted: by then enough members have all that this
//! copy began with.

use crate::instance::{Instance, Op};
use crate::node::Node;
use crate::quorum::{self, Quorum, Step, SyncStandbys};
use crate::store::{Member, QuorumRecord, Record};
use crate::{DataDirId, Epoch, Lsn, Name, Time};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;

/// From where on commits wait for what is in force now.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Since {
    /// What that is.
    pub acks: SyncStandbys,
    /// Whatever lies before this may have been acknowledged by others.
    pub lsn: Lsn,
    /// The copies of the members it is about, from before it came into force.
    pub copies: BTreeMap<Name, DataDirId>,
}

impl Node {
    /// Whether commits wait for others, or did until now, or shall.
    pub(crate) fn is_synchronous(&self) -> bool {
        self.config.acks > 0 || self.commits_wait()
    }

    /// Whether commits wait for others, or did until now.
    pub(crate) fn commits_wait(&self) -> bool {
        let ruled = self.view.rule.as_ref().is_some_and(|rule| rule.quorum.acks > 0);
        ruled || matches!(&self.instance, Instance::Primary { acks, .. } if acks.needed > 0)
    }

    /// Records the WAL position at which the primary is first seen to commit asynchronously.
    pub(crate) fn note_synchronous_end(&mut self) {
        let (Some(lease), Instance::Primary { data, acks, .. }) = (&mut self.lease, &self.instance) else {
            return;
        };
        let asynchronous = acks.needed == 0 && self.config.acks == 0;
        let end = data.position.lsn;
        lease.synchronous_end =
            asynchronous.then(|| lease.synchronous_end.map_or(end, |known| known.min(end)));
    }

    /// Whether a standby that has flushed this far holds every synchronous commit of the current epoch. In asynchronous mode
    /// each listed standby can be elected alone, so no other standby may be added to the list.
    pub(crate) fn has_synchronous_commits(&self, flushed: Lsn) -> bool {
        self.lease.as_ref().and_then(|lease| lease.synchronous_end).is_some_and(|end| flushed >= end)
    }

    /// An order is about to change what commits wait for.
    pub(crate) fn forget_acks(&mut self, op: &Op) {
        let nobody = SyncStandbys::default();
        let acks = match op {
            Op::Require(acks) => acks,
            Op::Promote | Op::StartInPlace => &nobody,
            _ => return,
        };
        self.since = None;
        if self.is_synchronous() {
            self.requiring = self.copies(acks).map(|(name, copy)| (name.clone(), *copy)).collect();
        }
    }

    /// Whether that is under way.
    pub(crate) fn requires(&self) -> bool {
        self.lane.as_ref().is_some_and(|lane| matches!(lane.op, Op::Require(_)))
    }

    /// It is in force.
    pub(crate) fn note_acks(&mut self) {
        let copies = core::mem::take(&mut self.requiring);
        let Instance::Primary { data, acks, .. } = &self.instance else { return };
        if self.is_synchronous() {
            self.since = Some(Since { acks: acks.clone(), lsn: data.position.lsn, copies });
        }
    }

    /// The members that commits wait for, in order, each with the copy it has now.
    fn copies(&self, acks: &SyncStandbys) -> impl Iterator<Item = (&Name, &DataDirId)> {
        let known = acks.members.iter().filter_map(|name| self.view.members.get(name));
        known.map(|member| (&member.name, &member.copy))
    }

    /// Since when what is in force is so, if that is known. A member that has another copy now may have been the only one with
    /// some commits: what is in force has to begin anew then.
    pub(crate) fn proved(&self) -> Option<&Since> {
        let Instance::Primary { acks, .. } = &self.instance else { return None };
        self.since.as_ref().filter(|since| since.acks == *acks && since.copies.iter().eq(self.copies(acks)))
    }

    /// Whether this member has made durable all that others may have acknowledged.
    fn has_all(&self, name: &Name) -> bool {
        let Instance::Primary { followers, .. } = &self.instance else { return false };
        let flushed = followers.get(name);
        self.proved().is_some_and(|since| flushed.is_some_and(|flushed| *flushed >= since.lsn))
    }

    /// The members that stream from this one acknowledge its commits, as many of them as are wanted; and those of the rule that
    /// are given time to come back.
    fn wanted_quorum(&self, now: Time) -> Quorum {
        let Instance::Primary { followers, .. } = &self.instance else { return Quorum::default() };
        let admitted = self.lease.as_ref().map(|lease| lease.epoch) == Some(self.admitted());
        let rule = self.view.rule.as_ref().filter(|_| admitted && now < self.others_until());
        let is_there = |member: &Member| {
            followers.contains_key(&member.name)
                || rule.is_some_and(|rule| rule.quorum.members.get(&member.name) == Some(&member.copy))
        };
        let others = self.view.members.values().filter(|member| member.name != self.config.me);
        let mut able: Vec<_> = others.filter(|member| member.may_acknowledge() && is_there(member)).collect();
        // Whoever is there first lets the reign begin.
        if self.config.chosen && admitted {
            able.sort_by_key(|member| self.unfitness(member));
            able.truncate(self.config.acks);
        }
        let members: BTreeMap<_, _> = able.iter().map(|member| (member.name.clone(), member.copy)).collect();
        let there = if self.config.strict { usize::MAX } else { members.len() };
        Quorum { acks: self.config.acks.min(there), members }
    }

    /// Who is chosen to acknowledge commits: the least of this. Who lags behind the others comes last, unless it is given time to
    /// come back; among equals those who acknowledge already stay.
    fn unfitness(&self, member: &Member) -> (bool, Reverse<u32>, bool, bool) {
        let Instance::Primary { acks, followers, .. } = &self.instance else { return Default::default() };
        let acknowledges = acks.members.contains(&member.name);
        // Who comes near the bound now and then doesn't come and go.
        let bound = if acknowledges { self.config.sync_lag_max } else { self.config.sync_lag_max / 2 };
        let furthest = followers.values().max().map_or(0, |flushed| flushed.0);
        let rule = self.view.rule.as_ref();
        let listed = rule.is_some_and(|rule| rule.quorum.members.get(&member.name) == Some(&member.copy));
        let lags = match followers.get(&member.name) {
            Some(flushed) => self.config.sync_lag_max > 0 && furthest - flushed.0 > bound,
            None => !acknowledges,
        };
        (lags, Reverse(member.sync_priority), !acknowledges, !listed)
    }

    /// The rule to write in place of the one that is in force, if that has to change.
    pub(crate) fn due_rule(&self, epoch: Epoch, now: Time) -> Option<QuorumRecord> {
        let rule = if self.is_synchronous() {
            let quorum = self.due_quorum(epoch, now)?;
            let (leader, leader_copy) = (self.config.me.clone(), self.saved.copy);
            QuorumRecord { epoch, leader, leader_copy, quorum }
        } else {
            self.wanted_rule(epoch, now)
        };
        // Whoever ends must not leave a cluster in which nobody may lead.
        let deserts = self.exiting && rule.quorum.members.is_empty();
        let known = self.view.rule.as_ref().is_some_and(|known| *known.value == rule);
        (!known && !deserts).then_some(rule)
    }

    fn due_quorum(&self, epoch: Epoch, now: Time) -> Option<Quorum> {
        if self.requires() {
            return None;
        }
        if self.admitted() == epoch {
            return match self.next_step(now)? {
                Step::Store(quorum) => Some(quorum),
                Step::Server(_) => None,
            };
        }
        let wanted = self.wanted_quorum(now);
        if self.is_open() {
            return None;
        }
        let late = now >= self.others_until();
        let enough = wanted.acks > 0 && (wanted.acks == self.config.acks || late);
        let backed = enough && wanted.is_backed(&|name| self.has_all(name));
        let bound = self.config.strict && self.config.acks > 0;
        let alone = !bound && (late || self.view.rule.is_none());
        if backed { Some(wanted) } else { alone.then(Quorum::default) }
    }

    /// What is in force before anybody is admitted.
    pub(crate) fn first_acks(&self) -> SyncStandbys {
        if self.config.acks > 0 { SyncStandbys::block_commits() } else { SyncStandbys::default() }
    }

    /// Whether commits are acknowledged by others, or by nobody, though nobody is admitted: the server was started otherwise.
    pub(crate) fn is_open(&self) -> bool {
        matches!(&self.instance, Instance::Primary { acks, .. } if *acks != self.first_acks())
            || self.proved().is_none()
    }

    /// Until when others are given time to come, after a start or a promotion.
    pub(crate) fn others_until(&self) -> Time {
        self.opened + self.config.handover_patience
    }

    /// What commits have to wait for from now on, if that has to change.
    pub(crate) fn due_acks(&self, now: Time) -> Option<SyncStandbys> {
        let epoch = self.lease.as_ref()?.epoch;
        if !self.is_synchronous() || self.admitted() != epoch || self.rule_may_change() {
            return None;
        }
        match self.next_step(now)? {
            Step::Server(acks) => Some(acks),
            Step::Store(_) => None,
        }
    }

    /// Whether the rule in the store may be, or become, another one than is known.
    fn rule_may_change(&self) -> bool {
        let writes = |record: &Record| matches!(record, Record::Rule(_));
        self.lease.as_ref().is_some_and(|lease| {
            let writing = lease.sending.as_ref().is_some_and(|sending| sending.put.iter().any(writes));
            writing || lease.unsettled.as_ref().is_some_and(|unsettled| unsettled.rule.is_some())
        })
    }

    /// Whether it is certain who may lead next, and the store answers.
    pub(crate) fn may_hand_over(&self) -> bool {
        !self.rule_may_change() && self.lease.as_ref().is_some_and(|lease| lease.unsettled.is_none())
    }

    fn next_step(&self, now: Time) -> Option<Step> {
        let (Instance::Primary { acks, .. }, Some(rule)) = (&self.instance, &self.view.rule) else {
            return None;
        };
        self.step_from(acks, &rule.quorum, now).or_else(|| {
            // With fewer than commits always have to wait for, nobody leads who has promised nothing.
            let wanted = self.wanted_quorum(now);
            let short = wanted.members.len() < wanted.acks;
            (short && !rule.quorum.promises()).then(|| Step::Store(Quorum::default()))
        })
    }

    fn step_from(&self, acks: &SyncStandbys, rule: &Quorum, now: Time) -> Option<Step> {
        let proved = self.proved().is_some();
        if !proved && quorum::is_safe(acks, rule) {
            // Some process may still go by what was in force before an order that failed, and a change has to be safe for
            // the two settings that it is between, not for three.
            return Some(Step::Server(acks.clone()));
        }
        let wanted = self.wanted_quorum(now);
        let has_all = |name: &Name| self.has_all(name);
        // Clients see all that a server began with as soon as it lets them in, and then it must not be lost any more.
        let shows = *acks == SyncStandbys::block_commits();
        if shows && self.config.acks > 0 {
            let backed = wanted.is_backed(&has_all);
            if !rule.promises() {
                return backed.then_some(Step::Store(wanted));
            }
            if self.config.strict && !backed {
                return None;
            }
        }
        match quorum::next(acks, rule, &wanted, &has_all) {
            // While there is nobody else to wait for, commits go on waiting for the last ones.
            Some(Step::Server(next))
                if proved && acks.needed > 0 && next == SyncStandbys::block_commits() =>
            {
                None
            }
            Some(Step::Server(_)) if shows && !rule.is_backed(&has_all) => None,
            Some(Step::Server(acks)) => Some(Step::Server(acks)),
            // That nobody else may lead is for want of members that have all, which some are about to.
            Some(Step::Store(next))
                if next.acks == 0
                    && wanted.acks > 0
                    && rule.promises()
                    && now < self.others_until()
                    && quorum::is_safe(acks, rule) =>
            {
                None
            }
            // From where on it is in force is only known of what this agent has ordered, and until then nobody is known to have
            // anything: a rule would list no one.
            _ if !proved => Some(Step::Server(acks.clone())),
            step => step,
        }
    }
}
