//! Applies probe results and the results of PostgreSQL operations.

use super::outputs::Outputs;
use super::{comparison, demote, fitness, remote_standbys, restart, reverted, switchover};
use crate::protocol::event::Event;
use crate::protocol::instance::{Data, Instance, Observation};
use crate::protocol::operation::{Failure, Op, OperationResult};
use crate::protocol::quorum::SyncStandbys;
use crate::query::health;
use crate::query::{lease, maintenance, replication, startup, strict};
use crate::rules::address::Verdict;
use crate::rules::lineage;
use crate::state::State;
use crate::state::operations::Escalation;
use crate::types::{OpId, Span, Time};

/// Applies a periodic probe. During an operation it is ignored, because it may show a state that is being changed.
pub(crate) fn on_probe(state: &mut State, now: Time, observation: Observation) {
    if state.operations.is_idle() {
        apply(state, now, observation);
        demote::on_stopped(state);
    }
}

fn apply(state: &mut State, now: Time, observation: Observation) {
    let lacks_space = super::space::is_unfit(state, now);
    // A faulty standby counts as full, which only makes it ineligible.
    let is_faulty = state.host.address_verdict() == Verdict::Unreachable || state.host.storage_fails();
    let is_disk_full = lacks_space || (is_faulty && !state.lease.is_held());
    // WAL of an unknown epoch means a stale view or a manual promotion. Only a new read can tell which.
    let is_remote =
        |data: &Data| state.store.is_standby_cluster() && lineage::is_known(state.local.persistent(), data);
    let is_unknown = |data: &&Data| data.position.epoch > state.store.epoch() && !is_remote(data);
    if let Some(data) = observation.instance.data().filter(is_unknown) {
        state.store.mark_stale(data.position.epoch);
    }
    if observation.instance != Instance::Unknown {
        state.operations.note_state_known();
        if !is_disk_full {
            state.health.reset_disk_full_backoff();
        }
    }
    if let Instance::Primary { followers, .. } = &observation.instance
        && state.config().forget_after > Span::ZERO
    {
        state.replication.note_streaming(followers.keys(), now);
    }
    let is_primary = matches!(observation.instance, Instance::Primary { .. });
    if is_primary && state.config().suspend_timeout.is_some() && !replication::is_synchronous(state) {
        let has_flushed = standbys_advance(state.instance(), &observation.instance);
        state.replication.note_probe(now, has_flushed);
    }
    let works = match observation.instance {
        Instance::Primary { .. } => true,
        Instance::Standby { .. } => state.lease.is_standby(),
        _ => false,
    };
    if works && !health::cannot_serve(state) {
        state.health.note_healthy(now, state.settings.config());
    }
    remote_standbys::observe(state, &observation.instance);
    state.local.observe(observation, is_disk_full);
    comparison::observe(state);
    if state.local.is_stopped() {
        state.rollback.set_reverted(None);
    }
    track_synchronous_end(state);
}

/// Whether a standby has flushed WAL between two probes of a primary.
fn standbys_advance(before: &Instance, after: &Instance) -> bool {
    let (Instance::Primary { followers: before, .. }, Instance::Primary { followers: after, .. }) =
        (before, after)
    else {
        return false;
    };
    after.iter().any(|(name, flushed)| before.get(name).is_some_and(|earlier| earlier < flushed))
}

/// Restarts the standbys' grace period while an active primary has lost its address and all its standbys. Without synchronous
/// standbys, no member could be elected in its place.
pub(crate) fn keep_successors(state: &mut State, now: Time) {
    if state.host.may_hand_over()
        && state.lease.epoch() == Some(state.store.active_epoch())
        && matches!(state.instance(), Instance::Primary { followers, .. } if followers.is_empty())
    {
        state.replication.restart_grace_period(now);
    }
}

/// Records the WAL position at which the primary is first seen to commit asynchronously.
pub(crate) fn track_synchronous_end(state: &mut State) {
    let Instance::Primary { data, acks, .. } = state.local.instance() else { return };
    let asynchronous = acks.needed == 0 && state.config().acks == 0;
    state.lease.note_asynchronous_at(asynchronous.then_some(data.position.lsn));
}

