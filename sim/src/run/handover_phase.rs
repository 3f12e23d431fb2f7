//! The phase of a run in which the primary is cut off from the store or its storage fails.
//!
//! I52: if the fault lasts and affects only the primary, another member takes over with all commits. Otherwise the primary stays.

use super::inquiries::HandoverStep as Step;
use super::state::Run;
use crate::invariants::{Violation, progress, succession};
use crate::plan::name;
use crate::world::event::{Event, Fault, Site};
use primacy_core::{Epoch, Input, Span};

/// The time for the standbys' first test write, the shutdown and the promotion, in microseconds.
const HANDOVER_US: u64 = 20_000_000;

impl Run {
    /// Takes the next step, and returns the time until the one after it in microseconds.
    pub(super) fn advance_handover(&mut self) -> Option<u64> {
        if self.inquiries.as_ref()?.handover.is_empty() {
            self.plan_handover();
        }
        let (step, delay) = self.inquiries.as_mut()?.handover.pop_front()?;
        match step {
            Step::Fault(fault) => self.step(&Event::Fault(fault)),
            Step::StorageFails(host, fails) => {
                let result = if fails { "fail" } else { "succeed" };
                self.add_trace_line(None, format_args!("  ! test writes on {} {result}", name(host)));
                self.send_message(host, Input::StorageFails(fails));
            }
            Step::Require(epoch, must_end) => {
                let problem = self.handover_problem(epoch, must_end)?;
                self.record_violation(Violation {
                    id: "I52",
                    what: format!("primary that cannot serve: {problem}"),
                });
                return None;
            }
        }
        Some(delay)
    }

    /// Draws the steps of the phase, if the cluster is still healthy.
    fn plan_handover(&mut self) {
        let (world, hosts) = (&self.world, self.hosts());
        let (Ok(leader), Some(inquiries)) = (progress::healthy(world), &mut self.inquiries) else { return };
        let has_address = inquiries.address_loss.as_ref().is_none_or(|loss| loss.until == 0);
        let Some(node) = world.hosts[usize::from(leader)].running().filter(|_| has_address) else { return };
        let (config, rng, steps) = (node.config(), &mut inquiries.rng, &mut inquiries.handover);
        let standbys = node.view().members.values().filter(|it| it.name != config.me && it.may_acknowledge());
        let can_commit = !node.view().is_strict(config) || config.acks == 0 || standbys.count() > config.acks;
        let is_replaceable = (can_commit && world.has_certain_successor(leader)).then_some(true);
        let (here, timeout, kind) = (Site::Host(leader), config.cut_off_timeout.0, rng.between(0, 3));
        let must_end = if config.failsafe && rng.permille(600) {
            let [cut, heal] =
                [Fault::Cut(here, Site::Store), Fault::Heal(here, Site::Store)].map(Step::Fault);
            let (short, long) = (rng.between(0, timeout * 3 / 4), timeout + HANDOVER_US);
            match kind {
                0 => steps.extend([(cut, short), (heal, config.ttl.0)]),
                1 => steps.extend([(Step::Fault(Fault::StoreDown), long)]),
                _ => steps.extend([(cut, long)]),
            }
            if kind < 2 { Some(false) } else { is_replaceable }
        } else if !config.failsafe && config.acks > 0 && rng.permille(400) {
            // The lease and one grant must expire, but not the suspension.
            let long = 2 * config.ttl.0 + HANDOVER_US;
            steps.push_back((Step::Fault(Fault::Cut(here, Site::Store)), long));
            // A primary that commits alone has no successor, so it must serve again once it reaches the store.
            let commits_alone =
                node.view().quorum_record.as_ref().is_some_and(|record| record.quorum.acks == 0);
            if commits_alone {
                steps.push_back((Step::Fault(Fault::Heal(here, Site::Store)), HANDOVER_US));
            }
            is_replaceable
        } else if config.health_age > Span::ZERO {
            let long = config.health_age.0 + HANDOVER_US;
            let fails = Step::StorageFails(leader, true);
            match kind {
                0 => steps
                    .extend([(fails, config.health_age.0 / 4), (Step::StorageFails(leader, false), long)]),
                1 => {
                    let others = (0..hosts).filter(|host| *host != leader);
                    steps.extend(
                        others.map(|host| (Step::StorageFails(host, true), 0)).chain([(fails, long)]),
                    );
                }
                _ => steps.extend([(Step::Fault(Fault::PostgresRefuses(leader)), 0), (fails, long)]),
            }
            if kind < 2 { Some(false) } else { is_replaceable }
        } else {
            return;
        };
        steps.push_back((Step::Require(world.store.view.epoch(), must_end), 0));
        (self.quiet, self.is_steady) = (false, false);
    }

    fn handover_problem(&self, epoch: Epoch, must_end: Option<bool>) -> Option<&'static str> {
        let world = &self.world;
        let lease = world.store.view.lease.as_ref()?;
        let data = world.hosts[usize::from(world.setup.host(&lease.holder)?)].postgres.data.as_ref()?;
        let mut commits = world.record.acknowledged.iter().filter(|((of, _), _)| *of == epoch);
        // Strict mode may leave a successor waiting for a standby. That is an outage only if the former primary could have served.
        let is_waiting = succession::awaits_standby(world) && world.cuts.is_empty();
        if !succession::has_primary(world) && !is_waiting {
            Some("no member serves clients")
        } else if must_end == Some(true) && lease.epoch == epoch {
            Some("it has not handed over")
        } else if must_end == Some(false) && lease.epoch != epoch {
            Some("it has handed over although the fault was short or affected all members")
        } else {
            commits
                .any(|(&(_, by), &lsn)| !data.holds(epoch, by, lsn))
                .then_some("its successor lacks commits")
        }
    }
}
