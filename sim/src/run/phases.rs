//! Moves a run through its phases, and checks the liveness condition that ends each.

use super::outcome::Outcome;
use super::reads_phase::READ_INTERVAL_US;
use super::state::{Phase, Run};
use super::unfit_phase::PUBLICATION_US;
use crate::invariants::{Violation, progress, succession};
use crate::plan::Plan;
use crate::reconfiguration::{self, CONVERGENCE_US};
use crate::recording::Recording;
use crate::world::event::{Event, Fault, HostId};
use crate::world::host::Host;
use crate::world::postgres::Process;
use primacy_core::event::NeedsOperator;
use primacy_core::{Input, Node, Role};
use std::any::Any;
use std::panic::{self, AssertUnwindSafe};

/// The time a repaired cluster has to become healthy, in microseconds.
const HEAL_US: u64 = 60_000_000;

/// The time the other members have to replace a lost leader, in microseconds. It is long because a member
/// whose promotion failed several times backs off for 30 s.
const SUCCESSION_US: u64 = 120_000_000;

/// The time for newly attached standbys to be listed in the quorum record, in microseconds.
const SETTLE_US: u64 = 3_000_000;

/// The time for which a settled cluster must then stay quiet, in microseconds.
const QUIET_US: u64 = 20_000_000;

/// The interval between checks of whether the cluster is healthy yet, in microseconds.
const HEALTH_CHECK_US: u64 = 100_000;

/// Runs a plan to its end, or to the first violation.
pub fn run(seed: u64, plan: &Plan, with_trace: bool) -> Outcome {
    finish(Run::new(seed, plan, false, with_trace))
}

/// Continues a run to its end, or to the first violation. A panic, such as a failed assertion in a node,
/// counts as a violation.
///
/// If the plan takes the last leader down, the run is also finished a second time with that host kept alive.
/// Otherwise a leader that is stuck would go unnoticed.
pub fn finish(mut run: Run) -> Outcome {
    let mut with_leader = None;
    let result = panic::catch_unwind(AssertUnwindSafe(|| {
        while run.due().is_some() {
            if run.plan.loses_leader
                && run.in_fault_phase()
                && run.schedule.next_at().is_none_or(|at| at > run.until)
            {
                with_leader.insert(run.clone()).plan.loses_leader = false;
            }
            run.next();
        }
    }));
    if let Err(panic) = result {
        run.record_violation(Violation { id: "assertion", what: panic_message(panic.as_ref()) });
    }
    let with_leader = with_leader.filter(|_| run.violation.is_none()).map(finish);
    with_leader.filter(|outcome| outcome.violation.is_some()).unwrap_or_else(|| run.end())
}

/// The message of a caught panic.
pub(crate) fn panic_message(panic: &dyn Any) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("panic without a message").to_owned()
}

impl Run {
    /// The time of the next step in microseconds, or `None` if the run is over.
    pub fn due(&self) -> Option<u64> {
        let continues = |recording: &Recording| recording.continues_at(self.world.now);
        if self.phase == Phase::Over
            || (self.violation.is_some() && !self.recording.as_ref().is_some_and(continues))
        {
            return None;
        }
        Some(self.schedule.next_at().map_or(self.until, |at| at.min(self.until)))
    }

    /// Whether the run is still in the phase in which faults are injected.
    pub(crate) fn in_fault_phase(&self) -> bool {
        self.phase == Phase::Faults
    }

    /// Takes all steps that are due before `moment`, in microseconds.
    pub(crate) fn advance_to(&mut self, moment: u64) {
        while self.due().is_some_and(|due| due < moment) {
            self.next();
        }
    }

