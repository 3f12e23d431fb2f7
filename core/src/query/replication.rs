//! The leader's side of replication: which standbys commits wait for, and which quorum to publish.
//!
//! In synchronous mode a new primary acknowledges no commit until its epoch is activated, by which time enough standbys
//! have all of the WAL that it started with. In strict mode the former leader can count as one of them. Later changes follow [`crate::policy::quorum`].

use super::{lost_wal, remote_standbys, sites};
use crate::protocol::instance::Instance;
use crate::protocol::quorum::{Quorum, SyncStandbys};
use crate::protocol::records::{Member, QuorumRecord};
use crate::rules::quorum::{self, Step};
use crate::state::State;
use crate::state::replication::VerifiedSetting;
use crate::types::{DataDirId, Epoch, Fitness, Lsn, Name, Span, Time};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;

/// Whether synchronous replication is configured or is still in effect.
pub(crate) fn is_synchronous(state: &State) -> bool {
    state.config().acks > 0 || commits_wait(state) || state.operations.is_setting_sync_standbys()
}

/// Whether the quorum record or PostgreSQL requires synchronous commits.
pub(crate) fn commits_wait(state: &State) -> bool {
    state.store.has_synchronous_quorum()
        || matches!(state.instance(), Instance::Primary { acks, .. } if acks.needed > 0)
}

/// The current data directory of each of these standbys.
pub(crate) fn data_dirs<'a>(
    state: &'a State,
    standbys: &'a SyncStandbys,
) -> impl Iterator<Item = (&'a Name, &'a DataDirId)> {
    let members = standbys.members.iter().filter_map(|name| state.store.member(name));
    members.map(|member| (&member.name, &member.copy))
}

/// The setting in effect, if it is verified. Re-cloning one of its standbys voids it, because that standby may have held the
/// only replica of some commits.
fn verified(state: &State) -> Option<&VerifiedSetting> {
    let Instance::Primary { acks, .. } = state.instance() else { return None };
    let setting = state.replication.verified();
    setting.filter(|setting| setting.standbys == *acks && setting.data_dirs.iter().eq(data_dirs(state, acks)))
}

/// The leader from which the server that has just been promoted received its WAL, with that leader's data directory.
///
/// PostgreSQL sends only WAL that it has flushed, so that directory holds every commit of this server for as long as clients
/// are rejected. This matters only in strict mode; otherwise a new primary continues without standbys.
pub(crate) fn promoted_from(state: &State) -> Option<(Name, DataDirId)> {
    let Instance::Primary { data, acks, .. } = state.instance() else { return None };
    let record = state.store.quorum_record()?;
    let fork = data.forks.get(&state.lease.epoch()?)?;
    let nonce = state.store.view().epochs.get(&record.epoch)?.nonce;
    // WAL of a later epoch, which was never activated, is not on the last active leader.
    let same_history =
        fork.epoch == record.epoch && state.local.persistent().lineage.contains(&(record.epoch, nonce));
    let leader = strict_leader(state).or_else(|| state.lease.get()?.replaced_leader().cloned());
    if state.is_strict() && *acks == SyncStandbys::block_commits() && same_history { leader } else { None }
}

/// The leader of the quorum record with its data directory, if this member is its synchronous standby in strict mode.
pub(crate) fn strict_leader(state: &State) -> Option<(Name, DataDirId)> {
    let record = state.store.quorum_record()?;
    let was_synchronous = record.quorum.acks > 0 && record.quorum.lists(state.me(), state.local.data_dir());
    if state.is_strict() && was_synchronous {
        Some((record.leader.clone(), record.leader_copy))
    } else {
        None
    }
}

/// The member that [`promoted_from`] found, until it is re-cloned or rewound, or the setting changes.
fn former_leader(state: &State) -> Option<&Member> {
    if !state.is_strict() {
        return None;
    }
    let (name, data_dir) = verified(state)?.former_leader.as_ref()?;
    state.store.member(name).map(|member| &*member.value).filter(|member| member.copy == *data_dir)
}

/// Whether a standby has flushed all commits that were written before the current setting took effect.
fn has_caught_up(state: &State, name: &Name) -> bool {
    let Instance::Primary { followers, .. } = state.instance() else { return false };
    match followers.get(name) {
        Some(flushed) => verified(state).is_some_and(|setting| *flushed >= setting.lsn),
        None => former_leader(state).is_some_and(|member| member.name == *name),
    }
}

