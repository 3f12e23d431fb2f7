//! Standby clusters, whose leader replicates from a server or an archive outside the cluster.
//!
//! An epoch of a standby cluster has a lease, but no timeline and no epoch record. Its quorum record has epoch 0, which is how
//! every member knows that it must not promote. The members' timelines come from the upstream, and become epochs of this cluster
//! only when it is promoted.

use super::{adopt, lineage as ancestors};
use crate::protocol::instance::{Data, PersistentState};
use crate::protocol::quorum::Quorum;
use crate::protocol::records::{EpochRecord, QuorumRecord};
use crate::protocol::view::View;
use crate::types::{DataDirId, Epoch, Name, Nonce, Position};
use alloc::collections::btree_map::Range;
use alloc::vec::Vec;

pub use super::startup::Startup;
pub use crate::protocol::operation::REMOTE;

/// Whether the store describes a standby cluster.
pub fn is_standby_cluster(view: &View) -> bool {
    view.quorum_record.as_ref().is_some_and(|record| record.epoch == Epoch(0))
}

/// Whether the epoch records show a promotion of the cluster after `epoch`.
pub(crate) fn is_promoted_since(view: &View, epoch: Epoch) -> bool {
    let epochs = view.epochs.range(epoch..).map(|(epoch, _)| *epoch);
    epochs.clone().zip(epochs.skip(1)).any(|(earlier, later)| is_promotion(earlier, later))
}

/// The position after which the WAL of `own` differs from that of `upstream`, if streaming can therefore never continue. A server
/// that is merely ahead of its upstream has not diverged.
pub fn divergence(own: &Data, upstream: &Data) -> Option<Position> {
    let ours = own.forks.range(..=own.position.epoch);
    let theirs = upstream.forks.range(..=upstream.position.epoch);
    let common = ours.clone().zip(theirs.clone()).take_while(|(ours, theirs)| ours == theirs).count();
    // After a point-in-time recovery, a later switch point can have a lower LSN.
    let leaves = |forks: Range<'_, Epoch, Position>| {
        let mut later = forks.map(|(_, fork)| *fork).skip(common);
        let first = later.next()?;
        Some(Position { lsn: later.fold(first.lsn, |lsn, fork| lsn.min(fork.lsn)), ..first })
    };
    match (leaves(ours), leaves(theirs)) {
        (None, None) => None,
        (None, Some(theirs)) => (theirs.lsn < own.position.lsn).then_some(theirs),
        (Some(ours), None) => (ours.lsn < upstream.position.lsn).then_some(ours),
        (Some(ours), Some(theirs)) => Some(ours.min(theirs)),
    }
}

/// The end of the WAL that `own` and `source` have in common according to their timeline histories. Its timeline is that of the
/// last common byte.
pub fn common_end(own: &Data, source: &Data) -> Position {
    let lsn = divergence(own, source).map_or(own.position.lsn.min(source.position.lsn), |point| point.lsn);
    let writer = own.forks.range(..=own.position.epoch).rfind(|(_, fork)| fork.lsn < lsn);
    Position { epoch: writer.map_or(own.position.epoch, |(epoch, _)| *epoch), lsn }
}

/// The result of comparing the contents of two WALs just before their [`common_end`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contents {
    /// Both have the same bytes.
    Same,
    /// Two servers have written this timeline.
    Different,
    /// One of them does not have that WAL.
    Unknown,
}

/// Whether a server may receive the WAL of a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The source continues the server's WAL.
    Continues,
    /// The source has no further WAL yet, so it may still begin another history.
    Behind,
    /// The histories differ after this position, which `pg_rewind` finds too.
    Rewindable(Position),
    /// The histories differ after this position, or possibly earlier.
    Diverged(Position),
    /// The source has other WAL under the number of this timeline.
    Reused(Epoch),
    /// Nothing shows that the source has the WAL that this cluster wrote.
    Unverified,
}

impl Verdict {
    /// Whether the server must be rewound or re-cloned to follow the source.
    pub fn needs_repair(self) -> bool {
        !matches!(self, Verdict::Continues | Verdict::Behind)
    }
}

