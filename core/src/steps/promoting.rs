//! Holds the lease and makes PostgreSQL writable on the epoch's timeline, under an armed guard.

use crate::action::outputs::Outputs;
use crate::action::{demote, fencing, operation};
use crate::protocol::event::Event;
use crate::protocol::instance::Instance;
use crate::protocol::operation::Op;
use crate::query::{health, heartbeat, lost_wal, procedure, replication, startup};
use crate::state::State;
use crate::state::role::{DemotionReason, PrimaryState, Role};
use crate::types::{Epoch, Position};

pub(super) fn step(state: &mut State, out: &mut Outputs) -> Option<Role> {
    let epoch = state.lease.epoch()?;
    let first = startup::is_bootstrapping(state);
    let manual = state.local.is_manually_promoted();
    // No standby can connect to an unreachable server, so the activation may never come.
    if health::is_unreachable(state) && demote::if_hung(state, out) {
        return None;
    }
    let switch_point = heartbeat::own_switch_point(state);
    match switch_point {
        Some(switch_point) if !manual => return await_activation(state, out, epoch, switch_point),
        // In maintenance mode the operator starts and stops the server.
        None if state.lease.is_unfenced() => return Some(Role::Primary(PrimaryState::default())),
        None if procedure::must_step_down(state) => {
            abort_for_exit(state, out);
            return None;
        }
        _ => {}
    }
    if !first && demote::if_hung(state, out) {
        return None;
    }
    match state.instance() {
        // The server was promoted manually before this node could promote it. Give up the lease, because that
        // timeline cannot be told apart from one begun on another server.
        Instance::Primary { data, .. } if switch_point.is_some() => {
            out.emit(Event::UnorderedPromotion { position: data.position });
            demote::begin(state, out, DemotionReason::GivenUp);
        }
        Instance::Primary { data, .. } => {
            out.emit(Event::WrongTimeline { found: data.position.epoch, wanted: epoch });
            demote::begin(state, out, DemotionReason::GivenUp);
        }
        Instance::Standby { .. } if !first => fencing::start_writable(state, out, Op::Promote),
        Instance::Stopped { .. } if first && !manual => fencing::start_writable(state, out, Op::StartInPlace),
        Instance::Unknown => operation::start(state, out, Op::Probe),
        Instance::Standby { .. } | Instance::Stopped { .. } | Instance::Absent | Instance::Incomplete => {
            demote::give_up(state, out);
        }
        Instance::Foreign(_) => demote::begin(state, out, DemotionReason::GivenUp),
    }
    None
}

/// Becomes primary once a heartbeat has written this epoch's quorum record.
fn await_activation(
    state: &mut State,
    out: &mut Outputs,
    epoch: Epoch,
    switch_point: Position,
) -> Option<Role> {
    if state.store.active_epoch() == epoch {
        out.emit(Event::BecamePrimary { epoch, fork: switch_point });
        state.election.note_promotion_succeeded();
        return Some(Role::Primary(PrimaryState::default()));
    }
    if let Some(flushed) = state.local.data().and_then(|data| lost_wal::missing_before_promotion(state, data))
    {
        out.emit(Event::LacksWal { end: switch_point, flushed });
        demote::give_up(state, out);
    } else if procedure::must_step_down(state)
        && replication::due_quorum_record(state, epoch, out.now).is_none()
    {
        // Activation is waiting for standbys, which may never connect.
        abort_for_exit(state, out);
    } else if replication::is_synchronous(state) && lost_wal::missing_sealed(state).is_none() {
        prepare_for_standbys(state, out);
    }
    None
}

fn abort_for_exit(state: &mut State, out: &mut Outputs) {
    if startup::is_bootstrapping(state) {
        // No other member can take over the first epoch, so the lease is not released. The next agent resumes it.
        state.lease.end();
    }
    demote::begin(state, out, DemotionReason::Exit);
}

/// Applies the initial synchronous setting. In strict mode, also writes the checkpoint that diverged members need for a rewind
/// if no standby has connected in time.
fn prepare_for_standbys(state: &mut State, out: &mut Outputs) {
    if replication::lacks_initial_setting(state) {
        // Synchronous mode was turned off, but an activation with a synchronous quorum may still be applied. Its standbys could
        // then replace this leader early, so commits must stay blocked until the outcome is known.
        if state.config().acks == 0 && state.lease.quorum_may_change() {
            return;
        }
        return operation::start(state, out, Op::Require(replication::initial_standbys(state)));
    }
    let late = out.now >= replication::grace_period_end(state);
    if late && state.is_strict() && matches!(state.instance(), Instance::Primary { checkpointed: false, .. })
    {
        operation::start(state, out, Op::Checkpoint);
    }
}
