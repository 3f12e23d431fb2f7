//! Starts PostgreSQL operations, one at a time.

use super::outputs::Outputs;
use crate::protocol::instance::PersistentState;
use crate::protocol::operation::{Op, Operation};
use crate::protocol::output::Output;
use crate::protocol::quorum::SyncStandbys;
use crate::query::{health, lease, maintenance, procedure, rejoin, replication};
use crate::rules::restore::RESTORED;
use crate::rules::{lineage, rebuild};
use crate::state::State;
use crate::types::{DataDirId, Epoch, Span, Time};

pub(crate) fn can_start(state: &State, now: Time, op: &Op) -> bool {
    state.operations.can_start(op, state.store.epoch(), now)
}

/// Starts an operation, unless another one is running or this one is backing off.
pub(crate) fn start(state: &mut State, out: &mut Outputs, op: Op) {
    if can_start(state, out.now, &op) {
        dispatch(state, out, op);
    }
}

/// Starts an operation, cancelling the running one.
pub(crate) fn preempt(state: &mut State, out: &mut Outputs, op: Op) {
    if state.operations.can_preempt(&op, out.now) {
        dispatch(state, out, op);
    }
}

pub(crate) fn kill(state: &mut State, out: &mut Outputs) {
    preempt(state, out, Op::Kill);
}

/// Kills PostgreSQL after the loss of its guard. In maintenance mode, a server that was already down stays down.
pub(crate) fn kill_unguarded(state: &mut State, out: &mut Outputs) {
    let stays_down = maintenance::is_stopped_and_idle(state) && !state.maintenance.must_recover();
    kill(state, out);
    if stays_down {
        state.maintenance.end_recovery();
    }
}

fn dispatch(state: &mut State, out: &mut Outputs, op: Op) {
    let until = out.now + timeout(state, &op);
    let start_by = if op.enables_writes() { lease::kill_deadline(state).unwrap_or(out.now) } else { until };
    let saved = state_to_persist(state, &op);
    let epoch = state.lease.epoch().unwrap_or(state.local.highest_epoch());
    let left = if op.replaces_data() { rejoin::divergence(state) } else { None };
    begin_sync_change(state, &op);
    if op.involves_downtime() {
        state.maintenance.require_recovery();
    }
    let id = state.ids.next_op();
    state.operations.start(id, op.clone());
    out.push(Output::Postgres(id, Operation { op, epoch, start_by, until, saved, left }));
}

fn timeout(state: &State, op: &Op) -> Span {
    let config = state.config();
    match op {
        // These operations get a long timeout, because the agent aborts them itself when they stop making
        // progress.
        Op::Clone(_)
        | Op::Rewind(_)
        | Op::Initdb
        | Op::StartStandby
        | Op::CloseSources
        | Op::Promote
        | Op::FinishPromotion
        | Op::Require(_)
        | Op::Checkpoint => config.clone_timeout,
        Op::Kill => config.stop_budget.times(2),
        // Without a successor, a timeout would only restart crash recovery from the beginning.
        Op::StartInPlace if !health::has_listed_successor(state) => config.clone_timeout,
        // The health check applies the start timeout, once it has found a live successor.
        Op::StartInPlace if config.health_age > Span::ZERO => config.clone_timeout,
        Op::StartInPlace => config.start_timeout,
        Op::Stop => config.stop_timeout,
        Op::Probe | Op::Quarantine | Op::Follow(_) => config.instance_timeout,
    }
}

/// The persistent state of the data directory that `op` works on or creates. The lineage is extended first, so that it lists
/// every epoch whose WAL the directory may hold.
fn state_to_persist(state: &mut State, op: &Op) -> PersistentState {
    // Another rebuild from this data directory must not skip to the same number, even if this member never follows the first one's leader.
    state.local.note_epoch(rebuild::last_epoch(state.store.view()));
    let epoch = state.store.epoch();
    let highest = state.local.highest_epoch();
    match op {
        Op::Initdb => {
            return PersistentState {
                copy: DataDirId(state.ids.random()),
                highest,
                ..PersistentState::default()
            };
        }
        Op::Clone(from) if from.as_str() == RESTORED => {
            return procedure::restored_state(state).unwrap_or_default();
        }
        Op::Clone(_) => return replacement_state(state, false),
        Op::Rewind(_) => return replacement_state(state, true),
        Op::Quarantine => return PersistentState { highest, ..PersistentState::default() },
        Op::Follow(_) => state.local.prepare_to_follow(state.store.view()),
        Op::Promote | Op::StartInPlace => {
            if let Some(lease) = state.lease.get() {
                state.local.prepare_to_lead(lease.epoch, lease.nonce);
            }
        }
        Op::CloseSources => state.local.prepare_to_seal(epoch),
        Op::Probe
        | Op::StartStandby
        | Op::Require(_)
        | Op::FinishPromotion
        | Op::Checkpoint
        | Op::Stop
        | Op::Kill => {}
    }
    state.local.persistent().clone()
}

/// The persistent state of a data directory after a clone or rewind from the current leader.
fn replacement_state(state: &mut State, rewinding: bool) -> PersistentState {
    let epoch = state.store.epoch();
    state.local.note_epoch(epoch);
    // The store may hold a seal from the previous data directory. In synchronous mode other members rely on it, so the clone must
    // withdraw it before streaming.
    let possible_seal = if replication::is_synchronous(state) { epoch } else { Epoch(0) };
    PersistentState {
        copy: DataDirId(state.ids.random()),
        lineage: lineage::path(state.store.view(), epoch).unwrap_or_default(),
        highest: state.local.highest_epoch(),
        led: Epoch(0),
        sealed: if rewinding { state.local.persistent().sealed } else { possible_seal },
        rewinding,
    }
}

/// Invalidates the verified synchronous setting if `op` changes it.
fn begin_sync_change(state: &mut State, op: &Op) {
    let none = SyncStandbys::default();
    let standbys = match op {
        Op::Require(standbys) => standbys,
        Op::Promote | Op::StartInPlace => &none,
        _ => return,
    };
    state.replication.invalidate();
    if replication::is_synchronous(state) {
        let data_dirs =
            replication::data_dirs(state, standbys).map(|(name, id)| (name.clone(), *id)).collect();
        state.replication.begin_change(data_dirs);
    }
}
