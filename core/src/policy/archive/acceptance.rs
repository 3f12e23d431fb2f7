//! Keeps the cluster's WAL out of the archive until the history file of its timeline is known to be the cluster's own.
//!
//! A restore drill can archive a timeline whose number the cluster takes too. If the archive cannot be read, the refusal of
//! `archive_command` is the only sign of that, and the leader that saw it may be gone. The ledger therefore records acceptance,
//! and a timeline without that record counts as doubtful.

use super::{History, Ledger};
use crate::types::Epoch;
use alloc::vec::Vec;

/// An archived file, compared with the cluster's own of that name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// The archive has no such file.
    Absent,
    /// The files are equal.
    Same,
    /// The files differ.
    Different,
    /// The archive cannot be read.
    Unknown,
}

/// Whose a timeline number is in the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// The cluster's.
    Own,
    /// Another server's.
    Foreign,
    /// The cluster's if `archive_command` accepts its history file.
    Upload,
    /// The comparison has to be repeated.
    Undecided,
}

/// Judges a timeline by its archived `history` file and the first `segment` that can be compared. Two promotions at the same
/// position write the same history file, so an equal one proves nothing if a leader has `reported` it as another server's.
pub fn claim(history: Found, segment: Found, reported: bool) -> Claim {
    match (history, segment) {
        (Found::Different, _) | (_, Found::Different) => Claim::Foreign,
        (Found::Same, _) if reported => Claim::Foreign,
        (Found::Unknown, _) if reported => Claim::Undecided,
        (Found::Same, Found::Unknown) => Claim::Undecided,
        (Found::Same, _) => Claim::Own,
        (Found::Absent | Found::Unknown, _) => Claim::Upload,
    }
}

impl Ledger {
    /// Starts to record acceptance, unless a member already does. The ancestors of `history` before the first `refused` one are then
    /// taken as accepted: they come from a backup, another manager or an older agent, which has left no record.
    pub fn lead(&mut self, history: &History, refused: Option<Epoch>) {
        let first = history.steps.iter().find(|(timeline, _)| Some(*timeline) == refused);
        self.accepted.get_or_insert(first.or(history.steps.last()).map_or(Epoch(0), |(_, fork)| fork.epoch));
    }

    /// Records that the archive has accepted this cluster's history file of `timeline`, unless an earlier one is
    /// [unconfirmed](Self::unconfirmed).
    pub fn accept(&mut self, history: &History, size: u64, timeline: Epoch) {
        if self.accepted < Some(timeline) && self.admits(history, size, Epoch(timeline.0.saturating_sub(1))) {
            self.accepted = Some(timeline);
        }
    }

    /// Whether WAL of `timeline` may be archived.
    pub fn admits(&self, history: &History, size: u64, timeline: Epoch) -> bool {
        // A member whose view is stale can learn that a later timeline was accepted. That one may have branched so early that its
        // leader had no reason to check this one. `histories` proves nothing then, because a replaced leader still advances it.
        let is_unproved = self.accepted > Some(history.timeline) && timeline > Epoch(1);
        !is_unproved && self.unconfirmed(history, size).first().is_none_or(|first| timeline < *first)
    }

    /// Whether the history file of `timeline` in the archive is known to be this cluster's.
    pub fn is_accepted(&self, timeline: Epoch) -> bool {
        Some(timeline) <= self.accepted || timeline <= self.histories
    }

    /// The timelines of `history` that another server may have archived too, oldest first. An ended timeline
    /// counts only if a restore reads one of its segments, and none counts that an older agent has archived WAL on or after.
    pub fn unconfirmed(&self, history: &History, size: u64) -> Vec<Epoch> {
        let is_read = |(timeline, begin): (Epoch, u64)| history.owner(begin / size, size) == timeline;
        let steps = history.steps.iter().map(|(timeline, fork)| (*timeline, fork.lsn.0));
        let doubtful =
            steps.filter(|step| self.accepted.is_some() && !self.is_accepted(step.0) && is_read(*step));
        // Timelines before the promotion of a standby cluster are the other site's.
        let first = history.last_promotion().unwrap_or_default();
        let archived = self.segments.last().map(|last| history.owner(last, size));
        doubtful.map(|(timeline, _)| timeline).filter(|it| *it >= first && Some(*it) > archived).collect()
    }
}
