//! Recognizes a restored base backup, and removes the files that it has inherited from its source.

use crate::datadir::timelines::{TimelineHistory, write_ancestors};
use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::Position;
use crate::names::{
    BACKUP_LABEL, IDENTIFIED_BACKUP, POST_BOOTSTRAP_PENDING, POST_BOOTSTRAP_RUNNING, SPOOL_PENDING,
    STANDBY_SIGNAL,
};
use crate::settings::Settings;
use crate::util::files;
use crate::version::Feature;
use std::fs;
use std::path::Path;
use tokio::time::Instant;

/// Makes the server recover from the archive, and then begin a new timeline.
pub(crate) const RECOVERY_SIGNAL: &str = "recovery.signal";

/// The files that describe the state of the source server, and would mislead the agent or PostgreSQL on a copy.
const INHERITED: [&str; 6] = [
    SPOOL_PENDING,
    POST_BOOTSTRAP_PENDING,
    POST_BOOTSTRAP_RUNNING,
    RECOVERY_SIGNAL,
    "postmaster.pid",
    "postmaster.opts",
];

/// The label of a base backup on which no server has started yet.
fn label(dir: &Path) -> Option<Vec<u8>> {
    let label = fs::read(dir.join(BACKUP_LABEL)).ok()?;
    // During an exclusive backup, which PostgreSQL 15 removed, the server's own data directory has a label too.
    let has_exclusive_backups = fs::read_to_string(dir.join("PG_VERSION")).is_ok_and(|it| it.trim() == "14");
    (!has_exclusive_backups || !dir.join("postmaster.pid").exists()).then_some(label)
}

/// Whether `dir` is a base backup whose identity file, if it has one, is still that of the server it was taken from.
pub fn is_unidentified_backup(dir: &Path) -> bool {
    label(dir).is_some_and(|label| fs::read(dir.join(IDENTIFIED_BACKUP)).ok() != Some(label))
}

/// Records that the identity file in `dir` was written after the backup was restored.
pub(crate) fn mark_identified(dir: &Path) -> Result<(), Error> {
    match label(dir).filter(|_| is_unidentified_backup(dir)) {
        Some(label) => files::replace(&dir.join(IDENTIFIED_BACKUP), &label),
        None => Ok(()),
    }
}

pub(crate) fn remove_inherited(dir: &Path) -> Result<(), Error> {
    INHERITED.iter().try_for_each(|name| files::remove(&dir.join(name)))
}

impl Settings {
    /// The line of a history file for a switch point, exactly as a promotion writes it. Archives compare files byte by byte.
    pub(crate) fn history_line(&self, fork: Position) -> String {
        let high = fork.lsn >> 32;
        let low = fork.lsn & 0xffff_ffff;
        let digits = if self.has(Feature::PaddedLsns) { 8 } else { 1 };
        format!("{}\t{high:X}/{low:0digits$X}\tno recovery target specified\n", fork.timeline)
    }

    /// Whether the data directory is a base backup that lacks the WAL at which its recovery begins.
    pub(crate) fn lacks_backup_wal(&self) -> bool {
        let label = String::from_utf8_lossy(&label(&self.data_dir).unwrap_or_default()).into_owned();
        let segment = label.split_once("(file ").and_then(|(_, rest)| rest.split_once(')'));
        segment.is_some_and(|(name, _)| !self.wal_dir().join(name).exists())
    }
}

impl Postgres {
    /// Prepares a copied or restored data directory to be started as a standby. If it lacks the history file of its
    /// timeline, that is written from `elected`.
    ///
    /// # Errors
    /// If a file cannot be read or written.
    pub async fn prepare_copy(&self, elected: &TimelineHistory, deadline: Instant) -> Result<(), Error> {
        let settings = self.setup();
        let timeline = settings.control(deadline).await?.checkpoint.timeline;
        files::write(settings.data_dir.join(STANDBY_SIGNAL), Vec::new()).await?;
        remove_inherited(&settings.data_dir)?;
        let forks = elected.range(..=timeline).skip(1).map(|(_, fork)| fork);
        let lines: Vec<_> = forks.map(|fork| settings.history_line(*fork)).collect();
        let path = settings.wal_dir().join(format!("{timeline:08X}.history"));
        if elected.contains_key(&timeline) && !lines.is_empty() && !files::exists(&path)? {
            files::write(path, lines.join("\n").into_bytes()).await?;
        }
        write_ancestors(&settings.wal_dir())
    }
}
