//! Tracks a restart of PostgreSQL that an operator requested.
//!
//! A primary keeps its lease and restarts in place. In maintenance mode it first restores fencing, which needs the store, because
//! a manual failover may have replaced it.

use super::operation;
use super::outputs::Outputs;
use crate::protocol::event::Event;
use crate::protocol::instance::Instance;
use crate::protocol::operation::{Failure, Op};
use crate::protocol::output::Reply;
use crate::protocol::records::Refusal;
use crate::query::{early_failover, maintenance, rejoin, replication, switchover};
use crate::state::State;
use crate::state::inquiries::Purpose;
use crate::state::requests::RestartStep;
use crate::state::role::Role;
use crate::types::{RequestId, Span, Time};

/// How long a restart may wait for its next step before it is dropped.
const STEP_TIMEOUT: Span = Span::secs(20);

/// How long a synchronous standby waits for the leader to replace it before its restart.
const LEAVE_SYNC_TIMEOUT: Span = Span::secs(5);

/// Accepts or refuses a restart. A stopped server is started, even in maintenance mode or after failed starts.
pub(crate) fn on_request(state: &mut State, out: &mut Outputs, request: RequestId) {
    let step = match (state.role.get(), state.instance()) {
        (_, _) if would_stay_down(state, out.now) => {
            return out.reply(request, Reply::Refused(Refusal::NotEligible));
        }
        (Role::Standby | Role::Primary(_), Instance::Stopped { .. }) => RestartStep::Down,
        (Role::Standby, Instance::Standby { .. }) => RestartStep::Requested,
        (Role::Primary(_), Instance::Standby { .. }) if state.lease.is_standby() => RestartStep::Requested,
        (Role::Primary(_), Instance::Primary { .. }) if !switchover::is_under_way(state) => {
            RestartStep::Requested
        }
        (_, _) => return out.reply(request, Reply::Busy),
    };
    let busy = state.requests.is_exiting()
        || state.requests.leader_change().is_some()
        || state.requests.is_restarting();
    if busy || state.operations.running().is_some_and(Op::involves_downtime) {
        return out.reply(request, Reply::Busy);
    }
    if maintenance::restart_needs_store(state, Some(step)) {
        return out.reply(request, Reply::NoStore);
    }
    state.requests.begin_restart(request, step, out.now + STEP_TIMEOUT);
    if step == RestartStep::Down {
        state.operations.reset_backoff();
    }
    out.emit(Event::Restarts);
    // Commits would otherwise wait until the leader has noticed that this standby is gone.
    if replication::commits_need_me(state) && replication::has_substitute(state) {
        state.requests.leave_sync(out.now + LEAVE_SYNC_TIMEOUT);
    }
}

/// Begins a restart that loads the copies of logical slots, unless an election or an operator may need the running server.
pub(crate) fn on_slot_copy(state: &mut State, out: &mut Outputs) {
    let streams =
        state.role.is_standby() && matches!(state.instance(), Instance::Standby { streaming: true, .. });
    let is_undisturbed = !state.requests.is_restarting() && !maintenance::is_paused(state);
    if streams && is_undisturbed && early_failover::is_leader_current(state, out.now) {
        on_request(state, out, RequestId(0));
        state.requests.make_restart_optional();
    }
}

/// Begins a restart with the primary's limits, unless the operator is in charge.
pub(crate) fn on_limits_too_low(state: &mut State, out: &mut Outputs) {
    let is_undisturbed = !state.requests.is_restarting() && !state.maintenance.is_requested();
    if matches!(state.instance(), Instance::Standby { .. }) && is_undisturbed {
        on_request(state, out, RequestId(0));
        if state.requests.is_restarting() {
            out.emit(Event::LimitsRestart);
        }
    }
}

/// Stops a standby for its restart, once the leader has replaced it as a synchronous standby or has had time to.
pub(crate) fn stop_standby(state: &mut State, out: &mut Outputs) {
    if state.requests.restart_step() == Some(RestartStep::Requested)
        && operation::can_start(state, out.now, &Op::Stop)
    {
        let is_listed = state.store.view().sync_role(state.me()).is_some();
        match state.requests.leaves_sync() {
            Some(until) if is_listed && out.now < until => return,
            Some(_) if !is_listed => out.emit(Event::LeftSync),
            _ => {}
        }
        if state.requests.is_restart_optional() {
            let postponed = replication::commits_need_me(state);
            out.emit(Event::SlotRestart { postponed });
            if postponed {
                return finish(state, out, Reply::Busy);
            }
        }
    }
    stop_server(state, out);
}

/// Whether the node would not start the server again, because it is halted or maintenance mode prevents a needed repair.
fn would_stay_down(state: &State, now: Time) -> bool {
    let diverged = !state.lease.is_held()
        && maintenance::is_passive(state)
        && state.local.data().is_some_and(|data| rejoin::needs_repair(state, now, data));
    diverged || state.role.halted().is_some() || state.local.is_manually_promoted()
}

/// Stops PostgreSQL for the restart. From here on the node must start it again.
pub(crate) fn stop_server(state: &mut State, out: &mut Outputs) {
    operation::start(state, out, Op::Stop);
    if state.operations.running() == Some(&Op::Stop) {
        // The request does not expire while a longer stop is still running.
        let stop = state.config().stop_timeout.min(state.config().instance_timeout);
        state.requests.advance_restart(RestartStep::Stopped, out.now + stop + STEP_TIMEOUT);
    }
}

/// Continues a restart after its checkpoint and its drain.
pub(crate) fn on_checkpoint(state: &mut State, out: &mut Outputs) {
    let step = state.requests.restart_step();
    if maintenance::restart_needs_store(state, step) {
        finish(state, out, Reply::NoStore);
    } else if step == Some(RestartStep::Requested) {
        state.requests.advance_restart(RestartStep::Checkpointed, out.now + STEP_TIMEOUT);
    }
}

/// Replies with the result of starting PostgreSQL. A start that was skipped as too late is retried instead.
pub(crate) fn on_start_result(state: &mut State, out: &mut Outputs, failure: Option<&Failure>) {
    if !state.requests.is_restarting() || failure == Some(&Failure::TooLate) {
        return;
    }
    if failure.is_some() {
        // In maintenance mode the operator decides what follows a failed start.
        state.maintenance.end_recovery();
    }
    finish(state, out, failure.map_or(Reply::Restarted, |failure| Reply::NotStarted(failure.clone())));
}

/// Drops a restart that has timed out or was overtaken by a role change.
pub(crate) fn expire(state: &mut State, out: &mut Outputs) {
    let is_idle = state.operations.is_idle() && !state.inquiries.awaits(Purpose::Drain);
    let overdue = is_idle && state.requests.is_restart_overdue(out.now);
    if overdue || !(state.role.is_standby() || state.role.is_primary()) {
        finish(state, out, Reply::Unknown);
    }
}

/// Drops a restart at shutdown, unless the node has already stopped the server or is starting it.
pub(crate) fn cancel_for_exit(state: &mut State, out: &mut Outputs) {
    let starting = state.operations.running().is_some_and(Op::starts_server);
    if !starting && state.requests.restart_step() != Some(RestartStep::Stopped) {
        finish(state, out, Reply::Unknown);
    }
}

fn finish(state: &mut State, out: &mut Outputs, reply: Reply) {
    if let Some(request) = state.requests.end_restart() {
        out.reply(request, reply);
    }
}
