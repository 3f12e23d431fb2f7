//! Whether a member may delete the files that a major upgrade has left beside its data directory.

use super::record::{Procedure, Stage};
use crate::node::Node;
use crate::types::SystemId;

/// The complete data directory of the new version that a member has linked, and not installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkedDirectory {
    /// The [`id`](Procedure::id) of its upgrade.
    pub procedure: u64,
    /// Its system identifier, which the switch makes the cluster's.
    pub system: SystemId,
}

impl LinkedDirectory {
    /// The directory of the upgrade `procedure`.
    pub fn new(procedure: u64, system: SystemId) -> LinkedDirectory {
        LinkedDirectory { procedure, system }
    }
}

/// Whether the member with this `node` may delete the files of an upgrade, which may include a `linked`
/// directory. `last` is the procedure in the store, as far as the member has seen it.
///
/// After the switch, that directory can be the only one from which the cluster can continue. It is kept until
/// the member runs on the new version's data.
pub fn may_delete_upgrade(node: &Node, last: Option<&Procedure>, linked: Option<LinkedDirectory>) -> bool {
    if node.is_store_stale() || last.is_some_and(|procedure| !procedure.has_ended()) {
        return false;
    }
    let Some(linked) = linked else { return true };
    let clusters_system = node.view().initialize.as_ref().and_then(|initialize| initialize.system);
    // The node may not have seen the switch yet.
    let is_complete = last.is_some_and(|last| last.id == linked.procedure && last.stage == Stage::Complete);
    let has_switched = is_complete || clusters_system == Some(linked.system);
    let has_new_data = node.instance().data().is_some_and(|data| data.system == linked.system);
    !has_switched || has_new_data
}
