//! The phase of a run in which an operator restores the store within one epoch, or reverts a data directory in maintenance mode.
//!
//! I50: no acknowledged commit disappears before the operator has accepted that, in whichever order the members return.

use super::inquiries::RollbackStep as Step;
use super::losses::{Commit, Reverted};
use super::state::Run;
use crate::invariants::{Violation, progress};
use crate::plan::name;
use crate::world::event::{Event, Fault, HostId};
use crate::world::postgres::Process;
use primacy_core::Node;
use primacy_core::instance::PersistentState;
use std::sync::Arc;

/// One second in microseconds.
const SECOND: u64 = 1_000_000;

impl Run {
    /// The agent saves what it has seen of the store in the background.
    pub(super) fn save_last_seen(&mut self, host: HostId) {
        let machine = &self.world.hosts[usize::from(host)];
        let seen = machine.running().and_then(Node::last_seen).filter(|_| !machine.postgres.stuck);
        if seen.is_some() {
            self.world.host(host).last_seen = seen;
        }
    }

    /// Draws the steps of the phase, if the cluster is still healthy.
    pub(super) fn plan_rollback(&mut self) {
        let (world, hosts) = (&self.world, self.hosts());
        let (Ok(leader), Some(inquiries)) = (progress::healthy(world), &mut self.inquiries) else { return };
        let is_cut_off = inquiries.address_loss.as_ref().is_some_and(|loss| loss.noticed.is_some());
        if is_cut_off || world.setup.outside || world.setup.remote_site().is_some() || hosts < 2 {
            return;
        }
        inquiries.address_loss.iter_mut().for_each(|loss| loss.until = 0);
        if self.routine.is_some() {
            return;
        }
        let ttl = world.hosts.iter().filter_map(|it| Some(it.node()?.config().ttl.0)).max().unwrap_or(SECOND);
        let (rng, steps) = (&mut inquiries.rng, &mut inquiries.rollback);
        let standby = (leader + rng.between(1, u64::from(hosts) - 1) as HostId) % hosts;
        if rng.permille(500) {
            steps.extend([
                (Step::Fault(Fault::StoreBackedUp), rng.between(0, SECOND)),
                (Step::Fault(Fault::HostDies(standby)), 8 * SECOND + ttl),
                (Step::RestoreStore, 0),
            ]);
            let first = if rng.permille(700) { standby } else { leader };
            for host in (first..hosts).chain(0..first) {
                steps.push_back((Step::Fault(Fault::HostStarts(host)), rng.between(0, 4 * ttl)));
            }
        } else {
            let host =
                if world.has_certain_successor(leader) && rng.permille(700) { leader } else { standby };
            steps.extend([
                (Step::Fault(Fault::Paused), ttl),
                (Step::Fault(Fault::StoppedByHand(host)), rng.between(0, 2 * ttl)),
                (Step::Revert(host), rng.between(0, 2 * ttl)),
                (Step::Fault(Fault::Resumed), 2 * ttl),
                (Step::Recover(120), 0),
            ]);
        }
        self.quiet = false;
    }

    /// Takes the next step, and returns the time until the one after it in microseconds.
    pub(super) fn advance_rollback(&mut self) -> Option<u64> {
        let (step, delay) = self.inquiries.as_mut()?.rollback.pop_front()?;
        let later = match step {
            Step::Fault(fault) => {
                self.step(&Event::Fault(fault));
                None
            }
            Step::RestoreStore => Some(Step::RequireCommits(self.restore_store())),
            Step::Revert(host) => {
                self.revert(host);
                None
            }
            Step::RequireCommits(commits) => {
                self.require_commits(&commits);
                Some(Step::Recover(120))
            }
            Step::Recover(attempts) => self.recover(attempts),
        };
        self.inquiries.as_mut()?.rollback.extend(later.map(|step| (step, SECOND)));
        Some(delay)
    }

