//! The node's part in a [procedure](crate::policy::procedure): a hold before a restore, and the data directories after it.

use super::{lease, startup};
use crate::protocol::instance::PersistentState;
use crate::rules::{lineage, restore};
use crate::state::State;
use crate::types::Time;

/// Whether this member must neither lead nor keep another one leading. In maintenance mode the operator is in charge.
pub(crate) fn is_held(state: &State) -> bool {
    state.requests.is_held() && !state.maintenance.is_requested()
}

/// Whether a leader must stop its server and release the lease.
pub(crate) fn must_step_down(state: &State) -> bool {
    state.requests.is_exiting() || is_held(state)
}

/// Whether this member is held, and has seen the last lease end. Its own failsafe grants have ended too.
pub(crate) fn has_stood_down(state: &State, now: Time) -> bool {
    let is_idle = !state.lease.is_held() && !state.role.is_claiming() && !state.local.is_writable();
    let has_ended = state.store.lease_record().is_some_and(|record| {
        record.released.is_some() || !state.store.lease_never_expires() && now >= lease::expiry(state, record)
    });
    is_held(state) && is_idle && has_ended && !state.store.is_stale()
}

/// Whether a restore has replaced the local data. A backup or a copy is judged once it has its own lineage.
pub(crate) fn is_replaced(state: &State) -> bool {
    restore::has_replaced(state.store.view(), state.local.persistent())
        && state.local.data().is_some()
        && !startup::is_unidentified_copy(state)
}

/// Whether this member has the copy that the cluster is waiting for.
pub(crate) fn is_source(state: &State) -> bool {
    restore::awaited_source(state.store.view()) == Some(state.me())
}

/// The state with which the source installs the copy.
pub(crate) fn restored_state(state: &State) -> Option<PersistentState> {
    let (view, mark) = (state.store.view(), restore::mark(state.store.view())?);
    Some(PersistentState {
        copy: mark.copy,
        lineage: lineage::path(view, mark.epoch)?,
        highest: state.local.highest_epoch().max(mark.epoch),
        // The copy's promotion is intended.
        led: mark.epoch,
        ..PersistentState::default()
    })
}
