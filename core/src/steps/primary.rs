//! The active leader: maintains the synchronous standbys, restarts a crashed server, and performs operator requests.

use super::claiming;
use crate::action::outputs::Outputs;
use crate::action::{
    comparison, crash, cut_off, demote, exit, fencing, fitness, operation, restart, switchover,
};
use crate::protocol::event::Event;
use crate::protocol::instance::Instance;
use crate::protocol::operation::Op;
use crate::protocol::records::Target;
use crate::protocol::timer::{Timer, Timers};
use crate::query::{
    self, early_suspension, health, heartbeat, lost_wal, maintenance, procedure, replication, sites,
    standby_cluster,
};
use crate::state::State;
use crate::state::health::PROBE_GRACE;
use crate::state::inquiries::Purpose;
use crate::state::requests::RestartStep;
use crate::state::role::{CRASH_WINDOW, DemotionReason, LeaseKind, Role};

pub(super) fn step(state: &mut State, out: &mut Outputs) -> Option<Role> {
    if early_suspension::is_suspended(state) {
        return None;
    }
    let exiting = state.requests.is_exiting();
    if exiting && maintenance::will_be_unfenced(state) {
        let safe = state.fencing.has_no_deadline() || maintenance::is_stopped_and_idle(state);
        return (state.lease.is_unfenced() && safe).then(|| exit::detach(state, out));
    }
    if demote::if_hung(state, out) {
        return None;
    }
    if heartbeat::own_switch_point(state).is_some() {
        // The server may already be stopping for a restart.
        if state.operations.running() != Some(&Op::Stop) {
            serve(state, out);
        }
        return None;
    }
    match state.instance() {
        Instance::Unknown => operation::start(state, out, Op::Probe),
        Instance::Stopped { .. } if exiting && keeps_lease_on_exit(state) => {
            return Some(exit::detach(state, out));
        }
        _ if maintenance::is_passive(state) => switch_over_while_stopped(state, out),
        Instance::Stopped { .. } if demotes_cluster(state) && !exiting => {
            let is_down = state.operations.is_idle();
            return if is_down { claiming::replace_lease(state, out, LeaseKind::Standby) } else { None };
        }
        Instance::Stopped { .. } => restart_in_place(state, out),
        Instance::Primary { .. }
        | Instance::Standby { .. }
        | Instance::Absent
        | Instance::Incomplete
        | Instance::Foreign(_) => demote::give_up(state, out),
    }
    None
}

/// Whether the agent of a stopped primary exits without releasing the lease, which would start an election in maintenance mode.
fn keeps_lease_on_exit(state: &State) -> bool {
    let cannot_start = maintenance::is_stopped_and_idle(state) && !maintenance::must_start_before_exit(state);
    maintenance::is_passive(state) || (state.maintenance.is_requested() && cannot_start)
}

/// Performs a switchover to a named member while the primary is down in maintenance mode. A crashed server recovers first.
fn switch_over_while_stopped(state: &mut State, out: &mut Outputs) {
    let target = query::switchover::request(state).and_then(|request| request.to);
    let Some(target) = target else { return };
    if !maintenance::is_primary_stopped(state) {
        return;
    }
    if query::crash::recovers_before_release(state) {
        state.maintenance.require_recovery();
        fencing::update_mode(state, out);
    } else {
        switchover::hand_over(state, out, target);
    }
}

