//! Chooses and checks the target of a switchover.

use super::{fitness, lease, sites};
use crate::protocol::instance::Instance;
use crate::protocol::records::{Refusal, Switchover, Target};
use crate::state::State;
use crate::types::{Epoch, Fitness, Lsn, Name};
use alloc::collections::BTreeMap;
use core::cmp::Reverse;

/// The unanswered switchover request for this leader's epoch.
pub(crate) fn request(state: &State) -> Option<Switchover> {
    let epoch = state.lease.epoch()?;
    let request = state.store.view().switchover.as_ref()?;
    if request.epoch == epoch && request.refused.is_none() { Some(Switchover::clone(request)) } else { None }
}

/// The request for `target` as it is stored; `None` for a site in which no `streaming` standby can be promoted.
pub(crate) fn stored_request(
    state: &State,
    epoch: Epoch,
    target: &Target,
    streaming: &[Name],
) -> Option<Switchover> {
    let Target::Site { site } = target else { return Some(Switchover::new(epoch, target.member().cloned())) };
    let leader = &state.store.lease_record()?.holder;
    let members = state.store.view().members.values();
    let standbys = members.filter(|member| {
        let is_able = member.priority > 0 && streaming.contains(&member.name);
        member.name != *leader && is_able && sites::is_among(state, target, &member.name)
    });
    let likely = standbys.max_by_key(|member| {
        let is_listed = state.store.quorum().is_some_and(|quorum| quorum.lists(&member.name, member.copy));
        (is_listed, Reverse(member.fitness), member.priority, Reverse(&member.name))
    })?;
    Some(Switchover { site: Some(site.clone()), ..Switchover::new(epoch, Some(likely.name.clone())) })
}

/// Whether a switchover has begun, or is requested and has a valid target.
pub(crate) fn is_under_way(state: &State) -> bool {
    state.role.switching_to().is_some()
        || request(state).is_some_and(|request| target(state, &request.target()).is_ok())
}

/// The named member if it is a valid target, or else the best of the `wanted` standbys. Fitness, site and priority rank above the
/// WAL position, because the shutdown sends every valid target the rest of the WAL.
pub(crate) fn target(state: &State, wanted: &Target) -> Result<Name, Refusal> {
    let Instance::Primary { data, followers, .. } = state.instance() else {
        return Err(Refusal::NoCandidate);
    };
    let end = state.role.catch_up().map_or(data.position.lsn, |(end, _)| end);
    if let Target::Member(name) = wanted {
        let flushed = followers.get(name).ok_or(Refusal::NotStreaming)?;
        check_target(state, name, *flushed, end)?;
        // An operator may prefer known damage, for example to that of the primary's disk.
        let is_accepted = fitness::of(state, name) == Fitness::CorruptPages;
        return if is_less_fit(state, name) && !is_accepted { Err(Refusal::Unfit) } else { Ok(name.clone()) };
    }
    let best = best_target(state, wanted, followers, end, Lsn(0))?;
    if is_less_fit(state, &best) { Err(Refusal::Unfit) } else { Ok(best) }
}

/// Whether clients would get wrong answers from this member as the primary that they do not get now.
fn is_less_fit(state: &State, name: &Name) -> bool {
    let theirs = fitness::of(state, name);
    theirs.is_lasting() && theirs > fitness::own(state)
}

/// The target for a primary whose disk is full. Its shutdown may fail before it has sent any more WAL, so a standby whose stream
/// has stalled does not qualify: it must have the WAL that the last heartbeat has published.
pub(crate) fn target_for_full_disk(state: &State) -> Option<Name> {
    let Instance::Primary { data, followers, .. } = state.instance() else { return None };
    best_target(
        state,
        &Target::Best,
        followers,
        data.position.lsn,
        lease::published_wal_end(state).min(data.position.lsn),
    )
    .ok()
}

fn best_target(
    state: &State,
    wanted: &Target,
    followers: &BTreeMap<Name, Lsn>,
    end: Lsn,
    needed: Lsn,
) -> Result<Name, Refusal> {
    let valid = followers
        .iter()
        .filter(|(name, _)| sites::is_among(state, wanted, name))
        .filter(|(name, flushed)| **flushed >= needed && check_target(state, name, **flushed, end).is_ok());
    let best = valid.min_by_key(|(name, flushed)| {
        let priority = state.store.member(name).map_or(0, |member| member.priority);
        let is_remote = !sites::is_beside_leader(state, name);
        (fitness::of(state, name), is_remote, Reverse(priority), Reverse(**flushed), (*name).clone())
    });
    best.map(|(name, _)| name.clone()).ok_or(Refusal::NoCandidate)
}

/// Whether a switchover would have a target if lag were ignored.
pub(crate) fn has_streaming_target(state: &State, wanted: &Target) -> bool {
    let Instance::Primary { followers, .. } = state.instance() else { return false };
    let mut named = followers.iter().filter(|(name, _)| sites::is_among(state, wanted, name));
    named.any(|(name, flushed)| check_target(state, name, *flushed, *flushed).is_ok())
}

fn check_target(state: &State, name: &Name, flushed: Lsn, end: Lsn) -> Result<(), Refusal> {
    let member = state.store.member(name).ok_or(Refusal::NotEligible)?;
    let quorum = state.store.quorum().ok_or(Refusal::NotEligible)?;
    // A standby that the quorum omits because of its site takes over only with all of this leader's WAL.
    let is_left_out = sites::own_home(state).is_some() && member.may_acknowledge();
    if member.priority == 0 || !(quorum.lists(name, member.copy) || is_left_out) {
        return Err(Refusal::NotEligible);
    }
    if end.0.saturating_sub(flushed.0) > state.config().lag_bytes_max {
        return Err(Refusal::TooFarBehind);
    }
    Ok(())
}

/// The member that an exiting primary waits for: it is running or was cut off by a crash, and would be a better successor than
/// every electable standby that streams. In the synchronous modes, a member that is not electable may never become so.
/// The flag says that none streams.
pub(crate) fn awaited_successor(state: &State) -> Option<(&Name, bool)> {
    let Instance::Primary { followers, .. } = state.instance() else { return None };
    let quorum = state.store.quorum()?;
    if !state.requests.is_exiting() {
        return None;
    }
    let is_electable = |name: &Name| quorum.members.contains_key(name);
    let is_expected = |name: &Name| {
        if is_electable(name) {
            state.requests.is_running(name) || state.role.crash_restarts() > 0
        } else {
            let is_allowed = sites::own_home(state).is_none_or(|home| home.allows(name));
            state.requests.is_running(name) && quorum.acks == 0 && is_allowed
        }
    };
    let others = || state.store.view().members.values().filter(|member| member.name != *state.me());
    // A stalled standby stays connected for `wal_sender_timeout`, and cannot reconnect during the shutdown.
    let keeps_up =
        |name: &Name| followers.get(name).is_some_and(|flushed| Some(*flushed) >= state.role.exit_end());
    let ready = others().filter(|member| is_electable(&member.name) && keeps_up(&member.name));
    let best = ready.map(|member| member.priority).max().unwrap_or(0);
    others()
        .find(|member| member.priority > best && is_expected(&member.name))
        .map(|member| (&member.name, best == 0))
}
