//! Failsafe mode: while the store is unreachable, the leader stays primary on grants from the other members.
//!
//! A grant is a member's agreement not to take part in an election for one TTL. The member counts from the arrival of the
//! request and the leader from before sending it, so a grant extends the lease exactly as a heartbeat does. With `k`
//! synchronous standbys, `k` grants leave too few members to elect a leader. In asynchronous mode every electable member
//! must agree.
//!
//! Grants are not persisted. A restarted agent behaves as if it had just given one.

use super::{lease, procedure, replication};
use crate::protocol::operation::Op;
use crate::protocol::quorum::Quorum;
use crate::state::State;
use crate::state::cut_off::Stage;
use crate::types::{DataDirId, Epoch, NEVER, Name, Nonce, Span, Time};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// A leader that needs no grants enters failsafe mode when a heartbeat has been unanswered for this long, or has timed out.
const HEARTBEAT_OVERDUE: Span = Span::secs(2);

/// Whether the lease was last extended by grants rather than by a heartbeat.
pub(crate) fn is_active(state: &State) -> bool {
    let granted_since = state.lease.get().and_then(|lease| lease.granted_since());
    granted_since.is_some() && lease::confirmed_at(state) == granted_since
}

/// Whether grants may extend the lease. The shutdown of a leader that is [cut off](super::cut_off) can take longer than one TTL.
pub(crate) fn accepts_grants(state: &State) -> bool {
    let shuts_down =
        state.cut_off.stage() == Stage::Shutdown && state.operations.running() == Some(&Op::Stop);
    state.role.is_primary() || shuts_down
}

/// The members whose unexpired grants keep this leader in failsafe mode.
pub(crate) fn grantors(state: &State, now: Time) -> impl Iterator<Item = &Name> {
    let duration = state.config().lease_duration();
    let lease = if is_active(state) { state.lease.get() } else { None };
    let grants = lease.into_iter().flat_map(|lease| lease.grants());
    grants.filter(move |(_, asked)| now < **asked + duration).map(|(name, _)| name)
}

/// The latest time from which the grants rule out an election for one TTL, under every quorum that the store may hold. It is
/// `now` if no other member is electable.
pub(crate) fn covered_since(state: &State, now: Time) -> Option<Time> {
    covered(state, state.lease.get()?.grants(), now)
}

/// The time until which grants of any duration rule out an election.
pub(crate) fn covered_until(state: &State) -> Option<Time> {
    covered(state, state.lease.get()?.grant_ends(), Time(0))
}

/// The latest of the members' `times` that enough members reach to prevent an election; `alone` if no other member is electable.
fn covered(state: &State, times: &BTreeMap<Name, Time>, alone: Time) -> Option<Time> {
    // The record of a manual failover can have this leader's epoch, and a stale view can have it without the new lease.
    let record = state.store.quorum_record().filter(|record| record.leader == *state.me())?;
    let lease = state.lease.get()?;
    let stored = &record.quorum;
    let covered = |quorum: &Quorum| {
        let mut asked: Vec<_> = quorum.members.keys().filter_map(|name| times.get(name)).collect();
        asked.sort_unstable();
        match quorum.members.len() + 1 - quorum.seals_needed() {
            0 => Some(alone),
            needed => asked.iter().rev().nth(needed - 1).map(|asked| **asked),
        }
    };
    let each = lease.unconfirmed_quorums().chain([stored]).map(covered);
    if state.store.active_epoch() == lease.epoch { each.min().flatten() } else { None }
}

pub(crate) fn needs_grants(state: &State) -> bool {
    covered_since(state, NEVER) != Some(NEVER)
}

/// The time at which a leader without electable standbys enters failsafe mode, unless its heartbeat is answered. With a long TTL
/// this is earlier than the heartbeat's timeout, and about when other leaders ask for grants.
pub(crate) fn entry_without_grants(state: &State) -> Option<Time> {
    let overdue = state.lease.in_flight()?.sent + HEARTBEAT_OVERDUE;
    let applies = state.config().failsafe && state.config().store_timeout > HEARTBEAT_OVERDUE;
    if applies && !is_active(state) && !needs_grants(state) { Some(overdue) } else { None }
}

/// The time after which the leader asks a member to renew its grant, given the heartbeat interval. It is slightly longer than
/// that interval, so that no request is sent in normal operation.
pub(crate) fn request_interval(state: &State, heartbeat_interval: Span) -> Span {
    let interval = Span(heartbeat_interval.0 * 5 / 4);
    match state.config().retry_timeout {
        Some(limit) if is_active(state) => interval.min(limit),
        Some(_) | None => interval,
    }
}

/// The time at which a leader in failsafe mode demotes itself, because the renewal of a grant that it needs has been failing for
/// `retry_timeout`. This limits the writes that an isolated primary accepts and that a failover may discard.
pub(crate) fn retry_deadline(state: &State) -> Option<Time> {
    let timeout = state.config().retry_timeout?;
    if !is_active(state) || !state.lease.has_unconfirmed() {
        return None;
    }
    let since = lease::confirmed_at(state)?;
    if !needs_grants(state) {
        return None;
    }
    let due = since + request_interval(state, state.config().heartbeat_interval);
    // Before failsafe mode, grants are renewed less often, so the renewal of an older one is requested only when that mode begins.
    Some(state.lease.get()?.failsafe_began().map_or(due, |began| due.max(began)) + timeout)
}

/// Whether this member may grant a request. The nonce shows that the sender leads that epoch.
pub(crate) fn may_grant(state: &State, epoch: Epoch, nonce: Nonce, ttl: Span) -> bool {
    let record = state.store.lease_record();
    let current = record
        .is_some_and(|record| (record.epoch, record.nonce) == (epoch, nonce) && record.released.is_none());
    // Without a cached lease record, check the epoch against the local lineage instead. The store may have
    // been unreachable ever since this agent started.
    let known = current || (record.is_none() && state.local.lineage_ends_with(epoch, nonce));
    let longest = record.map_or(Span::ZERO, |record| record.ttl).max(state.config().ttl);
    let competes = state.role.is_candidate() || state.role.is_claiming() || state.lease.is_held();
    let newest = epoch >= state.local.highest_epoch();
    if procedure::is_held(state) {
        return false;
    }
    known && ttl <= longest && newest && !competes && !may_have_sealed(state, epoch)
}

/// Whether a WAL seal of this member for `epoch` may exist, possibly from a data directory that was replaced since.
pub(crate) fn may_have_sealed(state: &State, epoch: Epoch) -> bool {
    let forgotten = state.local.data_dir() == DataDirId(0) && replication::is_synchronous(state);
    forgotten
        || state.local.persistent().sealed >= epoch
        || state.store.seal(state.me()).is_some_and(|seal| seal.held && seal.epoch >= epoch)
}
