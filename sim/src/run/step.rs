//! Applies one event to a run and checks the invariants afterwards.

use super::labels::{event_code, event_label, reply_text};
use super::state::{Phase, Run, probe_offset};
use crate::invariants::protocol::Grant;
use crate::invariants::steady::{self, Scope};
use crate::invariants::{Violation, failover_settings, first_violation, quiescence, site_change};
use crate::plan::name;
use crate::recording;
use crate::world::event::{Event, Fault, HostId, Site};
use crate::world::{StepOutput, World};
use std::fmt::Write as _;

/// The interval of a host's periodic work, in microseconds.
const PERIOD_US: u64 = 200_000;

impl Run {
    pub(super) fn apply_next_event(&mut self) {
        let Some((at, event)) = self.schedule.pop() else { return };
        self.world.now = self.world.now.max(at);
        if let Event::Probe(host) | Event::Perform(host, _) = event {
            self.report_reverted(host);
        }
        match event {
            Event::Commit(_) => self.commit(),
            Event::Contact(host, true) => self.deliver_answers(host),
            Event::Contact(host, false) => self.tend_host(host),
            Event::Probe(host) => {
                // Only the periodic probe, once a second, schedules the next one. Probes triggered in between
                // do not.
                if at % 1_000_000 == probe_offset(host) {
                    self.schedule.at(at + 1_000_000, Event::Probe(host));
                }
                let fails = self.schedule.fails();
                self.step(&if fails { Event::ProbeFails(host) } else { Event::Probe(host) });
            }
            event if self.withhold_update(&event) => {}
            event => self.step(&event),
        }
    }

    /// The periodic work for one host.
    fn tend_host(&mut self, host: HostId) {
        self.schedule.at(self.world.now + PERIOD_US, Event::Contact(host, false));
        self.aim_faults(self.world.now + PERIOD_US);
        self.check_routine();
        self.end_excuses();
        self.tend_watch(host);
        self.tend_asker(host);
    }

    /// The client commits on every host that accepts writes.
    fn commit(&mut self) {
        let gap = 1_000_000 / self.plan.settings.commits_per_s.max(1);
        let at = self.world.now + gap;
        self.schedule.at(at, Event::Commit(HostId::MAX));
        if self.lost_wal.as_ref().is_some_and(|phase| phase.is_idle) {
            return;
        }
        for host in 0..self.hosts() {
            if self.world.hosts[usize::from(host)].postgres.can_acknowledge() {
                self.step(&Event::Commit(host));
            }
        }
        if let Some(remote) = self.world.setup.remote_site() {
            self.step(&Event::Commit(remote));
        }
    }

    /// Applies one event and processes its output.
    pub(super) fn step(&mut self, event: &Event) {
        let scope = if self.is_steady { Scope::of(&self.world, event) } else { Scope::World };
        let only_adds_wal = matches!(event, Event::Commit(_) | Event::Replicate(_));
        if scope == Scope::World && !only_adds_wal {
            self.conformance.extend_wal(&self.world);
        }
        let happened = match *event {
            Event::Fault(Fault::WritesLost(host)) => self.lose_writes(host, |world| world.writes_lost(host)),
            _ => self.world.apply(event, &mut self.output),
        };
        if !happened {
            // An operator stops the old primary even if no agent then takes the request.
            if let Event::Operate(..) = event {
                self.check_conformance(&[], true);
            }
            return self.output.clear();
        }
        self.counts.steps += 1;
        self.counts.commits += u64::from(matches!(event, Event::Commit(_)));
        self.add_to_fingerprint(self.world.now);
        self.add_to_fingerprint(event_code(event));
        let scope = scope.confirm(&self.world, &self.output);
        if scope == Scope::Heartbeat {
            self.check_conformance(&[], false);
        }
        if let Scope::Wal(..) | Scope::Heartbeat = scope {
            return self.process_without_input();
        }
        match event {
            Event::Fault(Fault::StoreRebuilt) => self.note_rebuild(),
            Event::Fault(Fault::StartedByHand(host)) => {
                self.conformance.note_manual_start(&self.world);
                self.note_rewritten_wal(*host);
            }
            Event::Fault(Fault::StoreRestored) => self.restored_at = self.world.now,
            _ => {}
        }
        if let Event::GuardFires(host) = *event
            && self.world.hosts[usize::from(host)].postgres.is_suspended()
        {
            let line = format_args!("  ! the guard of {} suspends PostgreSQL", name(host));
            self.add_trace_line(recording::marker_site(event), line);
        } else if let Event::Fault(_)
        | Event::GuardFires(_)
        | Event::Operate(..)
        | Event::Fail(..)
        | Event::ProbeFails(_)
        | Event::Unheard(..) = event
        {
            self.add_trace_line(recording::marker_site(event), format_args!("  ! {event}"));
        }
        self.process_output(scope);
    }