/// Restarts the server on the same timeline, which is safe because this node still holds the lease.
fn restart_in_place(state: &mut State, out: &mut Outputs) {
    // A server that is starting may already have accepted commits.
    let is_starting =
        state.operations.running() == Some(&Op::StartInPlace) && health::may_have_successor(state);
    let must_start = is_starting
        || query::crash::recovers_before_release(state)
        || maintenance::must_start_before_exit(state);
    if state.requests.is_exiting() && !must_start {
        return demote::begin(state, out, DemotionReason::Exit);
    }
    if !state.operations.is_idle() {
        return;
    }
    let crashed = !state.requests.is_down_for_restart();
    let restarts = state.role.crash_restarts();
    if crashed && restarts >= state.config().restarts_max {
        return give_up_restarts(state, out);
    }
    if gives_up_for_lost_wal(state, out) {
        return;
    }
    let is_compared = comparison::is_complete(state, out);
    if !crash::choose(state, out) || !is_compared {
        return;
    }
    fencing::start_writable(state, out, Op::StartInPlace);
    if state.operations.is_idle() {
        return;
    }
    state.role.set_promotion_finished(false);
    state.role.reset_exit_wait();
    if crashed {
        state.role.set_crash_restarts(restarts + 1);
        out.emit(Event::PrimaryDied { restart: restarts + 1 });
    }
    state.health.note_healthy(out.now, state.settings.config());
}

/// Gives up the lease if the server has lost WAL, and returns whether it did. A restart in place would write other WAL at the same
/// positions of this timeline.
fn gives_up_for_lost_wal(state: &mut State, out: &mut Outputs) -> bool {
    let Some(end) = state.local.data().map(|data| data.position) else { return false };
    let Some(flushed) = lost_wal::missing_written(state, end) else { return false };
    out.emit(Event::LacksWal { end, flushed });
    demote::give_up(state, out);
    true
}

/// In maintenance mode no election follows, so the lease goes to the member that the operator has named.
fn give_up_restarts(state: &mut State, out: &mut Outputs) {
    let request = if state.maintenance.is_requested() { query::switchover::request(state) } else { None };
    let Some(target) = request.and_then(|request| request.to) else { return demote::give_up(state, out) };
    out.emit(Event::PrimaryGivenUp);
    switchover::hand_over(state, out, target);
}

fn serve(state: &mut State, out: &mut Outputs) {
    if out.now.since(state.replication.grace_start()) >= CRASH_WINDOW {
        state.role.set_crash_restarts(0);
    }
    report_reach_of_commits(state, out);
    if state.inquiries.awaits(Purpose::Drain) {
        return;
    }
    if switchover::wait_for_successor(state, out) {
        // The exit may have interrupted a change to strict synchronous mode. No member is electable until that is complete.
        let has_no_successor = state.store.quorum().is_some_and(|quorum| quorum.members.is_empty());
        if let Some(standbys) = replication::due_sync_standbys(state, out.now)
            && has_no_successor
        {
            operation::start(state, out, Op::Require(standbys));
        }
        return;
    }
    let exiting = state.requests.is_exiting();
    if !exiting
        && !demotes_cluster(state)
        && !state.requests.is_restart_committed()
        && !query::switchover::is_under_way(state)
        && let Some(standbys) = replication::due_sync_standbys(state, out.now)
    {
        operation::start(state, out, Op::Require(standbys));
    }
    // An exiting agent does not wait for an unreachable store to complete a switchover.
    if let Some(request) = query::switchover::request(state)
        && (!exiting || replication::may_hand_over(state))
    {
        switchover::advance(state, out, &request);
    } else if exiting || procedure::is_held(state) && !state.requests.is_restart_committed() {
        switchover::checkpoint_before_stop(state, out);
    } else if state.requests.is_restarting() {
        stop_for_restart(state, out);
    } else if demotes_cluster(state) {
        stop_for_demotion(state, out);
    } else if !switch_over_if_disk_full(state, out)
        && !fitness::hand_over_if_unfit(state, out)
        && state.role.must_finish_promotion()
        && !awaits_activation_response(state)
    {
        operation::start(state, out, Op::FinishPromotion);
    }
    cut_off::hand_over_if_due(state, out);
}

