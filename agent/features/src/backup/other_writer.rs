//! Recognizes a second cluster that archives the same database to a stanza, such as a promoted drill site.
//! Nothing here performs I/O.
//!
//! One cluster writes to one timeline at a time, and its timeline numbers only grow. The WAL that a failover
//! or a recovery abandons is therefore archived before the WAL that replaces it.

use super::catalog::{BackupSet, Stanza, timeline_of};
use super::restore_plan::Lineage;
use super::target::time_text;
use anyhow::bail;
use std::collections::BTreeMap;

/// The last segment that another cluster has archived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Trace {
    pub timeline: u32,
    /// In seconds since 1970.
    pub archived: i64,
}

impl Lineage<'_> {
    /// The last segment that was archived outside this lineage after one of its higher timelines had begun.
    pub(super) fn concurrent_wal(&self) -> Option<Trace> {
        let mut began = BTreeMap::<u32, i64>::new();
        let mut outside = Vec::new();
        for (&(timeline, number), &archived) in &self.archive.segments {
            if timeline == self.timeline_of(number) {
                let first = began.entry(timeline).or_insert(archived);
                *first = archived.min(*first);
            } else {
                outside.push(Trace { timeline, archived });
            }
        }
        if let Some(history) = self.archive.histories.get(&self.timeline) {
            began.entry(self.timeline).or_insert(history.archived);
        }
        let is_concurrent = |trace: &Trace| {
            let next = began.range(trace.timeline.saturating_add(1)..).next();
            next.is_some_and(|(_, first)| trace.archived > *first)
        };
        outside.into_iter().filter(is_concurrent).max_by_key(|trace| trace.archived)
    }

    /// The last segment of a timeline above this one.
    pub(super) fn higher_wal(&self) -> Option<Trace> {
        let higher = self.archive.segments.range((self.timeline.saturating_add(1), 0)..);
        let traces = higher.map(|(&(timeline, _), &archived)| Trace { timeline, archived });
        traces.max_by_key(|trace| trace.archived)
    }

    /// The newest of `backups`, if a promotion has abandoned all of it. A failover loses less, and a recovery
    /// is deliberate.
    fn abandoned_backup(&self, backups: &[BackupSet]) -> Option<Trace> {
        let newest = backups.iter().filter(|it| it.timeline < self.timeline).max_by_key(|it| it.ended)?;
        let fork = self.forks.iter().rfind(|fork| fork.timeline <= newest.timeline)?;
        let timelines = self.forks.iter().map(|fork| fork.timeline).chain([self.timeline]);
        let mut later =
            timelines.filter(|it| *it > newest.timeline).filter_map(|it| self.archive.histories.get(&it));
        let is_abandoned = newest.start_lsn > fork.lsn
            && self.backups.iter().all(|own| own.ended < newest.ended)
            && !later.any(|history| history.is_recovery);
        is_abandoned.then_some(Trace { timeline: newest.timeline, archived: newest.ended })
    }

    /// Fails if another history may be the one that the operator wants to recover. `backups` are those of the
    /// whole stanza.
    pub(super) fn require_one_history(&self, backups: &[BackupSet]) -> anyhow::Result<()> {
        let Some(other) = self.concurrent_wal().or_else(|| self.abandoned_backup(backups)) else {
            return Ok(());
        };
        let own = self.segments().filter_map(|it| self.archive.segments.get(&(self.timeline_of(it), it)));
        let own = Trace { timeline: self.timeline, archived: own.copied().max().unwrap_or_default() };
        let describe = |trace: Trace| {
            format!("\n  --timeline {} (last archived at {})", trace.timeline, time_text(trace.archived))
        };
        bail!(
            "this stanza has two histories, as when a promoted drill site and production have both written \
             to it. Choose the one to recover:{}{}\nA promoted standby site has skipped more than 100 \
             timeline numbers",
            describe(other),
            describe(own)
        )
    }
}

impl Stanza {
    /// Why a cluster on `timeline`, which has no record of using this stanza, must assume that another one
    /// writes to it. A stanza that the operator has filled with their own pgBackRest gives no reason.
    pub(super) fn sign_of_other_cluster(&self, timeline: u32) -> Option<String> {
        if let Some(last) = timeline_of(&self.last_segment).filter(|last| *last != timeline) {
            return Some(format!(
                "its WAL ends on timeline {last}, and this cluster is on timeline {timeline}"
            ));
        }
        let managed = self.backups.last().filter(|backup| backup.origin.is_some())?;
        Some(format!("it has a managed backup of {}", time_text(managed.ended)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::catalog::Origin;
    use crate::backup::restore_plan::Selection;
    use crate::backup::restore_plan::tests::{archive, backup, branch};
    use crate::backup::target::Target;

    #[test]
    fn a_recovery_asks_only_if_two_histories_have_grown_together() {
        let mut archive = archive(&[(1, 1..5), (130, 3..6)]);
        branch(&mut archive, 130, 3, 3_500, false);
        let backups = [backup(1, 1)];
        let select = |archive, current, timeline| {
            let selection = Selection { timeline, backup: None };
            let lineage = Lineage::select(archive, &backups, current, &Target::Latest, &selection);
            lineage.map(|it| it.timeline).map_err(|error| error.to_string())
        };
        let question = select(&archive, None, None).expect_err("timeline 1 has gone on");
        assert!(question.contains("--timeline 1 (") && question.contains("--timeline 130 ("), "{question}");
        assert_eq!(select(&archive, None, Some(1)), Ok(1));
        assert_eq!(select(&archive, Some(1), None), Ok(1));
        assert_eq!(Lineage::of(&archive, &backups, 1).higher_wal().map(|it| it.timeline), Some(130));

        let mut without_wal = archive.clone();
        without_wal.segments.retain(|(timeline, _), _| *timeline == 1);
        branch(&mut without_wal, 130, 3, 3_500, true);
        assert!(select(&without_wal, None, None).is_err());

        let mut abandoned = archive.clone();
        abandoned.segments.insert((1, 4), 3_999);
        assert_eq!(select(&abandoned, None, None), Ok(130));

        let asks = |archive, backups: &[BackupSet]| {
            Lineage::of(archive, backups, 130).require_one_history(backups).is_err()
        };
        assert!(asks(&abandoned, &[backup(1, 1), backup(1, 4)]));
        assert!(!asks(&abandoned, &[backup(1, 1), backup(1, 4), backup(130, 5)]));
        let mut recovered = abandoned.clone();
        branch(&mut recovered, 130, 3, 3_500, true);
        assert!(!asks(&recovered, &[backup(1, 1), backup(1, 4)]));
    }

    #[test]
    fn a_stanza_is_taken_for_the_clusters_own_only_without_a_sign_of_another() {
        let mut stanza = Stanza::default();
        assert_eq!(stanza.sign_of_other_cluster(130), None);
        stanza.last_segment = "000000010000000000000005".to_owned();
        stanza.backups.push(backup(1, 2));
        assert_eq!(stanza.sign_of_other_cluster(1), None);
        assert!(stanza.sign_of_other_cluster(130).is_some());
        stanza.backups[0].origin = Some(Origin::default());
        assert!(stanza.sign_of_other_cluster(1).is_some());
    }
}
