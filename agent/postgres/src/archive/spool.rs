//! The spool, `DATA_DIR.unarchived`: copies of unarchived WAL that `pg_wal` may lose.
//!
//! Hard links would not do, because both segment recycling and `pg_rewind` overwrite files in place.

use crate::archive::config::{Archive, blocking};
use crate::archive::inventory::{Marker, file_names};
use crate::archive::lookup::Lookup;
use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::Position;
use crate::names::{ARCHIVE_RETAINED, ARCHIVE_SLOT, SPOOL_DIVERGED};
use crate::util::dirs::{CancelOnDrop, create_directory};
use crate::util::files;
use primacy_os::files::TEMP_EXTENSION;
use primacy_os::format;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::time::Instant;

/// Bytes copied between two checks for cancellation.
const CHUNK_BYTES: usize = 1 << 20;

/// Which unarchived WAL is protected from removal. It is stored in a file because a rewind may be the first
/// action of a new agent.
#[derive(Default, Serialize, Deserialize)]
struct Retained {
    /// The first segment that the slot retains, as a file name without the timeline.
    from: Option<String>,
    /// Complete segments of the cluster's history that are not known to be archived.
    pending: BTreeSet<String>,
}

impl Postgres {
    /// Spools unarchived WAL before `pg_rewind` deletes it or a standby recycles it.
    pub(crate) async fn spool_unarchived(&self, deadline: Instant) -> Result<(), Error> {
        let wal = self.setup().wal_dir();
        let spool = self.unarchived_dir()?;
        let postgres = self.clone();
        let names = blocking(move || postgres.at_risk()).await?;
        let mut tracker = self.track("keep WAL that is not archived");
        for name in names {
            let from = wal.join(&name);
            let to = spool.join(&name);
            let stop = CancelOnDrop::default();
            let stopped = stop.flag();
            let bytes =
                blocking(move || copy_durably(&from, &to, &|| stopped() || Instant::now() >= deadline))
                    .await?;
            let bytes = bytes.ok_or(Error::TimedOut(tracker.what()))?;
            tracker.update(|progress| progress.done_bytes += bytes);
        }
        Ok(())
    }

    /// Spools unarchived WAL before the data directory is quarantined. Timelines after `diverged` are left
    /// out: a manual promotion may have used a timeline number that the cluster also uses, and so the same
    /// file names.
    ///
    /// # Errors
    /// If a file can be neither linked nor copied.
    pub async fn spool_before_removal(&self, diverged: Option<Position>) -> Result<(), Error> {
        let wal = self.setup().wal_dir();
        let spool = self.unarchived_dir()?;
        let postgres = self.clone();
        let last = format!("{:08X}", diverged.map_or(u32::MAX, |at| at.timeline));
        blocking(move || {
            for name in postgres.at_risk()?.iter().filter(|name| name.get(..8) <= Some(&last)) {
                create_directory(&spool)?;
                // A hard link is safe here, because no server will run on this directory and overwrite the
                // file.
                let from = wal.join(name);
                let to = spool.join(name);
                if fs::hard_link(&from, &to).is_err() {
                    copy_durably(&from, &to, &|| false)?;
                }
                files::sync_parent(&to)?;
            }
            Ok(())
        })
        .await
    }

    /// The unarchived files in `pg_wal` that are neither spooled nor retained by a running server's slot.
    fn at_risk(&self) -> Result<BTreeSet<String>, Error> {
        let settings = &self.setup();
        let spool = self.unarchived_dir()?;
        clear_unfinished(&spool)?;
        let text = files::read(&settings.run_dir.join(ARCHIVE_RETAINED))?.unwrap_or_default();
        let retained: Retained = format::decode(text.as_bytes()).unwrap_or_default();
        let status = file_names(&settings.wal_dir().join("archive_status"))?;
        let mut risked: BTreeSet<_> =
            status.iter().filter_map(|name| name.strip_suffix(".ready")).map(str::to_owned).collect();
        if self.postmaster.pid().is_none() {
            risked.extend(retained.pending);
        } else if let Some(from) = retained.from
            && files::exists(&settings.data_dir.join("pg_replslot").join(ARCHIVE_SLOT))?
        {
            risked.retain(|name| name.len() == 24 && name.get(8..) < Some(&from));
        }
        Ok(&(&risked & &file_names(&settings.wal_dir())?) - &file_names(&spool)?)
    }
}

