//! Compares the WAL seals of the candidates in one election.

use super::{fitness, lease, sites};
use crate::protocol::peer::ANSWER_LIFETIME;
use crate::protocol::records::{Key, WalSeal};
use crate::protocol::view::Versioned;
use crate::state::State;
use crate::state::role::Candidate;
use crate::types::{DataDirId, Fitness, Name, Position, Revision, Span, Time};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cmp::Reverse;

/// How much a member is preferred among those with the same WAL.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Preference {
    fitness: Reverse<Fitness>,
    is_beside_leader: bool,
    priority: u32,
}

impl Preference {
    fn new(state: &State, name: &Name, priority: u32) -> Preference {
        // A member that is never promoted must not make the others wait.
        let fitness = if priority > 0 { fitness::of(state, name) } else { Fitness::Other };
        let is_beside_leader = priority > 0 && sites::is_beside_leader(state, name);
        Preference { fitness: Reverse(fitness), is_beside_leader, priority }
    }
}

/// The sort key of a candidate; the greatest wins. WAL position comes first, then fitness, site, priority and name.
fn rank<'a>(state: &State, seal: &'a WalSeal) -> (Position, Preference, Reverse<&'a Name>) {
    let priority = state.store.member(&seal.member).map_or(0, |member| member.priority);
    (seal.position, Preference::new(state, &seal.member, priority), Reverse(&seal.member))
}

/// A member's seal, if it was given for this election and this data directory.
fn seal_of<'a>(state: &'a State, name: &Name, data_dir: DataDirId) -> Option<&'a Versioned<WalSeal>> {
    let seal = state.store.seal(name)?;
    let record = state.store.lease_record()?;
    if seal.held && seal.epoch == record.epoch && seal.copy == data_dir { Some(seal) } else { None }
}

/// Whether a seal is recent enough. In synchronous mode, a seal older than the quorum record says nothing about the commits
/// that were acknowledged under that record.
pub(crate) fn is_current(state: &State, seal: &Versioned<WalSeal>) -> bool {
    state
        .store
        .quorum_record()
        .is_none_or(|record| record.quorum.acks == 0 || seal.revision > record.revision)
}

/// The seals of quorum members that count in this election.
pub(crate) fn valid_seals(state: &State) -> impl Iterator<Item = &Versioned<WalSeal>> {
    let listed = state.store.quorum().into_iter().flat_map(|quorum| &quorum.members);
    // A re-cloned member is not bound by its old seal and may acknowledge commits again.
    let unchanged = listed.filter(|(name, data_dir)| !state.store.was_recloned(name, **data_dir));
    unchanged
        .filter_map(|(name, data_dir)| seal_of(state, name, *data_dir))
        .filter(|seal| is_current(state, seal))
}

/// The revisions that prove this member's win in synchronous mode: the seals and member records of enough members, none of
/// which is ahead of this one. Every acknowledged commit is on at least one of them.
pub(crate) fn electors(state: &State) -> Option<Vec<(Key, Revision)>> {
    let quorum = state.store.quorum().filter(|quorum| quorum.acks > 0)?;
    let ours = own_seal(state)?.position;
    let not_ahead = valid_seals(state).filter(|seal| seal.position <= ours);
    let electors: Vec<_> = not_ahead.map(|seal| seal.member.clone()).collect();
    let keys = electors.iter().flat_map(|name| [Key::WalSeal(name.clone()), Key::Member(name.clone())]);
    let is_unlisted = !electors.contains(state.me());
    let keys = keys.chain(is_unlisted.then(|| Key::WalSeal(state.me().clone())));
    let revisions = keys.map(|key| (key.clone(), state.store.revision(&key))).collect();
    if electors.len() >= quorum.seals_needed() { Some(revisions) } else { None }
}

/// This member's seal, if it counts in this election. The last leader has one if it has lost WAL.
fn own_seal(state: &State) -> Option<&Versioned<WalSeal>> {
    match last_leader(state) {
        Some((name, data_dir)) if name == state.me() => {
            seal_of(state, name, *data_dir).filter(|seal| is_current(state, seal))
        }
        Some(_) | None => valid_seals(state).find(|seal| seal.member == *state.me()),
    }
}

/// Whether every data directory that the quorum record names has been sealed at `position` or earlier, or has been replaced. No WAL
/// beyond that position is worth waiting for then.
pub(crate) fn is_furthest_of_all(state: &State, position: Position) -> bool {
    last_leader(state).into_iter().chain(other_electable(state)).all(|(name, data_dir)| {
        state.store.was_recloned(name, *data_dir)
            || seal_of(state, name, *data_dir).is_some_and(|seal| seal.position <= position)
    })
}

/// The other members that the quorum lists.
fn other_electable(state: &State) -> impl Iterator<Item = (&Name, &DataDirId)> {
    let listed = state.store.quorum().into_iter().flat_map(|quorum| &quorum.members);
    listed.filter(|(name, _)| *name != state.me())
}

fn last_leader(state: &State) -> Option<(&Name, &DataDirId)> {
    state.store.quorum_record().map(|record| (&record.leader, &record.leader_copy))
}

