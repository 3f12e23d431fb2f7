//! The last phase of some synchronous runs, in which the storage of one member loses or damages flushed WAL.
//!
//! No commit is exempt from I4 here, and the cluster must become healthy without an operator (I10).

use super::inquiries::{LostWal, LostWalStep as Step};
use super::state::Run;
use crate::invariants::{Violation, progress};
use crate::rng::Rng;
use crate::world::event::{Event, Fault, HostId};
use primacy_core::Command;
use primacy_core::rebuild::KeptFor;

/// One second in microseconds.
const SECOND: u64 = 1_000_000;

/// The time for the cluster to become healthy after the last host has started, beside a multiple of `ttl`.
const RECOVERY_US: u64 = 90 * SECOND;

impl Run {
    /// Decides whether the run has this phase. The run of a default seed does not, because it permits no exemption for lost writes.
    pub(super) fn begin_lost_wal(&mut self) -> bool {
        let Some(inquiries) = self.inquiries.as_mut().filter(|_| self.routine.is_none()) else {
            return false;
        };
        let rng = Rng::new(inquiries.rng.next_u64());
        self.lost_wal = Some(LostWal { rng, steps: [(Step::Plan, 0)].into(), is_idle: false });
        true
    }

    /// Takes the next step, and returns the time until the one after it in microseconds.
    pub(super) fn advance_lost_wal(&mut self) -> Option<u64> {
        let (step, delay) = self.lost_wal.as_mut()?.steps.pop_front()?;
        match step {
            Step::Plan => self.plan_lost_wal()?,
            Step::Fault(fault) => self.step(&Event::Fault(fault)),
            Step::Idle(is_idle) => self.lost_wal.as_mut()?.is_idle = is_idle,
            Step::Recover(deadline) => {
                self.accept_loss_after_rebuild();
                let Err(problem) = progress::healthy(&self.world) else {
                    *self.counts.events.entry("lost WAL recovered").or_default() += 1;
                    return None;
                };
                if self.world.now >= deadline {
                    let what = format!("progress: {problem} after storage has lost WAL");
                    self.record_violation(Violation { id: "I10", what });
                    return None;
                }
                self.lost_wal.as_mut()?.steps.push_back((Step::Recover(deadline), delay));
            }
        }
        Some(delay)
    }

    /// After a rebuild of the store, a member keeps any timeline that it cannot identify, such as one that it has rewritten.
    fn accept_loss_after_rebuild(&mut self) {
        for host in 0..self.hosts() {
            let node = self.world.hosts[usize::from(host)].running();
            let kept = node.and_then(|node| node.status(self.world.local(host)).kept_wal);
            if kept.is_some_and(|wal| wal.cause == KeptFor::Recovery) {
                self.step(&Event::Operate(host, Command::Reinit { consent: true }));
            }
        }
    }

    /// The primary crashes, or all hosts lose power. They return together after a failure under load, because the newest commits are
    /// safe only from members that answer. After an idle time, they return in any order.
    fn plan_lost_wal(&mut self) -> Option<()> {
        let leader = progress::healthy(&self.world).ok().filter(|_| !self.world.record.loss_is_excused())?;
        let quorum =
            &self.world.store.view.quorum_record.as_ref().filter(|record| record.quorum.acks > 0)?.quorum;
        let standbys: Vec<_> = quorum.members.keys().filter_map(|name| self.world.setup.host(name)).collect();
        let mut hosts: Vec<HostId> = (0..self.hosts()).collect();
        let ttl = self.world.lease_record()?.ttl.0;
        let LostWal { rng, steps, .. } = self.lost_wal.as_mut()?;
        let is_power_failure = rng.permille(750);
        let is_idle = is_power_failure && rng.permille(500);
        let mut victim = leader;
        if is_power_failure && rng.permille(500) {
            victim = *standbys.get(rng.between(0, standbys.len() as u64 - 1) as usize)?;
        }
        let records_max = if rng.permille(500) { 3 } else { 200 };
        let records = rng.between(1, records_max) as u8;
        let fault = if rng.permille(333) {
            Fault::WalDamaged(victim, records)
        } else {
            Fault::WalLost(victim, records)
        };
        if is_idle {
            steps.push_back((Step::Idle(true), 2 * ttl));
        }
        if !is_power_failure {
            hosts.clear();
        }
        steps.extend(hosts.iter().map(|host| (Step::Fault(Fault::HostDies(*host)), 0)));
        steps.extend([(Step::Fault(fault), SECOND), (Step::Idle(false), 0)]);
        while !hosts.is_empty() {
            let host = hosts.remove(rng.between(0, hosts.len() as u64 - 1) as usize);
            let delay = rng.between(0, if is_idle { 5 * ttl } else { SECOND / 5 });
            steps.push_back((Step::Fault(Fault::HostStarts(host)), delay));
        }
        let last_start = self.world.now + steps.iter().map(|(_, delay)| delay).sum::<u64>();
        steps.push_back((Step::Recover(last_start + RECOVERY_US + 4 * ttl), SECOND));
        self.quiet = false;
        self.is_steady = false;
        Some(())
    }
}
