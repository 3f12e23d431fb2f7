//! Begins a demotion: stops the leader's PostgreSQL.

use super::outputs::Outputs;
use super::{operation, restart};
use crate::protocol::event::Event;
use crate::protocol::instance::Instance;
use crate::protocol::operation::{Failure, Op};
use crate::query::{crash, health, lease, maintenance, replication};
use crate::state::State;
use crate::state::operations::Escalation;
use crate::state::role::{DemotionReason, Role};
use crate::types::Name;

pub(crate) fn begin(state: &mut State, out: &mut Outputs, reason: DemotionReason) {
    if reason == DemotionReason::GivenUp && state.role.is_promoting() {
        state.election.note_promotion_failed(out.now, state.settings.config());
    }
    let is_planned = matches!(reason, DemotionReason::HandOver(_) | DemotionReason::Exit);
    if is_planned && state.local.is_writable() {
        // A failed checkpoint must not delay the shutdown. The server could count as hung by then, and be killed.
        state.operations.end_delay(out.now);
    }
    state.role.begin_demotion(reason, is_planned && !state.lease.is_standby());
    stop_postgres(state, out);
}

/// Keeps the lease if the server has crashed before or during its shutdown for a switchover or an exit. The standbys may lack
/// commits then, so the server recovers and shuts down again.
pub(crate) fn on_stopped(state: &mut State) {
    if crash::recovers_before_release(state) && state.lease.is_held() {
        state.role.cancel_demotion();
    }
}

/// Demotes a leader whose PostgreSQL cannot run as the primary.
pub(crate) fn give_up(state: &mut State, out: &mut Outputs) {
    out.emit(Event::PrimaryGivenUp);
    begin(state, out, DemotionReason::GivenUp);
}

/// Shuts PostgreSQL down cleanly if that is safe and there is time, and kills it otherwise.
pub(crate) fn stop_postgres(state: &mut State, out: &mut Outputs) {
    let Some(reason) = state.role.demotion_reason() else { return };
    if lease::hands_over_running(state) {
        return;
    }
    let clean = match reason {
        DemotionReason::Exit if state.lease.is_standby() => {
            matches!(state.instance(), Instance::Standby { .. })
        }
        // One failed probe is no reason to withhold the remaining WAL from the standbys.
        DemotionReason::HandOver(_) | DemotionReason::Exit if *state.instance() == Instance::Unknown => {
            state.operations.escalation() == Escalation::Untried && !health::is_hung(state, out.now)
        }
        // A shutdown cancels the waits for standbys, which would show clients commits that were never replicated.
        DemotionReason::LeaseEnds if replication::is_synchronous(state) => false,
        DemotionReason::LeaseEnds | DemotionReason::HandOver(_) | DemotionReason::Exit => {
            state.local.is_writable() && !health::is_hung(state, out.now)
        }
        DemotionReason::Lost | DemotionReason::GivenUp => false,
    };
    operation::preempt(state, out, if clean && state.lease.is_held() { Op::Stop } else { Op::Kill });
}

/// Drops the lease and kills PostgreSQL, unless maintenance mode lets it run unfenced. `to` is the new leader, if known.
pub(crate) fn on_lease_lost(state: &mut State, out: &mut Outputs, to: Option<Name>) {
    let was_standby = state.lease.is_standby();
    state.lease.end();
    if was_standby {
        // A server in recovery needs no fencing, and keeps replicating until there is another leader.
        out.emit(Event::LostLease { to });
        return state.role.enter(Role::Standby);
    }
    if maintenance::may_run_unfenced(state) {
        out.emit(Event::LeaseLostInMaintenance);
        return state.role.enter(Role::Standby);
    }
    out.emit(Event::LostLease { to });
    // A server that an operator stopped in maintenance mode stays down.
    let stays_down = maintenance::is_passive(state) && maintenance::is_stopped_and_idle(state);
    begin(state, out, DemotionReason::Lost);
    if stays_down {
        state.maintenance.end_recovery();
    }
}

/// Demotes a hung or unreachable primary if another member can replace it or the agent is exiting. Returns whether it did.
pub(crate) fn if_hung(state: &mut State, out: &mut Outputs) -> bool {
    // A promotion that hangs before activation has failed; it does not wait for a successor.
    let inactive = state.store.quorum_record().is_some_and(|record| record.leader != *state.me());
    let replaceable = inactive || health::has_live_successor(state, out.now);
    let hung = health::is_hung(state, out.now)
        && (state.requests.is_exiting() || replaceable)
        && !state.maintenance.is_requested();
    if hung {
        if health::is_unreachable(state) {
            out.emit(Event::AddressLost);
        } else if state.host.storage_fails() {
            out.emit(Event::StorageFailed);
        } else {
            out.emit(Event::PrimaryHangs { unproved: out.now.since(state.health.last_healthy()) });
        }
        if state.requests.is_down_for_restart() {
            restart::on_start_result(state, out, Some(&Failure::TimedOut));
        }
        if state.host.storage_fails() && state.role.is_primary() && state.local.is_writable() {
            // Open sessions can still commit. A shutdown ends them before the WAL senders, even if its checkpoint fails.
            state.role.begin_demotion(DemotionReason::GivenUp, false);
            operation::preempt(state, out, Op::Stop);
        } else {
            begin(state, out, DemotionReason::GivenUp);
        }
    }
    hung
}
