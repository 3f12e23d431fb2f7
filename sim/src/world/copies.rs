//! Data directories that an operator has copied or restored from a backup.

use super::event::HostId;
use super::postgres::Data;
use super::state::World;
use primacy_core::instance::PersistentState;
use primacy_core::policy::copied;

impl World {
    /// Replaces the data directory of a host without power. `saved` is the state that its agent will find there, which has
    /// ID 0 in a base backup. The highest epoch survives in the run directory.
    pub fn replace_data(&mut self, host: HostId, data: Data, saved: PersistentState) {
        let machine = self.host(host);
        machine.postgres.data = Some(data);
        machine.saved = PersistentState { highest: machine.saved.highest.max(saved.highest), ..saved };
    }

    /// Whether the agent of this host lets an operation give its data directory a new ID.
    pub(super) fn awaits_identity(&self, host: HostId) -> bool {
        let (machine, name) = (&self.hosts[usize::from(host)], self.setup.name(host));
        machine.postgres.data.is_some()
            && machine.node().is_some_and(|node| copied::lacks_identity(node.view(), name, &machine.saved))
    }
}