/// Handles the result of an operation. Results of cancelled operations are ignored.
pub(crate) fn on_result(state: &mut State, out: &mut Outputs, id: OpId, result: OperationResult) {
    let Some(op) = state.operations.finish(id) else { return };
    let succeeded = result.failure.is_none();
    if succeeded && op != Op::Probe {
        state.health.note_healthy(out.now, state.settings.config());
    }
    let is_restart = op == Op::StartInPlace;
    let before = state.local.data().map(|data| data.position);
    let had_crashed = matches!(state.instance(), Instance::Stopped { clean: false, .. });
    let recovered_to = if had_crashed { result.recovered_to } else { None };
    apply(state, out.now, result.found);
    let unknown = *state.instance() == Instance::Unknown;
    if unknown {
        state.operations.escalate(if op == Op::Kill && succeeded {
            Escalation::Killed
        } else {
            Escalation::Probed
        });
    }
    if unknown || !succeeded {
        state.operations.delay_until(out.now + state.config().retry_after);
    }
    match result.failure {
        None => on_success(state, out, &op),
        Some(failure) => {
            on_failure(state, out, &op, &failure);
            out.emit(Event::Failed { op, why: failure });
        }
    }
    if is_restart
        && state.role.is_primary()
        && let Some(before) = before
    {
        reverted::check_recovery(state, out, before, recovered_to);
    }
}

fn on_success(state: &mut State, out: &mut Outputs, op: &Op) {
    state.operations.note_success(op);
    match op {
        Op::Kill => state.fencing.note_postgres_killed(),
        Op::CloseSources => state.role.note_wal_closed(),
        Op::Checkpoint if state.role.is_primary() => switchover::on_checkpoint(state, out),
        Op::FinishPromotion => state.role.set_promotion_finished(true),
        Op::Promote | Op::StartInPlace => {
            restart::on_start_result(state, out, None);
            fitness::on_writable(state, out.now, op);
            state.maintenance.end_recovery();
            state.replication.restart_grace_period(out.now);
            finish_sync_change(state);
            if *op == Op::Promote {
                state.replication.note_former_leader(replication::promoted_from(state));
            }
        }
        Op::Require(standbys) => {
            finish_sync_change(state);
            report_standbys(state, out, standbys);
        }
        Op::Rewind(_) => out.emit(Event::Rewound { epoch: state.local.highest_epoch() }),
        Op::Follow(_) => state.maintenance.end_recovery(),
        Op::StartStandby => {
            restart::on_start_result(state, out, None);
            state.local.note_started_as_standby();
            // A member that the store still names as leader has not recovered until it is promoted again.
            if !lease::is_recorded_leader(state) && !maintenance::is_paused_leader(state) {
                state.maintenance.end_recovery();
            }
        }
        Op::Stop => demote::on_stopped(state),
        Op::Probe | Op::Initdb | Op::Clone(_) | Op::Quarantine | Op::Checkpoint => {}
    }
}

/// Reports that a new setting lets this primary commit alone, or ends that.
fn report_standbys(state: &mut State, out: &mut Outputs, standbys: &SyncStandbys) {
    if strict::commits_alone(state) {
        if state.replication.note_commits_alone(true) {
            out.emit(Event::CommitsAlone);
        }
    } else if !standbys.members.is_empty() && state.replication.note_commits_alone(false) {
        out.emit(Event::CommitsReplicated);
    }
}

fn finish_sync_change(state: &mut State) {
    let applied = match state.instance() {
        Instance::Primary { data, acks, .. } if replication::is_synchronous(state) => {
            Some((acks.clone(), data.position.lsn))
        }
        _ => None,
    };
    state.replication.finish_change(applied);
}

fn on_failure(state: &mut State, out: &mut Outputs, op: &Op, failure: &Failure) {
    // The first primary's start backs off too, because no other member can replace it. Other operations that start or stop a
    // leader's server are always retried promptly.
    if op.is_deferrable() || (*op == Op::StartInPlace && state.role.is_promoting()) {
        state.operations.back_off(op, state.store.epoch(), state.settings.config(), out.now);
    }
    match op {
        Op::Kill => state.role.note_kill_failed(),
        Op::Checkpoint if state.role.is_primary() => switchover::on_checkpoint(state, out),
        Op::Promote | Op::StartInPlace if state.role.is_promoting() => {
            let retry = *failure == Failure::TooLate || startup::is_bootstrapping(state);
            if !retry {
                demote::give_up(state, out);
            }
        }
        Op::StartInPlace | Op::StartStandby => {
            if *op == Op::StartInPlace && *failure == Failure::TimedOut {
                // The start timeout applies to all attempts together, so mark the remaining restarts as used
                // up.
                state.role.set_crash_restarts(state.config().restarts_max);
            }
            restart::on_start_result(state, out, Some(failure));
        }
        Op::Rewind(_) if *failure == Failure::Hopeless => state.local.mark_unrewindable(),
        _ => {}
    }
}
