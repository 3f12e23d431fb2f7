//! Which standbys in other sites a leader waits for before its commits stay in its own site.
//!
//! A connection between sites is often late: one lost packet delays it by a second. The leader therefore gives up a listed standby at
//! once only if its host is unreachable.

use super::sites;
use crate::protocol::instance::Instance;
use crate::state::State;
use crate::types::{Name, Span, Time};
use alloc::vec::Vec;

/// How long commits wait for a remote standby whose host is alive. TCP sends its fourth connection request after 7 s.
pub(crate) fn limit(state: &State) -> Span {
    state.config().handover_timeout.times(10)
}

/// The remote members of the quorum record that could stream but do not, if too few others stream.
pub(crate) fn missing(state: &State) -> Vec<&Name> {
    let Some(home) = sites::own_home(state).filter(|home| home.mode().wants_remote()) else {
        return Vec::new();
    };
    let (Instance::Primary { data, followers, left_out, .. }, Some(record)) =
        (state.instance(), state.store.quorum_record())
    else {
        return Vec::new();
    };
    let counts = |name: &Name| {
        home.is_remote(name) && state.store.member(name).is_some_and(|member| member.may_acknowledge())
    };
    let has_enough = followers.keys().filter(|name| counts(name)).count() >= state.config().acks;
    if has_enough || !state.lease.is_held() {
        return Vec::new();
    }
    let mut named: Vec<_> = record.quorum.members.iter().collect();
    if state.remote_standbys.was_handed_over() {
        named.push((&record.leader, &record.leader_copy));
    }
    // A member that was ahead in the election needs a rewind, which waits for the activation.
    let fork = if record.epoch < data.position.epoch { data.forks.get(&data.position.epoch) } else { None };
    let has_diverged = |name: &Name| {
        state.store.seal(name).zip(fork).is_some_and(|(seal, fork)| seal.held && seal.position > *fork)
    };
    named.retain(|(name, data_dir)| {
        counts(name)
            && !followers.contains_key(*name)
            && !left_out.contains(name)
            && !state.store.was_recloned(name, **data_dir)
            && !has_diverged(name)
    });
    named.into_iter().map(|(name, _)| name).collect()
}

/// The missing standbys that keep their place in the quorum of an active leader: those that are not known to be unreachable.
pub(crate) fn kept(state: &State, now: Time) -> Vec<&Name> {
    if !is_waiting(state, now) {
        return Vec::new();
    }
    let mut kept = missing(state);
    kept.retain(|name| state.remote_standbys.is_alive(name) != Some(false));
    kept
}

/// Whether a new leader postpones its activation for a missing standby that is known to be alive.
pub(crate) fn delay_activation(state: &State, now: Time) -> bool {
    kept(state, now).iter().any(|name| state.remote_standbys.is_alive(name) == Some(true))
}

fn is_waiting(state: &State, now: Time) -> bool {
    state.remote_standbys.wait().is_some_and(|wait| now < wait.until)
}