    /// Applies the next event, or enters the next phase.
    pub fn next(&mut self) {
        if self.phase == Phase::Faults {
            self.apply_restore();
        }
        if self.apply_config_change() {
            return;
        }
        if self.phase == Phase::Healing && self.world.now >= self.health_check_at {
            self.health_check_at = self.world.now + HEALTH_CHECK_US;
            if self.world.store_rollback_detected() {
                self.step(&Event::Fault(Fault::StoreRebuilt));
            }
            self.accept_loss_of_kept_wal();
            // Watch events sent before the repair may still be in flight.
            let arrived = self.schedule.last_watch_delivery() <= self.world.now;
            if arrived && progress::healthy(&self.world).is_ok() {
                return self.enter(Phase::Settling, SETTLE_US);
            }
        }
        if self.phase == Phase::Succession && self.world.now >= self.health_check_at {
            self.health_check_at = self.world.now + HEALTH_CHECK_US;
            if succession::has_primary(&self.world) || self.world.store_rollback_detected() {
                self.require_restore();
                return self.heal();
            }
            // The promotion needs no operator. Its activation can, if I8 keeps the remaining standbys from following.
            if succession::awaits_standby(&self.world) {
                self.accept_loss_of_kept_wal();
            }
        }
        match self.schedule.next_at() {
            Some(at) if at <= self.until => self.apply_next_event(),
            Some(_) | None => self.next_phase(),
        }
    }

    fn enter(&mut self, phase: Phase, length_us: u64) {
        self.phase = phase;
        self.until = self.world.now + length_us;
    }

    fn next_phase(&mut self) {
        self.world.now = self.world.now.max(self.until);
        match self.phase {
            Phase::Faults => match succession::last_leader(&self.world).filter(|_| self.plan.loses_leader) {
                // A leader that runs unfenced in maintenance mode is replaced only on an operator's request.
                Some(down) if !self.world.has_non_expiring_lease() => {
                    self.step(&Event::Fault(Fault::HostDies(down)));
                    self.repair(Some(down));
                    self.enter(Phase::Succession, SUCCESSION_US + self.time_for_long_ttl());
                }
                Some(_) | None => self.heal(),
            },
            Phase::Succession => {
                self.require_successor();
                self.heal();
            }
            Phase::Healing => {
                self.require_health();
                self.enter(Phase::Settling, SETTLE_US);
            }
            Phase::Settling => {
                self.count_lost_commits();
                self.quiet = progress::healthy(&self.world).is_ok();
                // A healthy cluster must also stay quiet through one more configuration change.
                let now = self.world.now;
                let last_edit = self.reconfiguration.as_mut().map(|changes| changes.roll_out(now));
                self.enter(Phase::Quiet, last_edit.map_or(QUIET_US, |at| at - now + CONVERGENCE_US));
            }
            Phase::Quiet => {
                if self.quiet && self.reconfiguration.is_some() {
                    let any_resumed = self.counts.events.contains_key("resumed");
                    self.record_reconfiguration(reconfiguration::check_settled(&self.world, any_resumed));
                }
                self.require_restore();
                match self.begin_slow_phase() {
                    Some(length_us) => self.enter(Phase::Slow, length_us),
                    None => self.phase = Phase::Over,
                }
            }
            Phase::Slow => {
                let length_us = self.begin_disturbance().unwrap_or(0);
                self.enter(Phase::Disturbance, length_us);
            }
            Phase::Disturbance => {
                self.end_disturbance();
                match self.begin_address_phase() {
                    Some(length_us) => self.enter(Phase::Address, length_us),
                    None => self.phase = Phase::Over,
                }
            }
            Phase::Address => {
                self.end_address_phase();
                self.plan_rollback();
                self.enter(Phase::Rollback, 0);
            }
            Phase::Rollback => match self.advance_rollback() {
                Some(length_us) => self.enter(Phase::Rollback, length_us),
                None => self.enter(Phase::Handover, SETTLE_US),
            },
            Phase::Handover => match self.advance_handover() {
                Some(length_us) => self.enter(Phase::Handover, length_us),
                None if self.plan_procedure() => self.enter(Phase::Procedure, SETTLE_US),
                None if self.repair_for_last_phases() => self.enter(Phase::Repaired, 10 * SETTLE_US),
                None => self.enter_drain_phase(),
            },
            Phase::Repaired => match self.stall_standbys() {
                Some((stalled, length_us)) => self.enter(Phase::Stalled(stalled), length_us),
                None => self.phase = Phase::Over,
            },
            Phase::Stalled(stalled) => {
                self.resume_standbys(stalled);
                if self.begin_lost_wal() {
                    self.enter(Phase::LostWal, 3 * SETTLE_US);
                } else {
                    self.phase = Phase::Over;
                }
            }
            Phase::LostWal => match self.advance_lost_wal() {
                Some(length_us) => self.enter(Phase::LostWal, length_us),
                None => self.enter_drain_phase(),
            },
            Phase::Drain(drain) => match self.watch_drain(drain) {
                Some(drain) => self.enter(Phase::Drain(drain), HEALTH_CHECK_US),
                None => {
                    self.world.hosts[usize::from(drain.leader)].has_long_transaction = false;
                    self.repair(None);
                    self.enter(Phase::Drained, 5 * SETTLE_US);
                }
            },
            Phase::Drained => self.enter_reading_phase(),
            Phase::Reads => match self.read_from_standby() {
                true => self.enter(Phase::Reads, READ_INTERVAL_US),
                false => self.phase = Phase::Over,
            },
            Phase::Unfit(standbys) => match self.replace_primary(standbys) {
                Some(length_us) => self.enter(Phase::UnfitElection(standbys), length_us),
                None => self.phase = Phase::Over,
            },
            Phase::UnfitElection(standbys) => {
                self.require_fit_primary(standbys);
                self.phase = Phase::Over;
            }
            Phase::Procedure => match self.advance_procedure() {
                Some(length_us) => self.enter(Phase::Procedure, length_us),
                None => self.phase = Phase::Over,
            },
            Phase::Over => {}
        }
    }

