//! Which commits clients were told of, and whether a new leader has them.

use super::event::HostId;
use super::postgres::Process;
use super::{StepOutput, World, DataViolation};
use primacy_core::quorum::SyncStandbys;
use primacy_core::store::{QuorumRecord, Record};
use primacy_core::{Epoch, Lsn};
use std::collections::BTreeMap;

impl World {
    /// What commits wait for in an instance that has just started: where they wait for others, nothing is acknowledged yet.
    pub(crate) fn acks_at_first(&self, host: HostId) -> SyncStandbys {
        if self.hosts[usize::from(host)].closed {
            SyncStandbys::block_commits()
        } else {
            SyncStandbys::default()
        }
    }

    pub(crate) fn require(&mut self, host: HostId, acks: &SyncStandbys, trail: &mut StepOutput) -> bool {
        let one = self.host(host);
        if one.postgres.process != Process::Primary {
            return false;
        }
        let before = std::mem::replace(&mut one.postgres.acks, acks.clone());
        if before == SyncStandbys::block_commits() && acks.needed > 0 && *acks != before {
            self.show(host);
        }
        self.acknowledge_mixed(host, &before, acks);
        self.acknowledge(host);
        trail.possible.push(super::event::Event::Look(host));
        true
    }

    /// Clients are let in, and see all that the server began with. None of it may be lost from then on, whether or not it was ever
    /// acknowledged.
    fn show(&mut self, host: HostId) {
        let postgres = &self.hosts[usize::from(host)].postgres;
        let began = postgres.began;
        let seen =
            postgres.data.iter().flat_map(|data| &data.timelines).rfind(|timeline| timeline.start < began);
        if let Some(key) = seen.map(|timeline| (timeline.epoch, timeline.by)) {
            let known = self.record.promised.entry(key).or_default();
            *known = began.max(*known);
        }
    }

    /// Each process that sends WAL takes a new setting by itself, and goes by its own one, but counts all standbys that
    /// count for another one. So for a moment the fewer have to be there, of all that are named.
    fn acknowledge_mixed(&mut self, host: HostId, before: &SyncStandbys, after: &SyncStandbys) {
        let nothing = SyncStandbys::block_commits();
        if *before != nothing && *after != nothing && before.needed > 0 {
            let members = before.members.union(&after.members).cloned().collect();
            self.acknowledge_by(
                host,
                &SyncStandbys { members, needed: before.needed.min(after.needed.max(1)) },
            );
        }
    }

    /// Tells clients of all commits that enough members have by now.
    pub(crate) fn acknowledge(&mut self, host: HostId) {
        let acks = self.hosts[usize::from(host)].postgres.acks.clone();
        self.acknowledge_by(host, &acks);
    }

    fn acknowledge_by(&mut self, host: HostId, acks: &SyncStandbys) {
        let one = &self.hosts[usize::from(host)];
        if !one.awake() || !one.postgres.can_acknowledge() || one.postgres.hangs() {
            return;
        }
        let Some((data, timeline)) =
            one.postgres.data.as_ref().and_then(|data| Some((data, data.timeline()?)))
        else {
            return;
        };
        let (key, start) = ((timeline.epoch, timeline.by), timeline.start);
        let end = match acks.needed.checked_sub(1) {
            None => data.end,
            Some(last) => {
                let streaming =
                    (0..self.hosts.len() as HostId).filter(|other| self.streams(*other) == Some(host));
                let counted = streaming.filter(|other| acks.members.contains(self.setup.name(*other)));
                let copies =
                    counted.filter_map(|other| self.hosts[usize::from(other)].postgres.data.as_ref());
                let mut durable: Vec<Lsn> = copies.map(|copy| copy.end).collect();
                durable.sort_unstable_by(|one, other| other.cmp(one));
                durable.get(last).copied().unwrap_or_default()
            }
        };
        let raise = |known: &mut BTreeMap<_, Lsn>, end: Lsn| {
            if end > start {
                let known = known.entry(key).or_default();
                *known = end.max(*known);
            }
        };
        // Whose wait was cancelled is told that standbys may lack it: it is promised to nobody, and is lost like a commit
        // that waited for none.
        let told = if one.postgres.hasty && *acks != SyncStandbys::block_commits() { data.end } else { end };
        raise(&mut self.record.acknowledged, told);
        if acks.needed > 0 {
            raise(&mut self.record.promised, end);
        }
        if end > start {
            self.watch_late(host, key, end);
        }
    }

    /// Who was replaced before its lease had lapsed can have nothing acknowledged any more that its successor lacks.
    fn watch_late(&mut self, host: HostId, (epoch, by): (Epoch, HostId), end: Lsn) {
        if self.record.outvoted != Some((host, epoch)) || self.record.loss_is_excused() {
            return;
        }
        let successor = self.store.view.reign.as_ref().and_then(|reign| self.setup.host(&reign.holder));
        let data = successor.and_then(|successor| self.hosts[usize::from(successor)].postgres.data.as_ref());
        if data.is_some_and(|data| !data.holds(epoch, by, end)) {
            self.record.wrong = Some((host, DataViolation::Forgotten));
        }
    }

    /// Somebody is admitted: it has all that others had to have before it was acknowledged.
    pub(crate) fn watch_admission(&mut self, records: &[Record]) {
        let rule = records.iter().find_map(|record| match record {
            Record::Rule(rule) => Some(rule),
            _ => None,
        });
        let Some((rule, host)) = rule.and_then(|rule| Some((rule, self.setup.host(&rule.leader)?))) else {
            return;
        };
        let broken = self.broken(rule, host);
        if !broken.is_empty() && !self.record.loss_is_excused() {
            self.record.wrong = Some((host, DataViolation::Forgotten));
        }
        self.record.promised.retain(|key, _| !broken.contains(key));
    }

    fn broken(&self, rule: &QuorumRecord, host: HostId) -> Vec<(Epoch, HostId)> {
        let Some(data) = &self.hosts[usize::from(host)].postgres.data else { return Vec::new() };
        let before = self.record.promised.iter().filter(|((epoch, _), _)| *epoch < rule.epoch);
        before.filter(|((epoch, by), end)| !data.holds(*epoch, *by, **end)).map(|(key, _)| *key).collect()
    }
}
