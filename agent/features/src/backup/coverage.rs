//! Compares the repository with what the cluster has archived. Nothing here performs I/O.

use super::catalog::{Archive, BackupSet};
use super::other_writer::Trace;
use super::restore_plan::Lineage;
use super::target::time_text;
use crate::backup::report::Period;
use primacy_core::Epoch;
use primacy_core::archive::{Ledger, Segments};

/// What the members knew before the repository was listed.
pub(super) struct Expected {
    /// The primary's timeline.
    pub timeline: u32,
    /// The primary's record of the archived files.
    pub ledger: Ledger,
    /// The segments that a member has yet to archive.
    pub pending: Segments,
    /// The time, in seconds since 1970.
    pub now: i64,
}

/// What can be recovered.
#[derive(Default)]
pub(super) struct Coverage {
    /// Oldest first.
    pub periods: Vec<Period>,
    /// Why the newest archived commit is in none of them.
    pub gap: Option<String>,
    /// What shows that another cluster writes to the stanza.
    pub other_writer: Option<String>,
}

/// For how many seconds WAL of a lower timeline is reported after another cluster has archived it.
const WRITER_MEMORY: i64 = 86_400;

/// WAL of a higher timeline is reported for as long as it exists, because a default restore with pgBackRest
/// would follow it.
fn other_writer(lineage: &Lineage, now: i64) -> Option<String> {
    let recent = lineage.concurrent_wal().filter(|trace| now - trace.archived < WRITER_MEMORY);
    let Trace { timeline, archived } = lineage.higher_wal().or(recent)?;
    Some(format!(
        "it has archived WAL of timeline {timeline}, last at {}; this cluster is on timeline {}",
        time_text(archived),
        lineage.timeline
    ))
}

/// Returns `None` while a new timeline has not reached the archive.
pub(super) fn assess(archive: &Archive, backups: &[BackupSet], expected: &Expected) -> Option<Coverage> {
    let Expected { timeline, ledger, pending, now } = expected;
    let lineage = Lineage::of(archive, backups, *timeline);
    let periods = lineage.ranges().iter().map(|range| Period::new(range.from, range.to)).collect();
    let other_writer = other_writer(&lineage, *now);
    let is_current = ledger.timeline == Epoch(*timeline);
    let Some(newest) = lineage.backups.last() else {
        let has_history = is_current && ledger.histories >= ledger.timeline;
        let gap = (!backups.is_empty()).then(|| format!("no backup leads to timeline {timeline}"));
        return has_history.then_some(Coverage { periods, gap, other_writer });
    };
    let missing = lineage.first_missing(newest);
    // After a failover, or with parallel archiving, a pending segment can follow later ones.
    let is_lost = ledger.segments.contains(missing)
        || (ledger.segments.last() > Some(missing) && !pending.contains(missing));
    let gap = (is_current && is_lost).then(|| {
        format!(
            "the repository lacks segment {}, which follows backup {}",
            lineage.segment_name(missing),
            newest.label
        )
    });
    Some(Coverage { periods, gap, other_writer })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::Range;

    const SIZE: u64 = 16 << 20;

    fn backup(segment: u64) -> BackupSet {
        let start_lsn = segment * SIZE;
        BackupSet {
            label: segment.to_string(),
            timeline: 1,
            start_lsn,
            stop_lsn: start_lsn + 9,
            ..BackupSet::default()
        }
    }

    fn archive(segments: &[u64]) -> Archive {
        Archive {
            segment_size: SIZE,
            segments: segments.iter().map(|it| ((1, *it), 0)).collect(),
            ..Archive::default()
        }
    }

    /// The cluster has archived `segments`, except the `absent` one.
    fn expected(timeline: u32, segments: Range<u64>, absent: Option<u64>) -> Expected {
        let ledger = Ledger {
            timeline: Epoch(timeline),
            segments: segments.filter(|it| Some(*it) != absent).collect(),
            ..Ledger::default()
        };
        Expected { timeline, ledger, pending: Segments::default(), now: 0 }
    }

    fn gap(archive: &Archive, backups: &[BackupSet], expected: &Expected) -> Option<String> {
        assess(archive, backups, expected).expect("a result").gap
    }

    #[test]
    fn an_archived_segment_that_the_repository_lacks_is_a_gap() {
        let all = expected(1, 1..5, None);
        assert_eq!(gap(&archive(&[1, 2, 3, 4]), &[backup(1)], &all), None);
        assert_eq!(gap(&archive(&[1, 2, 3, 4, 6]), &[backup(1)], &all), None, "archiving has gone on");
        for present in [&[1, 2, 4][..], &[1, 2]] {
            let found = gap(&archive(present), &[backup(1)], &all).expect("a gap");
            assert!(found.contains("segment 000000010000000000000003"), "{found}");
        }
        let closed = assess(&archive(&[1, 2, 4]), &[backup(1), backup(4)], &all).expect("a result");
        assert_eq!(closed.gap, None);
        assert_eq!(closed.periods.len(), 2);
    }

    #[test]
    fn a_segment_that_was_never_archived_is_a_gap_unless_a_member_has_it() {
        let mut skipped = expected(1, 1..5, Some(3));
        assert!(gap(&archive(&[1, 2, 4]), &[backup(1)], &skipped).is_some());
        skipped.pending.insert(3..4);
        assert_eq!(gap(&archive(&[1, 2, 4]), &[backup(1)], &skipped), None);
    }

    #[test]
    fn a_history_file_is_missed_once_it_has_been_archived() {
        let mut promoted = expected(2, 1..3, None);
        assert!(assess(&archive(&[1, 2]), &[backup(1)], &promoted).is_none());
        promoted.ledger.histories = Epoch(2);
        assert_eq!(
            gap(&archive(&[1, 2]), &[backup(1)], &promoted).as_deref(),
            Some("no backup leads to timeline 2")
        );
    }
}
