//! Early failover: in synchronous mode, an unresponsive leader is replaced before its lease expires.
//!
//! Safety rests on WAL seals, not on clocks. Once enough standbys have stopped receiving WAL, the old leader cannot get
//! another commit acknowledged. It stops reporting itself as primary and is [suspended](super::early_suspension) first,
//! unless failsafe grants rule out an election.

use super::{failsafe, lease, replication, timing};
use crate::protocol::peer::{FailsafeRequest, ProbeTarget};
use crate::protocol::quorum::Quorum;
use crate::protocol::records::LeaseRecord;
use crate::rules::retry::FAILSAFE_TIMEOUT;
use crate::state::State;
use crate::types::{Name, Span, Time};
use alloc::vec::Vec;

/// Whether this lease permits an early failover. That requires an activated epoch with synchronous commits.
fn is_permitted(state: &State, record: &LeaseRecord) -> bool {
    let synchronous = state.store.has_synchronous_quorum() && state.store.active_epoch() == record.epoch;
    synchronous && record.suspect_after > Span::ZERO && record.released.is_none()
}

/// The time from which the leader may be replaced early; `None` unless it has failed a direct probe.
pub(crate) fn start_time(state: &State, record: &LeaseRecord) -> Option<Time> {
    let suspected = state.election.is_leader_unresponsive() && is_permitted(state, record);
    let cooled_down = state.store.activated_at() + state.config().calm_after;
    if suspected { Some((state.store.changed_at() + record.suspect_after).max(cooled_down)) } else { None }
}

/// The time from which the leader is probed: when its heartbeats have been missing for half the early failover timeout. Without
/// early failover, only a member that waits for the leader after a disturbance probes it.
pub(crate) fn probe_time(state: &State) -> Option<Time> {
    let record = state.store.lease_record()?;
    let waits = state.election.wait_for_leader().is_some_and(|wait| wait.since < wait.until);
    let is_useful = is_permitted(state, record) || waits;
    let may_replace = (state.role.is_standby() || state.role.is_candidate()) && is_useful;
    if may_replace { Some(state.store.changed_at() + Span(record.suspect_after.0 / 2)) } else { None }
}

pub(crate) fn probe_target(state: &State, now: Time) -> Option<ProbeTarget> {
    let record = state.store.lease_record()?;
    if now >= probe_time(state)? {
        Some(ProbeTarget { epoch: record.epoch, holder: record.holder.clone() })
    } else {
        None
    }
}

/// Until when the last heartbeat alone rules out a failover.
pub(crate) fn heartbeat_lasts_until(state: &State, record: &LeaseRecord) -> Time {
    let timeout =
        if is_permitted(state, record) { record.suspect_after } else { lease::leader_timeout(state, record) };
    state.store.changed_at() + timeout
}

/// Whether this standby can be sure that the leader has not been replaced.
pub(crate) fn is_leader_current(state: &State, now: Time) -> bool {
    let needs_this_member = |quorum: &Quorum| {
        quorum.members.contains_key(state.me()) && quorum.seals_needed() == quorum.members.len()
    };
    let blocks_election = now < lease::granted_until(state)
        && !failsafe::may_have_sealed(state, state.store.epoch())
        && state.store.quorum().is_some_and(needs_this_member);
    blocks_election
        || state.store.lease_record().is_some_and(|record| {
            // An agent that has lost its lease still answers probes.
            let probed_until = (state.election.leader_reached() + Span(record.suspect_after.0 / 2))
                .min(lease::expiry(state, record));
            now < heartbeat_lasts_until(state, record).max(probed_until)
        })
}

/// Whether this leader can be replaced before its lease expires. PostgreSQL's setting counts too, because it changes before
/// the quorum record, whose write may take effect unconfirmed.
fn is_replaceable(state: &State) -> bool {
    state.config().suspect_after > Span::ZERO && replication::commits_wait(state)
}

