//! The state of a run, from its creation to its outcome.

use super::bias::Bias;
use super::inquiries::Standbys;
use super::inquiries::{Drain, Inquiries, LostWal, Stalled};
use super::losses::{Commit, LostWrites, Reverted};
use super::outcome::{Counts, Outcome};
use super::procedure::Simulated;
use super::restores::Restores;
use super::setup::setup;
use super::transitions::TransitionCounts;
use super::watch_lag::WatchLag;
use crate::archive::Archive;
use crate::conformance::Monitor;
use crate::invariants::protocol::Protocol;
use crate::invariants::{
    Violation, crash_failover, failover_settings, hung_primary, needless_failover, progress,
};
use crate::plan::{FaultKind, Plan, PlannedFault};
use crate::reconfiguration::Reconfiguration;
use crate::recording::Recording;
use crate::schedule::Schedule;
use crate::world::event::{Event, Fault, HostId};
use crate::world::layout::Layout;
use crate::world::{StepOutput, World};
use primacy_core::{Config, Input};
use std::sync::Arc;

/// A run in progress. A clone continues exactly like the original.
#[derive(Clone)]
pub struct Run {
    /// The simulated cluster.
    pub world: World,
    /// The queue of future events.
    pub schedule: Schedule,
    /// Inputs for externally driven agents that have not been delivered yet.
    pub inputs: Vec<(HostId, Input)>,
    /// The recording for a picture; `None` unless one was requested.
    pub recording: Option<Recording>,
    /// Configurations for externally driven agents that have not been delivered yet.
    pub(crate) configs: Vec<(HostId, Arc<Config>)>,
    /// The configuration changes; `None` in a run without any.
    pub(super) reconfiguration: Option<Reconfiguration>,
    /// `None` if the caller answers the nodes' inquiries.
    pub(super) inquiries: Option<Inquiries>,
    /// The backups; `None` in a run that restores none.
    pub(super) restores: Option<Restores>,
    /// `None` outside the procedure phase.
    pub(super) procedure: Option<Simulated>,
    /// `None` before the phase in which storage loses WAL.
    pub(super) lost_wal: Option<LostWal>,
    /// `None` in a run whose watches report each update.
    pub(super) watch_lag: Option<WatchLag>,
    /// The commits that the last rebuild of the store has left out, or that a leader's storage has lost, while their hosts have them.
    pub(super) left_out: Vec<Commit>,
    /// The commits whose loss an operator has accepted in a manual failover of a standby cluster.
    pub(super) accepted_losses: Vec<Commit>,
    pub(super) lost_writes: LostWrites,
    pub(super) reverted: Option<Reverted>,
    /// The time of the last restore of the store, in microseconds.
    pub(super) restored_at: u64,
    pub(super) plan: Plan,
    pub(super) archive: Archive,
    pub(super) retention: crate::retention::Retention,
    pub(super) policies: crate::policies::Policies,
    pub(super) counts: Counts,
    pub(super) violation: Option<Violation>,
    pub(super) fingerprint: u64,
    pub(super) trace: Option<String>,
    pub(super) phase: Phase,
    /// The time at which the current phase ends, in microseconds.
    pub(super) until: u64,
    /// The time of the next check of whether the cluster is healthy, in microseconds.
    pub(super) health_check_at: u64,
    /// Whether the cluster was healthy after settling, so that it must now stay quiet.
    pub(super) quiet: bool,
    pub(super) failover_history: needless_failover::History,
    pub(super) releases: crash_failover::Releases,
    pub(super) isolation: failover_settings::Isolation,
    pub(super) protocol: Protocol,
    pub(super) conformance: Monitor,
    pub(super) switchover_attempts: hung_primary::SwitchoverAttempts,
    /// An empty output buffer, reused across steps to avoid allocations.
    pub(super) output: StepOutput,
    /// These are added to `counts` at the end.
    pub(super) moves: TransitionCounts,
    /// Whether the last step that was checked in full left the world [steady](crate::invariants::steady).
    pub(super) is_steady: bool,
    /// The source of faults that follow rare events; `None` in a run that has only its plan's faults.
    pub(super) bias: Option<Bias>,
    /// `None` unless this is the run of a default seed.
    pub(super) routine: Option<Routine>,
}