    /// Lets an externally driven agent change the world at time `now`, in microseconds.
    pub fn apply_external(&mut self, now: u64, action: impl FnOnce(&mut World, &mut StepOutput)) {
        self.world.now = self.world.now.max(now);
        self.conformance.extend_wal(&self.world);
        action(&mut self.world, &mut self.output);
        self.counts.steps += 1;
        self.add_to_fingerprint(self.world.now);
        self.process_output(Scope::World);
    }

    /// Finishes a step that only added WAL or a heartbeat in a [steady] state. No node has handled an input.
    fn process_without_input(&mut self) {
        self.failover_history.record_health(&self.world);
        self.check_isolation();
        for event in self.output.possible.drain(..) {
            self.schedule.draw(&self.world, event);
        }
        self.advance_observers(false);
    }

    /// Counts and traces a step's output, schedules the events it enabled, and checks the invariants.
    fn process_output(&mut self, scope: Scope) {
        self.serve_inquiries();
        self.check_exits();
        if !(self.output.events.is_empty()
            && self.output.written.is_empty()
            && self.output.replies.is_empty())
        {
            let output = std::mem::take(&mut self.output);
            self.record_events(&output);
            self.check_handovers(&output);
            self.add_biased_faults(&output);
            self.output = output;
        }
        self.failover_history.record_health(&self.world);
        self.check_isolation();
        self.switchover_attempts.excuse(&mut self.world);
        self.output.moves.iter().for_each(|transition| self.moves.add(*transition));
        if self.schedule.calm {
            // An agent whose shutdown finished after the fault phase has no planned start, so schedule one.
            for host in &self.output.exits {
                self.schedule.at(self.world.now + 100_000, Event::Fault(Fault::AgentStarts(*host)));
            }
        }
        for event in self.output.possible.drain(..) {
            self.schedule.draw(&self.world, event);
        }
        self.inputs.append(&mut self.output.inputs);
        let roles_may_differ = scope == Scope::World || !self.output.moves.is_empty();
        self.check_site_rule();
        let legality = self.protocol.advance(&self.world, &self.output.events, scope == Scope::World);
        let grants = std::mem::take(&mut self.protocol.new_grants);
        self.check_conformance(&grants, scope == Scope::World);
        self.output.clear();
        let violation = if let Scope::Agent(host, _) = scope {
            steady::agent_violation(&self.world, host)
        } else {
            // A recording samples every step.
            self.is_steady = self.recording.is_none() && steady::is_steady(&self.world);
            first_violation(&self.world)
        };
        if let Some(recording) = &mut self.recording {
            recording.sample(&self.world, &self.schedule, violation.is_some());
        }
        if let Some(violation) = violation {
            self.record_violation(violation);
        }
        if let Err(description) = legality {
            self.record_violation(Violation { id: "I46", what: format!("protocol: {description}") });
        }
        if scope == Scope::World
            && let Some(description) = site_change::check(&self.world)
        {
            self.record_violation(Violation { id: "I57", what: format!("site change: {description}") });
        }
        self.check_restores();
        self.check_left_out();
        self.check_reverted();
        if let Some(changes) = &mut self.reconfiguration {
            let result = changes.check_lease(&self.world);
            self.record_reconfiguration(result);
        }
        // The remaining checks assume that all WAL comes from this cluster.
        if self.world.setup.remote_site().is_none() {
            self.advance_observers(roles_may_differ);
        }
    }

