//! Conditions that need an operator, and the validity of a manual failover.

use super::{lease, procedure};
use crate::protocol::event::NeedsOperator;
use crate::protocol::instance::Instance;
use crate::protocol::obstacle::Obstacle;
use crate::protocol::records::Key;
use crate::rules::lineage;
use crate::state::State;
use crate::state::requests::{AcceptedLoss, LeaderChange};
use crate::types::Epoch;

pub(crate) fn needs_operator(state: &State) -> Option<NeedsOperator> {
    let promoted =
        if state.local.is_manually_promoted() { Some(NeedsOperator::PromotedByHand) } else { None };
    let leader_missing =
        if state.maintenance.is_leader_missing() { Some(NeedsOperator::Deserted) } else { None };
    let is_complete = !state.store.is_stale() && !has_missed_claim(state);
    let rollback = if is_complete { state.store.reported_rollback() } else { None };
    state.role.halted().or(rollback).or(promoted).or(leader_missing)
}

/// Whether the view has a new leader's epoch record, but still the previous lease record. The report of a rollback names no leader.
fn has_missed_claim(state: &State) -> bool {
    let Some(lease) = state.store.lease_record() else { return false };
    let Some((newest, record)) = state.store.view().epochs.last_key_value() else { return false };
    *newest > lease.epoch && !record.holder.as_str().is_empty()
}

/// The reason for refusing a manual failover to this member, if there is one.
pub(crate) fn failover_obstacle(state: &State) -> Option<Obstacle> {
    if let Some(reason) = needs_operator(state).filter(|reason| *reason != NeedsOperator::Deserted) {
        return Some(Obstacle::NeedsOperator(reason));
    }
    match state.instance() {
        _ if state.config().priority == 0 => Some(Obstacle::Excluded),
        _ if procedure::is_replaced(state) => Some(Obstacle::NoData),
        Instance::Absent | Instance::Incomplete | Instance::Foreign(_) => Some(Obstacle::NoData),
        Instance::Unknown | Instance::Stopped { .. } | Instance::Primary { .. } => Some(Obstacle::NotRunning),
        Instance::Standby { ready: false, .. } => Some(Obstacle::Inconsistent),
        Instance::Standby { .. } if state.store.is_standby_cluster() => None,
        Instance::Standby { data, .. } => {
            let persistent = state.local.persistent();
            let known = lineage::is_known(persistent, data)
                && lineage::rewind_distinguishes(state.store.view(), persistent);
            if known { None } else { Some(Obstacle::UnknownHistory) }
        }
    }
}

/// Whether an operator has accepted the loss from replacing the leader of `epoch` with the current data directory.
pub(crate) fn is_loss_accepted(state: &State, epoch: Epoch) -> bool {
    let change = state.requests.leader_change();
    let change = change.filter(|change| change.epoch == epoch && !has_leader_advanced(state, change));
    change
        .and_then(|change| change.accepted_loss)
        .is_some_and(|accepted| accepted.data_dir == state.local.data_dir())
}

/// Whether the leader has written more WAL than the operator agreed to lose. For an unfenced leader any new heartbeat counts,
/// because the operator has asserted that it is stopped.
pub(crate) fn has_leader_advanced(state: &State, change: &LeaderChange) -> bool {
    // A leader that kills its hung server publishes the final end of the WAL, which is no sign of new writes.
    let released = state.store.lease_record().and_then(|record| record.released.as_ref());
    let killed = released.is_some_and(|released| released.end.is_none());
    let end = if state.store.epoch() == change.epoch && !killed {
        Some(lease::published_wal_end(state))
    } else {
        None
    };
    let is_alive = |accepted: &AcceptedLoss| {
        state.store.lease_never_expires() && state.store.revision(&Key::Heartbeat) > accepted.heartbeat
    };
    change.accepted_loss.as_ref().is_some_and(|accepted| end > Some(accepted.published) || is_alive(accepted))
}
