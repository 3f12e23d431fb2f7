//! What the leader has found out since its server has crashed.

use crate::protocol::inquiry::Inventory;
use crate::protocol::peer::Candidacy;
use crate::types::{Name, Position};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;

/// The answers about one crash. They are dropped as soon as the server, its WAL or the lease changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Examination {
    end: Position,
    replay_bytes: Option<u64>,
    candidacies: BTreeMap<Name, Candidacy>,
    inventory: Inventory,
    /// The choice has been made for crash recovery, which has not started yet.
    recovers: bool,
}

impl Examination {
    /// The end of the crashed server's WAL.
    pub(crate) fn end(&self) -> Position {
        self.end
    }

    pub(crate) fn replay_bytes(&self) -> Option<u64> {
        self.replay_bytes
    }

    pub(crate) fn candidacies(&self) -> &BTreeMap<Name, Candidacy> {
        &self.candidacies
    }

    /// The inventory without the positions of members that cannot take part in an election. Their WAL may be of another history.
    pub(crate) fn inventory(&self) -> Inventory {
        let mut inventory = self.inventory.clone();
        inventory.flushed.retain(|name, _| self.candidacies.contains_key(name));
        inventory
    }

    pub(crate) fn recovers(&self) -> bool {
        self.recovers
    }
}

/// The examination in progress, if any.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct CrashState(Option<Box<Examination>>);

impl CrashState {
    pub(crate) fn get(&self) -> Option<&Examination> {
        self.0.as_deref()
    }

    pub(crate) fn begin(&mut self, end: Position) {
        self.0 = Some(Box::new(Examination { end, ..Examination::default() }));
    }

    pub(crate) fn forget(&mut self) {
        self.0 = None;
    }

    pub(crate) fn note_replay_bytes(&mut self, bytes: u64) {
        self.update(|found| found.replay_bytes = Some(bytes));
    }

    pub(crate) fn note_candidacy(&mut self, member: Name, candidacy: Candidacy) {
        self.update(|found| found.candidacies.extend([(member, candidacy)]));
    }

    pub(crate) fn note_inventory(&mut self, inventory: Inventory) {
        self.update(|found| found.inventory = inventory);
    }

    pub(crate) fn choose_recovery(&mut self) {
        self.update(|found| found.recovers = true);
    }

    fn update(&mut self, change: impl FnOnce(&mut Examination)) {
        if let Some(found) = &mut self.0 {
            change(found);
        }
    }
}
