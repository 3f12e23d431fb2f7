//! Sets the guard's kill deadline, and removes and restores it around maintenance mode.

use super::operation;
use super::outputs::Outputs;
use crate::protocol::event::Event;
use crate::protocol::input::Guard;
use crate::protocol::operation::Op;
use crate::protocol::output::Output;
use crate::query::{lease, maintenance};
use crate::state::State;
use crate::state::lease::FencingMode;
use crate::types::NEVER;

/// Sends the current kill deadline to the guard. A standby leader's guard stays idle, and so allows only recovery.
pub(crate) fn arm(state: &mut State, out: &mut Outputs) {
    if state.lease.is_standby() {
        // The start in recovery disarms the guard. A remembered deadline may belong to an epoch of another cluster.
        return state.fencing.note_idle();
    }
    if let (Some(epoch), Some(until)) = (state.lease.epoch(), lease::kill_deadline(state)) {
        if state.lease.is_suspended() && until <= out.now {
            return;
        }
        out.push(Output::Arm { epoch, until });
        state.fencing.note_request(out.now + state.config().retry_after);
    }
}

pub(crate) fn on_guard_report(state: &mut State, out: &mut Outputs, report: Guard) {
    match report {
        Guard::Idle => state.fencing.note_idle(),
        Guard::Armed { epoch, until } => state.fencing.note_armed(epoch, until),
        Guard::Lost => {
            if state.fencing.note_lost() {
                out.emit(Event::GuardLost);
            }
        }
    }
}

/// Starts an operation that makes PostgreSQL writable, once the guard is armed for this lease.
pub(crate) fn start_writable(state: &mut State, out: &mut Outputs, op: Op) {
    if !state.lease.is_fenced() || lease::is_kill_deadline_near(state, out.now) {
        // A manual failover may have replaced this leader, so the store must confirm the lease first.
        return;
    }
    if lease::is_guard_armed(state, out.now) && !state.fencing.is_guard_lost() {
        operation::start(state, out, op);
    } else if state.fencing.should_retry(out.now) {
        arm(state, out);
    }
}

/// Disables fencing once the lease no longer expires, and restores it before the lease may expire again.
pub(crate) fn update_mode(state: &mut State, out: &mut Outputs) {
    let (Some(mode), Some(deadline)) = (state.lease.mode(), state.lease.deadline()) else { return };
    if state.lease.is_suspended() {
        return;
    }
    let never_expires = state.store.lease_never_expires();
    let wanted = maintenance::wants_unfenced(state);
    let duration = state.config().lease_duration();
    let budget = state.config().stop_budget;
    match (mode, never_expires, wanted) {
        (FencingMode::Enabled, true, true) => {
            state.lease.set_mode(FencingMode::Disabled);
            state.lease.reset_deadline(NEVER);
            out.emit(Event::FencingDisabled);
        }
        (FencingMode::Enabled, true, false) => state.lease.set_mode(FencingMode::Enabling(deadline - budget)),
        (FencingMode::Disabled, true, true) => return,
        (FencingMode::Disabled, _, _) => {
            let deadline = out.now + duration;
            state.lease.limit(deadline);
            // A store that was restored from a backup may already hold a lease with a finite TTL. There is
            // then no record to rewrite, so the `Enabling` step is skipped.
            let mode =
                if never_expires { FencingMode::Enabling(deadline - budget) } else { FencingMode::Enabled };
            state.lease.set_mode(mode);
        }
        (FencingMode::Enabling(_), false, _) => {
            state.lease.set_mode(FencingMode::Enabled);
            // A member that has restarted under a lease without a TTL could not know how long its grants last.
            state.lease.forget_grants();
            state.settings.void_grant_requests(out.now);
            out.emit(Event::FencingEnabled);
        }
        (FencingMode::Enabled, false, _) | (FencingMode::Enabling(_), true, _) => return,
    }
    arm(state, out);
}