/// The end of the time that standbys get to connect after a start or promotion.
pub(crate) fn grace_period_end(state: &State) -> Time {
    state.replication.grace_start() + state.config().handover_timeout
}

/// The setting with which a primary starts, before its epoch is activated.
pub(crate) fn initial_standbys(state: &State) -> SyncStandbys {
    if state.config().acks > 0 { SyncStandbys::block_commits() } else { SyncStandbys::default() }
}

/// Whether the initial setting must be applied again, because it is unverified or the server was started with another one.
pub(crate) fn lacks_initial_setting(state: &State) -> bool {
    matches!(state.instance(), Instance::Primary { acks, .. } if *acks != initial_standbys(state))
        || verified(state).is_none()
}

/// Whether the list of possible successors is certain and the store is reachable.
pub(crate) fn may_hand_over(state: &State) -> bool {
    state.lease.is_held() && !state.lease.quorum_may_change() && !state.lease.has_unconfirmed()
}

/// The synchronous quorum to work towards: the streaming standbys, plus the listed ones during the grace period, and
/// remote ones for longer. After that period, the former leader takes the place of a missing one.
fn wanted_quorum(state: &State, now: Time) -> Quorum {
    let Instance::Primary { followers, .. } = state.instance() else { return Quorum::default() };
    let config = state.config();
    let active = state.lease.epoch() == Some(state.store.active_epoch());
    let expected = if active && now < grace_period_end(state) { state.store.quorum() } else { None };
    let kept = if active { remote_standbys::kept(state, now) } else { Vec::new() };
    let is_present = |member: &Member| {
        followers.contains_key(&member.name)
            || kept.contains(&&member.name)
            || expected.is_some_and(|quorum| quorum.lists(&member.name, member.copy))
    };
    let others = state.store.view().members.values().filter(|member| member.name != config.me);
    let others = others.map(|member| &**member);
    let mut usable: Vec<_> = others.filter(|member| member.may_acknowledge() && is_present(member)).collect();
    let home = sites::own_home(state);
    if config.chosen && active || home.is_some() {
        usable.sort_by_key(|member| selection_order(state, member));
    }
    let mut local = None;
    if let Some(home) = home {
        let lags =
            |member: &Member| config.chosen && followers.contains_key(&member.name) && lags(state, member);
        let chosen = sites::choose(state, home, &usable, lags);
        if active {
            local = sites::local_successor(state, home, &usable, &chosen);
        }
        usable = chosen;
    }
    // Before activation any standby counts, so that the first one to connect ends the outage.
    if config.chosen && active {
        usable.truncate(config.acks);
    }
    let mut members = with_data_dirs(usable.into_iter().chain(local));
    // Commits block in any case. If they wait for the former leader, clients can at least read.
    if members.len() < config.acks && now >= grace_period_end(state) {
        let is_allowed = |member: &&Member| home.is_none_or(|home| home.allows(&member.name));
        let former = former_leader(state).filter(|member| member.may_acknowledge()).filter(is_allowed);
        members.extend(former.map(|member| (member.name.clone(), member.copy)));
    }
    let available = if state.is_strict() { usize::MAX } else { members.len() };
    Quorum { acks: config.acks.min(available) + usize::from(local.is_some()), members }
}

/// Whether commits stay in the leader's site against the mode, and no change that is in progress will end that.
pub(crate) fn lacks_remote_standby(state: &State, now: Time) -> bool {
    let is_failing = sites::commits_reach_other_site(state) == Some(false) && now >= grace_period_end(state);
    is_failing && sites::own_home(state).is_some_and(|home| !home.survives_loss(&wanted_quorum(state, now)))
}

/// This runs after every input of a leader, and inserting is faster than `collect` for so few entries.
fn with_data_dirs<'a>(members: impl Iterator<Item = &'a Member>) -> BTreeMap<Name, DataDirId> {
    let mut map = BTreeMap::new();
    map.extend(members.map(|member| (member.name.clone(), member.copy)));
    map
}

/// The sort key for choosing fixed synchronous standbys. Lagging and unfit standbys come last, and current ones win ties.
fn selection_order(state: &State, member: &Member) -> (bool, Fitness, Reverse<u32>, bool, bool) {
    let Instance::Primary { acks, .. } = state.instance() else { return Default::default() };
    let current = acks.members.contains(&member.name);
    let listed = state.store.quorum().is_some_and(|quorum| quorum.lists(&member.name, member.copy));
    (lags(state, member), member.fitness, Reverse(member.sync_priority), !current, !listed)
}