    fn enter_drain_phase(&mut self) {
        match self.begin_drain() {
            Some(drain) => self.enter(Phase::Drain(drain), HEALTH_CHECK_US),
            None => self.phase = Phase::Over,
        }
    }

    /// Lets clients read beside a stale standby or an unfit one.
    fn enter_reading_phase(&mut self) {
        let is_stale = self.inquiries.as_mut().is_some_and(|inquiries| inquiries.rng.permille(400));
        if is_stale && self.begin_reads() {
            return self.enter(Phase::Reads, READ_INTERVAL_US);
        }
        match self.make_unfit() {
            Some(standbys) => self.enter(Phase::Unfit(standbys), PUBLICATION_US),
            None => self.phase = Phase::Over,
        }
    }

    /// Repairs the faults of the earlier phases, and returns whether the run has those for synchronous replication.
    fn repair_for_last_phases(&mut self) -> bool {
        let Some(inquiries) = &self.inquiries else { return false };
        // A host that the loss of its address has cut off stays unreachable.
        let lacks_address = inquiries.address_loss.as_ref().is_some_and(|loss| loss.noticed.is_some());
        let is_synchronous =
            self.world.hosts.iter().filter_map(Host::node).any(|node| node.config().acks > 0);
        if lacks_address || !is_synchronous || self.world.setup.remote_site().is_some() {
            return false;
        }
        self.repair(None);
        if let Some(loss) = self.inquiries.as_mut().and_then(|inquiries| inquiries.address_loss.as_mut()) {
            loss.until = 0;
        }
        (0..self.hosts()).for_each(|host| self.send_message(host, Input::StorageFails(false)));
        true
    }

    /// The limits of the phases suit a `ttl` of up to 10 s. A recovery may wait for a longer lease several times.
    fn time_for_long_ttl(&self) -> u64 {
        4 * self.plan.settings.ttl_ms.saturating_sub(10_000) * 1_000
    }

    fn heal(&mut self) {
        self.repair(None);
        self.enter(Phase::Healing, HEAL_US + self.time_for_long_ttl());
    }

