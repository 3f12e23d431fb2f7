//! Assertions that span several components.
//!
//! They stay enabled in production. A panic ends the agent, and the guard then fences PostgreSQL.

use crate::protocol::records::Record;
use crate::query::lease;
use crate::state::State;
use crate::state::lease::Lease;
use crate::types::{Lsn, NEVER, Span, Time};

/// # Panics
/// If the state is inconsistent after an input.
pub(super) fn invariants(state: &State, now: Time) {
    let role = state.role.get();
    let leads = state.role.is_promoting() || state.role.is_primary();
    match state.lease.get() {
        Some(lease) => {
            assert!(leads || state.role.is_demoting(), "the lease is held in role {role:?}");
            lease_invariants(state, lease, now);
        }
        None => assert!(!leads, "the lease is not held in role {role:?}"),
    }
    state.local.check();
}

fn lease_invariants(state: &State, lease: &Lease, now: Time) {
    assert!(state.local.highest_epoch() >= lease.epoch, "the lease's epoch is above the highest known epoch");
    assert!(state.role.halted().is_none() || state.role.is_demoting(), "a halted node holds the lease");
    let kill_deadline = lease::kill_deadline(state).unwrap_or_default();
    let end = state.lease.suspended_until().unwrap_or(kill_deadline);
    assert!(now < end, "the lease is held after its kill deadline");
    // The guard may have a later deadline from a longer TTL, as long as the lease record still covers that TTL.
    let longer = state.store.lease_record().map_or(Span::ZERO, |record| record.ttl - state.config().ttl);
    let latest = (kill_deadline + longer).max(state.settings.previous_kill_deadline().unwrap_or_default());
    let armed =
        state.fencing.deadline_for(lease.epoch).filter(|until| *until < NEVER && !state.lease.is_standby());
    assert!(armed.is_none_or(|until| until <= latest), "the guard is armed beyond the kill deadline");
    // The published WAL end must not decrease. Compare only with the last confirmed heartbeat: if the view
    // has a newer, unconfirmed one, the store will refuse the heartbeat in flight anyway.
    let published =
        state.store.heartbeat().filter(|heartbeat| heartbeat.revision == lease.heartbeat_revision());
    let published = if state.store.active_epoch() == lease.epoch { published } else { None };
    let least = published.map_or(Lsn(0), |heartbeat| heartbeat.end);
    let decreases = |record: &Record| matches!(record, Record::Heartbeat(heartbeat) if heartbeat.end < least);
    let in_flight = state.lease.in_flight().map_or(&[][..], |heartbeat| &heartbeat.put);
    assert!(!in_flight.iter().any(decreases), "the published end of the WAL decreases");
}
