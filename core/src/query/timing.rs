//! Keeps the lease safe while its timings change.
//!
//! Candidates wait for the timeouts in the lease record, while the leader computes its deadline from its own settings.
//! The record must therefore never be shorter than the leader's settings or the guard's deadline. A change has three steps:
//!
//! 1. The leader writes a record that covers both the old and the new timings.
//! 2. At the next committed heartbeat it switches to the new timings.
//! 3. Once the guard's earlier deadline is no later than the current one, it writes the new timings to the record.
//!
//! A lease that never expires publishes no timings, so the change begins only when maintenance mode ends.

use super::lease;
use crate::protocol::records::LeaseRecord;
use crate::state::State;
use crate::types::{Config, FOREVER, Span, Time};

/// The early failover timeout to publish with a lease of this TTL. A lease that never expires has none.
pub(crate) fn suspect_after(config: &Config, ttl: Span) -> Span {
    if ttl == FOREVER { Span::ZERO } else { config.suspect_after }
}

/// The limit on the pauses and timeouts of requests to other members. They must be over before the next candidate's turn.
pub(crate) fn longest_pause(state: &State) -> Span {
    state.config().handover_timeout
}

/// A fixed duration of the requests to other members, within [`longest_pause`].
pub(crate) fn paced(state: &State, duration: Span) -> Span {
    duration.min(longest_pause(state))
}

/// How long the response to a heartbeat or a read is awaited. The request is repeated after `store_timeout` in any case.
pub(crate) fn response_timeout(state: &State) -> Span {
    answer_timeout(state, state.config().store_timeout)
}

/// How long the answer to a request is awaited, if the request is repeated after `patience`.
pub(crate) fn answer_timeout(state: &State, patience: Span) -> Span {
    patience.max(Span(state.config().ttl.0 / 2))
}

/// The TTL and early failover timeout that make the record safe for `config` as well. A timeout of zero is unlimited.
fn widened(record: &LeaseRecord, config: &Config) -> (Span, Span) {
    let unlimited = record.suspect_after == Span::ZERO || config.suspect_after == Span::ZERO;
    let suspect_after = if unlimited { Span::ZERO } else { record.suspect_after.max(config.suspect_after) };
    (record.ttl.max(config.ttl), suspect_after)
}

/// The lease record to write next, if a change of timings requires one.
pub(crate) fn due_record(state: &State) -> Option<LeaseRecord> {
    let record = state.store.lease_record()?;
    if !state.lease.is_fenced() {
        return None;
    }
    let (ttl, suspect_after) = if let Some(pending) = state.settings.pending() {
        widened(record, pending)
    } else {
        state.settings.previous_kill_deadline()?;
        (
            if has_guard_caught_up(state) { state.config().ttl } else { record.ttl },
            state.config().suspect_after,
        )
    };
    let changed = (ttl, suspect_after) != (record.ttl, record.suspect_after);
    if changed { Some(LeaseRecord { ttl, suspect_after, ..LeaseRecord::clone(record) }) } else { None }
}

/// Whether the leader may switch to the pending timings, given that a heartbeat sent at `sent` has just committed.
pub(crate) fn may_switch(state: &State, sent: Time, now: Time) -> bool {
    let (Some(pending), Some(record)) = (state.settings.pending(), state.store.lease_record()) else {
        return false;
    };
    let covered = widened(record, pending) == (record.ttl, record.suspect_after);
    // The new lease counts from when the heartbeat was sent. After a slow heartbeat, a shorter TTL could
    // leave too little time for the next renewal.
    let recent = now.since(sent) <= pending.store_timeout;
    let steady = record.ttl != FOREVER && state.lease.is_fenced();
    covered && recent && steady && !state.role.is_demoting()
}

/// The new TTL that stays pending for as long as the lease never expires.
///
/// A standby then uses its own TTL as the leader's timeout, and a lower one would apply to heartbeats that were sent at the old
/// interval. It adopts a higher one at once, because a leader whose agent restarts does so too.
pub(crate) fn frozen_ttl(state: &State) -> Option<Span> {
    let pending = state.settings.pending()?.ttl;
    let current = state.config().ttl;
    let waits = if state.lease.is_held() { pending != current } else { pending < current };
    if waits && state.store.lease_never_expires() && !state.store.is_lease_released() {
        Some(pending)
    } else {
        None
    }
}

/// The longest heartbeat interval. In maintenance mode it also suits a pending TTL, which restarted standbys
/// already use as the leader's timeout.
pub(crate) fn longest_heartbeat_interval(state: &State) -> Span {
    let current = state.config().heartbeat_interval;
    match state.settings.pending() {
        Some(pending) if state.store.lease_never_expires() => pending.heartbeat_interval.min(current),
        Some(_) | None => current,
    }
}

/// Whether every deadline that the guard was given is at or before the current kill deadline.
pub(crate) fn has_guard_caught_up(state: &State) -> bool {
    let acknowledged = state.lease.epoch().and_then(|epoch| state.fencing.deadline_for(epoch));
    acknowledged.max(state.settings.previous_kill_deadline()) <= lease::kill_deadline(state)
}

/// Whether the lease record has exactly the timings in effect.
pub(crate) fn is_record_current(state: &State) -> bool {
    let config = state.config();
    let current =
        |record: &LeaseRecord| (record.ttl, record.suspect_after) == (config.ttl, config.suspect_after);
    state.store.lease_record().is_some_and(|record| current(record))
}