/// The time until which this leader may report itself as primary. An early failover can come before the lease deadline.
pub(crate) fn leader_until(state: &State) -> Option<Time> {
    let deadline = state.lease.deadline()?;
    let config = state.config();
    if !is_replaceable(state) {
        return Some(deadline);
    }
    let by_heartbeat = lease::confirmed_at(state)? + without_drift(state, config.suspect_after);
    if state.store.lease_never_expires() {
        // An unconfirmed heartbeat may have ended maintenance mode, and with it the grants.
        return Some(by_heartbeat.min(deadline));
    }
    // Check the failsafe grants against the current quorum each time, because after the quorum shrinks,
    // grants from other members may be needed to rule out an election.
    let by_grants = failsafe::covered_since(state, deadline)
        .map_or(by_heartbeat, |since| since + config.lease_duration());
    Some(by_heartbeat.max(by_grants).max(failsafe::covered_until(state).unwrap_or_default()).min(deadline))
}

/// Shortens a span that another member measures by a margin for clock drift, in the same proportion as the TTL.
pub(crate) fn without_drift(state: &State, span: Span) -> Span {
    span - Span((span.0 * state.config().drift.0).div_ceil(state.config().ttl.0))
}

/// The duration of the grants to request now. A grant also delays the replacement of a leader that is lost afterwards, so a
/// heartbeat that is only slightly late gets a short one, which lasts until a second request can be answered.
pub(crate) fn grant_duration(state: &State, now: Time) -> Span {
    let config = state.config();
    let is_recent =
        lease::confirmed_at(state).is_some_and(|confirmed| now < confirmed + config.suspect_after);
    // Only the second request extends the lease. With a short `ttl`, its answer could come after the demotion has begun.
    let repeated = now + timing::paced(state, FAILSAFE_TIMEOUT);
    let has_time = !lease::is_kill_deadline_near(state, repeated + Span(config.ttl.0 / 3));
    let applies = is_replaceable(state) && !failsafe::is_active(state);
    if applies && is_recent && has_time { config.suspect_after.times(2) } else { config.ttl }
}

/// The heartbeat interval. With early failover it is short enough that one lost heartbeat starts no election.
pub(crate) fn heartbeat_interval(state: &State) -> Span {
    let config = state.config();
    let early = config.suspect_after > Span::ZERO && replication::is_synchronous(state);
    let longest = timing::longest_heartbeat_interval(state);
    if early { longest.min(Span(config.suspect_after.0 / 2)) } else { longest }
}

/// When the last heartbeat is too old, and the interval at which a grant is renewed. `None` if grants are of no use.
pub(crate) fn grant_timing(state: &State) -> Option<(Time, Span)> {
    let useful = state.config().failsafe || is_replaceable(state);
    let interval = failsafe::request_interval(state, heartbeat_interval(state));
    // Turning synchronous mode on can shorten the heartbeat interval. Count from that moment at the earliest,
    // so that the last heartbeat before it does not appear overdue.
    let since = lease::confirmed_at(state)?.max(state.settings.synchronous_since().unwrap_or_default());
    if useful { Some((since + interval, interval)) } else { None }
}

/// The failsafe request to send while heartbeats are unconfirmed. It goes to all members, not only the needed ones, because
/// a member that knows the leader to be alive also refuses a manual failover.
pub(crate) fn failsafe_request(state: &State, now: Time) -> Option<FailsafeRequest> {
    let lease = state.lease.get()?;
    if !failsafe::accepts_grants(state) {
        return None;
    }
    let (overdue, interval) = grant_timing(state)?;
    if !failsafe::is_active(state) && now < overdue {
        return None;
    }
    // A grant that has not sufficed to renew an ending lease would only delay the election if it were repeated.
    let is_useless = |asked: Time| state.lease.is_ending() && Some(asked) > lease::confirmed_at(state);
    let due = |name: &Name| {
        lease.grants().get(name).is_none_or(|asked| now >= *asked + interval && !is_useless(*asked))
    };
    let others = state.store.view().members.keys().filter(|name| *name != state.me() && due(name));
    let members: Vec<_> = others.cloned().collect();
    let end = lease::wal_end_to_publish(state, lease.epoch, false);
    if members.is_empty() {
        None
    } else {
        Some(FailsafeRequest { epoch: lease.epoch, nonce: lease.nonce, end, members })
    }
}