/// Decides whether `own` may follow `source`. PostgreSQL and `pg_rewind` identify a timeline by its number and switch point, which
/// are equal for two promotions at the same position, so the `contents` decide. `wrote` is the result of [`has_written`].
pub fn verdict(own: &Data, source: &Data, wrote: bool, contents: Contents) -> Verdict {
    let timeline = common_end(own, source).epoch;
    match (divergence(own, source), contents) {
        (_, Contents::Different) => Verdict::Reused(timeline),
        // No promotion creates the first timeline.
        (Some(point), _) if contents == Contents::Same || timeline == Epoch(1) => Verdict::Rewindable(point),
        (Some(point), _) => Verdict::Diverged(point),
        (None, _) if source.position.lsn < own.position.lsn => Verdict::Behind,
        (None, Contents::Unknown) if wrote && timeline > Epoch(1) => Verdict::Unverified,
        (None, _) => Verdict::Continues,
    }
}

/// Whether the WAL of `data` ends on a timeline whose number a leader of this cluster has used.
pub fn has_written(view: &View, data: &Data) -> bool {
    view.epochs.get(&data.position.epoch).is_some_and(|record| !record.holder.as_str().is_empty())
}

/// Whether member `me` needs a [`verdict`] before it follows or rewinds to its leader. Nonces do not identify the timelines from
/// before the promotion of a standby cluster, so that includes a member which has missed the promotion.
pub fn must_verify(view: &View, me: &Name, data_dir: DataDirId, data: &Data) -> bool {
    let is_listed = view.quorum_record.as_ref().is_some_and(|record| record.quorum.lists(me, data_dir));
    // The new leader publishes its history only once it has been promoted.
    let is_under_way =
        !super::lineage::has_path(view, view.epoch()) && is_promotion(data.position.epoch, view.epoch());
    is_standby_cluster(view)
        || !is_listed && (is_under_way || last_promotion(view) > Some(data.position.epoch))
}

/// The newest timeline of the elected history that the promotion of a standby cluster has begun.
fn last_promotion(view: &View) -> Option<Epoch> {
    let steps = ancestors::ancestry(view, view.epoch(), |epoch, _, fork| (fork.epoch, epoch))?;
    steps.into_iter().rfind(|(parent, child)| is_promotion(*parent, *child)).map(|(_, child)| child)
}

/// The least number of timelines that the promotion of a standby cluster leaves to the other site. That site may return unaware of
/// the promotion, [rebuild its store](super::rebuild::MARGIN) and hold elections.
pub(crate) const SKIPPED_MIN: u32 = 128;

/// The number of timelines that `me` skips when it promotes its cluster. It depends on the names, so that two standby clusters of
/// one upstream rarely choose the same timeline.
pub fn timelines_to_skip(scope: &str, me: &Name) -> u32 {
    let bytes = scope.bytes().chain(me.as_str().bytes());
    SKIPPED_MIN + bytes.fold(0, |hash, byte| (hash * 31 + u32::from(byte)) % 61)
}

/// Whether the step from timeline `parent` to `child` skips as many numbers as the promotion of a standby cluster does.
pub fn is_promotion(parent: Epoch, child: Epoch) -> bool {
    parent > Epoch(0) && child.0.saturating_sub(parent.0) > SKIPPED_MIN
}

/// The quorum record with which `me` becomes the standby leader.
///
/// A listed member must have all commits from the cluster's time as a primary cluster, and the same history as the leader. The list
/// therefore starts empty after a demotion, and after the leader was re-cloned.
pub(crate) fn quorum_record(view: &View, me: &Name, data_dir: DataDirId) -> QuorumRecord {
    let previous = if is_standby_cluster(view) { view.quorum_record.as_ref() } else { None };
    let previous = previous.filter(|record| record.leader != *me || record.leader_copy == data_dir);
    let listed = previous
        .into_iter()
        .flat_map(|record| record.quorum.members.iter().chain([(&record.leader, &record.leader_copy)]));
    let members = listed.filter(|(name, _)| *name != me).map(|(name, id)| (name.clone(), *id)).collect();
    QuorumRecord {
        epoch: Epoch(0),
        leader: me.clone(),
        leader_copy: data_dir,
        quorum: Quorum { members, acks: 0 },
    }
}

/// The lineage of a data directory in a standby cluster. A timeline that this cluster wrote keeps its nonce. Any other gets one
/// that is derived from its switch point, so that all members agree without a record.
pub(crate) fn lineage(view: &View, saved: &PersistentState, data: &Data) -> Vec<(Epoch, Nonce)> {
    let identify = |(epoch, derived): (Epoch, Nonce)| {
        let is_same = |record: &EpochRecord| {
            saved.lineage.contains(&(epoch, record.nonce)) || record.fork.as_ref() == data.forks.get(&epoch)
        };
        (
            epoch,
            view.epochs.get(&epoch).filter(|record| is_same(record)).map_or(derived, |record| record.nonce),
        )
    };
    adopt::derived_lineage(data).into_iter().map(identify).collect()
}

