//! A member that needs an operator. It starts nothing and joins no election; a standby keeps running and a primary is killed.

use crate::action::outputs::Outputs;
use crate::action::{exit, operation, store};
use crate::protocol::event::NeedsOperator;
use crate::protocol::instance::MANUAL_PROMOTION;
use crate::protocol::records::{EpochRecord, Initialize, Key, QuorumRecord, Record};
use crate::query::maintenance;
use crate::rules::rebuild;
use crate::state::State;
use crate::state::role::Role;
use crate::types::{Epoch, Name};
use alloc::vec;

pub(super) fn step(state: &mut State, out: &mut Outputs) -> Option<Role> {
    if state.local.is_writable() && !maintenance::may_run_unfenced(state) {
        operation::kill(state, out);
    }
    report_rollback(state, out);
    if state.requests.is_exiting() { exit::stop_and_exit(state, out) } else { None }
}

/// Writes a record for the epoch that the store has lost, so that other members learn of the rollback. It also rewrites a record
/// that every claim compares, which fails any claim already in flight.
fn report_rollback(state: &mut State, out: &mut Outputs) {
    let Some(NeedsOperator::StoreWentBack { seen, found }) = state.role.halted() else { return };
    // If no epoch was lost, the record takes the next number, where agents of every version look for it.
    let is_within_epoch = (Epoch(1)..=found).contains(&seen) && !state.store.is_standby_cluster();
    let seen = if is_within_epoch { found.next() } else { seen };
    let view = state.store.view();
    if state.store.is_stale() || view.epochs.last_key_value().is_some_and(|(known, _)| *known >= seen) {
        return;
    }
    let followed = state.local.persistent().lineage.iter().find(|(epoch, _)| *epoch == seen);
    let holder = Name::from("");
    let nonce = followed.map_or(MANUAL_PROMOTION, |(_, nonce)| *nonce);
    let nonce = if is_within_epoch { rebuild::WITHIN_EPOCH } else { nonce };
    let mut put =
        vec![Record::Epoch(EpochRecord { epoch: seen, holder, nonce, fork: None, checkpointed: false })];
    match (&view.quorum_record, &view.initialize) {
        (Some(record), _) => put.push(Record::Quorum(QuorumRecord::clone(record))),
        (None, Some(bootstrap)) => put.push(Record::Initialize(Initialize::clone(bootstrap))),
        (None, None) => {}
    }
    store::write(state, out, &[Key::Lease], put);
}
