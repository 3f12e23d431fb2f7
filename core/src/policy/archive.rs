//! Decisions about the WAL archive: which files a restore needs, which member archives them, and in which order.
//!
//! Segments are identified by number, which is their first LSN divided by the segment size. Each number belongs to
//! exactly one timeline of a [`History`], so a set of numbers and a timeline describe a set of files.

mod abandoned;
mod acceptance;
mod segments;
#[cfg(test)]
mod tests;

pub use crate::rules::reservation::*;
pub use abandoned::precedes_recovery;
pub use acceptance::{Claim, Found, claim};
pub use segments::Segments;

use super::{lineage, rebuild, restore, standby_cluster};
use crate::protocol::view::View;
use crate::types::{Epoch, Lsn, Name, Nonce, Position};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// The most history files that are archived concurrently.
pub const BATCH_MAX: usize = 16;

/// A timeline and its ancestors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    /// Each timeline with the switch point on its parent, oldest first.
    steps: Vec<(Epoch, Position)>,
    timeline: Epoch,
    nonce: Nonce,
    /// The epoch that the last rebuild of the store has skipped to.
    rebuilt: Epoch,
}

impl History {
    /// The history of the last activated leader. A promotion that is not activated yet may still be abandoned.
    pub fn elected(view: &View) -> Option<History> {
        History::of(view, view.quorum_record.as_ref()?.epoch)
    }

    /// The history of `timeline`; `None` unless the store has all its switch points.
    pub fn of(view: &View, timeline: Epoch) -> Option<History> {
        if timeline == Epoch(0) {
            return None;
        }
        let steps = lineage::ancestry(view, timeline, |epoch, _, fork| (epoch, fork))?;
        Some(History {
            steps,
            timeline,
            rebuilt: rebuild::last_epoch(view),
            nonce: view.epochs.get(&timeline)?.nonce,
        })
    }

    /// The newest timeline.
    pub fn timeline(&self) -> Epoch {
        self.timeline
    }

    /// Where `timeline` begins; `None` if it is not part of this history.
    pub fn begin(&self, timeline: Epoch) -> Option<Lsn> {
        self.steps.iter().find(|(epoch, _)| *epoch == timeline).map(|(_, fork)| fork.lsn)
    }

    /// The timeline from which a restore reads this segment. Only that file may be archived.
    ///
    /// The segment that contains a switch point belongs to the new timeline. The old timeline's file may continue with
    /// diverged WAL, which PostgreSQL would replay while the archive lacks the new one.
    pub fn owner(&self, segment: u64, size: u64) -> Epoch {
        let owner = self.steps.iter().rfind(|(_, fork)| fork.lsn.0 / size <= segment);
        owner.map_or(Epoch(0), |(epoch, _)| *epoch)
    }

    /// The last timeline that both histories have, and the first segment that is not the same file in both.
    fn shared(&self, other: &History, size: u64) -> (Epoch, u64) {
        let common = self.steps.iter().zip(&other.steps).take_while(|(ours, theirs)| ours == theirs).count();
        let rest = self.steps[common..].iter().chain(&other.steps[common..]);
        let last = self.steps[..common].last().map_or(Epoch(0), |(timeline, _)| *timeline);
        (last, rest.map(|(_, fork)| fork.lsn.0 / size).min().unwrap_or(u64::MAX))
    }

    /// The first timeline, with its parent, from which a restore reads only segments from `first` on.
    fn first_read_from(&self, first: u64, size: u64) -> Option<(Epoch, Epoch)> {
        let is_read = |timeline, begin| begin >= first && self.owner(begin, size) == timeline;
        let step = self.steps.iter().find(|(timeline, fork)| is_read(*timeline, fork.lsn.0 / size));
        step.map(|(timeline, fork)| (*timeline, fork.epoch))
    }

    /// The lines of the history file for `number`: each ancestor and where it ends.
    ///
    /// A timeline that the store knows gets its true history, even if it was abandoned. A skipped number gets a
    /// placeholder with the lines of the next elected timeline, because backup tools parse every history file.
    pub fn file(&self, view: &View, number: Epoch) -> Vec<Position> {
        let real = History::of(view, number);
        let forks = real.as_ref().unwrap_or(self).steps.iter().map(|(_, fork)| *fork);
        forks.filter(|fork| Epoch(0) < fork.epoch && fork.epoch < number).collect()
    }

    /// The timeline of this history whose promotion of a standby cluster has left `number` to the other site, if any.
    pub fn promotion_above(&self, number: Epoch) -> Option<Epoch> {
        let (timeline, fork) = self.steps.iter().find(|(epoch, _)| *epoch >= number)?;
        if *timeline > number && standby_cluster::is_promotion(fork.epoch, *timeline) {
            Some(*timeline)
        } else {
            None
        }
    }

