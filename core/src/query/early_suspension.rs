//! When a primary must stop answering before its kill deadline.
//!
//! An early failover needs no fencing to keep commits safe, but the old primary would answer reads that lack its successor's
//! commits. It is therefore suspended whenever it cannot rule out such a failover. Commits could not complete then anyway, unless
//! the standbys are reachable, and then their grants prevent the suspension.
//!
//! The agent decides this, not a deadline in the guard. A host whose agent has failed still answers the standbys' probes, so it is
//! not replaced early and should keep serving.

use super::early_failover;
use crate::protocol::instance::Instance;
use crate::protocol::operation::Op;
use crate::state::State;
use crate::types::Time;

/// The time from which PostgreSQL must be suspended unless a heartbeat or a grant is confirmed first.
pub(crate) fn begins_at(state: &State) -> Option<Time> {
    let has_electors = state.store.has_synchronous_quorum() || state.lease.quorum_may_change();
    if !has_electors || !is_suspendable(state) {
        return None;
    }
    early_failover::leader_until(state).filter(|until| Some(*until) < state.lease.deadline())
}

/// Whether PostgreSQL is suspended for either reason.
pub(crate) fn is_suspended(state: &State) -> bool {
    state.lease.is_suspended() || state.fencing.suspended_early().is_some()
}

/// Whether the server is an active primary that would simply continue after a suspension.
pub(crate) fn is_suspendable(state: &State) -> bool {
    let Some(epoch) = state.lease.epoch() else { return false };
    let is_active =
        state.role.is_primary() && state.store.active_epoch() == epoch && !state.lease.is_standby();
    let is_guarded = state.lease.is_fenced() && state.fencing.deadline_for(epoch).is_some();
    let may_run = matches!(state.instance(), Instance::Primary { .. } | Instance::Unknown);
    let keeps_running = matches!(
        state.operations.running(),
        None | Some(Op::Probe | Op::Require(_) | Op::FinishPromotion | Op::Checkpoint)
    );
    state.config().suspend_timeout.is_some() && is_active && is_guarded && may_run && keeps_running
}
