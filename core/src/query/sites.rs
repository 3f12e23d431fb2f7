//! Applies the [rules for sites](crate::policy::sites) to the node's state.

use crate::protocol::instance::Instance;
use crate::protocol::quorum::{Quorum, SyncStandbys};
use crate::protocol::records::{Member, Target};
use crate::rules::sites::{Home, READY_LAG_BYTES_MAX, Standby};
use crate::state::State;
use crate::types::{CrossSite, Name};
use alloc::vec::Vec;
use core::cmp::Reverse;

/// The sites as seen from `leader`, if they affect its choice of synchronous standbys.
pub(crate) fn home_of<'a>(state: &'a State, leader: &Name) -> Option<Home<'a>> {
    let sites = state.cluster().sites.as_deref()?;
    Home::of(sites, leader).filter(|home| home.mode() != CrossSite::Any && state.config().acks > 0)
}

/// [`home_of`] this member.
pub(crate) fn own_home(state: &State) -> Option<Home<'_>> {
    home_of(state, state.me())
}

/// Whether a member is in the site of the last active leader. Such a successor is preferred in every mode.
pub(crate) fn is_beside_leader(state: &State, name: &Name) -> bool {
    let Some(sites) = state.cluster().sites.as_deref() else { return false };
    let home = state.store.quorum_record().and_then(|record| Home::of(sites, &record.leader));
    home.is_some_and(|home| home.is_local(name))
}

/// Whether a switchover to `target` may choose this member.
pub(crate) fn is_among(state: &State, target: &Target, name: &Name) -> bool {
    let site = state.cluster().sites.as_deref().and_then(|sites| sites.of(name));
    target.includes(name.as_str(), site)
}

/// Whether the mode forbids one of these standbys.
pub(crate) fn forbids_any(state: &State, standbys: &SyncStandbys) -> bool {
    own_home(state).is_some_and(|home| !standbys.members.iter().all(|name| home.allows(name)))
}

/// Reduces the `usable` standbys, which are in order of preference, to those that the mode asks for.
pub(crate) fn choose<'a>(
    state: &'a State,
    home: Home<'_>,
    usable: &[&'a Member],
    lags: impl Fn(&Member) -> bool,
) -> Vec<&'a Member> {
    let is_current = |name: &Name| server_setting(state).is_some_and(|acks| acks.members.contains(name));
    // A listed standby that has not connected yet is only usable during the grace period.
    let is_ready = |name: &Name| is_current(name) || !is_streaming(state, name) || is_near(state, name);
    let standbys = usable
        .iter()
        .map(|member| Standby { name: &member.name, is_ready: is_ready(&member.name) && !lags(member) });
    let chosen = home.choose(standbys.collect(), state.config().acks);
    chosen.iter().filter_map(|standby| state.store.member(standby.name)).map(|member| &**member).collect()
}

/// The local standby to list besides the `chosen` ones, with one more acknowledgement per commit. It can then win an election,
/// and each commit still reaches another site. One more remote standby than required must stream, or any failure would stall
/// commits.
pub(crate) fn local_successor<'a>(
    state: &State,
    home: Home<'_>,
    usable: &[&'a Member],
    chosen: &[&Member],
) -> Option<&'a Member> {
    let config = state.config();
    if home.mode() != CrossSite::PreferRemote || config.chosen {
        return None;
    }
    let stored = state.store.quorum()?;
    let current = server_setting(state)?;
    let listed = || {
        chosen.iter().filter(|member| home.is_remote(&member.name) && stored.lists(&member.name, member.copy))
    };
    let mut local = usable.iter().copied().filter(|member| home.is_local(&member.name));
    let mut in_effect = stored.members.keys().chain(&current.members).filter(|name| !home.is_remote(name));
    if let Some(name) = in_effect.next() {
        // A replacement is added only after this one is removed, because two local standbys could acknowledge a commit.
        let is_raised = stored.acks.max(current.needed) > config.acks;
        let stays = is_raised && in_effect.all(|other| other == name) && listed().count() > config.acks;
        return if stays { local.find(|member| member.name == *name) } else { None };
    }
    let ready = listed().filter(|member| is_near(state, &member.name)).count();
    let best =
        local.filter(|member| is_near(state, &member.name)).min_by_key(|member| Reverse(member.priority));
    if ready > config.acks { best } else { None }
}

/// Whether a new leader should not activate its epoch with `wanted` yet, because a remote standby is about to connect. The local
/// ones connect first. After an election by WAL seals, a member without a seal is probably lost with its site.
pub(crate) fn awaits_remote_standby(state: &State, wanted: &Quorum) -> bool {
    let Some(home) = own_home(state).filter(|home| home.mode().wants_remote()) else { return false };
    let Some(record) = state.store.quorum_record() else { return false };
    let has_sealed = |name: &Name| state.store.seal(name).is_some_and(|seal| seal.revision > record.revision);
    let is_awaited = |name: &Name| {
        home.is_remote(name)
            && !is_streaming(state, name)
            && state.store.member(name).is_some_and(|member| member.may_acknowledge())
            && (has_sealed(name) || !has_sealed(state.me()))
    };
    !home.survives_loss(wanted) && record.quorum.members.keys().any(is_awaited)
}

/// Whether each commit of this active leader reaches another site; `None` unless the mode asks for that.
pub(crate) fn commits_reach_other_site(state: &State) -> Option<bool> {
    let home = own_home(state).filter(|home| home.mode().wants_remote() && state.role.is_primary())?;
    let quorum = state.store.quorum()?;
    if state.store.is_standby_cluster() {
        return None;
    }
    Some(home.survives_loss(quorum))
}

fn server_setting(state: &State) -> Option<&SyncStandbys> {
    if let Instance::Primary { acks, .. } = state.instance() { Some(acks) } else { None }
}

fn is_streaming(state: &State, name: &Name) -> bool {
    matches!(state.instance(), Instance::Primary { followers, .. } if followers.contains_key(name))
}

/// Whether a standby streams, and is not far behind the others.
fn is_near(state: &State, name: &Name) -> bool {
    let Instance::Primary { followers, .. } = state.instance() else { return false };
    let furthest = followers.values().max().map_or(0, |flushed| flushed.0);
    followers.get(name).is_some_and(|flushed| furthest - flushed.0 <= READY_LAG_BYTES_MAX)
}