/// The seals of the other candidates, including the last leader.
fn rivals(state: &State) -> impl Iterator<Item = &Versioned<WalSeal>> {
    let leader = last_leader(state).filter(|(name, _)| *name != state.me());
    other_electable(state).chain(leader).filter_map(|(name, data_dir)| seal_of(state, name, *data_dir))
}

/// The seal of a candidate that outranks this member.
pub(crate) fn better_rival<'a>(state: &'a State, ours: &WalSeal) -> Option<&'a Versioned<WalSeal>> {
    rivals(state).find(|rival| rank(state, rival) > rank(state, ours))
}

/// The time at which this candidate may claim the lease. It waits one turn for each better candidate, and also for the election
/// window if an electable member has not published its position. With enough seals, it waits only for a member in the leader's site.
pub(crate) fn turn(state: &State, candidate: &Candidate) -> Time {
    let own = state.store.seal(state.me()).map(|seal| rank(state, seal));
    let better = rivals(state).filter(|rival| Some(rank(state, rival)) > own).count() as u64;
    let delay = state.config().handover_timeout.times(better) + backlog_delay(state, candidate);
    // A member whose promotion has just failed is down or backing off, so it is not worth waiting for.
    let failed = state.store.lease_record().map(|record| &record.holder);
    let is_awaited = |(name, data_dir): (&Name, &DataDirId)| {
        Some(name) != failed && seal_of(state, name, *data_dir).is_none() && state.store.is_promotable(name)
    };
    let has_electors = electors(state).is_some();
    let is_closer =
        |name: &Name| sites::is_beside_leader(state, name) && !sites::is_beside_leader(state, state.me());
    let window = state.config().election_window;
    let wait =
        match other_electable(state).filter(|(name, _)| !has_electors || is_closer(name)).any(is_awaited) {
            false => Span::ZERO,
            // The loss of the leader's whole site costs this time too.
            true if has_electors => Span(window.0.div_ceil(2)),
            true => window,
        };
    candidate.since() + wait + delay
}

/// How long after a clean release a standby that has all WAL waits before it claims the lease. The named `successor` goes first,
/// and the other members follow in order of fitness, site and priority. The wait ends before any member that lacks WAL may start an election.
pub(crate) fn handover_delay(state: &State, successor: Option<&Name>) -> Span {
    let turn = state.config().handover_timeout;
    let own = Preference::new(state, state.me(), state.config().priority);
    let others = other_electable(state)
        .filter(|(name, data_dir)| Some(*name) != successor && !state.store.was_recloned(name, **data_dir));
    let priorities =
        others.filter_map(|(name, _)| Some(Preference::new(state, name, state.store.member(name)?.priority)));
    let higher = priorities.filter(|priority| *priority > own).collect::<BTreeSet<_>>().len().min(2) as u64;
    match successor {
        None => turn.times(higher),
        Some(name) if name == state.me() => Span::ZERO,
        // All of them must fit into one turn, because the old leader takes the lease back after the second.
        Some(_) => turn + Span(turn.0 * higher / 3),
    }
}

/// How much longer a candidate with a large replay backlog waits: until every rival that it beats only by name has had its turn.
fn backlog_delay(state: &State, candidate: &Candidate) -> Span {
    let faster_rival =
        state.election.successor_seen().is_some_and(|asked| candidate.since() < asked + ANSWER_LIFETIME);
    let Some(own) = state.store.seal(state.me()) else { return Span::ZERO };
    if !faster_rival {
        return Span::ZERO;
    }
    let (position, priority, _) = rank(state, own);
    let ranks = rivals(state).map(|rival| rank(state, rival));
    match ranks.filter(|rank| (rank.0, rank.1) == (position, priority)).count() as u64 {
        0 if rivals(state).next().is_none() => state.config().election_window,
        0 => Span::ZERO,
        equals => state.config().handover_timeout.times(equals + 1),
    }
}

/// The time until which a candidate that has sealed its WAL lets others go first, because its disk is full or its last
/// promotion failed.
pub(crate) fn defers_until(state: &State, candidate: &Candidate) -> Time {
    let backoff = state.election.backoff_until().unwrap_or(candidate.since());
    let disk_full = candidate.since() + state.config().handover_timeout.times(4);
    if state.local.is_disk_full() { backoff.max(disk_full) } else { backoff }
}

/// The bytes of WAL that promoting this member would lose, normally measured against the leader's published
/// WAL end. If every member has sealed its WAL, including the last leader, no WAL beyond the best seal exists
/// any more, so the loss is measured against that seal instead.
pub(crate) fn bytes_lost(state: &State, position: Position) -> u64 {
    let all = last_leader(state).into_iter().chain(other_electable(state));
    let seals: Option<Vec<_>> = all.map(|(name, data_dir)| seal_of(state, name, *data_dir)).collect();
    let best = seals.and_then(|seals| seals.iter().map(|seal| seal.position.lsn).max());
    let lag = lease::lag(state, position);
    best.map_or(lag, |best| lag.min(best.0.saturating_sub(position.lsn.0)))
}