    /// Repairs all faults, except on the host `down`.
    pub(super) fn repair(&mut self, down: Option<HostId>) {
        // Finish the configuration changes only on the first call. A run with a succession phase calls this
        // function twice.
        if let Some(changes) = self.reconfiguration.as_mut().filter(|_| !self.schedule.calm) {
            changes.finish(self.world.now);
            if self.plan.settings.strict {
                changes.limit_standbys(self.world.now, self.world.setup.fewest_permitted_standbys());
            }
        }
        self.schedule.calm = true;
        // Drop the store's backup, so that a pending restore does nothing.
        self.world.backup = None;
        let mut faults = vec![Fault::StoreUp, Fault::Resumed];
        for host in (0..self.hosts()).filter(|host| Some(*host) != down) {
            faults.extend([Fault::HostWakes(host), Fault::HostStarts(host)]);
            faults.extend([Fault::StorageGoesOn(host), Fault::PostgresGoesOn(host)]);
            faults.extend([Fault::ReplayResumed(host), Fault::WalFlows(host), Fault::StorageQuick(host)]);
            faults.extend([Fault::StorageFreed(host), Fault::PostgresMended(host), Fault::SqlReturns(host)]);
            faults.extend([Fault::AgentThaws(host), Fault::AgentStarts(host), Fault::ControlPutBack(host)]);
        }
        faults.extend(self.world.setup.remote_site().map(Fault::HostStarts));
        faults.extend(self.world.cuts.clone().into_iter().map(|(from, to)| Fault::Heal(from, to)));
        for fault in faults {
            self.step(&Event::Fault(fault));
        }
    }

    fn require_successor(&mut self) {
        // No successor is required under the non-expiring lease of maintenance mode. Check that again here,
        // because the store may have applied the leader's write of that lease after the leader died.
        let pauses = self.world.has_non_expiring_lease();
        let is_required = !pauses && !succession::lacks_strict_standbys(&self.world);
        if let Some(successor) = succession::eligible_successor(&self.world).filter(|_| is_required) {
            let successor = self.world.setup.name(successor);
            let description = format!(
                "progress: the last leader is down and {successor} is eligible, but no member was promoted"
            );
            self.record_violation(Violation { id: "I10", what: description });
        }
    }

    fn require_health(&mut self) {
        if let Err(description) = progress::healthy(&self.world)
            && !self.needs_operator()
        {
            let seconds = (HEAL_US + self.time_for_long_ttl()) / 1_000_000;
            let description = format!("progress: {description} {seconds} s after all faults were repaired");
            self.record_violation(Violation { id: "I10", what: description });
        }
    }

    fn require_restore(&mut self) {
        let world = &self.world;
        let leads = |host: &HostId| {
            let machine = &world.hosts[usize::from(*host)];
            machine.postgres.process == Process::Primary
                && machine.running().is_some_and(|node| node.is_primary(world.local(*host)))
        };
        let Some(primary) =
            succession::last_leader(world).filter(leads).filter(|_| world.setup.remote_site().is_none())
        else {
            return;
        };
        match self.archive.restore(&self.world, primary) {
            Ok(segments) => *self.counts.events.entry("segment restored").or_default() += segments,
            Err(description) => self.record_archive_violation(&description),
        }
    }

    /// Whether the cluster has a legitimate reason to stay without a primary. There are three: a manual promotion left no primary to
    /// re-clone from, storage lost writes so that every candidate lags by more than the limit, or an operator discarded the data of a
    /// standby leader before another member was electable. Such runs are counted, so that a sweep notices if this becomes common.
    fn needs_operator(&mut self) -> bool {
        let why = |machine: &Host| machine.node().and_then(Node::needs_operator);
        let leads = |(host, machine): (HostId, &Host)| {
            machine.running().is_some_and(|node| node.is_primary(self.world.local(host)))
        };
        let manual_promotion =
            self.world.hosts.iter().any(|machine| why(machine) == Some(NeedsOperator::PromotedByHand))
                || self.world.is_beyond_rebuilding();
        let is_candidate =
            |machine: &Host| machine.node().is_some_and(|node| matches!(node.role(), Role::Candidate(_)));
        let no_candidate =
            || succession::is_deposed(&self.world) && succession::eligible_successor(&self.world).is_none();
        let short =
            self.world.record.forgetful && (self.world.hosts.iter().any(is_candidate) || no_candidate());
        let flagged = (manual_promotion || short || self.world.has_discarded_standby_leader())
            && !(0..).zip(&self.world.hosts).any(leads);
        if flagged {
            *self.counts.roles.entry("(needs an operator)").or_default() += 1;
        }
        flagged
    }
}
