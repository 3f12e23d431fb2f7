//! Stops a primary that writes WAL at positions which its timeline has used before, because an operator has started it on an older
//! copy of its data directory, or because its crash recovery has ended at a damaged record.

use super::outputs::Outputs;
use super::{demote, operation};
use crate::protocol::event::Event;
use crate::protocol::instance::Instance;
use crate::protocol::operation::Op;
use crate::query::rollback;
use crate::state::State;
use crate::state::role::DemotionReason;
use crate::types::{Lsn, Position};

/// Compares a primary that has been restarted in place with the `end` that its WAL had before. Only recovery reads all records, so
/// the damage was not known earlier. Without an electable standby there is no better copy, and the server keeps running.
///
/// The WAL that the server has written since `recovered_to` would hide a small loss.
pub(crate) fn check_recovery(state: &mut State, out: &mut Outputs, end: Position, recovered_to: Option<Lsn>) {
    let Instance::Primary { data, .. } = state.instance() else { return };
    let recovered = Position { lsn: recovered_to.unwrap_or(data.position.lsn), ..data.position };
    if recovered >= end {
        return;
    }
    out.emit(Event::LacksWal { end: recovered, flushed: end.lsn });
    if state.store.quorum().is_some_and(|quorum| !quorum.members.is_empty()) {
        give_up_timeline(state);
        demote::give_up(state, out);
    }
}

fn give_up_timeline(state: &mut State) {
    state.local.mark_timeline_rewritten();
    state.rollback.set_unsaved(true);
}

/// Gives up the timeline and the lease. The standbys have other WAL at the same positions, which neither PostgreSQL nor `pg_rewind`
/// can tell, so the data directory rejoins only by a re-clone.
pub(crate) fn check(state: &mut State, out: &mut Outputs) {
    if rollback::rewrites_timeline(state) && !state.local.is_manually_promoted() {
        give_up_timeline(state);
        out.emit(Event::RevertedPrimary);
    }
    if !state.rollback.is_unsaved() || !state.local.is_manually_promoted() {
        return;
    }
    if state.lease.is_held() {
        if state.role.demotion_reason() != Some(&DemotionReason::GivenUp) {
            demote::on_lease_lost(state, out, None);
        }
    } else if state.local.is_stopped() && operation::can_start(state, out.now, &Op::Probe) {
        // A kill does not save the lineage.
        state.rollback.set_unsaved(false);
        operation::start(state, out, Op::Probe);
    }
}
