//! Fencing by suspension: a primary whose lease ends keeps its sessions until it knows whether it has been replaced.
//!
//! The guard suspends PostgreSQL at the kill deadline. The node keeps its expired lease, and continues to send heartbeats and
//! failsafe requests. A heartbeat commits only if the lease record is unchanged, and a member gives a grant only if it has taken
//! part in no election. Either therefore shows that there is no successor, and renews the lease as it does before the deadline.

use super::outputs::Outputs;
use crate::protocol::event::Event;
use crate::protocol::operation::Op;
use crate::protocol::output::Output;
use crate::query::{early_suspension, lease, procedure, replication};
use crate::state::State;
use crate::state::disturbance::Disturbance;
use crate::types::Time;

/// Follows the kill deadline. Returns whether the leader keeps a lease that is about to end or has ended.
pub(crate) fn update(state: &mut State, out: &mut Outputs, kill_deadline: Time) -> bool {
    if out.now < kill_deadline {
        return before_deadline(state, out);
    }
    let (Some(timeout), Some(epoch)) = (state.config().suspend_timeout, state.lease.epoch()) else {
        return false;
    };
    let until = state.lease.suspended_until().unwrap_or(kill_deadline + timeout);
    if out.now >= until || !may_suspend(state) {
        return false;
    }
    if !state.lease.is_suspended() {
        state.lease.set_disturbance(Some(Disturbance::Suspended { until }));
        out.emit(Event::PrimarySuspended { timeout: until.since(out.now) });
        out.push(Output::Suspend { epoch, until });
    }
    true
}

fn before_deadline(state: &mut State, out: &mut Outputs) -> bool {
    if let Some(until) = state.lease.suspended_until() {
        out.emit(Event::PrimaryResumed);
        let since = until - state.config().suspend_timeout.unwrap_or_default();
        state.health.skip_suspension(since, out.now, state.settings.config());
        state.lease.set_disturbance(Some(Disturbance::LeaseEnds));
    }
    let is_decided = state.lease.disturbance() == Some(Disturbance::LeaseEnds);
    if !lease::is_kill_deadline_near(state, out.now) {
        if is_decided {
            let reconnected_by = out.now + state.config().handover_timeout.times(3);
            state.lease.set_disturbance(Some(Disturbance::Over { reconnected_by }));
            state.replication.restart_grace_period(out.now);
        }
        return false;
    }
    // The decision is made once. Replication that returns afterwards shows that the disturbance is ending.
    let suspends = may_suspend(state) && (is_decided || !shutdown_saves_commits(state));
    if suspends {
        state.lease.set_disturbance(Some(Disturbance::LeaseEnds));
    }
    suspends
}

fn may_suspend(state: &State) -> bool {
    early_suspension::is_suspendable(state) && !state.requests.is_exiting() && !procedure::is_held(state)
}

/// Begins or ends an [early suspension](early_suspension).
pub(crate) fn update_early(state: &mut State, out: &mut Outputs) {
    let is_due = early_suspension::begins_at(state).is_some_and(|due| out.now >= due);
    // A server that is about to be killed must not answer in between.
    let is_killed = state.operations.running() == Some(&Op::Kill);
    match state.fencing.suspended_early() {
        None if is_due => {
            state.fencing.set_suspended_early(Some(out.now));
            out.push(Output::SuspendEarly(true));
        }
        Some(since) if !is_due && !is_killed => {
            state.fencing.set_suspended_early(None);
            state.health.skip_suspension(since, out.now, state.settings.config());
            out.push(Output::SuspendEarly(false));
        }
        Some(_) | None => {}
    }
}

/// Whether a standby has received asynchronous commits since the first missed heartbeat, so that a clean shutdown would send it the
/// last ones.
fn shutdown_saves_commits(state: &State) -> bool {
    let missed = lease::confirmed_at(state).unwrap_or_default() + state.config().heartbeat_interval;
    !replication::is_synchronous(state) && state.replication.has_flushed_after(missed)
}

/// Restarts the standbys' grace period for some time after a disturbance, because their connections may have timed out.
pub(crate) fn await_standbys(state: &mut State, now: Time) {
    match state.lease.disturbance() {
        Some(Disturbance::Over { reconnected_by }) if now >= reconnected_by => {
            state.lease.set_disturbance(None)
        }
        Some(_) => state.replication.restart_grace_period(now),
        None => {}
    }
}
