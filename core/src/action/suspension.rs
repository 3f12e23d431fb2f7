//! Fencing by suspension: a primary whose lease ends keeps its sessions until it knows whether it has been replaced.
//!
//! The guard suspends PostgreSQL at the kill deadline. The node keeps its expired lease, and continues to send heartbeats and
//! failsafe requests. A heartbeat commits only if the lease record is unchanged, and a member gives a grant only if it has taken
//! part in no election. Either therefore shows that there is no successor, and renews the lease as it does before the deadline.

use super::outputs::Outputs;
use crate::protocol::event::Event;
use crate::protocol::instance::Instance;
use crate::protocol::operation::Op;
use crate::protocol::output::Output;
use crate::query::{lease, procedure, replication};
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

/// Whether the server is an active primary that would simply continue after a suspension.
fn may_suspend(state: &State) -> bool {
    let Some(epoch) = state.lease.epoch() else { return false };
    let is_active =
        state.role.is_primary() && state.store.active_epoch() == epoch && !state.lease.is_standby();
    let is_guarded = state.lease.is_fenced() && state.fencing.deadline_for(epoch).is_some();
    let may_run = matches!(state.instance(), Instance::Primary { .. } | Instance::Unknown);
    let keeps_running = matches!(
        state.operations.running(),
        None | Some(Op::Probe | Op::Require(_) | Op::FinishPromotion | Op::Checkpoint)
    );
    let is_wanted = !state.requests.is_exiting() && !procedure::is_held(state);
    state.config().suspend_timeout.is_some()
        && is_active
        && is_guarded
        && may_run
        && keeps_running
        && is_wanted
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
