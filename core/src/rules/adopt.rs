//! Imports a data directory that Patroni managed, or a standalone one, into a cluster.
//!
//! The first adopted data directory defines the cluster's history; see [`rebuild::adopted`]. Each later one gets a
//! lineage that is compared with that history, and any WAL outside of it needs the operator's consent to be discarded.

#[cfg(test)]
mod model;

use super::{lineage, rebuild};
use crate::protocol::instance::{Data, PersistentState};
use crate::protocol::records::EpochRecord;
use crate::protocol::view::View;
use crate::types::{DataDirId, Epoch, Lsn, Nonce, Position, SystemId};
use alloc::vec::Vec;

/// The reason why a data directory cannot be adopted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The cluster in the store has this system identifier, and the data directory has another one.
    OtherSystem(SystemId),
    /// The data directory belonged to a Primacy cluster and has since been promoted without Primacy.
    PromotedManually,
    /// The data directory already belongs to a Primacy cluster.
    AlreadyManaged,
}

/// Random values that an adoption may need. The caller draws them, because the core has no source of randomness.
#[derive(Clone, Copy, Debug)]
pub struct FreshIds {
    /// The ID for the data directory; not zero.
    pub data_dir: DataDirId,
    /// The nonce for a timeline that must not match any other; not zero.
    pub nonce: Nonce,
}

/// Whether the store already holds a history, so that a data directory joins the cluster instead of starting it.
pub fn cluster_exists(view: &View) -> bool {
    !view.epochs.is_empty() || view.lease.is_some()
}

/// Checks that a data directory with the persistent state `saved` may be adopted. Repeating an adoption is allowed.
///
/// # Errors
/// See [`Refusal`].
pub fn check(view: &View, saved: &PersistentState, data: &Data) -> Result<(), Refusal> {
    let system = view.initialize.as_ref().and_then(|initialize| initialize.system);
    if let Some(system) = system.filter(|system| *system != data.system) {
        Err(Refusal::OtherSystem(system))
    } else if !is_initialized(saved) || saved.lineage == derived_lineage(data) {
        Ok(())
    } else if saved.is_manually_promoted() {
        Err(Refusal::PromotedManually)
    } else {
        Err(Refusal::AlreadyManaged)
    }
}

/// The persistent state of a data directory after its adoption. The data directory that starts the cluster keeps its
/// state if it is adopted again, because the quorum record refers to its ID.
pub fn adopted_state(
    view: &View,
    saved: &PersistentState,
    data: &Data,
    was_standby: bool,
    fresh: FreshIds,
) -> PersistentState {
    let joins = cluster_exists(view);
    let started_cluster = view.quorum_record.as_ref().is_some_and(|quorum| quorum.leader_copy == saved.copy);
    if is_initialized(saved) && (!joins || started_cluster) {
        return saved.clone();
    }
    let mut lineage = derived_lineage(data);
    let timeline = data.position.epoch;
    if let Some((_, nonce)) = lineage.last_mut()
        && joins
        && !was_standby
        && timeline > Epoch(1)
    {
        // A second former primary may have been promoted to the same timeline number at the same position as the first,
        // with different WAL. A unique nonce makes it re-clone, which keeps its old data in quarantine.
        *nonce = fresh.nonce;
    }
    // A timeline above the cluster's is not one of its epochs. Recording it would make the store look outdated.
    let highest = saved.highest.max(if joins { timeline.min(view.epoch()) } else { timeline });
    // `led` marks the earlier promotions as intended, so that they do not count as manual ones.
    PersistentState { copy: fresh.data_dir, lineage, highest, led: timeline, ..PersistentState::default() }
}

/// The position from which an adopted data directory has WAL that the cluster lacks; `None` if joining loses nothing.
pub fn loss_start(view: &View, saved: &PersistentState, data: &Data) -> Option<Position> {
    // Until the newest epoch's switch point is recorded, the history ends on the timeline of the last leader.
    let is_recorded = lineage::path(view, view.epoch()).is_some();
    let epoch = if is_recorded { view.epoch() } else { view.quorum_record.as_ref()?.epoch };
    let mut shared = lineage::divergence_point(view, epoch, saved, data).unwrap_or_default();
    // Without a running leader that timeline has a fixed end, as it does right after the first adoption.
    let released = view.lease.as_ref().and_then(|lease| lease.released.as_ref());
    if shared.epoch == epoch && (!is_recorded || released.is_some()) {
        let heartbeat = view.heartbeat.as_ref().map(|heartbeat| heartbeat.end);
        let end = match released.and_then(|released| released.end) {
            Some(end) if is_recorded => Some(end),
            Some(_) | None => heartbeat,
        };
        shared.lsn = shared.lsn.min(end.unwrap_or(Lsn(0)));
    }
    if shared < data.position { Some(shared) } else { None }
}

/// The highest timeline that this data directory or Patroni's history knows. `ended` lists the timelines that the history
/// says have ended. Entries implausibly far ahead are ignored, so that a corrupt one cannot use up the timeline numbers.
pub fn highest_timeline(data: &Data, ended: impl IntoIterator<Item = u64>) -> Epoch {
    let own = data.position.epoch.0;
    let begun = ended.into_iter().filter_map(|timeline| u32::try_from(timeline).ok()?.checked_add(1));
    Epoch(begun.filter(|timeline| timeline.saturating_sub(own) <= rebuild::MARGIN).fold(own, u32::max))
}

