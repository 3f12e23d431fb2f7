//! Reads timeline history files from the archive, and marks the numbers that the promotion of a standby cluster has skipped.

use crate::archive::config::{Archive, blocking, history_name};
use crate::datadir::timelines::{SKIPPED_MAX, TimelineHistory, history};
use crate::error::Error;
use crate::lsn::{Position, format_lsn};
use crate::util::files;
use std::fs;
use tokio::time::Instant;

/// The reason in each line of such a placeholder. The promoted timeline follows it.
const SKIPPED_FOR: &str = "skipped by the promotion of a standby cluster to timeline ";

/// A history file in the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchivedHistory {
    /// The timeline and its ancestors.
    pub forks: TimelineHistory,
    /// If the file is a placeholder for a number that the promotion of a standby cluster has skipped, the promoted timeline.
    pub promoted: Option<u32>,
    /// The local file of that name begins with the same text.
    pub matches_local: bool,
}

impl Archive {
    /// The archived history file of `timeline`, if there is one.
    ///
    /// # Errors
    /// If the archive cannot be read.
    pub async fn history(&self, timeline: u32, deadline: Instant) -> Result<Option<ArchivedHistory>, Error> {
        let name = history_name(timeline);
        let Some(bytes) = self.read(&name, deadline).await? else { return Ok(None) };
        let path = self.postgres.setup().wal_dir().join(name);
        let matches_local = blocking(move || files::read_bytes(&path)).await?.starts_with(&bytes);
        let text = String::from_utf8_lossy(&bytes);
        Ok(Some(ArchivedHistory {
            forks: history(timeline, &text),
            promoted: promoted(&text),
            matches_local,
        }))
    }

    /// Spares recovery from fetching the placeholders of a promoted standby cluster one by one, by creating empty ones
    /// in `pg_wal`. A timeline that branches before the `end` of the local WAL is left alone, because recovery cannot follow it.
    ///
    /// # Errors
    /// If the archive cannot be read, or a file cannot be created.
    pub async fn bridge_placeholders(&self, end: Position, deadline: Instant) -> Result<(), Error> {
        let mut next = end.timeline + 1;
        while let Some(file) = self.history(next, deadline).await? {
            let continues =
                file.forks.values().any(|fork| fork.timeline == end.timeline && fork.lsn >= end.lsn);
            let is_near = |promoted: &u32| (next..=next.saturating_add(SKIPPED_MAX)).contains(promoted);
            if let Some(promoted) = file.promoted.filter(is_near).filter(|_| continues) {
                let known = self.postgres.setup().histories()?;
                let missing = (next..promoted).rev().filter(|timeline| !known.contains(timeline));
                files::create_empty(self.postgres.setup().wal_dir(), missing.map(history_name).collect())
                    .await?;
                next = promoted;
            }
            next += 1;
        }
        Ok(())
    }

    /// Archives a placeholder with these switch points for `timeline`, which was skipped to begin the timeline `promoted`.
    ///
    /// # Errors
    /// As [`Archive::push`].
    pub async fn push_skipped(
        &self,
        timeline: u32,
        switches: &[Position],
        promoted: u32,
        deadline: Instant,
    ) -> Result<(), Error> {
        let stage = self.stage().await?;
        let name = history_name(timeline);
        let text = skipped(switches, promoted);
        let staged = stage.directory.join(&name);
        blocking(move || fs::write(&staged, text).map_err(Error::io(format!("write {}", staged.display()))))
            .await?;
        self.push_from(&stage, &stage.relative, &name, deadline).await
    }
}

fn skipped(switches: &[Position], promoted: u32) -> String {
    let line = |at: &Position| format!("{}\t{}\t{SKIPPED_FOR}{promoted}\n", at.timeline, format_lsn(at.lsn));
    switches.iter().map(line).collect()
}

fn promoted(text: &str) -> Option<u32> {
    text.lines().next_back()?.split_once(SKIPPED_FOR)?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::{Position, history, promoted, skipped};

    #[test]
    fn placeholder_names_the_promoted_timeline() {
        let switch = Position { timeline: 1, lsn: 0x500_00a0 };
        let text = skipped(&[switch], 150);
        assert_eq!(text, "1\t0/50000A0\tskipped by the promotion of a standby cluster to timeline 150\n");
        assert_eq!((promoted(&text), history(7, &text)[&7]), (Some(150), switch));
        assert_eq!(promoted("1\t0/50000A0\tno recovery target specified\n"), None);
    }
}
