//! I8 after a rebuild of the store: an acknowledged commit that the chosen data directory lacks is discarded only after an
//! operator's consent for the member that has it.

use super::state::{Commit, Run};
use crate::invariants::Violation;
use crate::world::World;
use crate::world::event::{Event, HostId};
use primacy_core::instance::Op;
use primacy_core::{Command, Lsn};

impl Commit {
    fn is_on(&self, world: &World, host: HostId) -> bool {
        let data = world.hosts[usize::from(host)].postgres.data.as_ref();
        data.is_some_and(|data| !data.torn && data.holds(self.epoch, self.by, self.lsn))
    }
}

impl Run {
    /// Notes the commits that a rebuild has just left out.
    pub(super) fn note_rebuild(&mut self) {
        let world = &self.world;
        let source = world.store.view.rule.as_ref().and_then(|record| world.setup.host(&record.leader));
        let Some(source) = source.filter(|_| world.record.forgotten.is_none()) else { return };
        self.left_out.clear();
        for (host, machine) in (0..).zip(&world.hosts) {
            for (&(epoch, by), end) in &world.record.acknowledged {
                let start = world.record.promotions.get(&epoch).map_or(Lsn(0), |timeline| timeline.start);
                let reached = machine.postgres.data.as_ref().and_then(|data| data.reaches(epoch, by));
                let commit = reached.map(|reached| Commit { host, epoch, by, lsn: reached.min(*end) });
                self.left_out.extend(commit.filter(|it| it.lsn > start && !it.is_on(world, source)));
            }
        }
        if !self.left_out.is_empty() {
            *self.counts.told.entry("rebuild left out commits").or_default() += 1;
        }
    }

    pub(super) fn check_left_out(&mut self) {
        if self.left_out.is_empty() {
            return;
        }
        let (world, view) = (&self.world, &self.world.store.view);
        let active = view.rule.as_ref().and_then(|record| world.setup.host(&record.leader));
        let leader = view.reign.as_ref().and_then(|lease| world.setup.host(&lease.holder));
        // A member that was ahead may be elected after all. Another rollback erases the record of the rebuild.
        self.left_out.retain(|commit| {
            let is_restored = active.is_some_and(|active| commit.is_on(world, active));
            world.record.forgotten.is_none() && commit.is_on(world, commit.host) && !is_restored
        });
        let is_discarded_unasked = |commit: &&Commit| {
            let machine = &world.hosts[usize::from(commit.host)];
            let discards =
                machine.order.as_ref().is_some_and(|(_, it)| matches!(it.op, Op::Rewind(_) | Op::SetAside));
            let is_lost = leader.is_some_and(|leader| !commit.is_on(world, leader));
            discards && is_lost && machine.given_up != Some(machine.saved.copy)
        };
        if let Some(commit) = self.left_out.iter().find(is_discarded_unasked) {
            let name = world.setup.name(commit.host);
            let what = format!(
                "data preservation: {name} discards commits that a rebuild has left out, without consent"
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