/// The missing epoch records for the timelines that preceded the cluster, oldest first, as far as a data directory has them.
pub(crate) fn missing_ancestors<'a>(
    view: &'a View,
    saved: &'a PersistentState,
    data: &'a Data,
) -> impl Iterator<Item = EpochRecord> + 'a {
    let first_led = view.epochs.values().find(|record| !record.holder.as_str().is_empty());
    let first_led = first_led.map_or(Epoch(0), |record| record.epoch);
    let ancestors = saved.lineage.iter().take_while(move |(epoch, _)| *epoch < first_led);
    ancestors.filter(|(epoch, _)| !view.epochs.contains_key(epoch)).filter_map(|&(epoch, nonce)| {
        let fork = Some(*data.forks.get(&epoch)?);
        Some(EpochRecord { epoch, holder: "".into(), nonce, fork, checkpointed: true })
    })
}

pub(crate) fn is_initialized(saved: &PersistentState) -> bool {
    saved.copy != DataDirId(0) || !saved.lineage.is_empty()
}

/// Derives a nonce for each timeline from its switch point, so that all data directories with the same history get the
/// same lineage. Two promotions to the same timeline at the same position cannot be distinguished. Nonce 0 is avoided,
/// because it marks a manual promotion.
pub(crate) fn derived_lineage(data: &Data) -> Vec<(Epoch, Nonce)> {
    let nonce = |fork: &Position| data.system.0 ^ fork.lsn.0 ^ (u64::from(fork.epoch.0) << 48);
    data.forks
        .range(..=data.position.epoch)
        .map(|(epoch, fork)| (*epoch, Nonce(nonce(fork).max(1))))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::records::Record;
    use crate::types::{Revision, Span};
    use alloc::sync::Arc;

    const FRESH: FreshIds = FreshIds { data_dir: DataDirId(1), nonce: Nonce(77) };

    /// A data directory that ends at `lsn`, with timelines 1, 2, ... beginning at `starts`.
    fn data(system: u64, starts: &[u64], lsn: u64) -> Data {
        let at = |epoch, lsn| Position { epoch: Epoch(epoch), lsn: Lsn(lsn) };
        let forks = (1..).zip(starts).map(|(epoch, lsn)| (Epoch(epoch), at(epoch - 1, *lsn))).collect();
        Data { system: SystemId(system), position: at(starts.len() as u32, lsn), forks: Arc::new(forks) }
    }

    fn adopt(view: &View, data: &Data, was_standby: bool) -> PersistentState {
        adopted_state(view, &PersistentState::default(), data, was_standby, FRESH)
    }

    fn view_of(records: Option<Vec<Record>>) -> View {
        let mut view = View::default();
        for record in records.expect("a complete history") {
            view.put(record, Revision(1));
        }
        view
    }

    /// The store right after `first` has started a cluster.
    fn started_with(first: &Data) -> View {
        let saved = adopt(&View::default(), first, false);
        view_of(rebuild::adopted(Epoch(0), &"a".into(), &saved, first, Span::secs(5), Nonce(9)))
    }

    #[test]
    fn same_history_gives_same_lineage() {
        let ahead = derived_lineage(&data(7, &[0, 100, 500], 900));
        assert_eq!(ahead.len(), 3);
        assert!(ahead.iter().all(|(_, nonce)| *nonce != Nonce(0)), "0 marks a manual promotion");
        assert_eq!(derived_lineage(&data(7, &[0, 100], 400)), ahead[..2], "a lagging standby");
        assert_ne!(derived_lineage(&data(7, &[0, 90], 400))[1], ahead[1], "promoted at another position");
        assert_eq!(derived_lineage(&data(0, &[0], 5)), [(Epoch(1), Nonce(1))]);
    }

    #[test]
    fn reports_loss_before_the_first_leader_has_started() {
        let first = data(7, &[0, 100], 300);
        let saved = adopt(&View::default(), &first, false);
        let rebuilt =
            rebuild::records(&View::default(), &"a".into(), &saved, &first, Span::secs(5), Nonce(9));
        for view in [view_of(rebuilt), started_with(&first)] {
            let loss = |data: &Data| loss_start(&view, &adopt(&view, data, true), data).map(|at| at.lsn);
            assert_eq!(loss(&first), None);
            assert_eq!(loss(&data(7, &[0, 100], 400)), Some(Lsn(300)), "ahead on the same timeline");
            assert_eq!(loss(&data(7, &[0], 150)), Some(Lsn(100)), "on a timeline that the cluster has left");
        }
    }

    #[test]
    fn second_former_primary_never_shares_the_last_timeline() {
        let view = started_with(&data(7, &[0, 100], 300));
        let twin = data(7, &[0, 100], 200);
        let start = loss_start(&view, &adopt(&view, &twin, false), &twin);
        assert_eq!(start, Some(Position { epoch: Epoch(1), lsn: Lsn(100) }));
    }

    #[test]
    fn refuses_foreign_and_managed_data_directories() {
        let first = data(7, &[0, 100], 300);
        let view = started_with(&first);
        let saved = adopt(&View::default(), &first, false);
        assert_eq!(check(&view, &saved, &first), Ok(()), "a repeated adoption");
        assert_eq!(check(&view, &saved, &data(8, &[0], 5)), Err(Refusal::OtherSystem(SystemId(7))));
        for (nonce, refusal) in [(0, Refusal::PromotedManually), (5, Refusal::AlreadyManaged)] {
            let mut saved = saved.clone();
            saved.lineage[1].1 = Nonce(nonce);
            assert_eq!(check(&view, &saved, &first), Err(refusal));
        }
    }

    #[test]
    fn ignores_implausible_history_entries() {
        assert_eq!(highest_timeline(&data(7, &[0, 100], 300), [1, 4, 5_000, u64::MAX]), Epoch(5));
    }
}