impl Archive {
    /// Archives the files that a stopped primary has left queued or spooled. With `archive_library`, it only checks that there are none.
    ///
    /// # Errors
    /// If the archive lacks one of them afterwards.
    pub async fn push_remaining(&self, patience: std::time::Duration) -> Result<(), Error> {
        if !self.is_enabled() || !self.has_command() && !self.uses_library() {
            return Ok(());
        }
        for file in self
            .inventory(|_| false)
            .await?
            .files
            .iter()
            .filter(|file| file.spooled || file.marker == Marker::Ready)
        {
            let pushed = match self.uses_library() {
                true => Err(Error::Unfit("archive_library had not archived it at the shutdown".to_owned())),
                false => self.push(&file.name, Instant::now() + patience).await,
            };
            if let Err(error) = pushed
                && self.look_up(&file.name, Instant::now() + patience).await != Lookup::Identical
            {
                return Err(Error::Unfit(format!("{} is not archived: {error}", file.name)));
            }
            self.dequeue(&file.name).await?;
            self.unspool(&file.name).await?;
        }
        Ok(())
    }

    /// Records the first segment that the slot retains, and the segments to spool before a rewind or re-clone.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub async fn record_retention(&self, from: Option<u64>, pending: BTreeSet<String>) -> Result<(), Error> {
        let from = from.map(|number| self.segment_name(0, number).split_off(8));
        let text = serde_json::json!(format::versioned(&Retained { from, pending })).to_string();
        let path = self.postgres.setup().run_dir.join(ARCHIVE_RETAINED);
        blocking(move || {
            if files::has_content(&path, &text) { Ok(()) } else { files::replace(&path, text.as_bytes()) }
        })
        .await
    }

    /// Copies a file from `pg_wal` to the spool, unless it is there.
    ///
    /// # Errors
    /// If it cannot be copied.
    pub async fn spool(&self, name: &str) -> Result<(), Error> {
        let from = self.postgres.setup().wal_dir().join(name);
        let to = self.postgres.unarchived_dir()?.join(name);
        blocking(
            move || if files::exists(&to)? { Ok(()) } else { copy_durably(&from, &to, &|| false).map(drop) },
        )
        .await
    }

    /// Removes an archived file from the spool.
    ///
    /// # Errors
    /// If it cannot be removed.
    pub async fn unspool(&self, name: &str) -> Result<(), Error> {
        let path = self.postgres.unarchived_dir()?.join(name);
        blocking(move || files::remove(&path)).await
    }

    /// Moves a spooled file that must not be archived to the subdirectory `diverged`, and returns its new path.
    ///
    /// # Errors
    /// If it cannot be moved.
    pub async fn quarantine(&self, name: &str) -> Result<PathBuf, Error> {
        let spool = self.postgres.unarchived_dir()?;
        let name = name.to_owned();
        blocking(move || {
            let directory = spool.join(SPOOL_DIVERGED);
            create_directory(&directory)?;
            let to = directory.join(&name);
            fs::rename(spool.join(name), &to).map_err(Error::io(format!("create {}", to.display())))?;
            Ok(to)
        })
        .await
    }
}

/// Copies a file durably and atomically, creating the target directory if needed. Returns the number of
/// bytes, or `None` if the copy was cancelled.
pub(crate) fn copy_durably(
    from: &Path,
    to: &Path,
    is_cancelled: &impl Fn() -> bool,
) -> Result<Option<u64>, Error> {
    /// Makes temporary names unique: the copy of a cancelled operation may still be running.
    static COPIES: AtomicU64 = AtomicU64::new(0);
    let failed = || Error::io(format!("copy {} to {}", from.display(), to.display()));
    let directory = to.parent().unwrap_or(Path::new("/"));
    DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed())?;
    let number = COPIES.fetch_add(1, Ordering::Relaxed);
    let name = to.file_name().unwrap_or_default().to_string_lossy();
    let temporary = directory.join(format!("{name}.{}-{number}.{TEMP_EXTENSION}", std::process::id()));
    let bytes = copy_bytes(from, &temporary, is_cancelled).map_err(failed());
    if !matches!(bytes, Ok(Some(_))) {
        files::remove(&temporary)?;
        return bytes;
    }
    fs::rename(&temporary, to).map_err(failed())?;
    files::sync_parent(to)?;
    files::sync_parent(directory)?;
    bytes
}

