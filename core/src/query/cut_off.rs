//! Decides when a primary that alone is cut off from the store hands over.
//!
//! Failsafe mode would keep it for ever, while its keys expire and routes that are based on the store are empty. It cannot lead again
//! without the store, so it needs evidence that the standbys can elect one of themselves. A read is no such evidence, because a full
//! store still answers reads. The standbys therefore rewrite their member records.

use super::{failsafe, lease, sites, successor};
use crate::protocol::instance::Instance;
use crate::protocol::peer::StoreAccess;
use crate::state::State;
use crate::types::{Lsn, Name, Span, Time};
use core::cmp::Reverse;

/// Test writes and queries begin when heartbeats have been missing for this long.
const DELAY: Span = Span::secs(5);

/// The interval of test writes and queries.
pub(crate) const INTERVAL: Span = Span::secs(1);

/// For how long a test write or an answer counts.
pub(crate) fn lifetime(state: &State) -> Span {
    INTERVAL.times(2) + state.config().store_timeout
}

/// When the test writes and queries begin, unless a heartbeat arrives first.
pub(crate) fn begins_at(state: &State) -> Time {
    state.store.changed_at() + DELAY
}

/// When the next test write or query is due.
pub(crate) fn next_round(state: &State) -> Option<Time> {
    if !state.config().failsafe || state.store.is_standby_cluster() {
        return None;
    }
    Some(state.cut_off.next_round().max(begins_at(state)))
}

/// Whether this standby has an unexpired grant that the leader has requested. The one that a starting agent assumes has no position.
pub(crate) fn is_granting(state: &State, now: Time) -> bool {
    let is_requested = state.election.grant().is_some_and(|grant| grant.end > Lsn(0));
    state.role.is_standby() && is_requested && now < lease::granted_until(state)
}

/// A standby's answer. It includes what the leader cannot have learned since the cut, such as maintenance mode.
pub(crate) fn store_access(state: &State, now: Time) -> Option<StoreAccess> {
    let since = state.cut_off.writes_since(now, lifetime(state))?.max(state.store.changed_at());
    let votes = successor::candidacy(state, 0).is_some();
    let is_requested = state.store.view().switchover.as_ref().is_some_and(|request| {
        let is_open = request.epoch == state.store.epoch() && request.refused.is_none();
        is_open && sites::is_among(state, &request.target(), state.me())
    });
    let is_able = state.config().priority > 0 && !state.local.is_disk_full();
    let may_lead = votes && is_able && (is_requested || !state.maintenance.is_requested());
    if is_granting(state, now) && !state.store.is_stale() && !state.requests.is_exiting() {
        Some(StoreAccess { duration: now.since(since), votes, may_lead, is_requested })
    } else {
        None
    }
}

/// Whether this primary would hand over if its standbys reached the store. Failsafe mode alone does not show that it is cut off,
/// because that mode outlasts a heartbeat that was sent before the last grants and has committed after them.
pub(crate) fn seeks_target(state: &State) -> bool {
    state.role.is_primary()
        && failsafe::is_active(state)
        && state.lease.has_unconfirmed()
        && !state.maintenance.is_requested()
        && !state.requests.is_exiting()
        && state.store.quorum().is_some_and(|quorum| !quorum.members.is_empty())
}

/// The standby to hand over to now. It must have the WAL that existed at the previous query, which rules out a stalled stream
/// but not heavy writes. The shutdown sends it the rest.
pub(crate) fn target(state: &State, now: Time) -> Option<Name> {
    if !seeks_target(state) {
        return None;
    }
    let Instance::Primary { followers, .. } = state.instance() else { return None };
    let config = state.config();
    let end = state.cut_off.previous_end()?;
    let answers = || state.cut_off.answers(now - lifetime(state));
    // An ordinary election must be possible too, in case the target misses the end of the WAL.
    if answers().filter(|(_, access)| access.votes).count() < state.store.quorum()?.seals_needed() {
        return None;
    }
    // This member cannot follow the new primary, whose commits therefore depend on the others.
    let can_commit = |target: &Name| {
        let others =
            answers().filter(|(name, _)| *name != target).filter_map(|(name, _)| state.store.member(name));
        !state.is_strict() || others.filter(|member| member.may_acknowledge()).count() >= config.acks
    };
    let ranks = answers().filter_map(|(name, access)| {
        let flushed = *followers.get(name).filter(|flushed| **flushed >= end)?;
        let is_due = access.is_requested || access.duration >= config.cut_off_timeout;
        let member = state.store.member(name)?;
        let preference = (Reverse(member.fitness), member.priority);
        let rank = (access.is_requested, preference, is_due, flushed, Reverse(name));
        if access.may_lead && can_commit(name) { Some(rank) } else { None }
    });
    ranks.max().and_then(|(_, _, is_due, _, Reverse(name))| is_due.then(|| name.clone()))
}

/// Whether this member has handed over, and has not heard from the store since.
pub(crate) fn has_handed_over(state: &State) -> bool {
    state.store.lease_record().is_some_and(|record| state.cut_off.handed_over() == Some(record.revision))
}
