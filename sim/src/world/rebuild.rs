//! Store rollbacks (a wipe, or a restore from backup) and the operator's rebuild of the store.

use super::event::{Event, Fault, HostId};
use super::host::{Message, SimGuard};
use super::output::StepOutput;
use super::postgres::Timeline;
use super::state::World;
use primacy_core::event::NeedsOperator;
use primacy_core::store::{Record, View};
use primacy_core::{Epoch, Node, Nonce, Position, Revision, instance, rebuild};
use std::sync::Arc;

impl World {
    /// Deletes all keys. This is skipped until every host has joined the cluster, because a new host would
    /// unavoidably bootstrap a second cluster.
    pub(crate) fn store_wiped(&mut self, output: &mut StepOutput) -> bool {
        if !self.all_have_joined() {
            return false;
        }
        let as_of = Revision(self.store.view.as_of.0 + 1);
        self.replace_store(View { as_of, ..View::default() }, output);
        true
    }

    /// Takes a backup of the store.
    pub(crate) fn store_backed_up(&mut self) -> bool {
        self.backup = Some(self.store.view.clone());
        true
    }

    /// Restores the store from its last backup. Requests in flight to the old store are lost.
    pub(crate) fn store_restored(&mut self, output: &mut StepOutput) -> bool {
        let Some(backup) = self.backup.take().filter(|_| self.all_have_joined()) else { return false };
        self.flights.retain(|envelope| !matches!(envelope.message, Message::Ask(..)));
        self.replace_store(View::clone(&backup), output);
        true
    }

    fn all_have_joined(&self) -> bool {
        self.hosts.iter().all(|machine| machine.saved.highest > Epoch(0))
    }

    fn replace_store(&mut self, view: View, output: &mut StepOutput) {
        let lost = self.history().clone();
        if self.hosts.iter().any(|machine| machine.node().is_some() || machine.postgres.can_acknowledge()) {
            self.record.break_assumption(lost.lease.as_deref());
        }
        self.record.forgotten = Some(Arc::new(lost));
        self.store.view = Arc::new(view);
        for host in 0..self.hosts.len() as HostId {
            self.watch_breaks(host, output);
        }
        output.possible.push(Event::Fault(Fault::StoreRebuilt));
    }

    /// Whether a running node reports that the store was rolled back.
    pub(crate) fn store_rollback_detected(&self) -> bool {
        let why = |node: &Node| matches!(node.needs_operator(), Some(NeedsOperator::StoreWentBack { .. }));
        self.hosts.iter().any(|machine| machine.running().is_some_and(why))
    }

    /// Performs the operator's recovery procedure: stop all agents, rebuild the store from the most advanced
    /// data directory, and start the agents again. One time in four, the operator chooses the least advanced one.
    pub(crate) fn store_rebuilt(&mut self, output: &mut StepOutput) -> bool {
        if !self.store_rollback_detected() || !self.store.up {
            return false;
        }
        if self.best_rebuilt().is_none() {
            return false;
        }
        for host in 0..self.hosts.len() as HostId {
            if self.hosts[usize::from(host)].suspended {
                self.fault(Fault::HostDies(host), output);
            }
            self.agent_dies(host);
            let machine = self.host(host);
            machine.guard = SimGuard::IDLE;
            machine.postgres.die();
            machine.postgres.orphans = false;
        }
        // Choose again: stopping an agent during a rewind has corrupted that data directory.
        if let Some((most, best)) = self.best_rebuilt() {
            let worst = self.rebuild_choices().min_by_key(|(position, _)| *position);
            let mistake = worst.filter(|(position, _)| *position < most && self.now.is_multiple_of(4));
            let is_lossy = mistake.is_some()
                || self.hosts.iter().any(|machine| !machine.up)
                || self.record.is_assumption_broken();
            self.store.write(&mistake.map_or(best, |(_, records)| records));
            let chosen =
                self.store.view.quorum_record.as_ref().and_then(|record| self.setup.host(&record.leader));
            if let Some(chosen) = chosen.filter(|_| is_lossy) {
                // The operator gives up the WAL that only the other hosts have.
                self.excuse_commits_missing_on(chosen);
                self.record.consented = true;
            }
            self.record.forgotten = None;
        }
        for host in 0..self.hosts.len() as HostId {
            self.fault(Fault::AgentStarts(host), output);
        }
        true
    }

    fn best_rebuilt(&self) -> Option<(Position, Vec<Record>)> {
        self.rebuild_choices().max_by_key(|(position, _)| *position)
    }

    fn rebuild_choices(&self) -> impl Iterator<Item = (Position, Vec<Record>)> {
        (0..self.hosts.len() as HostId).filter_map(|host| self.rebuilt_from(host))
    }

    /// Whether the store was rolled back and manual promotions have left no data directory with a known
    /// lineage to rebuild it from.
    pub(crate) fn is_beyond_rebuilding(&self) -> bool {
        let is_manual = |machine: &super::host::Host| {
            let data = machine.postgres.data.as_ref();
            data.is_some_and(|data| data.timelines.iter().any(Timeline::is_by_hand))
        };
        let hosts = 0..self.hosts.len() as HostId;
        self.store_rollback_detected()
            && self.hosts.iter().any(is_manual)
            && !hosts.into_iter().any(|host| self.rebuilt_from(host).is_some())
    }

    /// The end of WAL of this host's data directory, and the records that a rebuild from it would write.
    fn rebuilt_from(&self, host: HostId) -> Option<(Position, Vec<Record>)> {
        let machine = &self.hosts[usize::from(host)];
        let data = machine.postgres.data.as_ref().filter(|data| machine.up && !data.torn)?;
        let observed = instance::Data { system: data.system, position: data.position(), forks: data.forks() };
        let (config, nonce) = (&self.setup.configs[usize::from(host)], Nonce(u64::MAX - self.now));
        let mut saved = machine.saved.clone();
        saved.detect_manual_promotion(&self.instance(host));
        Some((
            observed.position,
            rebuild::records(&self.store.view, &config.me, &saved, &observed, config.ttl, nonce)?,
        ))
    }
}