fn copy_bytes(from: &Path, to: &Path, is_cancelled: &impl Fn() -> bool) -> io::Result<Option<u64>> {
    let mut source = File::open(from)?;
    let written = source.metadata()?.modified()?;
    let mut target = File::options().write(true).create_new(true).mode(0o600).open(to)?;
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut bytes = 0;
    loop {
        let read = source.read(&mut chunk)?;
        if read == 0 {
            // Check by path that the source is unchanged. This also detects recycling, because PostgreSQL
            // renames a segment before it reuses it.
            if fs::metadata(from)?.modified()? != written {
                return Err(io::Error::other("the file changed during the copy"));
            }
            target.set_modified(written)?;
            target.sync_all()?;
            return Ok(Some(bytes));
        }
        target.write_all(&chunk[..read])?;
        bytes += read as u64;
        if is_cancelled() {
            return Ok(None);
        }
    }
}

/// Removes the temporary files of copies that were cancelled or interrupted by a crash.
fn clear_unfinished(directory: &Path) -> Result<(), Error> {
    let entries = match fs::read_dir(directory) {
        Err(none) if none.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(Error::io(format!("read {}", directory.display())))?,
    };
    for entry in entries.flatten() {
        if entry.path().extension().is_some_and(|extension| extension == TEMP_EXTENSION) {
            files::remove(&entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    fn scratch(test: &str) -> PathBuf {
        let directory = std::env::temp_dir().join(format!("primacy-rewind-{}-{test}", std::process::id()));
        fs::create_dir_all(directory.join("kept")).unwrap();
        directory
    }

    fn file_names(directory: &Path) -> Vec<String> {
        fs::read_dir(directory)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect()
    }

    #[test]
    fn concurrent_copies_of_one_file_do_not_conflict() {
        let directory = scratch("two");
        let from = directory.join("wal");
        let to = directory.join("kept/wal");
        let content: Vec<u8> = (0..3 * CHUNK_BYTES).map(|at| (at / 7) as u8).collect();
        fs::write(&from, &content).unwrap();
        // A second copy runs to completion while the first one is half done.
        let second = Cell::new(false);
        let first = copy_durably(&from, &to, &|| {
            if !second.replace(true) {
                assert_eq!(copy_durably(&from, &to, &|| false).unwrap(), Some(content.len() as u64));
            }
            false
        });
        assert_eq!(first.unwrap(), Some(content.len() as u64));
        assert_eq!(fs::read(&to).unwrap(), content);
        assert_eq!(file_names(&directory.join("kept")), ["wal"]);
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn incomplete_copies_are_hidden_and_removed() {
        let directory = scratch("over");
        let from = directory.join("wal");
        let kept = directory.join("kept");
        fs::write(&from, vec![1; 2 * CHUNK_BYTES]).unwrap();
        assert_eq!(copy_durably(&from, &kept.join("wal"), &|| true).unwrap(), None);
        assert_eq!(file_names(&kept), Vec::<String>::new());
        // The temporary file of an agent that was killed.
        fs::write(kept.join(format!("wal.1-2.{TEMP_EXTENSION}")), "half").unwrap();
        fs::write(kept.join("00000001000000000000000A"), "whole").unwrap();
        clear_unfinished(&kept).unwrap();
        assert_eq!(file_names(&kept), ["00000001000000000000000A"]);
        clear_unfinished(&directory.join("none")).unwrap();
        fs::remove_dir_all(directory).unwrap();
    }
}
