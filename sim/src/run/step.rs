//! Applies one event to a run and checks the invariants afterwards.

use super::labels::{event_code, event_label, reply_text};
use super::state::Run;
use crate::invariants::{Violation, failover_settings, first_violation, quiescence};
use crate::plan::{HOSTS, REMOTE_SITE, name};
use crate::recording;
use crate::world::event::{Event, Fault, HostId, Site};
use crate::world::{StepOutput, World};
use std::fmt::Write as _;

/// The interval between an agent's requests to its peers, in microseconds.
const PROBE_US: u64 = 200_000;

/// The number of consecutive unanswered probes after which an agent reports the leader as unresponsive.
const UNANSWERED_PROBES: u8 = 4;

impl Run {
    pub(super) fn apply_next_event(&mut self) {
        let Some((at, event)) = self.schedule.pop() else { return };
        self.world.now = self.world.now.max(at);
        match event {
            Event::Commit(_) => self.commit(),
            Event::Contact(host, _) => self.probe(host),
            Event::Look(host) => {
                // Only the periodic probe, once a second, schedules the next one. Probes triggered in between
                // do not.
                if at % 1_000_000 == u64::from(host) * 300_000 {
                    self.schedule.at(at + 1_000_000, Event::Look(host));
                }
                let fails = self.schedule.fails();
                self.step(&if fails { Event::LookFails(host) } else { Event::Look(host) });
            }
            event => self.step(&event),
        }
    }

    /// Sends an agent's periodic peer requests: failsafe requests, and a probe of the leader if the node
    /// suspects it. A probe needs a connection, so it fails if either direction is cut. False alarms are left
    /// to the model checker.
    fn probe(&mut self, host: HostId) {
        self.schedule.at(self.world.now + PROBE_US, Event::Contact(host, false));
        self.step(&Event::Plead(host));
        let unanswered_probes = &mut self.unanswered_probes[usize::from(host)];
        let Some(answered) = self.world.can_reach_leader(host) else {
            *unanswered_probes = 0;
            self.failover_history.record_successor(&self.world, host);
            return self.step(&Event::Contact(host, true));
        };
        *unanswered_probes = if answered { 0 } else { unanswered_probes.saturating_add(1) };
        if answered || *unanswered_probes >= UNANSWERED_PROBES {
            self.step(&Event::Contact(host, answered));
        }
    }

    /// The client commits on every host that accepts writes.
    fn commit(&mut self) {
        let gap = 1_000_000 / self.plan.knobs.commits_per_s.max(1);
        let at = self.world.now + gap;
        self.schedule.at(at, Event::Commit(HostId::MAX));
        for host in 0..HOSTS {
            if self.world.hosts[usize::from(host)].postgres.can_acknowledge() {
                self.step(&Event::Commit(host));
            }
        }
        if self.world.is_remote(REMOTE_SITE) {
            self.step(&Event::Commit(REMOTE_SITE));
        }
    }

    /// Applies one event and processes its output.
    pub(super) fn step(&mut self, event: &Event) {
        let mut output = std::mem::take(&mut self.output);
        let happened = self.world.apply(event, &mut output);
        if !happened {
            output.clear();
            self.output = output;
            return;
        }
        self.counts.steps += 1;
        self.counts.commits += u64::from(matches!(event, Event::Commit(_)));
        self.add_to_fingerprint(self.world.now);
        self.add_to_fingerprint(event_code(event));
        if let Event::Fault(_)
        | Event::GuardFires(_)
        | Event::Operate(..)
        | Event::Fail(..)
        | Event::LookFails(_)
        | Event::Unheard(..) = event
        {
            self.add_trace_line(recording::marker_site(event), format_args!("  ! {event}"));
        }
        self.process_output(output);
    }

    /// Lets an externally driven agent change the world at time `now`, in microseconds.
    pub fn apply_external(&mut self, now: u64, action: impl FnOnce(&mut World, &mut StepOutput)) {
        self.world.now = self.world.now.max(now);
        let mut output = std::mem::take(&mut self.output);
        action(&mut self.world, &mut output);
        self.counts.steps += 1;
        self.add_to_fingerprint(self.world.now);
        self.process_output(output);
    }

