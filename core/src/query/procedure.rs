//! The node's part in a [procedure](crate::policy::procedure): a hold before a restore or an upgrade, and the data directories after it.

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
    let is_predecessor_fenced = now >= state.store.replaced_lease_end();
    is_held(state) && is_idle && has_ended && is_predecessor_fenced && !state.store.is_stale()
}

/// Whether a restore or an upgrade has replaced the local data. A backup or a copy is judged once it has its own lineage.
pub(crate) fn is_replaced(state: &State) -> bool {
    restore::has_replaced(state.store.view(), state.local.persistent())
        && state.local.data().is_some()
        && !startup::is_unidentified_copy(state)
}

/// Whether a stopped server must not be started as a standby. The data that the cluster is waiting for may start during a hold.
pub(crate) fn keeps_stopped(state: &State) -> bool {
    is_held(state) && restore::awaited_source(state.store.view()).is_none()
}

/// Whether this member has a copy that the cluster is waiting for.
pub(crate) fn has_copy(state: &State) -> bool {
    restore::awaited_copy(state.store.view(), state.me()).is_some()
}

/// The state with which this member installs its copy.
pub(crate) fn restored_state(state: &State) -> Option<PersistentState> {
    let view = state.store.view();
    let mark = restore::mark(state.store.view())?;
    Some(PersistentState {
        copy: restore::awaited_copy(view, state.me())?,
        lineage: lineage::path(view, mark.epoch)?,
        highest: state.local.highest_epoch().max(mark.epoch),
        // The copy's promotion is intended.
        led: mark.epoch,
        ..PersistentState::default()
    })
}