#[derive(Clone)]
pub(super) struct Routine {
    /// The faults that are not scheduled yet. The next one is last.
    pub faults: Vec<PlannedFault>,
}

/// The phases of a run, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The plan's faults are injected.
    Faults,
    /// All faults are repaired, but the last leader's host is down. Another member must become primary.
    Succession,
    /// All faults are repaired, and the cluster must become healthy.
    Healing,
    /// The cluster is healthy and finishes its bookkeeping.
    Settling,
    /// No role may change and nothing may restart.
    Quiet,
    /// As before, but all hosts are slow.
    Slow,
    /// The whole cluster is cut off or paused for a limited time.
    Disturbance,
    /// The leader's host loses its address.
    Address,
    /// The store is restored, or a data directory is reverted.
    Rollback,
    /// The leader is cut off from the store, or its storage fails.
    Handover,
    /// A restore of the cluster or a rolling restart is interrupted.
    Procedure,
    /// The faults of the phases before are repaired.
    Repaired,
    /// Standbys stop streaming while their agents run.
    Stalled(Stalled),
    /// The storage of one member loses or damages WAL.
    LostWal,
    /// A switchover meets a long transaction through a pooler.
    Drain(Drain),
    /// The cluster recovers from the drain.
    Drained,
    /// A standby falls behind while clients read.
    Reads,
    /// A standby has become unfit.
    Unfit(Standbys),
    /// The primary is replaced beside that standby.
    UnfitElection(Standbys),
    /// The run has ended.
    Over,
}

impl Run {
    /// Creates a run at time 0. With `outside`, the caller drives the nodes instead of the world.
    pub fn new(seed: u64, plan: &Plan, outside: bool, with_trace: bool) -> Run {
        Run::in_world(World::new(setup(plan, outside)), seed, plan, with_trace)
    }

    pub(super) fn in_world(mut world: World, seed: u64, plan: &Plan, with_trace: bool) -> Run {
        for (machine, ppm) in world.hosts.iter_mut().zip(&plan.settings.clock_ppm) {
            machine.clock.ppm = *ppm;
            // Give each host a different uptime, longer than any timeout of the protocol.
            machine.clock.offset = 3_600_000_000 + ppm * 50_000;
        }
        let hosts = usize::from(plan.settings.hosts());
        let mut run = Run {
            world,
            schedule: Schedule::new(seed, plan.settings.clone(), hosts),
            inputs: Vec::new(),
            recording: None,
            configs: Vec::new(),
            reconfiguration: None,
            inquiries: Some(Inquiries::new(seed, plan)),
            procedure: None,
            restores: Restores::new(seed, plan),
            watch_lag: WatchLag::new(seed),
            left_out: Vec::new(),
            accepted_losses: Vec::new(),
            lost_writes: LostWrites::default(),
            lost_wal: None,
            reverted: None,
            restored_at: 0,
            plan: plan.clone(),
            archive: Archive::new(seed, hosts),
            retention: crate::retention::Retention::new(seed, hosts),
            policies: crate::policies::Policies::new(seed),
            counts: Counts::default(),
            violation: None,
            fingerprint: 0xcbf2_9ce4_8422_2325,
            trace: with_trace.then(String::new),
            phase: Phase::Faults,
            until: plan.length_ms * 1_000,
            health_check_at: 0,
            quiet: false,
            failover_history: needless_failover::History::default(),
            releases: crash_failover::Releases::default(),
            isolation: failover_settings::Isolation::default(),
            protocol: Protocol::default(),
            conformance: Monitor::new(plan),
            switchover_attempts: hung_primary::SwitchoverAttempts::default(),
            output: StepOutput::default(),
            moves: TransitionCounts::default(),
            is_steady: false,
            bias: None,
            routine: None,
        };
        let layout = run.world.setup.layout;
        if layout != Layout::FLAT {
            run.add_trace_line(None, format_args!("  ! {layout}"));
        }
        run.schedule_plan();
        run
    }

    /// The number of members, which excludes a second site.
    pub fn hosts(&self) -> HostId {
        self.plan.settings.hosts()
    }