    /// Counts and traces a step's output, schedules the events it enabled, and checks the invariants.
    fn process_output(&mut self, mut output: StepOutput) {
        self.record_events(&output);
        self.failover_history.record_health(&self.world);
        let mut claims = output
            .told
            .iter()
            .filter_map(|(host, event)| failover_settings::check_handover(&self.world, *host, event));
        if let Some(description) = claims.next().or_else(|| self.isolation.advance(&self.world)) {
            self.record_violation(Violation { id: "I37", what: format!("failover settings: {description}") });
        }
        for step in &output.moves {
            *self.moves.entry(*step).or_default() += 1;
        }
        if self.schedule.calm {
            // An agent whose shutdown finished after the fault phase has no planned start, so schedule one.
            for host in &output.exits {
                self.schedule.at(self.world.now + 100_000, Event::Fault(Fault::AgentStarts(*host)));
            }
        }
        for event in output.possible.drain(..) {
            self.schedule.draw(&self.world, event);
        }
        self.inputs.append(&mut output.inputs);
        output.clear();
        self.output = output;
        let violation = first_violation(&self.world);
        if let Some(recording) = &mut self.film {
            recording.sample(&self.world, &self.schedule, violation.is_some());
        }
        if let Some(violation) = violation {
            self.record_violation(violation);
        }
        self.check_restores();
        if let Some(changes) = &mut self.reconfiguration {
            let result = changes.check_lease(&self.world);
            self.record_reconfiguration(result);
        }
        if self.world.setup.remote_site().is_some() {
            // The remaining checks assume that all WAL comes from this cluster.
            return;
        }
        if let Err(description) = self.retention.advance(&self.world) {
            self.record_violation(Violation { id: "I20", what: format!("retention: {description}") });
        }
        if let Err(violation) = self.policies.advance(&self.world) {
            self.record_violation(violation);
        }
        if let Err(description) = self.archive.advance(&self.world) {
            self.record_archive_violation(&description);
        }
    }

    /// Adds the step's core events and replies to the counts, the fingerprint and the trace.
    fn record_events(&mut self, output: &StepOutput) {
        for (host, event) in &output.told {
            let label = event_label(event);
            *self.counts.told.entry(label).or_default() += 1;
            self.add_to_fingerprint(u64::from(*host) + label.len() as u64 * 8);
            let probes_fail = self.plan.knobs.failing_permille > 0;
            if let Some(description) = self.failover_history.check(&self.world, *host, event, probes_fail) {
                self.record_violation(Violation {
                    id: "I18",
                    what: format!("no needless failover: {description}"),
                });
            }
            if self.quiet && !quiescence::is_quiet(event) {
                let description = format!(
                    "quiescence: {} reported \"{event}\" in a healthy cluster without faults",
                    name(*host)
                );
                self.record_violation(Violation { id: "I11", what: description });
            }
            self.add_trace_line(Some(Site::Host(*host)), format_args!("{} {event}", name(*host)));
        }
        for label in &output.written {
            *self.counts.told.entry(label).or_default() += 1;
        }
        for (host, reply) in &output.replies {
            self.add_trace_line(
                Some(Site::Host(*host)),
                format_args!("{} replies: {}", name(*host), reply_text(reply)),
            );
        }
    }

    pub(super) fn add_trace_line(&mut self, site: Option<Site>, line: std::fmt::Arguments<'_>) {
        if let Some(recording) = &mut self.film {
            recording.add_line(self.world.now, site, &line.to_string());
        }
        let now = self.world.now as f64 / 1e6;
        if let Some(trace) = &mut self.trace {
            writeln!(trace, "{now:10.6}s {line}").expect("writing to a string");
        }
    }

    fn add_to_fingerprint(&mut self, value: u64) {
        self.fingerprint = (self.fingerprint ^ value).wrapping_mul(0x0100_0000_01b3);
    }
}
