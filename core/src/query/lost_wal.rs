//! Whether storage has lost or damaged WAL that this member had flushed.
//!
//! A member cannot tell that from its own files, because a crash leaves the same traces. The evidence comes from outside:
//!
//! - A primary publishes and sends only WAL that it has flushed. Any later position on its timeline therefore proves its loss.
//! - The heartbeat states how much WAL the synchronous standbys have flushed. The winner of every election has that much, unless
//!   WAL was lost.

use super::{lease, ranking};
use crate::protocol::instance::{Data, Instance};
use crate::protocol::quorum::Quorum;
use crate::protocol::records::{EpochRecord, Record, WalSeal};
use crate::protocol::view::View;
use crate::rules::lineage;
use crate::state::State;
use crate::types::{Epoch, Lsn, Position};
use alloc::vec::Vec;

/// The size of a page of WAL.
const PAGE_BYTES: u64 = 8192;

/// Whether a flush position is known to be the end of a record. PostgreSQL flushes and sends a part of a record only in whole
/// pages, and recovery rightly discards such a part.
pub(crate) fn ends_record(flushed: Lsn) -> bool {
    !flushed.0.is_multiple_of(PAGE_BYTES)
}

/// Whether WAL that ends at `own` lacks a complete record of WAL that was `flushed` up to there.
fn lacks_record(own: Lsn, flushed: Lsn) -> bool {
    flushed > own && ends_record(flushed)
}

/// The position that the synchronous standbys are known to have flushed, if WAL that ends at `own` falls short of it.
pub(crate) fn missing_replicated(state: &State, own: Position) -> Option<Lsn> {
    let replicated = state.store.heartbeat()?.replicated;
    if state.store.has_synchronous_quorum() && lacks_record(own.lsn, replicated) {
        Some(replicated)
    } else {
        None
    }
}

/// A position that the last leader has flushed, if that is this member and its WAL ends earlier, at `own`.
pub(crate) fn missing_written(state: &State, own: Position) -> Option<Lsn> {
    if !has_led_last(state) || state.store.is_standby_cluster() {
        return None;
    }
    let answered = state.comparison.furthest();
    if has_written_timeline(state) && answered.epoch == state.store.active_epoch() && answered.lsn > own.lsn {
        return Some(answered.lsn);
    }
    let published = lease::published_wal_end(state);
    if lacks_record(own.lsn, published) {
        return Some(published);
    }
    let sealed = seals_beyond(state, own).map(|seal| seal.position.lsn).max();
    sealed.or_else(|| missing_replicated(state, own))
}

fn has_led_last(state: &State) -> bool {
    let Some(record) = state.store.quorum_record() else { return false };
    record.leader == *state.me() && record.leader_copy == state.local.data_dir()
}

/// Whether the last leader has written the active timeline itself. After a rebuild of the store, or in a standby cluster, another
/// member can have more of that timeline without any loss.
fn has_written_timeline(state: &State) -> bool {
    let Some(record) = state.store.quorum_record() else { return false };
    state.store.view().epochs.get(&record.epoch).is_some_and(|epoch| epoch.holder == record.leader)
}

/// The WAL seals, held or withdrawn, of listed members that have a record of the active timeline after `own`.
fn seals_beyond(state: &State, own: Position) -> impl Iterator<Item = &WalSeal> {
    let listed = state.store.quorum().into_iter().flat_map(|quorum| &quorum.members);
    listed.filter_map(move |(name, data_dir)| {
        let seal = state.store.seal(name)?;
        let is_evidence = seal.copy == *data_dir
            && ranking::is_current(state, seal)
            && seal.position.epoch == state.store.active_epoch()
            && has_written_timeline(state);
        if is_evidence && lacks_record(own.lsn, seal.position.lsn) { Some(&*seal.value) } else { None }
    })
}

/// A flushed position that an epoch which is not activated has left out, if this data directory has WAL of such an epoch. Its
/// leader's recovery has ended at a damaged record, or that leader was elected before a standby with more WAL could answer.
pub(crate) fn missing_before_promotion(state: &State, data: &Data) -> Option<Lsn> {
    let active = state.store.quorum_record()?;
    let (promoted, fork) = data.forks.range(active.epoch.next()..).next()?;
    let is_last_leader = state.store.view().epochs.get(promoted)?.holder == active.leader;
    let is_later = |seal: &&WalSeal| {
        is_last_leader && seal.epoch >= data.position.epoch && state.store.is_promotable(&seal.member)
    };
    let sealed = seals_beyond(state, *fork).filter(is_later).map(|seal| seal.position.lsn).max();
    sealed.or_else(|| missing_replicated(state, *fork))
}

