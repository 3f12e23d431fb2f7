//! The contents of the archive, and how PostgreSQL reads them during a restore.

use crate::world::postgres::{Data, Timeline};
use primacy_core::archive::{Found, History};
use primacy_core::{Epoch, Lsn, Position};
use std::collections::{BTreeMap, BTreeSet};

/// WAL records per segment.
pub(super) const SEGMENT: u64 = 32;

/// The contents of a history file written by a server outside the cluster. It matches no member's history.
const FOREIGN: [Position; 1] = [Position { epoch: Epoch(0), lsn: Lsn(0) }];

/// A complete WAL segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct File {
    pub segment: u64,
    pub timeline: Timeline,
}

impl File {
    /// The file from which this data directory replays a segment.
    pub(super) fn of(data: &Data, segment: u64) -> Option<File> {
        let timeline = *data.timelines.iter().rfind(|timeline| timeline.start.0 / SEGMENT <= segment)?;
        Some(File { segment, timeline })
    }
}

/// An archive that never overwrites a file.
#[derive(Clone, Debug, Default)]
pub(super) struct Repository {
    /// The timeline that wrote each segment, by file name.
    segments: BTreeMap<(Epoch, u64), Timeline>,
    /// The lines of each history file.
    histories: BTreeMap<Epoch, Vec<Position>>,
    /// The timelines of restore drills that have branched where the cluster's timeline of that number does, and have archived WAL.
    twins: BTreeSet<Epoch>,
    /// The drill's timeline that an operator has moved away, until the cluster archives its own history file or WAL that needs it.
    pub vacated: Option<Epoch>,
    /// The agents have a `restore_command`.
    pub is_readable: bool,
    /// The first segment of the cluster that a restore would take for part of another server's timeline, or read after that.
    pub mixed: Option<(File, Epoch)>,
}

impl Repository {
    pub(crate) fn put_segment(&mut self, file: File, history: &History) {
        self.segments.entry((file.timeline.epoch, file.segment)).or_insert(file.timeline);
        self.vacated.take_if(|number| *number <= file.timeline.epoch);
        let read = (0..=file.segment).map(|segment| history.owner(segment, SEGMENT));
        let mut drills = self.histories.keys().filter(|number| self.is_foreign(**number));
        let drill =
            drills.find(|drill| history.begin(**drill).is_some() && read.clone().any(|it| it == **drill));
        self.mixed = self.mixed.or(drill.map(|drill| (file, *drill)));
    }

    /// Returns false if the archive refuses the file, because it has one of that name.
    pub(crate) fn put_history(&mut self, number: Epoch, lines: Vec<Position>) -> bool {
        self.vacated.take_if(|vacated| *vacated == number);
        let is_new = !self.histories.contains_key(&number);
        self.histories.entry(number).or_insert(lines);
        is_new
    }

    /// A restore drill archives the next timeline, unless a leader is just filling the numbers above it.
    pub(super) fn drill(&mut self, is_twin: bool) {
        let next = self.latest().next();
        if self.histories.range(next..).next().is_none() {
            self.put_foreign(next);
            self.twins.extend(is_twin.then_some(next));
        }
    }

    /// An operator does what the leader's error about a timeline asks: moves a restore drill's files away, or else sets
    /// `restore_command`.
    pub(crate) fn resolve_conflict(&mut self, number: Epoch) {
        if self.is_foreign(number) || self.is_readable {
            self.vacated = self.is_foreign(number).then_some(number);
            self.histories.remove(&number);
            self.twins.remove(&number);
        } else {
            self.is_readable = true;
        }
    }

    /// What an agent finds out about the history file of its timeline `number`, and about the first segment.
    pub(super) fn compare(&self, number: Epoch) -> (Found, Found) {
        match self.history(number) {
            _ if !self.is_readable => (Found::Unknown, Found::Unknown),
            None => (Found::Absent, Found::Absent),
            Some(_) if self.twins.contains(&number) => (Found::Same, Found::Different),
            Some(_) if self.is_foreign(number) => (Found::Different, Found::Absent),
            Some(_) => (Found::Same, Found::Absent),
        }
    }

    /// Adds a history file from a server outside the cluster.
    pub(crate) fn put_foreign(&mut self, number: Epoch) {
        self.put_history(number, FOREIGN.to_vec());
    }

    pub(super) fn is_foreign(&self, number: Epoch) -> bool {
        self.history(number) == Some(&FOREIGN)
    }

    pub(super) fn has(&self, file: File) -> bool {
        self.segments.get(&(file.timeline.epoch, file.segment)) == Some(&file.timeline)
    }

    pub(super) fn history(&self, number: Epoch) -> Option<&[Position]> {
        self.histories.get(&number).map(Vec::as_slice)
    }

    /// The highest timeline with an archived segment.
    pub(crate) fn newest_wal(&self) -> Epoch {
        self.segments.last_key_value().map_or(Epoch(1), |((timeline, _), _)| *timeline)
    }

    /// The default target timeline for a backup of timeline 1. PostgreSQL counts up to the first missing history file.
    pub(super) fn latest(&self) -> Epoch {
        let consecutive =
            self.histories.range(Epoch(2)..).zip(2..).take_while(|((number, _), n)| number.0 == *n);
        consecutive.last().map_or(Epoch(1), |((number, _), _)| *number)
    }
}

/// The lines of the history file that PostgreSQL writes for the last timeline of this data directory.
pub(super) fn history_file(data: &Data) -> Vec<Position> {
    data.forks().values().skip(1).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_stops_at_the_first_missing_history_file() {
        let mut repository = Repository::default();
        for (number, latest) in [(2, 2), (4, 2), (3, 4)] {
            repository.put_history(Epoch(number), Vec::new());
            assert_eq!(repository.latest(), Epoch(latest));
        }
    }
}
