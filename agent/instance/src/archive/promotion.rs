//! Looks for a gap in the archive after the promotion of a standby cluster.
//!
//! The lost site may not have archived all WAL that it had sent. A standby cluster retains none for the archive, so it may have
//! recycled those segments, and no ledger lists them.

use super::archiver::{Archiver, lookup_deadline};
use super::survey::Survey;
use primacy_postgres::archive::Lookup;

/// So many segments are looked up one by one. The distance then doubles.
const CONSECUTIVE: u64 = 32;

impl Archiver {
    /// On the leader: looks for the last segments of a gap in the archive itself, because a server may have archived them without
    /// telling any ledger.
    pub(super) async fn check_gap(&self, survey: &Survey) {
        let gap = self.state().persistent.gap.filter(|_| survey.leads && survey.archive.is_readable());
        let Some((last, _)) = gap else { return };
        for number in (0..=last).rev().take(CONSECUTIVE as usize) {
            let name = survey
                .archive
                .segment_name(survey.history.owner(number, survey.archive.segment_size()).0, number);
            let is_listed = self.state().persistent.ledger.segments.contains(number);
            if is_listed || !survey.archive.look_up(&name, lookup_deadline()).await.exists() {
                return;
            }
            self.state().persistent.ledger.segments.insert(number..number + 1);
        }
    }

    /// Makes the ledger account for the segment before its first one, if the archive lacks that but has an earlier one. Returns
    /// whether the check is complete.
    pub(super) async fn check_inherited_wal(&self, survey: &Survey) -> bool {
        let ledger = self.state().persistent.ledger.clone();
        let first =
            ledger.segments.ranges().find(|range| Some(range.end) > ledger.since).map(|range| range.start);
        let Some(first) = first.filter(|_| survey.pending.is_empty()) else { return false };
        let archive = &survey.archive;
        let size = survey.archive.segment_size();
        let Some(last) = first.checked_sub(1) else { return true };
        if survey.history.has_since_promotion(survey.history.owner(last, size)) || !archive.is_readable() {
            return true;
        }
        let next = |distance: &u64| distance.checked_add(if *distance < CONSECUTIVE { 1 } else { *distance });
        for number in std::iter::successors(Some(0), next).map_while(|distance| last.checked_sub(distance)) {
            let name = archive.segment_name(survey.history.owner(number, size).0, number);
            match archive.look_up(&name, lookup_deadline()).await {
                Lookup::Absent => {}
                Lookup::Unknown => return false,
                _ if number == last => break,
                _ => {
                    let since = &mut self.state().persistent.ledger.since;
                    *since = Some(since.map_or(last, |since| since.min(last)));
                    break;
                }
            }
        }
        true
    }
}