/// The position that this new leader had sealed, if its promotion has ended earlier, at a damaged record. It may have been the only
/// standby with those commits, so its heartbeat must [publish](replicated_end) the position before it gives up.
pub(crate) fn missing_sealed(state: &State) -> Option<Lsn> {
    if !state.role.is_promoting() || !state.store.has_synchronous_quorum() {
        return None;
    }
    let (_, fork) = state.local.data()?.forks.range(state.store.active_epoch().next()..).next()?;
    let own = seals_beyond(state, *fork).find(|seal| seal.member == *state.me() && seal.held)?;
    Some(own.position.lsn)
}

/// The position at which a leader has begun a new timeline from its own, if this data directory has more of that timeline.
pub(crate) fn lost_by_leader(state: &State, data: &Data) -> Option<Position> {
    let view = state.store.view();
    let from = lineage::divergence_point(view, view.epoch(), state.local.persistent(), data)?;
    let next_fork = data.forks.range(from.epoch.next()..).next();
    let own_end = next_fork.map_or(data.position.lsn, |(_, fork)| fork.lsn);
    if own_end <= from.lsn || state.store.is_standby_cluster() {
        return None;
    }
    let writer = &view.epochs.get(&from.epoch)?.holder;
    // The records that a rebuild or a restore writes name no leader.
    if writer.as_str().is_empty() {
        return None;
    }
    let is_continuation = |child: &EpochRecord| {
        child.holder == *writer && child.fork.is_some_and(|fork| fork.epoch == from.epoch && fork <= from)
    };
    let mut continuations = view.epochs.values().filter(|child| is_continuation(child));
    if continuations.any(|child| has_had_followers(view, child.epoch)) { Some(from) } else { None }
}

/// Whether `epoch` leads to the present one, or to one that members could rewind to before a forced failover abandoned it.
fn has_had_followers(view: &View, epoch: Epoch) -> bool {
    let mut ends = view.epochs.values().filter(|end| end.checkpointed || end.epoch == view.epoch());
    ends.any(|end| lineage::path(view, end.epoch).is_some_and(|path| path.iter().any(|(it, _)| *it == epoch)))
}

/// The value of [`Heartbeat::replicated`](crate::store::Heartbeat::replicated) for a heartbeat that also writes `records`.
pub(crate) fn replicated_end(state: &State, records: &[Record]) -> Lsn {
    let written = records.iter().find_map(|record| match record {
        Record::Quorum(record) => Some(&record.quorum),
        _ => None,
    });
    if let Some(quorum) = written {
        return flushed_by(state, quorum);
    }
    let published = state.store.heartbeat().map_or(Lsn(0), |heartbeat| heartbeat.replicated);
    match state.store.quorum_record() {
        Some(record) if Some(record.epoch) == state.lease.epoch() => {
            published.max(flushed_by(state, &record.quorum))
        }
        Some(_) | None => published.max(missing_sealed(state).unwrap_or_default()),
    }
}

/// The end of a record that as many members of `quorum` have flushed as must acknowledge a commit; 0 if none is known.
fn flushed_by(state: &State, quorum: &Quorum) -> Lsn {
    let Instance::Primary { followers, .. } = state.instance() else { return Lsn(0) };
    if quorum.acks == 0 {
        return Lsn(0);
    }
    let listed = quorum.members.iter().filter(|(name, data_dir)| !state.store.was_recloned(name, **data_dir));
    reached_by(quorum.acks, listed.filter_map(|(name, _)| followers.get(name).copied()).collect())
}

/// The furthest of `ends` that is the end of a record, and that `count` of them reach; 0 if there is none.
fn reached_by(count: usize, mut ends: Vec<Lsn>) -> Lsn {
    ends.sort_unstable();
    ends.into_iter().rev().skip(count - 1).find(|end| ends_record(*end)).unwrap_or_default()
}

/// The value of [`Heartbeat::replicated`](crate::store::Heartbeat::replicated) for a claim by this member, whose WAL ends at `own`.
///
/// It includes the WAL of other candidates, against which the promotion is checked. Every later election still finds that WAL, even
/// without this member.
pub(crate) fn replicated_at_claim(state: &State, own: Lsn) -> Lsn {
    let Some(quorum) = state.store.quorum().filter(|quorum| quorum.acks > 0) else { return Lsn(0) };
    let published = state.store.heartbeat().map_or(Lsn(0), |heartbeat| heartbeat.replicated);
    let sealed = ranking::valid_seals(state).map(|seal| seal.position.lsn).collect();
    published.max(reached_by(quorum.acks.max(2), sealed)).min(own)
}
