//! The phase of a run in which a member is unfit, and the primary changes.
//!
//! I61: an unfit standby is not offered for reads, and does not remain the primary while a fit standby could lead.

use super::inquiries::Standbys;
use super::state::Run;
use crate::invariants::{Violation, progress};
use crate::plan::name;
use crate::world::event::{Event, Fault, HostId};
use primacy_core::policy::routing::Offer;
use primacy_core::{Command, Finding, Fitness, Input};

/// The time for a member to publish its fitness, and for the leader to choose other synchronous standbys, in microseconds.
pub(super) const PUBLICATION_US: u64 = 3_000_000;

/// The time for an election and a handover beyond the lease, in microseconds.
const ELECTION_US: u64 = 15_000_000;

impl Run {
    /// Makes one standby of a healthy cluster unfit, if another one could lead.
    pub(super) fn make_unfit(&mut self) -> Option<Standbys> {
        let leader = progress::healthy(&self.world).ok()?;
        let quorum = &self.world.store.view.quorum_record.as_ref()?.quorum;
        let is_listed = |host: &HostId| quorum.members.contains_key(self.world.setup.name(*host));
        let mut listed: Vec<HostId> =
            (0..self.hosts()).filter(|host| *host != leader).filter(is_listed).collect();
        let rng = &mut self.inquiries.as_mut()?.rng;
        if listed.len() < 2 {
            return None;
        }
        let unfit = listed.remove(rng.between(0, listed.len() as u64 - 1) as usize);
        let causes = [Fitness::OtherCollations, Fitness::CorruptPages, Fitness::MissingSoftware];
        let cause = causes[rng.between(0, 2) as usize];
        self.send_message(unfit, Input::Found(Finding::Fitness(cause)));
        *self.counts.faults.entry("unfit standby").or_default() += 1;
        Some(Standbys { unfit, fit: listed[0] })
    }

    /// Checks the reads, and replaces the primary. Returns the time until the result is checked, in microseconds.
    pub(super) fn replace_primary(&mut self, members: Standbys) -> Option<u64> {
        let leader = progress::healthy(&self.world).ok()?;
        let node = self.world.hosts[usize::from(members.unfit)].running()?;
        if let Offer::Standby { noloadbalance: false, .. } = node.offer(self.world.local(members.unfit)) {
            self.report_unfit(members.unfit, "is offered for reads");
            return None;
        }
        let record = self.world.store.view.lease.as_ref()?;
        let length_us = record.ttl.0 + ELECTION_US;
        match self.inquiries.as_mut()?.rng.between(0, 3) {
            0 => self.step(&Event::Operate(leader, Command::switchover(None))),
            1 => self.step(&Event::Operate(leader, Command::Shutdown)),
            2 => self.step(&Event::Fault(Fault::HostDies(leader))),
            _ => {
                // Only the unfit standby gets the last commits, so it must win the election.
                self.step(&Event::Fault(Fault::ReplayPaused(members.fit)));
                let at = self.world.now + 500_000;
                self.schedule.at(at, Event::Fault(Fault::HostDies(leader)));
                self.schedule.at(at + 1, Event::Fault(Fault::ReplayResumed(members.fit)));
            }
        }
        Some(length_us)
    }

    pub(super) fn require_fit_primary(&mut self, members: Standbys) {
        let Some(record) = &self.world.store.view.quorum_record else { return };
        let leads = record.leader == *self.world.setup.name(members.unfit);
        if leads && record.quorum.members.contains_key(self.world.setup.name(members.fit)) {
            self.report_unfit(members.unfit, &format!("leads although {} could", name(members.fit)));
        }
    }

    fn report_unfit(&mut self, host: HostId, problem: &str) {
        self.record_violation(Violation {
            id: "I61",
            what: format!("unfit member: {} {problem}", name(host)),
        });
    }
}
