//! I8 after a rebuild of the store, a demotion of the cluster or a leader's loss of WAL: an acknowledged commit that the leader lacks is discarded only after
//! an operator's consent: for the member that has it, or in a manual failover away from a standby leader that has it.

use super::losses::Commit;
use super::state::Run;
use crate::invariants::{Violation, succession};
use crate::world::World;
use crate::world::event::{Event, HostId};
use primacy_core::instance::Op;
use primacy_core::{Command, Lsn};

/// The last acknowledged commit that `host` has of each timeline, if `other` lacks it.
fn commits_missing_on(world: &World, host: HostId, other: HostId) -> impl Iterator<Item = Commit> {
    world.record.acknowledged.iter().filter_map(move |(&(epoch, by), end)| {
        let start = world.record.promotions.get(&epoch).map_or(Lsn(0), |timeline| timeline.start);
        let reached = world.hosts[usize::from(host)].postgres.data.as_ref()?.reaches(epoch, by)?;
        let commit = Commit { host, epoch, by, lsn: reached.min(*end) };
        (commit.lsn > start && commit.is_on(world, host) && !commit.is_on(world, other)).then_some(commit)
    })
}

impl Run {
    /// Notes the commits that a rebuild has just left out.
    pub(super) fn note_rebuild(&mut self) {
        let world = &self.world;
        let source =
            world.store.view.quorum_record.as_ref().and_then(|record| world.setup.host(&record.leader));
        let Some(source) = source.filter(|_| world.record.forgotten.is_none()) else { return };
        self.left_out.clear();
        for host in 0..world.hosts.len() as HostId {
            self.left_out.extend(commits_missing_on(world, host, source));
        }
        if !self.left_out.is_empty() {
            *self.counts.events.entry("rebuild left out commits").or_default() += 1;
        }
    }

    /// Notes the other members' copies of the `lost` commits that `leader` has written itself, and has left out of its next timeline.
    pub(super) fn note_lost_by_leader(&mut self, leader: HostId, lost: &[Commit]) {
        let world = &self.world;
        let Some(data) = &world.hosts[usize::from(leader)].postgres.data else { return };
        for commit in lost.iter().filter(|commit| commit.by == leader && !commit.is_on(world, leader)) {
            let is_continued = data
                .timelines
                .windows(2)
                .any(|pair| pair[0].epoch == commit.epoch && pair[0].by == leader && pair[1].by == leader);
            if is_continued {
                let copies = (0..world.hosts.len() as HostId).map(|host| Commit { host, ..*commit });
                self.left_out.extend(copies.filter(|copy| copy.is_on(world, copy.host)));
            }
        }
    }

    /// Notes the commits of the standby leader that an operator gives up by a manual failover to `host`.
    pub(super) fn note_manual_failover(&mut self, host: HostId) {
        let world = &self.world;
        if let Some(leader) = succession::last_leader(world).filter(|_| world.is_standby_cluster()) {
            self.accepted_losses.extend(commits_missing_on(world, leader, host));
        }
    }

    fn is_loss_accepted(&self, commit: &Commit) -> bool {
        self.accepted_losses
            .iter()
            .any(|it| it.epoch == commit.epoch && it.by == commit.by && it.lsn >= commit.lsn)
    }

    fn check_demoted(&mut self) {
        let world = &self.world;
        let leader = world.store.view.lease.as_ref().and_then(|lease| world.setup.host(&lease.holder));
        let Some(leader) = leader.filter(|_| world.is_standby_cluster()) else { return };
        let discards_unasked = |host: &HostId| {
            let machine = &world.hosts[usize::from(*host)];
            machine.order.as_ref().is_some_and(|(_, it)| it.op == Op::Quarantine)
                && machine.given_up != Some(machine.saved.copy)
                && commits_missing_on(world, *host, leader).any(|commit| !self.is_loss_accepted(&commit))
        };
        if let Some(host) = (0..self.hosts()).find(discards_unasked) {
            let name = world.setup.name(host);
            let what = format!(
                "data preservation: {name} discards commits that its standby leader lacks, without consent"
            );
            self.record_violation(Violation { id: "I8", what });
        }
    }

    pub(super) fn check_left_out(&mut self) {
        self.check_demoted();
        if self.left_out.is_empty() {
            return;
        }
        let (world, view) = (&self.world, &self.world.store.view);
        let active = view.quorum_record.as_ref().and_then(|record| world.setup.host(&record.leader));
        let leader = view.lease.as_ref().and_then(|lease| world.setup.host(&lease.holder));
        // A member that was ahead may be elected after all. Another rollback erases the record of the rebuild.
        self.left_out.retain(|commit| {
            let is_restored = active.is_some_and(|active| commit.is_on(world, active));
            world.record.forgotten.is_none() && commit.is_on(world, commit.host) && !is_restored
        });
        let discards = |host: HostId| {
            let order = world.hosts[usize::from(host)].order.as_ref();
            order.is_some_and(|(_, it)| matches!(it.op, Op::Rewind(_) | Op::Quarantine))
        };
        // A member may discard its copy of a commit that the leader has. The leader must then keep it, also after it is replaced.
        for commit in &mut self.left_out {
            let keeper = leader.filter(|leader| discards(commit.host) && commit.is_on(world, *leader));
            commit.host = keeper.unwrap_or(commit.host);
        }
        let is_discarded_unasked = |commit: &&Commit| {
            let machine = &world.hosts[usize::from(commit.host)];
            let is_lost = leader.is_some_and(|leader| !commit.is_on(world, leader));
            discards(commit.host) && is_lost && machine.given_up != Some(machine.saved.copy)
        };
        if let Some(commit) = self.left_out.iter().find(is_discarded_unasked) {
            let name = world.setup.name(commit.host);
            let what = format!(
                "data preservation: {name} discards commits that a rebuild or a loss of WAL has left out, without consent"
            );
            self.record_violation(Violation { id: "I8", what });
        }
    }

    /// The operator gives up the WAL for which members are waiting.
    pub(super) fn accept_loss_of_kept_wal(&mut self) {
        for host in 0..self.hosts() {
            let node = self.world.hosts[usize::from(host)].running();
            if node.is_some_and(|node| node.status(self.world.local(host)).kept_wal.is_some()) {
                self.step(&Event::Operate(host, Command::Reinit { consent: true }));
            }
        }
    }
}
