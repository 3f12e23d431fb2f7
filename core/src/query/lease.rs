//! The validity of the lease, from the leader's side and from the other members' side.
//!
//! The leader renews the lease with heartbeats, which are transactions on its own records. The guard kills PostgreSQL at
//! the kill deadline, which is `stop_budget` before the lease deadline.

use crate::protocol::instance::Instance;
use crate::protocol::records::LeaseRecord;
use crate::state::State;
use crate::state::role::DemotionReason;
use crate::types::{Epoch, FOREVER, Lsn, Position, Span, Time};

pub(crate) fn kill_deadline(state: &State) -> Option<Time> {
    state.lease.kill_deadline(state.config())
}

/// Whether a clean shutdown must begin now to finish before the kill deadline.
pub(crate) fn is_kill_deadline_near(state: &State, now: Time) -> bool {
    now + state.config().demote_lead >= kill_deadline(state).unwrap_or_default()
}

/// When the heartbeat or failsafe request that last extended the lease was sent.
pub(crate) fn confirmed_at(state: &State) -> Option<Time> {
    Some(state.lease.deadline()? - state.config().lease_duration())
}

/// Whether the guard has acknowledged a kill deadline for this lease that has not passed yet.
pub(crate) fn is_guard_armed(state: &State, now: Time) -> bool {
    state.lease.epoch().and_then(|epoch| state.fencing.deadline_for(epoch)).is_some_and(|until| now < until)
}

/// Whether the cached lease record still describes the lease that this agent holds.
///
/// A restored store reissues revisions, so the watch can omit another member's claim of the same epoch, and deliver only its activation.
pub(crate) fn owns_record(state: &State) -> bool {
    let (Some(lease), Some(record)) = (state.lease.get(), state.store.lease_record()) else { return false };
    let is_own =
        record.epoch == lease.epoch && record.nonce == lease.nonce && record.boot == state.ids.incarnation();
    let activated =
        state.store.quorum_record().filter(|it| it.epoch == lease.epoch && !state.lease.is_standby());
    is_own && activated.is_none_or(|it| it.leader == record.holder)
}

/// Whether the store names this member, on this machine, as the leader. No other member can have been elected then, and
/// any server left by an earlier agent is visible here, so there is no need to wait for the lease to expire.
pub(crate) fn is_recorded_leader(state: &State) -> bool {
    state.store.lease_record().is_some_and(|record| {
        record.holder == *state.me() && record.machine == state.config().machine && record.released.is_none()
    })
}

/// Whether a standby leader releases the lease while its PostgreSQL keeps running, as it does in a switchover.
pub(crate) fn hands_over_running(state: &State) -> bool {
    let hands_over = matches!(state.role.demotion_reason(), Some(DemotionReason::HandOver(_)));
    hands_over && state.lease.is_standby() && matches!(state.instance(), Instance::Standby { .. })
}

/// The WAL position for this leader to publish, against which later candidates measure their lag.
///
/// The value does not decrease if PostgreSQL cannot be probed. It keeps the previous leader's value until the epoch is
/// activated, and the activating heartbeat resets it to the local position, however much WAL was lost.
pub(crate) fn wal_end_to_publish(state: &State, epoch: Epoch, activating: bool) -> Lsn {
    let published = state.store.heartbeat().filter(|heartbeat| heartbeat.epoch == epoch);
    let published = published.map_or(Lsn(0), |heartbeat| heartbeat.end);
    let is_recorded = state.store.quorum_record().is_none_or(|it| it.leader_copy == state.local.data_dir());
    match state.local.data() {
        // A standby leader's new clone is not electable yet, so its position could leave no member within the lag limit.
        Some(_) if state.lease.is_standby() && !is_recorded => published,
        Some(data) if activating => data.position.lsn,
        Some(_) if state.store.active_epoch() < epoch => published,
        Some(data) => data.position.lsn.max(published),
        None => published,
    }
}

/// The end of the last leader's WAL, from its heartbeats or its failsafe requests.
pub(crate) fn published_wal_end(state: &State) -> Lsn {
    let grant = state.election.grant().filter(|grant| grant.epoch == state.store.epoch());
    let requested = grant.map_or(Lsn(0), |grant| grant.end);
    state.store.heartbeat().map_or(Lsn(0), |heartbeat| heartbeat.end).max(requested)
}

/// The bytes between `position` and the last leader's published WAL end.
pub(crate) fn lag(state: &State, position: Position) -> u64 {
    published_wal_end(state).0.saturating_sub(position.lsn.0)
}

/// How long heartbeats must be missing before the leader counts as down. A lease from maintenance mode never expires, so
/// the local TTL applies; it then only permits a manual failover and stops clones from that leader.
pub(crate) fn leader_timeout(state: &State, record: &LeaseRecord) -> Span {
    if record.ttl == FOREVER { state.config().ttl } else { record.ttl }
}

/// The end of the failsafe grant that this member has given to the current leader.
pub(crate) fn granted_until(state: &State) -> Time {
    let record = state.store.lease_record();
    let record = record.filter(|record| record.released.is_none() && record.holder != *state.me());
    let grant =
        state.election.grant().filter(|grant| record.is_some_and(|record| grant.epoch >= record.epoch));
    grant.map_or(Time(0), |grant| grant.until)
}

/// The time at which another member's unreleased lease expires, as seen from this node.
pub(crate) fn expiry(state: &State, record: &LeaseRecord) -> Time {
    (state.store.changed_at() + leader_timeout(state, record)).max(granted_until(state))
}