/// Whether a standby exceeds `maximum_lag_on_syncnode`, or is neither connected nor synchronous.
fn lags(state: &State, member: &Member) -> bool {
    let Instance::Primary { acks, followers, .. } = state.instance() else { return false };
    let current = acks.members.contains(&member.name);
    let lag_max = state.config().sync_lag_max;
    // A standby that is not synchronous yet must be within half the lag limit, so that one near the limit is
    // not repeatedly added and removed.
    let limit = if current { lag_max } else { lag_max / 2 };
    let furthest = followers.values().max().map_or(0, |flushed| flushed.0);
    match followers.get(&member.name) {
        Some(flushed) => lag_max > 0 && furthest - flushed.0 > limit,
        None => !current,
    }
}

/// The electable members in asynchronous mode.
///
/// A streaming standby is added once it has the WAL that this epoch began with and all of its synchronous commits, since
/// each listed member can be elected alone. A listed member stays until it is re-cloned, or has been absent for
/// `forget_after` while others were streaming.
fn asynchronous_quorum(state: &State, epoch: Epoch, now: Time) -> Quorum {
    let start = state.local.data().and_then(|data| data.forks.get(&epoch)).map_or(Lsn(0), |fork| fork.lsn);
    let followers =
        if let Instance::Primary { followers, .. } = state.instance() { Some(followers) } else { None };
    let complete = followers.into_iter().flatten().filter(|(_, flushed)| **flushed >= start);
    let complete = complete.filter(|(_, flushed)| state.lease.covers_synchronous_commits(**flushed));
    let streaming =
        complete.filter_map(|(name, _)| state.store.member(name)).filter(|member| member.priority > 0);
    let mut members = with_data_dirs(streaming.map(|member| &**member));
    let forget_after = state.config().forget_after;
    let others_stream = !members.is_empty();
    let forgotten = |name: &Name| {
        others_stream
            && forget_after > Span::ZERO
            && now >= state.replication.absent_since(name) + forget_after
    };
    if let Some(record) = state.store.quorum_record() {
        let listed = record.quorum.members.iter().chain([(&record.leader, &record.leader_copy)]);
        let kept =
            listed.filter(|(name, data_dir)| !state.store.was_recloned(name, **data_dir) && !forgotten(name));
        members.extend(kept.map(|(name, data_dir)| (name.clone(), *data_dir)));
    }
    members.remove(state.me());
    Quorum { members, acks: 0 }
}

/// The quorum record to write, if the stored one must change.
pub(crate) fn due_quorum_record(state: &State, epoch: Epoch, now: Time) -> Option<QuorumRecord> {
    let quorum = if is_synchronous(state) {
        due_synchronous_quorum(state, epoch, now)?
    } else {
        asynchronous_quorum(state, epoch, now)
    };
    let record =
        QuorumRecord { epoch, leader: state.me().clone(), leader_copy: state.local.data_dir(), quorum };
    // An exiting leader must not leave the cluster without an electable member.
    let strands_cluster = state.requests.is_exiting() && record.quorum.members.is_empty();
    let stored = state.store.quorum_record().is_some_and(|stored| *stored.value == record);
    if !stored && !strands_cluster { Some(record) } else { None }
}

fn due_synchronous_quorum(state: &State, epoch: Epoch, now: Time) -> Option<Quorum> {
    if state.operations.is_setting_sync_standbys() {
        return None;
    }
    if state.store.active_epoch() == epoch {
        return match next_step(state, now)? {
            Step::Store(quorum) => Some(quorum),
            Step::Server(_) => None,
        };
    }
    if lacks_initial_setting(state) || lost_wal::missing_sealed(state).is_some() {
        return None;
    }
    let config = state.config();
    let wanted = wanted_quorum(state, now);
    let stays_in_site = sites::own_home(state).is_some_and(|home| !home.survives_loss(&wanted));
    if stays_in_site && remote_standbys::delay_activation(state, now) {
        return None;
    }
    let late = now >= grace_period_end(state);
    let is_complete = wanted.acks == config.acks && !sites::awaits_remote_standby(state, &wanted);
    let enough = wanted.acks > 0 && (is_complete || late);
    let backed = enough && wanted.is_backed(&|name| has_caught_up(state, name));
    let needs_standbys = state.is_strict() && config.acks > 0;
    let alone = !needs_standbys && (late || state.store.quorum_record().is_none());
    if backed { Some(wanted) } else { alone.then(Quorum::default) }
}

