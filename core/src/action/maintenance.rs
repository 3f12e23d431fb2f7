//! Deals with a lease that never expires after maintenance mode has ended.

use super::outputs::Outputs;
use super::store;
use crate::protocol::event::{Eligibility, Event};
use crate::protocol::instance::Instance;
use crate::protocol::operation::Op;
use crate::protocol::records::{Key, LeaseRecord, Record, Released};
use crate::query::{election, lease, maintenance};
use crate::state::State;
use alloc::vec;

/// Releases this member's own unexpiring lease if it cannot lead again, so that others can be elected. The caller has checked
/// that PostgreSQL is not writable. Returns whether the release is due.
pub(crate) fn release_abandoned_lease(state: &mut State, out: &mut Outputs) -> bool {
    // The name alone does not prove that the lease is this member's. If it has never seen the lease's epoch,
    // it only shares the leader's name or uses another data directory.
    let own =
        |record: &LeaseRecord| record.holder == *state.me() && state.local.highest_epoch() >= record.epoch;
    let Some(record) = state.store.lease_record().filter(|record| own(record) && record.released.is_none())
    else {
        return false;
    };
    let can_lead =
        election::base_eligibility(state).is_some_and(|(grounds, _)| grounds == Eligibility::Leader);
    let has_tried = match state.instance() {
        Instance::Standby { ready, .. } => *ready,
        Instance::Absent | Instance::Incomplete => true,
        Instance::Stopped { .. } if state.local.is_manually_promoted() => true,
        _ => state.operations.is_failing(&Op::StartStandby),
    };
    let due = !state.maintenance.is_requested()
        && state.store.lease_never_expires()
        && out.now >= lease::expiry(state, record);
    if !due || can_lead || !has_tried || state.store.is_stale() {
        return false;
    }
    let released =
        LeaseRecord { released: Some(Released { end: None, to: None }), ..LeaseRecord::clone(record) };
    store::write(state, out, &[Key::Heartbeat], vec![Record::Lease(released)]);
    true
}

/// Reports an unfenced leader that sends no heartbeats after maintenance mode. Only a manual failover can replace it.
pub(crate) fn detect_missing_leader(state: &mut State, out: &mut Outputs) {
    let record = if state.store.is_stale() { None } else { state.store.lease_record() };
    let record = record.filter(|record| maintenance::awaits_unfenced_leader(state, record));
    let missing =
        record.filter(|record| out.now >= lease::expiry(state, record)).map(|record| record.holder.clone());
    if state.maintenance.set_leader_missing(missing.is_some())
        && let Some(holder) = missing
    {
        out.emit(Event::LeaderMissing { holder });
    }
}
