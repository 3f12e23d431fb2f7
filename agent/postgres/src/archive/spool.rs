//! The spool, `DATA_DIR.unarchived`: copies of unarchived WAL that `pg_wal` may lose.
//!
//! Hard links would not do, because both segment recycling and `pg_rewind` overwrite files in place.

use super::inventory::names;
use super::{Archive, SLOT, blocking};
use crate::data::beside;
use crate::retention::Stop;
use crate::{Error, Instant, Position, Postgres, files, format};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// Bytes copied between two checks for cancellation.
const PIECE: usize = 1 << 20;

/// In the run directory: see [`Retained`].
const RETAINED: &str = "archive-retained.json";

/// The state of retention. It is a file because a rewind may be the first action of a new agent.
#[derive(Default, Serialize, Deserialize)]
struct Retained {
    /// The first segment that the slot retains, as a file name without the timeline.
    from: Option<String>,
    /// Complete segments of the elected history that are not known to be archived.
    pending: BTreeSet<String>,
}

impl Postgres {
    /// Spools unarchived WAL before a rewind deletes it (hazard C08) or a standby recycles it.
    pub(crate) async fn keep_unarchived(&self, by: Instant) -> Result<(), Error> {
        let (wal, spool, postgres) = (self.setup().wal_dir(), self.unarchived_dir()?, self.clone());
        let names = blocking(move || postgres.at_risk()).await?;
        let mut work = self.begin("keep WAL that is not archived");
        for name in names {
            let (from, to, stop) = (wal.join(&name), spool.join(&name), Stop::default());
            let stopped = stop.flag();
            let bytes = blocking(move || copy(&from, &to, &|| stopped() || Instant::now() >= by)).await?;
            let bytes = bytes.ok_or(Error::TimedOut(work.what()))?;
            work.tell(|progress| progress.done_bytes += bytes);
        }
        Ok(())
    }

    /// Spools unarchived WAL before the data directory is moved aside. Timelines after `diverged` are left out: after
    /// a manual promotion their files may have the names of elected ones.
    ///
    /// # Errors
    /// If a file can be neither linked nor copied.
    pub async fn spool_before_removal(&self, diverged: Option<Position>) -> Result<(), Error> {
        let (wal, spool, postgres) = (self.setup().wal_dir(), self.unarchived_dir()?, self.clone());
        let last = format!("{:08X}", diverged.map_or(u32::MAX, |at| at.timeline));
        blocking(move || {
            for name in postgres.at_risk()?.iter().filter(|name| name.get(..8) <= Some(&last)) {
                create_directory(&spool)?;
                // No server runs on this directory again, so a link is safe.
                let (from, to) = (wal.join(name), spool.join(name));
                if fs::hard_link(&from, &to).is_err() {
                    copy(&from, &to, &|| false)?;
                }
                files::sync_parent(&to)?;
            }
            Ok(())
        })
        .await
    }

    /// The unarchived files in `pg_wal` that are neither spooled nor retained by a running server's slot.
    fn at_risk(&self) -> Result<BTreeSet<String>, Error> {
        let (settings, spool) = (&self.setup(), self.unarchived_dir()?);
        clear_unfinished(&spool)?;
        let text = files::read(&settings.run_dir.join(RETAINED))?.unwrap_or_default();
        let retained: Retained = format::decode(text.as_bytes()).unwrap_or_default();
        let status = names(&settings.wal_dir().join("archive_status"))?;
        let mut risked: BTreeSet<_> =
            status.iter().filter_map(|name| name.strip_suffix(".ready")).map(str::to_owned).collect();
        if self.postmaster_pid().is_none() {
            risked.extend(retained.pending);
        } else if let Some(from) = retained.from
            && files::is_there(&settings.data_dir.join("pg_replslot").join(SLOT))?
        {
            risked.retain(|name| name.len() == 24 && name.get(8..) < Some(&from));
        }
        Ok(&(&risked & &names(&settings.wal_dir())?) - &names(&spool)?)
    }

    /// The spool directory.
    ///
    /// # Errors
    /// If the data directory has no parent.
    pub fn unarchived_dir(&self) -> Result<PathBuf, Error> {
        let (parent, name) = beside(&self.setup().data_dir, ".unarchived")?;
        Ok(parent.join(name))
    }
}

impl Archive {
    /// Records the first segment that the slot retains, and the segments to spool before a rewind or re-clone.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub async fn record_retention(&self, from: Option<u64>, pending: BTreeSet<String>) -> Result<(), Error> {
        let from = from.map(|number| self.segment_name(0, number).split_off(8));
        let text = serde_json::json!(format::versioned(&Retained { from, pending })).to_string();
        let path = self.postgres.setup().run_dir.join(RETAINED);
        blocking(
            move || if files::says(&path, &text) { Ok(()) } else { files::replace(&path, text.as_bytes()) },
        )
        .await
    }

    /// Copies a file from `pg_wal` to the spool, unless it is there.
    ///
    /// # Errors
    /// If it cannot be copied.
    pub async fn spool(&self, name: &str) -> Result<(), Error> {
        let (from, to) =
            (self.postgres.setup().wal_dir().join(name), self.postgres.unarchived_dir()?.join(name));
        blocking(move || if files::is_there(&to)? { Ok(()) } else { copy(&from, &to, &|| false).map(drop) })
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
        let (spool, name) = (self.postgres.unarchived_dir()?, name.to_owned());
        blocking(move || {
            let directory = spool.join("diverged");
            create_directory(&directory)?;
            let to = directory.join(&name);
            fs::rename(spool.join(name), &to).map_err(Error::io(format!("create {}", to.display())))?;
            Ok(to)
        })
        .await
    }
}

