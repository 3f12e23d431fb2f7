//! Standby clusters, whose leader replicates from a server or an archive outside the cluster.
//!
//! An epoch of a standby cluster has a lease, but no timeline and no epoch record. Its quorum record has epoch 0, which is how
//! every member knows that it must not promote. The members' timelines come from the upstream, and become epochs of this cluster
//! only when it is promoted.

use super::adopt;
use crate::protocol::instance::{Data, PersistentState};
use crate::protocol::quorum::Quorum;
use crate::protocol::records::{EpochRecord, QuorumRecord};
use crate::protocol::view::View;
use crate::types::{DataDirId, Epoch, Name, Nonce, Position};
use alloc::collections::btree_map::Range;
use alloc::vec::Vec;

pub use crate::protocol::operation::REMOTE;

/// Whether the store describes a standby cluster.
pub fn is_standby_cluster(view: &View) -> bool {
    view.rule.as_ref().is_some_and(|record| record.epoch == Epoch(0))
}

/// The position after which the WAL of `own` differs from that of `upstream`, if streaming can therefore never continue. A server
/// that is merely ahead of its upstream has not diverged.
pub fn divergence(own: &Data, upstream: &Data) -> Option<Position> {
    let (ours, theirs) =
        (own.forks.range(..=own.position.epoch), upstream.forks.range(..=upstream.position.epoch));
    let common = ours.clone().zip(theirs.clone()).take_while(|(ours, theirs)| ours == theirs).count();
    let leaves = |forks: Range<'_, Epoch, Position>| forks.map(|(_, fork)| *fork).nth(common);
    match (leaves(ours), leaves(theirs)) {
        (None, None) => None,
        (None, Some(theirs)) => (theirs.lsn < own.position.lsn).then_some(theirs),
        (Some(ours), None) => (ours.lsn < upstream.position.lsn).then_some(ours),
        (Some(ours), Some(theirs)) => Some(ours.min(theirs)),
    }
}

/// The quorum record with which `me` becomes the standby leader.
///
/// A listed member must have all commits from the cluster's time as a primary cluster, and the same history as the leader. The list
/// therefore starts empty after a demotion, and after the leader was re-cloned.
pub(crate) fn quorum_record(view: &View, me: &Name, data_dir: DataDirId) -> QuorumRecord {
    let previous = view.rule.as_ref().filter(|_| is_standby_cluster(view));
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
/// of an abandoned epoch is replaced if the upstream has used its number.
pub(crate) fn missing_records<'a>(
    view: &'a View,
    saved: &'a PersistentState,
    data: &'a Data,
) -> impl Iterator<Item = EpochRecord> + 'a {
    saved.lineage.iter().filter_map(|&(epoch, nonce)| {
        let fork = Some(*data.forks.get(&epoch)?);
        let is_stored =
            view.epochs.get(&epoch).is_some_and(|record| (record.nonce, record.fork) == (nonce, fork));
        (!is_stored).then(|| EpochRecord { epoch, holder: Name::from(""), nonce, fork, checkpointed: true })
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
        let (mut forks, mut last) = (alloc::vec![(Epoch(1), at(0, 0))], 1);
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
        ] {
            assert_eq!(divergence(&own, &upstream), Some(point), "{own:?}");
        }
    }
}
