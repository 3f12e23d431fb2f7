//! Gives a copied or restored data directory an ID of its own. See [`policy::copied`](crate::policy::copied).

use super::operation;
use super::outputs::Outputs;
use crate::protocol::instance::Instance;
use crate::protocol::operation::Op;
use crate::query::{replication, startup};
use crate::rules::copied;
use crate::state::State;
use crate::types::DataDirId;

/// Saves a new ID and the lineage in a stopped copy. Returns whether the data directory must not be used yet.
pub(crate) fn assign_id(state: &mut State, out: &mut Outputs) -> bool {
    let Instance::Stopped { data, signal, .. } = state.instance().clone() else { return false };
    if !startup::is_unidentified_copy(state) {
        return false;
    }
    if state.store.is_stale() || !operation::can_start(state, out.now, &Op::Probe) {
        return true;
    }
    let id = DataDirId(state.ids.random());
    let Some(mut saved) = copied::identify(state.store.view(), state.local.persistent(), &data, signal, id)
    else {
        return false;
    };
    if replication::is_synchronous(state) {
        // The store may hold a seal of the replaced data directory, which must be withdrawn before streaming.
        saved.sealed = state.store.epoch();
    }
    state.local.identify(saved);
    operation::start(state, out, Op::Probe);
    true
}
