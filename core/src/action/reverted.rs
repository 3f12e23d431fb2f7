//! Stops a primary that an operator has started on an older copy of its data directory.

use super::output::Output;
use super::{demote, operation};
use crate::protocol::notice::Notice;
use crate::protocol::operation::Op;
use crate::query::rollback;
use crate::state::State;

/// Gives up the timeline and the lease. The standbys have other WAL at the same positions, which neither PostgreSQL nor `pg_rewind`
/// can tell, so the data directory rejoins only by a re-clone.
pub(crate) fn check(state: &mut State, out: &mut Output) {
    if rollback::rewrites_timeline(state) && !state.local.is_manually_promoted() {
        state.local.mark_timeline_rewritten();
        state.rollback.set_unsaved(true);
        out.report(Notice::RevertedPrimary);
    }
    if !state.rollback.is_unsaved() || !state.local.is_manually_promoted() {
        return;
    }
    if state.lease.is_held() {
        demote::on_lease_lost(state, out, None);
    } else if state.local.is_stopped() && operation::can_start(state, out.now, &Op::Look) {
        // A kill does not save the lineage.
        state.rollback.set_unsaved(false);
        operation::start(state, out, Op::Look);
    }
}
