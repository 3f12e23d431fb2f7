//! Tracks which commits were acknowledged to clients, and checks that a new leader has them.

use super::event::HostId;
use super::ghost::DataViolation;
use super::host::Host;
use super::output::StepOutput;
use super::postgres::{Data, Process};
use super::state::World;
use primacy_core::quorum::SyncStandbys;
use primacy_core::store::{QuorumRecord, Record};
use primacy_core::{Epoch, Lsn};
use smallvec::SmallVec;
use std::collections::BTreeMap;

/// The labels of a promotion in synchronous mode: with every commit checked, with some excused, and forced by an operator.
pub(crate) const CHECKED_PROMOTION: &str = "promotion checked";
pub(crate) const EXCUSED_PROMOTION: &str = "promotion excused";
pub(crate) const FORCED_PROMOTION: &str = "promotion forced";

impl World {
    /// The synchronous standby setting of a newly started instance. In synchronous mode it blocks all
    /// commits.
    pub(crate) fn initial_sync_standbys(&self, host: HostId) -> SyncStandbys {
        if self.hosts[usize::from(host)].closed {
            SyncStandbys::block_commits()
        } else {
            SyncStandbys::default()
        }
    }

    pub(crate) fn set_sync_standbys(
        &mut self,
        host: HostId,
        acks: &SyncStandbys,
        output: &mut StepOutput,
    ) -> bool {
        let machine = self.host(host);
        if machine.postgres.process != Process::Primary {
            return false;
        }
        let before = std::mem::replace(&mut machine.postgres.acks, acks.clone());
        if before == SyncStandbys::block_commits() && acks.needed > 0 && *acks != before {
            self.expose_to_clients(host);
        }
        if before == SyncStandbys::block_commits() && *acks != before {
            self.audit_restart(host);
        }
        self.acknowledge_mixed(host, &before, acks);
        self.acknowledge(host);
        output.possible.push(super::event::Event::Probe(host));
        true
    }

    /// Notes whether a server that is about to restart in place lacks synchronous commits of its own timeline.
    pub(super) fn note_restart(&mut self, host: HostId) {
        let Some(data) = &self.hosts[usize::from(host)].postgres.data else { return };
        let Some(timeline) = data.timeline() else { return };
        let required = self.record.promised.get(&(timeline.epoch, timeline.by));
        if required.is_some_and(|end| *end > data.end) && !self.record.may_elect_any_member() {
            self.record.restarted_short = Some(*timeline);
        }
    }

    /// Checks that such a server never admits clients.
    fn audit_restart(&mut self, host: HostId) {
        let timeline = self.hosts[usize::from(host)].postgres.data.as_ref().and_then(Data::timeline);
        if timeline.is_some_and(|timeline| self.record.restarted_short == Some(*timeline)) {
            self.record.wrong = Some((host, DataViolation::Forgotten));
        }
    }

    /// Records that clients can connect and read all WAL that the server started with. From then on that WAL
    /// must not be lost, even if it was never acknowledged.
    fn expose_to_clients(&mut self, host: HostId) {
        let postgres = &self.hosts[usize::from(host)].postgres;
        let began = postgres.began;
        let seen =
            postgres.data.iter().flat_map(|data| &data.timelines).rfind(|timeline| timeline.start < began);
        // The leader cannot know that a standby has lost writes since it reported its position.
        if let Some(timeline) = seen.filter(|_| !self.record.forgetful) {
            self.record.require((timeline.epoch, timeline.by), began);
        }
    }

    /// Models the moment after a change of `synchronous_standby_names`. Each walsender reloads the setting
    /// separately and applies its own, but counts the standbys of the others too. So for a moment the smaller
    /// required count applies to the union of both sets.
    fn acknowledge_mixed(&mut self, host: HostId, before: &SyncStandbys, after: &SyncStandbys) {
        let nothing = SyncStandbys::block_commits();
        if *before != nothing && *after != nothing && before.needed > 0 {
            let members = before.members.union(&after.members).cloned().collect();
            self.acknowledge_by(
                host,
                Some(&SyncStandbys { members, needed: before.needed.min(after.needed.max(1)) }),
            );
        }
    }