    /// The last timeline that the promotion of a standby cluster has begun. Repeated rebuilds skip as many numbers, so a promotion can
    /// be recognized only after the last one.
    fn last_promotion(&self) -> Option<Epoch> {
        let is_promoted = |(timeline, fork): &&(Epoch, Position)| {
            *timeline > self.rebuilt && standby_cluster::is_promotion(fork.epoch.max(self.rebuilt), *timeline)
        };
        self.steps.iter().rfind(is_promoted).map(|(timeline, _)| *timeline)
    }

    /// Whether `timeline` is part of this history, and no promotion of a standby cluster has followed it.
    pub fn has_since_promotion(&self, timeline: Epoch) -> bool {
        let mut later = self.steps.iter().filter(|(epoch, _)| *epoch > timeline);
        self.begin(timeline).is_some()
            && !later.any(|(epoch, fork)| standby_cluster::is_promotion(fork.epoch, *epoch))
    }

    /// The timeline that this history leaves, and the one that it begins, with the first election after the rebuild to the epoch
    /// `rebuilt`. Another site may have used a number between them. `None` if this cluster has been promoted since.
    pub fn step_over(&self, rebuilt: Epoch) -> Option<(Epoch, Epoch)> {
        let (child, fork) = self.steps.iter().find(|(epoch, _)| *epoch > rebuilt)?;
        let is_elected = rebuilt > Epoch(0) && !standby_cluster::is_promotion(rebuilt, *child);
        if is_elected && self.has_since_promotion(*child) { Some((fork.epoch, *child)) } else { None }
    }

    /// The history files to archive next, in any order. All must be archived before the following batch begins.
    ///
    /// PostgreSQL resolves `latest` by counting up to the first missing file. Files are therefore archived from the
    /// top down, and a number that may already be reachable waits for all higher ones.
    pub fn next_files(&self, view: &View, missing: &BTreeSet<Epoch>) -> Vec<Epoch> {
        if missing.contains(&self.timeline) {
            return alloc::vec![self.timeline];
        }
        let unreachable = |number: &Epoch| {
            let below = Epoch(number.0.saturating_sub(1));
            missing.contains(&below) && view.epochs.get(&below).is_none_or(|record| record.fork.is_none())
        };
        let descending = missing.range(..self.timeline).rev().copied();
        let batch: Vec<_> = descending.clone().take_while(unreachable).take(BATCH_MAX).collect();
        if batch.is_empty() { descending.take(1).collect() } else { batch }
    }
}

/// The files of one history that are known to be archived. Members publish their ledgers and merge all they see.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(default))]
pub struct Ledger {
    /// The newest timeline of the history.
    pub timeline: Epoch,
    /// The nonce of that timeline's epoch.
    pub nonce: Nonce,
    /// The archived segments.
    pub segments: Segments,
    /// Every number up to this one has a history file in the archive.
    pub histories: Epoch,
    /// The first segment that a leader has accounted for. Earlier ones may be archived without being listed.
    pub since: Option<u64>,
    /// The last timeline whose history file the archive has [accepted](Ledger::accept). Older agents omit it.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "Option::is_none"))]
    pub accepted: Option<Epoch>,
}