/// The setting to apply in PostgreSQL, if the current one must change.
pub(crate) fn due_sync_standbys(state: &State, now: Time) -> Option<SyncStandbys> {
    let epoch = state.lease.epoch()?;
    if !is_synchronous(state) || state.store.active_epoch() != epoch || state.lease.quorum_may_change() {
        return None;
    }
    match next_step(state, now)? {
        Step::Server(standbys) => Some(standbys),
        Step::Store(_) => None,
    }
}

fn next_step(state: &State, now: Time) -> Option<Step> {
    let (Instance::Primary { acks, .. }, Some(stored)) = (state.instance(), state.store.quorum()) else {
        return None;
    };
    step_from(state, acks, stored, now).or_else(|| {
        // In strict mode with too few standbys, an asynchronous quorum must not let any of them be elected.
        let wanted = (!stored.is_lossless()).then(|| wanted_quorum(state, now))?;
        if wanted.members.len() < wanted.acks { Some(Step::Store(Quorum::default())) } else { None }
    })
}

fn step_from(state: &State, current: &SyncStandbys, stored: &Quorum, now: Time) -> Option<Step> {
    let is_verified = verified(state).is_some();
    if !is_verified && quorum::is_safe(current, stored) {
        // After a failed change some sessions may still use the older setting. A step is only safe between two settings,
        // so verify the current one first.
        return Some(Step::Server(current.clone()));
    }
    let wanted = wanted_quorum(state, now);
    let caught_up = |name: &Name| has_caught_up(state, name);
    // Unblocking commits lets clients read all WAL that the server started with, so standbys must hold that WAL first.
    let blocked = *current == SyncStandbys::block_commits();
    if blocked && state.config().acks > 0 {
        let backed = wanted.is_backed(&caught_up);
        if !stored.is_lossless() {
            return backed.then_some(Step::Store(wanted));
        }
        if state.is_strict() && !backed {
            return None;
        }
    }
    let next = match sites::own_home(state) {
        Some(home) => home.next_step(current, stored, &wanted, &caught_up),
        None => quorum::next(current, stored, &wanted, &caught_up),
    };
    match next {
        // With no other standby available, commits keep waiting for the last ones.
        Some(Step::Server(next))
            if is_verified
                && current.needed > 0
                && next == SyncStandbys::block_commits()
                && !sites::forbids_any(state, current) =>
        {
            None
        }
        Some(Step::Server(_)) if blocked && !stored.is_backed(&caught_up) => None,
        Some(Step::Server(next)) => Some(Step::Server(next)),
        // Do not empty the quorum while standbys are still expected to catch up.
        Some(Step::Store(next))
            if next.acks == 0
                && wanted.acks > 0
                && stored.is_lossless()
                && now < grace_period_end(state)
                && quorum::is_safe(current, stored) =>
        {
            None
        }
        // No standby counts as caught up until the setting is verified, so a quorum written now would be empty.
        _ if !is_verified => Some(Step::Server(current.clone())),
        step => step,
    }
}

/// Whether every commit waits for this standby.
pub(crate) fn commits_need_me(state: &State) -> bool {
    let is_listed = state.role.is_standby() && state.store.view().sync_role(state.me()).is_some();
    is_listed && state.store.quorum().is_some_and(|quorum| quorum.members.len() <= quorum.acks)
}

/// Whether the leader could choose another synchronous standby. In quorum mode it lists every standby that streams, so an unlisted
/// one is down, unless it is left out because of its site.
pub(crate) fn has_substitute(state: &State) -> bool {
    let Some(record) = state.store.quorum_record() else { return false };
    let home = sites::home_of(state, &record.leader);
    let is_spare = |name: &Name| match home {
        Some(home) if state.config().chosen => home.allows(name),
        Some(home) => home.may_leave_out(name),
        None => state.config().chosen,
    };
    let mut others = state
        .store
        .view()
        .members
        .values()
        .filter(|member| member.name != record.leader && is_spare(&member.name));
    others.any(|member| member.may_acknowledge() && !record.quorum.members.contains_key(&member.name))
}
