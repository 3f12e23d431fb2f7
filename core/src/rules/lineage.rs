//! Decides whether a data directory belongs to the elected history.
//!
//! The decision follows the ancestry of timelines, identified by epoch and nonce. LSNs alone cannot tell two
//! histories apart.

use crate::protocol::instance::{Data, PersistentState};
use crate::protocol::view::View;
use crate::types::{Epoch, Lsn, Nonce, Position};
use alloc::vec::Vec;

/// The chain of timelines from the first one to `epoch`, oldest first. `None` if an epoch record on the way
/// is missing or has no switch point yet.
pub fn path(view: &View, epoch: Epoch) -> Option<Vec<(Epoch, Nonce)>> {
    ancestry(view, epoch, |at, nonce, _| (at, nonce))
}

/// Whether [`path`] finds a chain.
pub(crate) fn has_path(view: &View, epoch: Epoch) -> bool {
    ancestry(view, epoch, |_, _, _| ()).is_some()
}

/// The timelines of [`path`], each converted by `step` from its number, nonce and switch point.
pub(crate) fn ancestry<T>(
    view: &View,
    epoch: Epoch,
    step: impl Fn(Epoch, Nonce, Position) -> T,
) -> Option<Vec<T>> {
    let mut steps = Vec::with_capacity(view.epochs.len());
    let mut at = epoch;
    while at != Epoch(0) {
        let record = view.epochs.get(&at)?;
        let fork = record.fork?;
        if fork.epoch >= at {
            return None;
        }
        steps.push(step(at, record.nonce, fork));
        at = fork.epoch;
    }
    steps.reverse();
    Some(steps)
}

/// Whether a data directory can follow `epoch` by streaming alone; `None` if the history of `epoch` is not
/// known yet.
///
/// Every timeline in its WAL must be an ancestor of `epoch` with a matching nonce, and its WAL must not
/// extend past the switch point. Nonces are needed because two promotions at the same position write
/// identical history files. The lineage alone is not enough, because it can list an epoch from which no WAL
/// has arrived.
pub fn contains(view: &View, epoch: Epoch, saved: &PersistentState, data: &Data) -> Option<bool> {
    let path = path(view, epoch)?;
    let position = data.position;
    let through = data.forks.keys().filter(|timeline| **timeline <= position.epoch);
    let mut own = Vec::with_capacity(data.forks.len());
    for timeline in through {
        let Some(followed) = saved.lineage.iter().find(|(e, _)| e == timeline) else { return Some(false) };
        own.push(*followed);
    }
    if own.last().map(|(e, _)| *e) != Some(position.epoch) || !path.starts_with(&own) {
        return Some(false);
    }
    // WAL of any epoch in the lineage may have arrived since the last probe, so each nonce must match the
    // elected epoch of that number.
    let mistaken =
        |(e, nonce): &(Epoch, Nonce)| path.iter().any(|(other, elected)| e == other && nonce != elected);
    if saved.lineage.iter().any(mistaken) {
        return Some(false);
    }
    // Every later switch point must be at or after the end of this WAL. A standby promoted while waiting for
    // a newer timeline names that timeline as its parent, even if it never reached the start of it.
    let forks =
        path[own.len()..].iter().map(|(next, _)| view.epochs.get(next).and_then(|record| record.fork));
    let forks = forks.collect::<Option<Vec<_>>>()?;
    let here = forks.first().is_none_or(|fork| fork.epoch == position.epoch);
    Some(here && forks.iter().all(|fork| position.lsn <= fork.lsn))
}

/// Whether the lineage identifies every timeline of a data directory. If not, the member must not lead: no
/// standby could verify its history.
pub fn is_known(saved: &PersistentState, data: &Data) -> bool {
    let known = |timeline: &Epoch| saved.lineage.iter().any(|(epoch, _)| epoch == timeline);
    known(&data.position.epoch)
        && data.forks.keys().take_while(|timeline| **timeline <= data.position.epoch).all(known)
}

/// Adds the epochs of `path` to a lineage before following a leader, which sends the WAL of all of them,
/// including epochs that this member missed.
pub fn extend(lineage: &mut Vec<(Epoch, Nonce)>, path: &[(Epoch, Nonce)]) {
    let missing = path.iter().filter(|(epoch, _)| !lineage.iter().any(|(known, _)| known == epoch));
    let missing: Vec<_> = missing.copied().collect();
    lineage.extend(missing);
    lineage.sort_unstable_by_key(|(epoch, _)| *epoch);
}