/// The epoch records to write before this data directory is promoted, so that the other members can verify its history. A record
/// of an abandoned epoch is replaced if the upstream has used its number. It keeps its holder for [`has_written`].
pub(crate) fn missing_records<'a>(
    view: &'a View,
    saved: &'a PersistentState,
    data: &'a Data,
) -> impl Iterator<Item = EpochRecord> + 'a {
    saved.lineage.iter().filter_map(|&(epoch, nonce)| {
        let fork = Some(*data.forks.get(&epoch)?);
        let is_stored =
            view.epochs.get(&epoch).is_some_and(|record| (record.nonce, record.fork) == (nonce, fork));
        let holder = view.epochs.get(&epoch).map_or(Name::from(""), |record| record.holder.clone());
        if is_stored { None } else { Some(EpochRecord { epoch, holder, nonce, fork, checkpointed: true }) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Lsn, SystemId};
    use alloc::sync::Arc;

    fn at(timeline: u32, lsn: u64) -> Position {
        Position { epoch: Epoch(timeline), lsn: Lsn(lsn) }
    }

    /// A data directory with these timelines after the first, each with its start, and with WAL up to `end`.
    fn data(timelines: &[(u32, u64)], end: u64) -> Data {
        let mut forks = alloc::vec![(Epoch(1), at(0, 0))];
        let mut last = 1;
        for &(timeline, start) in timelines {
            forks.push((Epoch(timeline), at(last, start)));
            last = timeline;
        }
        Data { system: SystemId(1), position: at(last, end), forks: Arc::new(forks.into_iter().collect()) }
    }

    #[test]
    fn server_on_the_same_history_has_not_diverged() {
        for (own, upstream) in [
            (data(&[], 50), data(&[], 90)),
            (data(&[], 90), data(&[], 50)),
            (data(&[], 50), data(&[(2, 50), (5, 70)], 90)),
            (data(&[(2, 50)], 90), data(&[], 50)),
        ] {
            assert_eq!(divergence(&own, &upstream), None, "{own:?}");
        }
    }

    #[test]
    fn finds_the_first_difference() {
        for (own, upstream, point) in [
            (data(&[], 60), data(&[(2, 50)], 55), at(1, 50)),
            (data(&[(2, 50)], 55), data(&[], 60), at(1, 50)),
            (data(&[(2, 50)], 90), data(&[(2, 40)], 90), at(1, 40)),
            (data(&[(2, 50), (3, 70)], 90), data(&[(2, 50), (4, 70)], 90), at(2, 70)),
            (data(&[], 60), data(&[(2, 70), (3, 40)], 90), at(1, 40)),
        ] {
            assert_eq!(divergence(&own, &upstream), Some(point), "{own:?}");
        }
    }

    #[test]
    fn contents_decide_between_timelines_of_one_number() {
        let own = data(&[(2, 50)], 60);
        let twin = data(&[(2, 50)], 90);
        assert_eq!(common_end(&own, &twin), at(2, 60));
        assert_eq!(verdict(&own, &twin, true, Contents::Different), Verdict::Reused(Epoch(2)));
        assert_eq!(verdict(&own, &twin, true, Contents::Unknown), Verdict::Unverified);
        assert_eq!(verdict(&own, &twin, true, Contents::Same), Verdict::Continues);
        assert_eq!(verdict(&twin, &own, true, Contents::Same), Verdict::Behind);
    }

    #[test]
    fn rewind_needs_the_same_contents_before_the_divergence() {
        let own = data(&[(2, 50), (3, 70)], 80);
        let source = data(&[(2, 50)], 90);
        assert_eq!(common_end(&own, &source), at(2, 70));
        assert_eq!(verdict(&own, &source, true, Contents::Same), Verdict::Rewindable(at(2, 70)));
        assert_eq!(verdict(&own, &source, true, Contents::Unknown), Verdict::Diverged(at(2, 70)));
        assert_eq!(verdict(&own, &source, true, Contents::Different), Verdict::Reused(Epoch(2)));
    }

    #[test]
    fn rebuilt_store_stays_below_a_promoted_site() {
        let promoted = Epoch(1 + timelines_to_skip("shop", &"west1".into()) + 1);
        let rebuilt = Epoch(1 + crate::rules::rebuild::MARGIN + 1);
        assert!(rebuilt < promoted && is_promotion(Epoch(1), promoted) && !is_promotion(Epoch(1), rebuilt));
    }
}