    /// Acknowledges to clients all commits that enough standbys have received.
    pub(crate) fn acknowledge(&mut self, host: HostId) {
        self.acknowledge_by(host, None);
    }

    /// The position up to which enough of `acks` have received the WAL of `host`.
    fn confirmed_end(&self, host: HostId, acks: &SyncStandbys) -> Lsn {
        let confirmed = |(other, machine): (HostId, &Host)| {
            let follows =
                matches!(machine.postgres.process, Process::Recovery(Some((from, _))) if from == host);
            let counts =
                follows && acks.members.contains(self.setup.name(other)) && self.can_stream(other, host);
            Some(machine.postgres.data.as_ref().filter(|_| counts)?.end)
        };
        let ends: SmallVec<[Lsn; 8]> = (0..).zip(&self.hosts).filter_map(confirmed).collect();
        let is_reached = |end: &&Lsn| ends.iter().filter(|other| other >= end).count() >= acks.needed;
        ends.iter().filter(is_reached).max().copied().unwrap_or_default()
    }

    /// Acknowledges commits under `setting`, or else under the server's own.
    fn acknowledge_by(&mut self, host: HostId, setting: Option<&SyncStandbys>) {
        let machine = &self.hosts[usize::from(host)];
        let acks = setting.unwrap_or(&machine.postgres.acks);
        if !machine.awake() || !machine.postgres.can_acknowledge() || machine.postgres.hangs() {
            return;
        }
        let Some((data, timeline)) =
            machine.postgres.data.as_ref().and_then(|data| Some((data, data.timeline()?)))
        else {
            return;
        };
        let (key, start) = ((timeline.epoch, timeline.by), timeline.start);
        let end = if acks.needed == 0 { data.end } else { self.confirmed_end(host, acks) };
        let raise = |known: &mut BTreeMap<_, Lsn>, end: Lsn| {
            if end > start {
                let known = known.entry(key).or_default();
                *known = end.max(*known);
            }
        };
        // A session whose wait was cancelled is warned that standbys may lack its commit. Such a commit
        // counts as acknowledged but not as synchronous, so a failover may lose it.
        let acknowledged =
            if machine.postgres.hasty && *acks != SyncStandbys::block_commits() { data.end } else { end };
        raise(&mut self.record.acknowledged, acknowledged);
        let is_synchronous = acks.needed > 0 || self.commits_alone(host, key.0);
        if is_synchronous && !self.record.is_assumption_broken() {
            raise(&mut self.record.promised, end);
        }
        if end > start {
            self.audit_replaced_leader(host, key, end);
        }
    }

    /// Whether a primary that waits for no standby is configured for synchronous mode, so that its clients may expect to lose
    /// nothing. A change to that mode is complete once the store neither holds nor can receive an asynchronous quorum with members.
    fn commits_alone(&self, host: HostId, epoch: Epoch) -> bool {
        let machine = &self.hosts[usize::from(host)];
        let in_file = self.setup.configs[usize::from(host)].acks > 0 && !machine.trusting;
        if !in_file || machine.node().is_some_and(|node| node.config().acks == 0) {
            return false;
        }
        let is_asynchronous =
            |record: &QuorumRecord| record.quorum.acks == 0 && !record.quorum.members.is_empty();
        let mut pending = self.pending_writes().flat_map(|(_, txn)| &txn.put);
        let stored = self.store.view.quorum_record.as_ref();
        stored.is_some_and(|record| record.epoch == epoch && !is_asynchronous(record))
            && !pending.any(|record| matches!(record, Record::Quorum(record) if is_asynchronous(record)))
    }

