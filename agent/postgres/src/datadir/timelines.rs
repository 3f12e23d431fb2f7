//! Reads and writes timeline history files.

use crate::datadir::control::ControlData;
use crate::error::Error;
use crate::lsn::{Position, parse_lsn};
use crate::settings::Settings;
use crate::util::dirs::entry_names;
use crate::util::files;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// A timeline history. It maps each timeline to its switch point: the parent timeline and the LSN at which it
/// branched off.
pub type TimelineHistory = BTreeMap<u32, Position>;

/// The maximum number of timelines that a promotion may skip. Each one needs a file, and a corrupt record
/// could ask for billions.
pub(crate) const SKIPPED_MAX: u32 = 10_000;

impl Settings {
    pub(crate) fn wal_dir(&self) -> PathBuf {
        self.data_dir.join("pg_wal")
    }

    /// The file names in `pg_wal`.
    pub(super) fn wal_names(&self) -> Result<BTreeSet<String>, Error> {
        Ok(entry_names(&self.wal_dir())?.into_iter().filter_map(|name| name.into_string().ok()).collect())
    }

    /// The timelines that have a history file, in order.
    pub(crate) fn histories(&self) -> Result<Vec<u32>, Error> {
        let names = self.wal_names()?;
        let numbers = names.iter().filter_map(|name| name.strip_suffix(".history"));
        Ok(numbers.filter_map(|number| u32::from_str_radix(number, 16).ok()).collect())
    }

    /// Removes the empty history files above the newest real one, which an interrupted promotion has left.
    /// Recovery would take the highest of them for the newest timeline, and wait for its WAL forever.
    ///
    /// Lower empty files stay: a standby on an older timeline requests every intermediate history file from
    /// its source.
    pub(crate) fn remove_placeholders(&self) -> Result<(), Error> {
        let names = self.wal_names()?;
        for name in names.iter().rev().filter(|name| name.ends_with(".history")) {
            let path = self.wal_dir().join(name);
            let file = fs::metadata(&path).map_err(Error::io(format!("access {}", path.display())))?;
            if file.len() > 0 {
                break;
            }
            files::remove(&path)?;
        }
        Ok(())
    }

    /// Removes the history files of later timelines that do not contain the replayed WAL. A standby fetches them from a source that
    /// has diverged, and then refuses to start.
    pub(crate) fn remove_diverged_histories(&self, control: &ControlData) -> Result<(), Error> {
        // The control file of a backup or a rewound directory is that of its source.
        if files::exists(&self.data_dir.join("backup_label"))? {
            return Ok(());
        }
        let own = control.checkpoint.timeline.max(control.recovery_end.timeline);
        let replayed = (control.checkpoint.lsn + 1).max(control.recovery_end.lsn);
        for timeline in self.histories()?.into_iter().rev().take_while(|timeline| *timeline > own) {
            let history = self.timeline_history(timeline)?;
            if history.contains_key(&own) && history.range(own + 1..).all(|(_, fork)| fork.lsn >= replayed) {
                break;
            }
            files::remove(&self.wal_dir().join(format!("{timeline:08X}.history")))?;
        }
        Ok(())
    }

    /// The history of a timeline, from its history file. Without that file, the timeline counts as the first
    /// one.
    pub(crate) fn timeline_history(&self, timeline: u32) -> Result<TimelineHistory, Error> {
        let text = files::read(&self.wal_dir().join(format!("{timeline:08X}.history")))?;
        Ok(history(timeline, &text.unwrap_or_default()))
    }
}

/// Writes the history files of all ancestor timelines, because a clone has only the newest file, and other
/// members trust the files that they find here. Each ancestor's file is a prefix of the newest one.
pub(crate) fn write_ancestors(wal_dir: &Path) -> Result<(), Error> {
    let names = entry_names(wal_dir)?.into_iter().filter_map(|name| name.into_string().ok());
    let Some(newest) = names.filter(|name| name.ends_with(".history")).max() else { return Ok(()) };
    let text = files::read(&wal_dir.join(newest))?.unwrap_or_default();
    for (ancestor, beginning) in ancestors(&text) {
        let path = wal_dir.join(format!("{ancestor:08X}.history"));
        if !files::exists(&path)? {
            files::replace(&path, beginning.as_bytes())?;
        }
    }
    Ok(())
}

/// The ancestor timelines in a history file, each with the text of its own history file. Timeline 1 has no
/// such file.
pub(crate) fn ancestors(text: &str) -> Vec<(u32, &str)> {
    let mut at = 0;
    let lines = text.split_inclusive('\n').filter_map(|line| {
        let before = &text[..at];
        at += line.len();
        let parent = line.split_whitespace().next()?.parse().ok()?;
        // PostgreSQL puts an empty line between the copied lines and the added one.
        Some((parent, before.strip_suffix("\n\n").map_or(before, |_| &before[..before.len() - 1])))
    });
    lines.filter(|(parent, _)| *parent > 1).collect()
}

/// Parses a history file, whose lines are `parent timeline, LSN, reason`, oldest first.
pub(crate) fn history(timeline: u32, text: &str) -> TimelineHistory {
    let lines = text.lines().filter_map(|line| {
        let mut fields = line.split_whitespace();
        Some((fields.next()?.parse::<u32>().ok()?, parse_lsn(fields.next()?)?))
    });
    let lines: Vec<_> = lines.collect();
    let first = lines.first().map_or(timeline, |(first, _)| *first);
    let mut forks = TimelineHistory::from([(first, Position::default())]);
    for (at, (parent, lsn)) in lines.iter().enumerate() {
        let child = lines.get(at + 1).map_or(timeline, |(child, _)| *child);
        forks.insert(child, Position { timeline: *parent, lsn: *lsn });
    }
    forks
}