pub(super) fn create_directory(path: &Path) -> Result<(), Error> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(Error::io(format!("create {}", path.display())))
}

/// What is copied has a name of this kind until it is whole.
const UNFINISHED: &str = ".primacy-new";

/// Copies a file durably, as a whole or not at all, into a folder that is made if need be. None once it is over.
pub(super) fn copy(from: &Path, to: &Path, is_over: &impl Fn() -> bool) -> Result<Option<u64>, Error> {
    /// So that no two have the same name: one whose order was dropped may not have noticed yet.
    static COPIES: AtomicU64 = AtomicU64::new(0);
    let failed = || Error::io(format!("copy {} to {}", from.display(), to.display()));
    let folder = to.parent().unwrap_or(Path::new("/"));
    DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(failed())?;
    let number = COPIES.fetch_add(1, Ordering::Relaxed);
    let name = to.file_name().unwrap_or_default().to_string_lossy();
    let beside = folder.join(format!("{name}.{}-{number}{UNFINISHED}", std::process::id()));
    let bytes = copy_bytes(from, &beside, is_over).map_err(failed());
    if !matches!(bytes, Ok(Some(_))) {
        files::remove(&beside)?;
        return bytes;
    }
    fs::rename(&beside, to).map_err(failed())?;
    files::sync_parent(to)?;
    files::sync_parent(folder)?;
    bytes
}

fn copy_bytes(from: &Path, to: &Path, is_over: &impl Fn() -> bool) -> io::Result<Option<u64>> {
    let mut source = File::open(from)?;
    let written = source.metadata()?.modified()?;
    let mut target = File::options().write(true).create_new(true).mode(0o600).open(to)?;
    let (mut piece, mut bytes) = (vec![0; PIECE], 0);
    loop {
        let read = source.read(&mut piece)?;
        if read == 0 {
            // A segment is renamed before it is reused, so this also detects recycling.
            if fs::metadata(from)?.modified()? != written {
                return Err(io::Error::other("the file changed during the copy"));
            }
            target.set_modified(written)?;
            target.sync_all()?;
            return Ok(Some(bytes));
        }
        target.write_all(&piece[..read])?;
        bytes += read as u64;
        if is_over() {
            return Ok(None);
        }
    }
}

/// Removes what was being copied when an agent died, or an order was dropped.
fn clear_unfinished(folder: &Path) -> Result<(), Error> {
    let entries = match fs::read_dir(folder) {
        Err(none) if none.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(Error::io(format!("read {}", folder.display())))?,
    };
    for entry in entries.flatten() {
        if entry.file_name().to_string_lossy().ends_with(UNFINISHED) {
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
        let folder = std::env::temp_dir().join(format!("primacy-rewind-{}-{test}", std::process::id()));
        fs::create_dir_all(folder.join("kept")).unwrap();
        folder
    }

    fn names(folder: &Path) -> Vec<String> {
        fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn a_copy_whose_order_was_dropped_is_in_no_other_s_way() {
        let folder = scratch("two");
        let (from, to) = (folder.join("wal"), folder.join("kept/wal"));
        let content: Vec<u8> = (0..3 * PIECE).map(|at| (at / 7) as u8).collect();
        fs::write(&from, &content).unwrap();
        // The next order's begins and ends while the first is half way.
        let second = Cell::new(false);
        let first = copy(&from, &to, &|| {
            if !second.replace(true) {
                assert_eq!(copy(&from, &to, &|| false).unwrap(), Some(content.len() as u64));
            }
            false
        });
        assert_eq!(first.unwrap(), Some(content.len() as u64));
        assert_eq!(fs::read(&to).unwrap(), content);
        assert_eq!(names(&folder.join("kept")), ["wal"]);
        fs::remove_dir_all(folder).unwrap();
    }

    #[test]
    fn what_is_not_whole_has_no_name_of_wal_and_goes_before_the_next_rewind() {
        let folder = scratch("over");
        let (from, kept) = (folder.join("wal"), folder.join("kept"));
        fs::write(&from, vec![1; 2 * PIECE]).unwrap();
        assert_eq!(copy(&from, &kept.join("wal"), &|| true).unwrap(), None);
        assert_eq!(names(&kept), Vec::<String>::new());
        // One whose agent was killed.
        fs::write(kept.join(format!("wal.1-2{UNFINISHED}")), "half").unwrap();
        fs::write(kept.join("00000001000000000000000A"), "whole").unwrap();
        clear_unfinished(&kept).unwrap();
        assert_eq!(names(&kept), ["00000001000000000000000A"]);
        clear_unfinished(&folder.join("none")).unwrap();
        fs::remove_dir_all(folder).unwrap();
    }
}