    /// Checks that a leader replaced before its lease expired acknowledges no commit that its successor
    /// lacks.
    fn audit_replaced_leader(&mut self, host: HostId, (epoch, by): (Epoch, HostId), end: Lsn) {
        if !self.record.is_outvoted(host, epoch) || self.record.loss_is_excused() {
            return;
        }
        let successor = self.store.view.lease.as_ref().and_then(|lease| self.setup.host(&lease.holder));
        let data = successor.and_then(|successor| self.hosts[usize::from(successor)].postgres.data.as_ref());
        if data.is_some_and(|data| !data.holds(epoch, by, end)) {
            self.record.wrong = Some((host, DataViolation::Forgotten));
        }
    }

    /// Checks that a leader activated by these records has all synchronous commits of earlier epochs. `before` is the quorum record
    /// that they have replaced.
    pub(crate) fn audit_activation(
        &mut self,
        before: Option<&QuorumRecord>,
        records: &[Record],
        output: &mut StepOutput,
    ) {
        let quorum_record = records.iter().find_map(|record| match record {
            Record::Quorum(quorum_record) => Some(quorum_record),
            _ => None,
        });
        let Some((quorum_record, host)) = quorum_record
            .and_then(|quorum_record| Some((quorum_record, self.setup.host(&quorum_record.leader)?)))
        else {
            return;
        };
        let broken = self.missing_sync_commits(quorum_record, host);
        let is_misled = self.record.forgotten.is_some() || self.record.is_assumption_broken();
        if !broken.is_empty() && !self.record.consented && !is_misled {
            self.record.wrong = Some((host, DataViolation::Forgotten));
        }
        self.record.promised.retain(|key, _| !broken.contains(key));
        // The quorum record of a forced claim activates no epoch.
        let is_reset = self.record.consented && quorum_record.epoch < self.store.view.epoch();
        if !is_reset && before.is_some_and(|before| before.epoch < quorum_record.epoch) {
            output.written.extend(self.promotion_label(host, is_misled).filter(|_| !self.setup.instant));
            self.record.consented = false;
        }
    }

    /// The label under which a sweep counts the activation of this host, if it is configured for synchronous mode.
    fn promotion_label(&self, host: HostId, is_misled: bool) -> Option<&'static str> {
        // A forced failover gives up the commits that storage has lost, also in asynchronous mode.
        let settles_loss = self.record.consented && self.record.forgetful;
        self.hosts[usize::from(host)].node().filter(|node| node.config().acks > 0 || settles_loss)?;
        Some(match (self.record.consented, is_misled) {
            (true, _) => FORCED_PROMOTION,
            (false, true) => EXCUSED_PROMOTION,
            (false, false) => CHECKED_PROMOTION,
        })
    }

    /// Ends all exemptions. The cluster must be healthy, with this leader.
    pub(crate) fn end_excuses(&mut self, leader: HostId) {
        if self.record.may_elect_any_member() {
            // A standby leader is never activated.
            self.excuse_commits_missing_on(leader);
        }
        // Of two timelines with one number, the leader's remains.
        let timelines = self.hosts[usize::from(leader)].postgres.data.iter().flat_map(|data| &data.timelines);
        for timeline in
            timelines.filter(|_| self.record.overruled.is_some() && self.setup.remote_site().is_none())
        {
            self.record.promotions.insert(timeline.epoch, *timeline);
        }
        self.record.overruled = None;
        (self.record.forgetful, self.record.consented, self.record.forgotten) = (false, false, None);
    }

    pub(crate) fn excuse_commits_missing_on(&mut self, host: HostId) {
        let Some(data) = &self.hosts[usize::from(host)].postgres.data else { return };
        self.record.promised.retain(|(epoch, by), end| {
            data.reaches(*epoch, *by).inspect(|reached| *end = (*end).min(*reached)).is_some()
        });
    }

    fn missing_sync_commits(&self, quorum_record: &QuorumRecord, host: HostId) -> Vec<(Epoch, HostId)> {
        let Some(data) = &self.hosts[usize::from(host)].postgres.data else { return Vec::new() };
        let before = self.record.promised.iter().filter(|((epoch, _), _)| *epoch < quorum_record.epoch);
        before.filter(|((epoch, by), end)| !data.holds(*epoch, *by, **end)).map(|(key, _)| *key).collect()
    }
}
