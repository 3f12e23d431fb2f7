//! A separate WAL directory (`waldir`): choosing it for a new data directory, and vacating it for a re-clone.

use crate::datadir::lost_found::remove_if_empty;
use crate::error::Error;
use crate::names::{LOST_AND_FOUND, PREVIOUS_WAL_DIR};
use crate::settings::Settings;
use crate::util::dirs::{entry_names, is_empty};
use crate::util::files;
use crate::util::layout::is_mount_point;
use rustix::fs::{Access, access};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

const OPTION: &str = "--waldir=";

impl Settings {
    /// The WAL directory for a new data directory, unless it gets an ordinary `pg_wal`. In order of preference, that is a
    /// mount point at `pg_wal`, the one named in `own`, that of the replaced data directory, or the one named in `other`
    /// (the other program's options) if it is usable on this host.
    pub(super) fn choose_wal_dir(&self, own: &[String], other: &[String]) -> Result<Option<PathBuf>, Error> {
        if is_mount_point(&self.wal_dir()) {
            return Ok(Some(self.wal_dir()));
        }
        let previous = files::read(&self.run_dir.join(PREVIOUS_WAL_DIR))?.map(PathBuf::from);
        let chosen = named(own).or(previous).map(resolve);
        Ok(chosen.or_else(|| named(other).map(resolve).filter(|dir| is_usable(dir))))
    }

    /// The WAL directory that a clone would use if it were empty, if all its WAL is of the database system `system`.
    pub(crate) fn wal_dir_of(&self, system: u64) -> Result<Option<PathBuf>, Error> {
        let dir = self.choose_wal_dir(&self.basebackup, &[])?.or_else(|| named(&self.initdb).map(resolve));
        Ok(dir
            .and_then(|dir| dir.canonicalize().ok())
            .filter(|dir| systems_in(dir) == BTreeSet::from([system])))
    }

    /// A path on the file system to which the next clone writes its WAL.
    pub(crate) fn next_wal_dir(&self) -> Result<PathBuf, Error> {
        Ok(self.choose_wal_dir(&self.basebackup, &self.initdb)?.unwrap_or_else(|| self.wal_dir()))
    }

    /// Returns `own`, the options of `initdb` or `pg_basebackup`, with the WAL directory to use.
    pub(crate) fn with_wal_dir(&self, own: &[String], other: &[String]) -> Result<Vec<String>, Error> {
        let mut options: Vec<String> = own.iter().filter(|it| !it.starts_with(OPTION)).cloned().collect();
        if let Some(dir) = self.choose_wal_dir(own, other)? {
            remove_if_empty(&dir).map_err(Error::Unfit)?;
            if !is_empty(&dir)? {
                return Err(Error::Unfit(format!(
                    "the WAL directory {} is not empty: move its contents away, or set another waldir in \
                     postgresql.basebackup and bootstrap.initdb",
                    dir.display()
                )));
            }
            options.push(format!("{OPTION}{}", dir.display()));
        }
        Ok(options)
    }

    /// Records the target of `pg_wal` if it is outside the data directory, so that the replacement can use
    /// it.
    pub(crate) fn remember_wal_dir(&self) -> Result<(), Error> {
        match (self.wal_dir().canonicalize(), self.data_dir.canonicalize()) {
            (Ok(wal), Ok(data))
                if (!wal.starts_with(&data) || is_mount_point(&wal)) && self.run_dir.is_dir() =>
            {
                files::replace(&self.run_dir.join(PREVIOUS_WAL_DIR), wal.to_string_lossy().as_bytes())
            }
            (_, _) => Ok(()),
        }
    }

    pub(crate) fn forget_wal_dir(&self) -> Result<(), Error> {
        files::remove(&self.run_dir.join(PREVIOUS_WAL_DIR))
    }
}

/// The WAL directory in the options of `initdb` or `pg_basebackup`.
fn named(options: &[String]) -> Option<PathBuf> {
    options.iter().rev().find_map(|it| it.strip_prefix(OPTION).map(PathBuf::from))
}

/// The system identifiers in the headers of the segments in `dir`. A preallocated segment has none.
fn systems_in(dir: &Path) -> BTreeSet<u64> {
    /// The offset of `xlp_sysid` in a segment's first page.
    const OFFSET: u64 = 24;
    let is_segment =
        |name: &OsString| name.len() == 24 && name.as_encoded_bytes().iter().all(u8::is_ascii_hexdigit);
    let system = |name: OsString| {
        let mut bytes = [0; 8];
        File::open(dir.join(name)).and_then(|file| file.read_exact_at(&mut bytes, OFFSET)).ok()?;
        Some(u64::from_ne_bytes(bytes)).filter(|system| *system != 0)
    };
    entry_names(dir).unwrap_or_default().into_iter().filter(is_segment).filter_map(system).collect()
}

/// The path to use for the WAL directory `dir`. A dangling symbolic link resolves to its target, which a
/// quarantine may have renamed. A directory with `lost+found`, which PostgreSQL refuses, resolves to its
/// subdirectory `pg_wal`.
fn resolve(dir: PathBuf) -> PathBuf {
    match fs::read_link(&dir) {
        Ok(target) if !dir.exists() => dir.with_file_name(target),
        _ if dir.join(LOST_AND_FOUND).is_dir() => dir.join("pg_wal"),
        _ => dir,
    }
}

fn is_usable(dir: &Path) -> bool {
    let existing = dir.ancestors().find(|path| path.exists());
    is_empty(dir).unwrap_or(false) && existing.is_some_and(|path| access(path, Access::WRITE_OK).is_ok())
}

/// Moves all entries of a directory, possibly across file systems. Each file is durable at its destination
/// before the original is removed.
pub(crate) fn move_contents(from: &Path, to: &Path, cancelled: &impl Fn() -> bool) -> Result<(), Error> {
    fs::create_dir_all(to).map_err(Error::io(format!("create {}", to.display())))?;
    files::sync_parent(to)?;
    for name in entry_names(from)?.into_iter().filter(|name| name != LOST_AND_FOUND) {
        let from = from.join(&name);
        let to = to.join(&name);
        let failed = || Error::io(format!("move {} to {}", from.display(), to.display()));
        if cancelled() {
            return Err(failed()(io::ErrorKind::Interrupted.into()));
        }
        if from.is_dir() && !from.is_symlink() {
            move_contents(&from, &to, cancelled)?;
            fs::remove_dir(&from).map_err(failed())?;
            continue;
        }
        if from.is_symlink() && fs::rename(&from, &to).is_err() {
            files::remove(&to)?;
            fs::read_link(&from)
                .and_then(|target| std::os::unix::fs::symlink(target, &to))
                .map_err(failed())?;
        } else if from.symlink_metadata().is_ok() && fs::rename(&from, &to).is_err() {
            fs::copy(&from, &to).and_then(|_| File::open(&to)?.sync_all()).map_err(failed())?;
        }
        files::sync_parent(&to)?;
        files::remove(&from)?;
    }
    Ok(())
}