    /// Returns the last acknowledged commit, once for each host that has it.
    fn restore_store(&mut self) -> Vec<Commit> {
        (0..self.hosts()).for_each(|host| self.step(&Event::Fault(Fault::HostDies(host))));
        self.step(&Event::Fault(Fault::StoreRestored));
        *self.counts.events.entry("store restored within an epoch").or_default() += 1;
        let world = &self.world;
        let current =
            world.record.acknowledged.iter().filter(|((epoch, _), _)| *epoch == world.store.view.epoch());
        current
            .flat_map(|(&(epoch, by), &lsn)| {
                (0..self.hosts()).map(move |host| Commit { host, epoch, by, lsn })
            })
            .filter(|commit| commit.is_on(world, commit.host))
            .collect()
    }

    fn require_commits(&mut self, commits: &[Commit]) {
        let world = &self.world;
        let leader = world.store.view.lease.as_ref().and_then(|lease| world.setup.host(&lease.holder));
        let is_lost =
            |it: &&Commit| ![Some(it.host), leader].into_iter().flatten().any(|host| it.is_on(world, host));
        if let Some(commit) = commits.iter().find(is_lost) {
            let what = format!("restored store: {} has discarded commits without consent", name(commit.host));
            self.record_violation(Violation { id: "I50", what });
        }
    }

    fn revert(&mut self, host: HostId) {
        if self.world.host(host).postgres.process != Process::Down
            || !self.lose_writes(host, |world| world.shorten_wal(host))
        {
            return;
        }
        self.is_steady = false;
        self.add_trace_line(None, format_args!("  ! the data directory of {} is reverted", name(host)));
        let machine = self.world.host(host);
        if machine.postgres.data.as_ref().is_some_and(|data| data.signal) {
            self.reverted =
                Some(Reverted { host, data_dir: machine.saved.copy, rewritten: None, is_reported: false });
            self.apply_external(self.world.now, |world, output| _ = world.start_standby(host, output));
        } else {
            self.step(&Event::Fault(Fault::StartedByHand(host)));
        }
        // The agent does not start a directory with a lower generation.
        self.world.host(host).postgres.refuses = true;
    }

    /// As in the healing phase, no member keeps that tag. `rebuild-store` asks for this, because only its source can lead next.
    fn remove_nofailover(&mut self) {
        let Some(host) = self.world.setup.configs.iter().position(|config| config.priority == 0) else {
            return;
        };
        self.apply_external(self.world.now, |world, output| {
            Arc::make_mut(&mut Arc::make_mut(&mut world.setup).configs[host]).priority = 1;
            world.reload_config(host as HostId, output);
        });
    }

    /// Does what the runbook says, and returns the next step unless the cluster is healthy.
    fn recover(&mut self, attempts: u8) -> Option<Step> {
        self.step(&Event::Fault(Fault::StoreRebuilt));
        self.remove_nofailover();
        self.accept_loss_of_kept_wal();
        // A timeline that the agent has seen rewritten is re-cloned automatically. Any other copy loses its `primacy.json`.
        let is_refused = |it: &Reverted| {
            let machine = &self.world.hosts[usize::from(it.host)];
            machine.postgres.process == Process::Down
                && machine.node().and_then(Node::needs_operator).is_none()
        };
        if let Some(Reverted { host, rewritten, .. }) = self.reverted.filter(is_refused) {
            self.step(&Event::Fault(Fault::HostDies(host)));
            let machine = self.world.host(host);
            machine.saved = PersistentState { highest: machine.saved.highest, ..PersistentState::default() };
            machine.given_up = rewritten.map(|_| machine.saved.copy);
            self.conformance.replace_directory(host);
            self.step(&Event::Fault(Fault::HostStarts(host)));
        }
        if self.reverted.is_none() {
            (0..self.hosts()).for_each(|host| self.step(&Event::Fault(Fault::PostgresMended(host))));
        }
        let problem = progress::healthy(&self.world).err()?;
        if attempts == 0 {
            let what = format!("progress: {problem} after the recovery from a rollback");
            self.record_violation(Violation { id: "I10", what });
        }
        attempts.checked_sub(1).map(Step::Recover)
    }
}