    fn check_conformance(&mut self, grants: &[Grant], may_differ: bool) {
        if let Err(description) =
            self.conformance.advance(&self.world, &self.output.events, grants, may_differ)
        {
            self.record_violation(Violation { id: "I48", what: format!("proved model: {description}") });
        }
    }

    fn check_handovers(&mut self, output: &StepOutput) {
        let check =
            |(host, event): &(HostId, _)| failover_settings::check_handover(&self.world, *host, event);
        if let Some(description) = output.events.iter().find_map(check) {
            self.record_violation(Violation { id: "I37", what: format!("failover settings: {description}") });
        }
    }

    /// Only the runs with configuration changes have a `retry_timeout`.
    #[inline]
    fn check_isolation(&mut self) {
        if self.reconfiguration.is_some()
            && let Some(description) = self.isolation.advance(&self.world)
        {
            self.record_violation(Violation { id: "I37", what: format!("failover settings: {description}") });
        }
    }

    /// Advances the checks that have a state of their own. `roles_may_differ` is false if no agent or server has changed.
    fn advance_observers(&mut self, roles_may_differ: bool) {
        if let Err(description) = self.retention.advance(&self.world) {
            self.record_violation(Violation { id: "I20", what: format!("retention: {description}") });
        }
        if let Err(violation) = self.policies.advance(&self.world, roles_may_differ) {
            self.record_violation(violation);
        }
        if let Err(description) = self.archive.advance(&self.world) {
            self.record_archive_violation(&description);
        }
    }

    /// Adds the step's core events and replies to the counts, the fingerprint and the trace.
    fn record_events(&mut self, output: &StepOutput) {
        for (host, event) in &output.events {
            let label = event_label(event);
            *self.counts.events.entry(label).or_default() += 1;
            self.add_to_fingerprint(u64::from(*host) + label.len() as u64 * 8);
            self.switchover_attempts.record(*host, event);
            match event {
                primacy_core::Event::Consented { .. } => self.note_manual_failover(*host),
                // A standby may have become electable since the last periodic check.
                primacy_core::Event::PrimaryHangs { .. } => self.record_successor(*host),
                _ => {}
            }
            let probes_fail = self.plan.settings.failing_permille > 0;
            if let Some(description) = self.failover_history.check(&self.world, *host, event, probes_fail) {
                self.record_violation(Violation {
                    id: "I18",
                    what: format!("no needless failover: {description}"),
                });
            }
            if let Some(description) = self.releases.check(&self.world, *host, event) {
                let what = format!("crash of the primary: {} {description}", name(*host));
                self.record_violation(Violation { id: "I41", what });
            }
            if self.phase == Phase::Slow {
                self.check_slow_phase(*host, event);
            } else if self.phase == Phase::Disturbance {
                self.check_disturbance(*host, event);
            } else if self.phase == Phase::Address {
                self.check_address_phase(*host, event);
            } else if self.quiet && !quiescence::is_quiet(event) {
                let description = format!(
                    "quiescence: {} reported \"{event}\" in a healthy cluster without faults",
                    name(*host)
                );
                self.record_violation(Violation { id: "I11", what: description });
            }
            self.add_trace_line(Some(Site::Host(*host)), format_args!("{} {event}", name(*host)));
        }
        for label in &output.written {
            let label = self.audit_promotion(label);
            *self.counts.events.entry(label).or_default() += 1;
        }
        for (host, reply) in &output.replies {
            self.add_trace_line(
                Some(Site::Host(*host)),
                format_args!("{} replies: {}", name(*host), reply_text(reply)),
            );
        }
    }

    pub(super) fn add_trace_line(&mut self, site: Option<Site>, line: std::fmt::Arguments<'_>) {
        if let Some(recording) = &mut self.recording {
            recording.add_line(self.world.now, site, &line.to_string());
        }
        if let Some(trace) = &mut self.trace {
            let now = self.world.now as f64 / 1e6;
            writeln!(trace, "{now:10.6}s {line}").expect("writing to a string");
        }
    }

    fn add_to_fingerprint(&mut self, value: u64) {
        self.fingerprint = (self.fingerprint ^ value).wrapping_mul(0x0100_0000_01b3);
    }
}
