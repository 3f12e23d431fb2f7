//! Data directories that an operator has copied or restored from a backup.

use super::event::HostId;
use super::postgres::Data;
use super::state::World;
use primacy_core::instance::{self, PersistentState};
use primacy_core::policy::{copied, standby_cluster};
use primacy_core::{Lsn, Position, lineage};
use std::sync::Arc;

impl World {
    /// Replaces the data directory of a host without power. `saved` is the state that its agent will find there, which has
    /// ID 0 in a base backup. The highest epoch survives in the run directory.
    pub fn replace_data(&mut self, host: HostId, data: Data, saved: PersistentState) {
        let machine = self.host(host);
        machine.postgres.data = Some(data);
        machine.saved = PersistentState { highest: machine.saved.highest.max(saved.highest), ..saved };
    }

    /// Where the loss report for a backup without the agent's state begins. The core knows no such position, so the agent compares
    /// the backup's history file with the leader's timelines.
    pub(super) fn divergence_without_lineage(&self, host: HostId) -> Option<Position> {
        let machine = &self.hosts[usize::from(host)];
        let view = machine.node().map_or(self.history(), |node| node.view());
        let data = machine.postgres.data.as_ref().filter(|_| machine.saved.lineage.is_empty())?;
        let own = instance::Data { system: data.system, position: data.position(), forks: data.forks() };
        let path = lineage::path(view, view.epoch())?.into_iter();
        let forks = path.filter_map(|(epoch, _)| Some((epoch, view.epochs.get(&epoch)?.fork?))).collect();
        let position = Position { epoch: view.epoch(), lsn: Lsn(u64::MAX) };
        standby_cluster::divergence(&own, &instance::Data { position, forks: Arc::new(forks), ..own })
    }

    /// Whether the agent of this host lets an operation give its data directory a new ID.
    pub(super) fn awaits_identity(&self, host: HostId) -> bool {
        let (machine, name) = (&self.hosts[usize::from(host)], self.setup.name(host));
        machine.postgres.data.is_some()
            && machine.node().is_some_and(|node| copied::lacks_identity(node.view(), name, &machine.saved))
    }
}