impl Ledger {
    /// Combines ledgers into one for `history`. Entries for files outside that history are dropped.
    pub fn merged<'a>(
        view: &View,
        history: &History,
        size: u64,
        ledgers: impl IntoIterator<Item = &'a Ledger>,
    ) -> Ledger {
        let timeline = history.timeline;
        let nonce = history.nonce;
        let mut merged = Ledger { timeline, nonce, histories: Epoch(1), ..Ledger::default() };
        // The first timeline has no history file.
        merged.accepted = Some(timeline).filter(|timeline| *timeline == Epoch(1));
        // The ledgers usually name the same timeline.
        let mut last = None;
        let mut highest = None;
        let promoted = history.last_promotion();
        let replaced = restore::mark(view).map(|mark| mark.epoch).filter(|epoch| *epoch <= timeline);
        // A timeline that this history has left out proves nothing, because its leader has checked only the ancestors of that branch.
        let carried = |accepted: Epoch| {
            if accepted > timeline || history.begin(accepted).is_some() { accepted } else { Epoch(1) }
        };
        for ledger in ledgers {
            last.take_if(|(known, _)| *known != ledger.timeline);
            let (_, theirs) =
                last.get_or_insert_with(|| (ledger.timeline, History::of(view, ledger.timeline)));
            let theirs = theirs.as_ref().filter(|theirs| theirs.nonce == ledger.nonce);
            let Some((common, shared)) = theirs.map(|theirs| history.shared(theirs, size)) else {
                highest = highest.max(ledger.accepted.map(carried));
                continue;
            };
            // The leader of another branch has checked only the timelines that a restore of that branch reads. It has found or written
            // history files for the other numbers, which may be a restore drill's.
            let (checked, filled) = match history.first_read_from(shared, size) {
                Some((unchecked, parent)) => (common.min(parent), Epoch(unchecked.0.saturating_sub(1))),
                None => (common, timeline),
            };
            match ledger.accepted {
                Some(later) if later > ledger.timeline.min(timeline) => {
                    highest = highest.max(Some(carried(later)))
                }
                own => merged.accepted = merged.accepted.max(own.map(|accepted| accepted.min(checked))),
            }
            for range in ledger.segments.ranges() {
                merged.segments.insert(range.start..range.end.min(shared));
            }
            merged.histories = merged.histories.max(ledger.histories.min(filled));
            // The other site has archived the WAL between this cluster's demotion and its next promotion. A major upgrade
            // skips segment numbers.
            let since = if Some(common) >= promoted.max(replaced) { ledger.since } else { None };
            merged.since = merged.since.into_iter().chain(since).min();
        }
        // A restored or rebuilt store may not know a ledger's timeline. That must neither raise doubts about it nor end those about
        // later ones. The record is carried on, because a member with that timeline may still be elected.
        merged.accepted = merged.accepted.max(highest);
        merged
    }

    /// Records the progress of the archiver that ran on the primary of `timeline`. It works in order, so it has
    /// archived the history file, and everything up to segment `last` except the `skipped` segments.
    pub fn record(
        &mut self,
        history: &History,
        size: u64,
        timeline: Epoch,
        last: u64,
        skipped: &BTreeSet<u64>,
    ) {
        let begin = if history.owner(last, size) == timeline { history.begin(timeline) } else { None };
        let Some(mut from) = begin.map(|begin| begin.0 / size) else { return };
        self.accept(history, size, timeline);
        self.since = Some(self.since.map_or(from, |since| since.min(from)));
        for segment in skipped.range(from..=last) {
            self.segments.insert(from..*segment);
            from = segment + 1;
        }
        self.segments.insert(from..last + 1);
    }

    /// The numbers whose history files may be missing from the archive.
    pub fn missing_histories(&self) -> BTreeSet<Epoch> {
        (self.histories.0.max(1)..self.timeline.0).map(|below| Epoch(below + 1)).collect()
    }

    /// Whether PostgreSQL may start archiving `timeline`: every lower timeline number must have a history
    /// file in the archive. PostgreSQL archives the timeline's own history file first, so a restore to
    /// `latest` then finds it.
    pub fn may_open(&self, timeline: Epoch) -> bool {
        self.histories.0.max(1).saturating_add(1) >= timeline.0
    }

    /// Whether PostgreSQL may start archiving although the placeholders of a promoted standby cluster are pending. They can take minutes,
    /// just after the loss of a site. Until then `latest` ends before the promotion, as it would if the WAL were not archived at all.
    pub fn may_open_early(&self, history: &History) -> bool {
        history.last_promotion() > Some(self.histories) && self.is_accepted(history.timeline)
    }

    /// The segments before the last archived one that are neither archived nor `held` by a member.
    pub fn gaps(&self, held: &Segments) -> Segments {
        let end = self.segments.last().unwrap_or(0);
        let mut known = self.segments.clone();
        for range in held.ranges() {
            known.insert(range);
        }
        let mut gaps = Segments::default();
        let mut from = self.since.unwrap_or(end);
        for range in known.ranges() {
            gaps.insert(from..range.start.min(end));
            from = from.max(range.end);
        }
        gaps
    }
}

/// Whether member `me` archives a pending segment of an ended timeline. `others` lists the pending segments of the
/// members that can archive. The leader goes first, then the lowest name, so that members rarely write the same file.
pub fn is_responsible(me: &Name, leader: &Name, segment: u64, others: &[(Name, Segments)]) -> bool {
    let precedes = |name: &Name| (name != leader, name) < (me != leader, me);
    !others.iter().any(|(name, held)| precedes(name) && held.contains(segment))
}

/// The first segment that a member keeps in `pg_wal` for the archive, given its oldest pending segment, the segment
/// it is writing, and its free disk space in segments. Retention never takes more space than it leaves free.
pub fn retain_from(oldest: Option<u64>, current: u64, free: u64) -> u64 {
    let retained = current.saturating_sub(oldest.unwrap_or(current));
    current - retained.min(retained.midpoint(free))
}
