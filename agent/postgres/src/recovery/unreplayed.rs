//! Removes diverged WAL that a delayed standby has received but not replayed.
//!
//! A rewind first replays all local WAL, which would end the delay. If replay has not reached the divergence point, no data
//! page depends on the WAL after it, so removing that WAL is enough to follow the new timeline.

use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::{Position, segment_name, segment_start_lsn};
use crate::util::files;
use std::fs::{self, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;
use tokio::time::Instant;

impl Postgres {
    /// Ends the WAL of a stopped, delayed standby at `fork`, if its data files contain no later change. Returns whether it
    /// did; otherwise nothing is changed, and the standby needs a rewind.
    ///
    /// `begin` is called just before the first change.
    ///
    /// # Errors
    /// If the data directory cannot be read or changed.
    pub async fn discard_unreplayed(
        &self,
        fork: Position,
        begin: impl FnOnce() -> io::Result<()>,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let settings = self.setup();
        if self.postmaster.pid().is_some() || !settings.is_standby()? || self.end_before_recovery()?.is_some()
        {
            return Ok(false);
        }
        // PostgreSQL raises the minimum recovery point before it writes a page, so this also holds after a crash.
        let control = settings.control(deadline).await?;
        let is_before = |at: Position| at.timeline <= fork.timeline && at.lsn <= fork.lsn;
        let untouched = control.recovery_end.lsn > 0
            && is_before(control.recovery_end)
            && control.checkpoint.lsn < fork.lsn
            && !control.clean_primary
            && !control.in_backup
            && !files::exists(&settings.data_dir.join("backup_label"))?;
        if !untouched
            || settings.wal_end(&control, deadline).await?.timeline != fork.timeline
            || !self.sql.setting("recovery_min_apply_delay", deadline).await.is_ok_and(|delay| delay != "0")
        {
            return Ok(false);
        }
        begin().map_err(Error::io("record the start of the rewind"))?;
        let wal_dir = settings.wal_dir();
        files::off_thread(move || {
            end_wal_at(&wal_dir, fork, control.segment).map_err(Error::io("remove the diverged WAL"))
        })
        .await?;
        Ok(true)
    }
}

/// Deletes the segments of `fork`'s timeline that begin at or after it, and fills the rest of its own segment with zeros.
fn end_wal_at(wal_dir: &Path, fork: Position, segment: u64) -> io::Result<()> {
    for dir in [wal_dir.join("archive_status"), wal_dir.to_owned()] {
        for entry in fs::read_dir(&dir)? {
            let entry = entry?;
            let timeline = format!("{:08X}", fork.timeline);
            let name = entry.file_name().into_string().unwrap_or_default();
            let start = name.get(..24).and_then(|name| segment_start_lsn(name, segment));
            if name.starts_with(&timeline) && start.is_some_and(|start| start >= fork.lsn) {
                fs::remove_file(entry.path())?;
            }
        }
        fs::File::open(dir)?.sync_all()?;
    }
    let offset = fork.lsn % segment;
    if offset == 0 {
        return Ok(());
    }
    let name = segment_name(fork.timeline, fork.lsn, segment);
    // The segment is no longer complete, so it must not be archived under its name.
    fs::remove_file(wal_dir.join(format!("archive_status/{name}.ready"))).unwrap_or_default();
    let mut file = OpenOptions::new().write(true).open(wal_dir.join(name))?;
    file.seek(SeekFrom::Start(offset))?;
    io::copy(&mut io::repeat(0).take(segment - offset), &mut file)?;
    file.sync_all()
}