/// The last position that a data directory shares with the history of `epoch`. `None` if they share no
/// timeline or that history is not known yet.
pub fn divergence_point(view: &View, epoch: Epoch, saved: &PersistentState, data: &Data) -> Option<Position> {
    let path = path(view, epoch)?;
    let common = common(&path, saved, data);
    let (last, _) = path.get(common.checked_sub(1)?)?;
    let ours = data.forks.values().nth(common).map(|fork| fork.lsn);
    let lsn = forks(view, &path[common..]).chain(ours).fold(data.position.lsn, Lsn::min);
    Some(Position { epoch: *last, lsn })
}

/// Whether `pg_rewind` would find the true divergence point. It only considers the first switch point after
/// the common timelines, but a later leader may have switched at an earlier LSN.
pub(crate) fn rewind_finds_divergence(
    view: &View,
    epoch: Epoch,
    saved: &PersistentState,
    data: &Data,
) -> bool {
    let path = path(view, epoch).unwrap_or_default();
    let common = common(&path, saved, data);
    let ours = data.forks.values().nth(common).map(|fork| fork.lsn);
    let mut theirs = forks(view, &path[common..]);
    let found = theirs.next().into_iter().chain(ours).min();
    found.is_none_or(|found| theirs.all(|later| found <= later))
}

/// The number of timelines that a data directory shares with `path`. The history file is checked too, because
/// the lineage can list an epoch from which no WAL has arrived.
fn common(path: &[(Epoch, Nonce)], saved: &PersistentState, data: &Data) -> usize {
    let steps = data.forks.keys().zip(path);
    steps.take_while(|(epoch, step)| **epoch == step.0 && saved.lineage.contains(step)).count()
}

/// The LSNs at which the timelines of `path` begin.
fn forks<'a>(view: &'a View, path: &'a [(Epoch, Nonce)]) -> impl Iterator<Item = Lsn> + 'a {
    path.iter().filter_map(|(epoch, _)| Some(view.epochs.get(epoch)?.fork?.lsn))
}

/// Whether `pg_rewind` can tell this data directory's timelines from the elected ones. It compares timeline
/// numbers only, so every number in the lineage must denote the epoch that was elected under it.
pub(crate) fn rewind_distinguishes(view: &View, saved: &PersistentState) -> bool {
    saved
        .lineage
        .iter()
        .all(|(epoch, nonce)| view.epochs.get(epoch).is_some_and(|known| known.nonce == *nonce))
}

/// Whether a data directory has another timeline under the number of an elected one. The lineage does not show that if the
/// timeline came from the upstream of a standby cluster while the store was unreachable.
pub(crate) fn has_conflicting_timeline(view: &View, data: &Data) -> bool {
    let elected = ancestry(view, view.epoch(), |epoch, _, fork| (epoch, fork)).unwrap_or_default();
    elected.iter().any(|(epoch, fork)| data.forks.get(epoch).is_some_and(|own| own != fork))
}