    #[cfg(test)]
    pub(crate) fn steps(&self) -> u64 {
        self.counts.steps
    }

    fn schedule_plan(&mut self) {
        for host in 0..self.hosts() {
            let at = self.schedule.rng().between(0, 1_000_000);
            self.schedule.at(at, Event::Fault(Fault::AgentStarts(host)));
        }
        self.schedule_periodic();
        for PlannedFault { at_ms, for_ms, what: kind } in self.plan.faults.clone() {
            self.schedule_fault(at_ms * 1_000, for_ms * 1_000, kind);
        }
    }

    /// Schedules a fault and its repair. `start_us` must not be in the past; both times are in microseconds.
    pub(crate) fn schedule_fault(&mut self, start_us: u64, duration_us: u64, kind: FaultKind) {
        for fault in kind.start_faults_among(self.hosts()) {
            self.schedule.at(start_us, Event::Fault(fault));
        }
        for fault in kind.end_faults_among(self.hosts()) {
            self.schedule.at(start_us + duration_us, Event::Fault(fault));
        }
        if let Some((host, command)) = kind.command() {
            self.schedule.at(start_us, Event::Operate(host, command));
        }
        *self.counts.faults.entry(kind.label()).or_default() += 1;
    }

    /// Schedules the first of each periodic event: PostgreSQL probes, peer requests and client commits.
    fn schedule_periodic(&mut self) {
        for host in 0..self.hosts() {
            self.schedule.at(probe_offset(host), Event::Probe(host));
            self.schedule.at(u64::from(host) * 70_000, Event::Contact(host, false));
        }
        self.schedule.at(0, Event::Commit(HostId::MAX));
    }

    /// Records a violation, unless an earlier one is recorded already or an operator has broken an assumption of that invariant.
    pub(crate) fn record_violation(&mut self, violation: Violation) {
        if !crate::invariants::applies(&self.world, violation.id) {
            return;
        }
        let first = self.violation.get_or_insert(violation);
        if let Some(recording) = &mut self.recording {
            recording.violation.get_or_insert_with(|| (self.world.now, first.clone()));
        }
    }

    pub(super) fn record_archive_violation(&mut self, description: &str) {
        self.record_violation(Violation { id: "I19", what: format!("backup restores: {description}") });
    }

    pub(super) fn count_lost_commits(&mut self) {
        if let Ok(primary) = progress::healthy(&self.world) {
            self.counts.lost = lost_commits(&self.world, primary);
        }
    }

    /// Ends the run and returns its outcome.
    pub fn end(&mut self) -> Outcome {
        self.counts.virtual_us = self.world.now;
        if let Some(recording) = &mut self.recording {
            recording.end = self.world.now;
        }
        self.count_lost_commits();
        for machine in &self.world.hosts {
            if let Some(node) = machine.node() {
                *self.counts.roles.entry(node.role().label()).or_default() += 1;
            }
        }
        self.conformance.count(&mut self.counts.events);
        self.moves.drain_into(&mut self.counts.moves);
        Outcome {
            counts: std::mem::take(&mut self.counts),
            violation: self.violation.take(),
            world: self.world.clone(),
            fingerprint: self.fingerprint,
            trace: self.trace.take().unwrap_or_default(),
            recording: self.recording.take(),
        }
    }
}

/// The time within each second at which an agent probes its PostgreSQL, in microseconds.
pub(super) fn probe_offset(host: HostId) -> u64 {
    u64::from(host) * 300_000 % 1_000_000
}

/// The number of acknowledged commits that are missing from the primary's data directory.
fn lost_commits(world: &World, primary: HostId) -> u64 {
    let Some(data) = &world.hosts[usize::from(primary)].postgres.data else { return 0 };
    let lost = world.record.acknowledged.iter().map(|((epoch, by), end)| {
        let Some(at) = data.timelines.iter().position(|t| t.epoch == *epoch && t.by == *by) else {
            return u64::from(!data.holds(*epoch, *by, *end));
        };
        let kept = data.timelines.get(at + 1).map_or(data.end, |next| next.start);
        end.0.saturating_sub(kept.0)
    });
    lost.sum()
}