fn report_reach_of_commits(state: &mut State, out: &mut Outputs) {
    let Some(home) = sites::own_home(state) else { return };
    if replication::lacks_remote_standby(state, out.now) {
        let site = home.site().into();
        if state.replication.note_local_commits(true) {
            out.emit(Event::CommitsStayInSite { site });
        }
    } else if sites::commits_reach_other_site(state) == Some(true)
        && state.replication.note_local_commits(false)
    {
        out.emit(Event::CommitsReachOtherSite);
    }
}

/// The watch can report the activation before its response arrives. Clients are admitted only after that response, and must not
/// wait for another operation then.
fn awaits_activation_response(state: &State) -> bool {
    state.lease.in_flight().is_some() && state.lease.quorum_may_change()
}

/// Whether this primary is to become a standby leader. Maintenance mode defers that.
fn demotes_cluster(state: &State) -> bool {
    standby_cluster::wants_demotion(state) && state.lease.is_fenced() && !state.maintenance.is_requested()
}

/// Writes a checkpoint and shuts down cleanly, which sends all WAL to the standbys of both clusters.
fn stop_for_demotion(state: &mut State, out: &mut Outputs) {
    if state.role.is_prepared() {
        operation::start(state, out, Op::Stop);
    } else if state.operations.is_idle() || state.operations.is_setting_sync_standbys() {
        state.role.set_prepared(true);
        switchover::checkpoint_before_stop(state, out);
    }
}

/// Stops the server for a restart, once the checkpoint is written and fencing is enabled.
fn stop_for_restart(state: &mut State, out: &mut Outputs) {
    if state.requests.restart_step() == Some(RestartStep::Requested) {
        switchover::checkpoint_before_stop(state, out);
    }
    if state.requests.is_restart_committed() && state.lease.is_fenced() {
        restart::stop_server(state, out);
    }
}

/// Hands over to a standby that has disk space, and returns whether it did. Without such a standby the primary keeps running, so
/// that operators can delete data. Attempts back off, because a streaming standby may have lost its agent or the store.
pub(super) fn switch_over_if_disk_full(state: &mut State, out: &mut Outputs) -> bool {
    if !state.local.is_disk_full()
        || state.health.next_disk_full_switchover().is_some_and(|next| out.now < next)
    {
        return false;
    }
    let target = if state.lease.is_standby() {
        query::standby_cluster::switchover_target(state, &Target::Best).ok()
    } else {
        if replication::may_hand_over(state) { query::switchover::target_for_full_disk(state) } else { None }
    };
    let Some(target) = target else { return false };
    if state.maintenance.is_requested() {
        return false;
    }
    state.health.note_disk_full_switchover(out.now, state.settings.config());
    out.emit(Event::DiskFull { to: target.clone() });
    demote::begin(state, out, DemotionReason::HandOver(Some(target)));
    true
}

pub(super) fn timers(state: &State, timers: &mut Timers) {
    if replication::is_synchronous(state) {
        timers.add(replication::grace_period_end(state), Timer::Retry);
    }
    if let Some(next) = state.health.next_disk_full_switchover() {
        timers.add(next, Timer::Retry);
    }
    if let Some(due) = early_suspension::begins_at(state) {
        timers.add(due, Timer::Fence);
    }
    if let Some(deadline) = query::failsafe::retry_deadline(state) {
        timers.add(deadline, Timer::Fence);
    }
    if let Some(due) = query::failsafe::entry_without_grants(state) {
        timers.add(due, Timer::Retry);
    }
    if let Some(deadline) = state.role.exit_wait() {
        timers.add(deadline, Timer::Retry);
    }
    if let Some((_, until)) = state.role.catch_up() {
        timers.add(until, Timer::Retry);
    }
    if let Some(deadline) = health::hang_deadline(state)
        && health::has_listed_successor(state)
    {
        timers.add(deadline, Timer::Health);
        if state.config().suspend_timeout.is_some() {
            // A pause of the host that ends near the deadline makes this timer late, and so is noticed.
            timers.add(deadline - PROBE_GRACE, Timer::Health);
        }
    }
}