/// The epochs to add to the lineage when PostgreSQL has moved to newer timelines on its own.
///
/// A standby follows its upstream onto a new timeline without an operation, and may be elected before the
/// agent notices. Such a timeline is accepted if its switch point matches the store's record or, while that
/// is unpublished, if the same member leads both epochs. Anything else, such as a manual promotion, stays
/// unknown, and the data directory counts as diverged.
pub fn followed(view: &View, saved: &PersistentState, data: &Data) -> Vec<(Epoch, Nonce)> {
    let own = data.forks.range(..=data.position.epoch);
    let unknown: Vec<_> =
        own.filter(|(epoch, _)| !saved.lineage.iter().any(|(known, _)| known == *epoch)).collect();
    let Some(&(first, parent)) = unknown.first() else { return Vec::new() };
    let elected =
        |(epoch, nonce): &(Epoch, Nonce)| view.epochs.get(epoch).filter(|record| record.nonce == *nonce);
    let earlier = saved.lineage.iter().filter(|(known, _)| known < first);
    if earlier.clone().next_back().and_then(elected).is_none() {
        return Vec::new();
    }
    // The lineage also lists leaders that this member has failed to follow, so the upstream may be any since the parent timeline.
    let sources = earlier.filter(|(known, _)| *known >= parent.epoch).filter_map(elected);
    let learned = unknown.iter().enumerate().map(|(index, &(epoch, fork))| {
        // An agent that was down learns several timelines at once, and the upstream may have led an earlier one of them.
        let passed = unknown[..index].iter().filter_map(|(epoch, _)| view.epochs.get(*epoch));
        let record = view.epochs.get(epoch)?;
        // Epoch records written after a store rollback have no leader name, so they never count as the same
        // leader.
        let same = sources.clone().chain(passed).any(|source| source.holder == record.holder)
            && !record.holder.as_str().is_empty();
        let known = record.fork.map_or(same, |verified| verified == *fork);
        if known { Some((*epoch, record.nonce)) } else { None }
    });
    learned.collect::<Option<_>>().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{EpochRecord, Record};
    use crate::{DataDirId, Lsn, Revision};

    fn at(epoch: u32, lsn: u64) -> Position {
        Position { epoch: Epoch(epoch), lsn: Lsn(lsn) }
    }

    /// Epochs 1 → 2 (at 100) → 4 (at 200); epoch 3 was won but never promoted.
    fn history() -> View {
        let mut view = View::default();
        let records = [(1, Some(at(0, 0))), (2, Some(at(1, 100))), (3, None), (4, Some(at(2, 200)))];
        for (epoch, fork) in records {
            let record = EpochRecord {
                epoch: Epoch(epoch),
                holder: "a".into(),
                nonce: Nonce(u64::from(epoch) * 10),
                fork,
                checkpointed: false,
            };
            view.put(Record::Epoch(record), Revision(u64::from(epoch)));
        }
        view
    }

    #[test]
    fn wal_beyond_a_later_switch_point_has_diverged() {
        let mut view = history();
        let epoch = Epoch(5);
        let holder = "a".into();
        let nonce = Nonce(50);
        let record = EpochRecord { epoch, holder, nonce, fork: Some(at(4, 150)), checkpointed: false };
        view.put(Record::Epoch(record), Revision(9));
        let contained = |lsn| {
            let copy = Data { position: at(2, lsn), ..data(&[(1, at(0, 0)), (2, at(1, 100))]) };
            contains(&view, Epoch(5), &saved(&[(1, 10), (2, 20)]), &copy)
        };
        assert_eq!(
            [contained(150), contained(151)],
            [Some(true), Some(false)],
            "though timeline 4 begins at 200"
        );
    }

    fn saved(lineage: &[(u32, u64)]) -> PersistentState {
        let lineage = lineage.iter().map(|(e, n)| (Epoch(*e), Nonce(*n))).collect();
        PersistentState { copy: DataDirId(1), lineage, highest: Epoch(4), ..PersistentState::default() }
    }

    /// A data directory that reached `position` through the elected timelines. Timelines above 4 branch from
    /// 4.
    fn copy(position: Position) -> Data {
        let ways = [(1, at(0, 0)), (2, at(1, 100)), (3, at(2, 140)), (4, at(2, 200)), (5, at(4, 300))];
        let passed = |epoch: u32| epoch <= position.epoch.0 && (epoch != 3 || position.epoch.0 == 3);
        let forks = ways.into_iter().filter(|(epoch, _)| passed(*epoch)).map(|(e, fork)| (Epoch(e), fork));
        Data { system: crate::SystemId(1), position, forks: alloc::sync::Arc::new(forks.collect()) }
    }

    #[test]
    fn path_skips_epochs_that_were_never_promoted() {
        let steps = [(Epoch(1), Nonce(10)), (Epoch(2), Nonce(20)), (Epoch(4), Nonce(40))];
        assert_eq!(path(&history(), Epoch(4)), Some(steps.to_vec()));
        assert_eq!(path(&history(), Epoch(3)), None);
        assert_eq!(path(&history(), Epoch(9)), None);
    }

    #[test]
    fn one_byte_past_the_switch_point_has_diverged() {
        let view = history();
        assert_eq!(contains(&view, Epoch(4), &saved(&[(1, 10)]), &copy(at(1, 100))), Some(true));
        assert_eq!(contains(&view, Epoch(4), &saved(&[(1, 10)]), &copy(at(1, 101))), Some(false));
        assert_eq!(contains(&view, Epoch(4), &saved(&[(1, 10), (2, 20)]), &copy(at(2, 200))), Some(true));
        assert_eq!(contains(&view, Epoch(4), &saved(&[(1, 10), (2, 20)]), &copy(at(2, 201))), Some(false));
        assert_eq!(
            contains(&view, Epoch(4), &saved(&[(1, 10), (2, 20), (4, 40)]), &copy(at(4, 999))),
            Some(true)
        );
    }

    #[test]
    fn same_timeline_with_another_nonce_has_diverged() {
        assert_eq!(
            contains(&history(), Epoch(4), &saved(&[(1, 10), (2, 21)]), &copy(at(2, 150))),
            Some(false)
        );
        assert_eq!(
            contains(&history(), Epoch(4), &saved(&[(1, 10), (4, 41)]), &copy(at(4, 150))),
            Some(false)
        );
    }

    #[test]
    fn an_epoch_that_sent_no_wal_is_ignored() {
        let followed_3_in_vain = saved(&[(1, 10), (2, 20), (3, 30)]);
        assert_eq!(contains(&history(), Epoch(4), &followed_3_in_vain, &copy(at(2, 150))), Some(true));
        assert_eq!(contains(&history(), Epoch(4), &followed_3_in_vain, &copy(at(3, 150))), Some(false));
        let followed_another_4_in_vain = saved(&[(1, 10), (2, 20), (4, 41)]);
        assert_eq!(
            contains(&history(), Epoch(4), &followed_another_4_in_vain, &copy(at(2, 150))),
            Some(false)
        );
        let then_4 = saved(&[(1, 10), (2, 20), (3, 30), (4, 40)]);
        assert_eq!(contains(&history(), Epoch(4), &then_4, &copy(at(4, 250))), Some(true), "nor later on");
    }

    #[test]
    fn unknown_lineage_diverges_and_unknown_history_is_undecided() {
        assert_eq!(contains(&history(), Epoch(4), &saved(&[]), &copy(at(1, 1))), Some(false));
        assert_eq!(contains(&history(), Epoch(4), &saved(&[(1, 10)]), &copy(at(2, 1))), Some(false));
        assert_eq!(
            contains(&history(), Epoch(4), &saved(&[(1, 10), (2, 20), (4, 40)]), &copy(at(5, 1))),
            Some(false)
        );
        assert_eq!(contains(&history(), Epoch(3), &saved(&[(1, 10)]), &copy(at(1, 1))), None);
    }

    #[test]
    fn extend_adds_missed_epochs() {
        let path = path(&history(), Epoch(4)).unwrap();
        let extended = |lineage: &[(u32, u64)]| {
            let mut lineage = saved(lineage).lineage;
            extend(&mut lineage, &path);
            lineage
        };
        assert_eq!(extended(&[(1, 10)]), path);
        assert_eq!(extended(&[(1, 10), (3, 30)]), saved(&[(1, 10), (2, 20), (3, 30), (4, 40)]).lineage);
        assert_eq!(extended(&[(1, 10), (2, 20), (4, 40)]), path);
    }

    /// A data directory whose WAL ends at LSN 250 on the last of these timelines.
    fn data(forks: &[(u32, Position)]) -> Data {
        let position = at(forks.last().unwrap().0, 250);
        let forks = forks.iter().map(|(epoch, fork)| (Epoch(*epoch), *fork)).collect();
        Data { system: crate::SystemId(1), position, forks: alloc::sync::Arc::new(forks) }
    }

    #[test]
    fn learns_the_next_timeline_of_the_upstream() {
        let view = history();
        let verified = data(&[(1, at(0, 0)), (2, at(1, 100)), (4, at(2, 200))]);
        let own = data(&[(1, at(0, 0)), (2, at(1, 100)), (3, at(2, 150))]);
        let on = |lineage: &[(u32, u64)], data| followed(&view, &saved(lineage), data);
        assert_eq!(on(&[(1, 10), (2, 20), (4, 40)], &verified), []);
        assert_eq!(on(&[(1, 10)], &verified), [(Epoch(2), Nonce(20)), (Epoch(4), Nonce(40))]);
        assert_eq!(
            on(&[(1, 10), (2, 20)], &own),
            [(Epoch(3), Nonce(30))],
            "the source's own, not verified yet"
        );
        assert_eq!(on(&[(1, 10)], &own), [(Epoch(2), Nonce(20)), (Epoch(3), Nonce(30))], "both");
        assert_eq!(on(&[(1, 10), (2, 21)], &verified), [], "the source was another one");
        assert_eq!(on(&[(1, 10)], &data(&[(1, at(0, 0)), (9, at(1, 90))])), [], "nobody won it");
    }

    #[test]
    fn diverges_at_a_timeline_with_another_nonce() {
        let copy = data(&[(1, at(0, 0)), (2, at(1, 90))]);
        let leaves = |lineage: &[(u32, u64)]| divergence_point(&history(), Epoch(4), &saved(lineage), &copy);
        assert_eq!(leaves(&[(1, 10), (2, 20)]), Some(at(2, 200)));
        assert_eq!(leaves(&[(1, 10), (2, 21)]), Some(at(1, 90)));
        assert_eq!(leaves(&[(1, 11), (2, 20)]), None);
    }

    /// The leader of epoch 5 had the history file of epoch 4 but none of its WAL.
    #[test]
    fn pg_rewind_misses_a_later_switch_point_with_a_lower_lsn() {
        for (fork, found) in [(180, false), (200, true)] {
            let mut view = history();
            let epoch = Epoch(5);
            let nonce = Nonce(50);
            let holder = "b".into();
            let record = EpochRecord { epoch, holder, nonce, fork: Some(at(4, fork)), checkpointed: true };
            view.put(Record::Epoch(record), Revision(9));
            let copy = data(&[(1, at(0, 0)), (2, at(1, 100))]);
            let saved = saved(&[(1, 10), (2, 20)]);
            assert_eq!(divergence_point(&view, epoch, &saved, &copy), Some(at(2, fork)));
            assert_eq!(rewind_finds_divergence(&view, epoch, &saved, &copy), found);
        }
    }

    #[test]
    fn does_not_learn_a_timeline_with_another_switch_point() {
        let by_hand = data(&[(1, at(0, 0)), (2, at(1, 100)), (4, at(2, 199))]);
        assert_eq!(followed(&history(), &saved(&[(1, 10), (2, 20)]), &by_hand), []);
    }

    /// Epoch records written after a store rollback have no leader name and may lack the nonce.
    #[test]
    fn does_not_learn_an_epoch_without_a_leader_name() {
        let mut view = history();
        for epoch in [2, 3] {
            let known = view.epochs[&Epoch(epoch)].value.clone();
            let record = EpochRecord { holder: "".into(), ..EpochRecord::clone(&known) };
            view.put(Record::Epoch(record), Revision(9));
        }
        let own = data(&[(1, at(0, 0)), (2, at(1, 100)), (3, at(2, 150))]);
        assert_eq!(followed(&view, &saved(&[(1, 10), (2, 20)]), &own), []);
    }

    #[test]
    fn learns_the_upstreams_timeline_after_failing_to_follow_another_leader() {
        let mut view = history();
        let unpublished = EpochRecord::clone(&view.epochs[&Epoch(3)]);
        let other = EpochRecord { holder: "b".into(), ..EpochRecord::clone(&view.epochs[&Epoch(4)]) };
        view.put(Record::Epoch(other), Revision(9));
        view.put(
            Record::Epoch(EpochRecord { epoch: Epoch(5), nonce: Nonce(50), ..unpublished }),
            Revision(9),
        );
        let saved = saved(&[(1, 10), (2, 20), (4, 40)]);
        let stayed = data(&[(1, at(0, 0)), (2, at(1, 100)), (5, at(2, 200))]);
        assert_eq!(followed(&view, &saved, &stayed), [(Epoch(5), Nonce(50))]);
        let moved = data(&[(1, at(0, 0)), (2, at(1, 100)), (4, at(2, 200)), (5, at(4, 220))]);
        assert_eq!(followed(&view, &saved, &moved), []);
    }

    #[test]
    fn learns_a_published_timeline_together_with_its_leaders_next_one() {
        let mut view = history();
        let other = EpochRecord { holder: "b".into(), ..EpochRecord::clone(&view.epochs[&Epoch(4)]) };
        let next = EpochRecord { epoch: Epoch(5), nonce: Nonce(50), fork: None, ..other.clone() };
        view.put(Record::Epoch(other), Revision(9));
        view.put(Record::Epoch(next), Revision(9));
        let learned = |fork| {
            let own = data(&[(1, at(0, 0)), (2, at(1, 100)), (4, fork), (5, at(4, 220))]);
            followed(&view, &saved(&[(1, 10), (2, 20)]), &own)
        };
        assert_eq!(learned(at(2, 200)), [(Epoch(4), Nonce(40)), (Epoch(5), Nonce(50))]);
        assert_eq!(learned(at(2, 199)), [], "timeline 4 is not the elected one");
    }

    #[test]
    fn learns_another_leaders_epoch_only_once_it_is_published() {
        let mut view = history();
        let record = EpochRecord {
            epoch: Epoch(5),
            holder: "b".into(),
            nonce: Nonce(50),
            fork: None,
            checkpointed: false,
        };
        view.put(Record::Epoch(record), Revision(9));
        let copy = data(&[(1, at(0, 0)), (2, at(1, 100)), (5, at(2, 200))]);
        assert_eq!(followed(&view, &saved(&[(1, 10), (2, 20)]), &copy), []);
    }

    #[test]
    fn path_rejects_a_parent_with_a_higher_epoch() {
        let mut view = history();
        let record = EpochRecord {
            epoch: Epoch(5),
            holder: "a".into(),
            nonce: Nonce(50),
            fork: Some(at(5, 300)),
            checkpointed: false,
        };
        view.put(Record::Epoch(record), Revision(9));
        assert_eq!(path(&view, Epoch(5)), None);
    }
}
