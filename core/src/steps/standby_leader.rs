//! The leader of a standby cluster: keeps PostgreSQL in recovery behind the remote upstream, and promotes the cluster on request.

use super::{claiming, primary};
use crate::action::outputs::Outputs;
use crate::action::{demote, exit, operation, restart, switchover};
use crate::protocol::event::Event;
use crate::protocol::instance::Instance;
use crate::protocol::operation::Op;
use crate::protocol::records::Switchover;
use crate::query::{self, health, maintenance, rejoin, standby_cluster, startup};
use crate::rules::standby_cluster::REMOTE;
use crate::state::State;
use crate::state::role::{CRASH_WINDOW, DemotionReason, LeaseKind, Role};
use crate::types::{Epoch, Name, Span};

/// How long a switchover waits for a member that has just joined to become electable.
const LISTING_TIMEOUT: Span = Span::secs(3);

pub(super) fn step(state: &mut State, out: &mut Outputs) -> Option<Role> {
    if state.requests.is_exiting() && !maintenance::must_start_before_exit(state) {
        if maintenance::may_detach(state) {
            return Some(exit::detach(state, out));
        }
        demote::begin(state, out, DemotionReason::Exit);
        return None;
    }
    if demote::if_hung(state, out) {
        return None;
    }
    let recloning = rejoin::is_reclone_due(state, out.now);
    if standby_cluster::is_rewind_due(state) {
        state.role.set_rewinds(true);
    }
    match state.instance() {
        Instance::Primary { data, .. } => {
            out.emit(Event::UnorderedPromotion { position: data.position });
            demote::begin(state, out, DemotionReason::GivenUp);
        }
        Instance::Foreign(_) => demote::give_up(state, out),
        _ if state.local.is_manually_promoted() || startup::lost_bootstrap(state) => {
            demote::give_up(state, out)
        }
        Instance::Unknown => operation::start(state, out, Op::Probe),
        Instance::Standby { .. } if recloning || state.role.rewinds() => {
            operation::start(state, out, Op::Stop)
        }
        Instance::Standby { source, data, ready, .. } => {
            let source = source.clone();
            let timeline = data.position.epoch;
            let ready = *ready;
            return lead(state, out, source, timeline, ready);
        }
        _ if maintenance::is_passive(state) => {}
        Instance::Stopped { .. } if recloning && state.operations.is_failing(&Op::Quarantine) => {
            // The upstream cannot be cloned, so the present data stays in service.
            state.local.cancel_reclone();
            state.role.set_replaces_data(false);
            state.operations.reset_backoff();
            start(state, out);
        }
        Instance::Stopped { .. } if recloning => operation::start(state, out, Op::Quarantine),
        Instance::Stopped { .. } if state.role.rewinds() => rewind(state, out),
        Instance::Stopped { .. } => start(state, out),
        Instance::Absent | Instance::Incomplete if !state.role.replaces_data() => demote::give_up(state, out),
        Instance::Incomplete => operation::start(state, out, Op::Quarantine),
        Instance::Absent => operation::start(state, out, Op::Clone(REMOTE.into())),
    }
    None
}

/// Makes one attempt to rewind to the upstream. After a failure the present data stays in service.
fn rewind(state: &mut State, out: &mut Outputs) {
    let op = Op::Rewind(REMOTE.into());
    if operation::can_start(state, out.now, &op) {
        state.role.set_rewinds(false);
        operation::start(state, out, op);
    }
}

/// Starts PostgreSQL in recovery, or releases the lease if it keeps failing and another member can take over.
fn start(state: &mut State, out: &mut Outputs) {
    if !operation::can_start(state, out.now, &Op::StartStandby) {
        return;
    }
    if !state.requests.is_down_for_restart() && !state.role.replaces_data() {
        let restarts = state.role.crash_restarts();
        if restarts >= state.config().restarts_max {
            if health::has_listed_successor(state) {
                return demote::give_up(state, out);
            }
        } else {
            state.role.set_crash_restarts(restarts + 1);
        }
    }
    state.replication.restart_grace_period(out.now);
    state.role.set_prepared(false);
    operation::start(state, out, Op::StartStandby);
}

fn lead(
    state: &mut State,
    out: &mut Outputs,
    source: Option<(Name, Epoch)>,
    timeline: Epoch,
    ready: bool,
) -> Option<Role> {
    let epoch = state.lease.epoch()?;
    if out.now.since(state.replication.grace_start()) >= CRASH_WINDOW {
        state.role.set_crash_restarts(0);
    }
    if !state.operations.is_idle() {
        return None;
    }
    if state.store.quorum_record()?.leader_copy != state.local.data_dir() && ready {
        // The other members were listed for the history of the previous data directory.
        return claiming::replace_lease(state, out, LeaseKind::Standby);
    }
    if state.requests.is_restarting() {
        restart::stop_server(state, out);
    } else if primary::switch_over_if_disk_full(state, out) {
        // This precedes the promotion of the cluster, which fails on a full disk.
    } else if standby_cluster::wants_promotion(state) && ready {
        return promote_cluster(state, out, timeline);
    } else if query::switchover::request(state).is_some_and(|request| switch_over(state, out, &request)) {
        return None;
    } else if source != Some((REMOTE.into(), epoch)) {
        let op = Op::Follow(REMOTE.into());
        if operation::can_start(state, out.now, &op) {
            state.role.set_prepared(false);
            out.emit(Event::Follows { source: REMOTE.into(), epoch });
            operation::start(state, out, op);
        }
    }
    None
}

/// Fixes the end of the WAL, waits until heartbeats have published its history, and claims an epoch that is then promoted as usual.
fn promote_cluster(state: &mut State, out: &mut Outputs, timeline: Epoch) -> Option<Role> {
    if !state.role.is_prepared() {
        operation::start(state, out, Op::CloseSources);
        None
    } else if Some(timeline) > state.lease.epoch() {
        claiming::replace_lease(state, out, LeaseKind::Standby)
    } else if standby_cluster::due_epoch_records(state).is_empty() {
        claiming::replace_lease(state, out, LeaseKind::EndsStandby(timeline))
    } else {
        None
    }
}

/// Takes the next step of a switchover, and returns whether one is under way. PostgreSQL keeps running, so that the target can
/// receive all its WAL.
fn switch_over(state: &mut State, out: &mut Outputs, request: &Switchover) -> bool {
    if state.role.refused_switchover().is_some_and(|refused| refused.target() == request.target()) {
        return false;
    }
    match standby_cluster::switchover_target(state, &request.target()) {
        Ok(target) if state.role.is_prepared() => switchover::hand_over(state, out, target),
        Ok(_) => operation::start(state, out, Op::CloseSources),
        Err(reason) => {
            state.role.begin_catch_up(query::lease::published_wal_end(state), out.now + LISTING_TIMEOUT);
            if state.role.catch_up().is_some_and(|(_, until)| out.now >= until) {
                out.emit(Event::SwitchoverRefused { why: reason });
                state.role.refuse_switchover(Switchover { refused: Some(reason), ..request.clone() });
            }
            return false;
        }
    }
    true
}
