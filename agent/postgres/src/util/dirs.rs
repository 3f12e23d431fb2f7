//! Listing, measuring, renaming and removing directories.

use crate::error::Error;
use crate::util::files;
use crate::util::layout::{is_reserved, side_path};
use primacy_os::spawn_blocking;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;
use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::time::Instant;

pub(crate) fn entry_names(directory: &Path) -> Result<Vec<OsString>, Error> {
    let entries = fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let entries = entries.map_err(Error::io(format!("read {}", directory.display())))?;
    Ok(entries.iter().map(fs::DirEntry::file_name).collect())
}

/// Renames `from`, and fails if `to` exists.
pub(crate) fn rename_no_replace(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // Some file systems lack `RENAME_NOREPLACE`. Checking first is safe because only one agent runs.
        Err(Errno::INVAL | Errno::NOSYS) if !to.exists() => fs::rename(from, to),
        done => done.map_err(io::Error::from),
    }
}

/// Like [`rename_no_replace`], and syncs both directories.
pub(crate) fn rename_durably(from: &Path, to: &Path) -> Result<(), Error> {
    rename_no_replace(from, to).map_err(Error::io(format!("move {} to {}", from.display(), to.display())))?;
    files::sync_parent(to)?;
    if from.parent() == to.parent() { Ok(()) } else { files::sync_parent(from) }
}

/// Creates a directory and its missing parents, accessible only to this user.
pub(crate) fn create_directory(path: &Path) -> Result<(), Error> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(Error::io(format!("create {}", path.display())))
}

/// The disk usage of a directory in bytes; `None` if it cannot be measured by the deadline.
pub(crate) async fn disk_usage(directory: PathBuf, deadline: Instant) -> Option<u64> {
    let stop = CancelOnDrop::default();
    let stopped = stop.flag();
    let usage =
        spawn_blocking(move || usage_in(&directory, None, &|| stopped() || Instant::now() >= deadline));
    Some(usage.await.ok()??.allocated)
}

/// The size of a directory tree, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// The space that it occupies.
    pub allocated: u64,
    /// The sum of the lengths of its files.
    pub length: u64,
}

impl Usage {
    /// The space for files of this total length, if the file system compresses them as it did this tree.
    pub(crate) fn scale(self, length: u64) -> u64 {
        let scaled = (u128::from(length) * u128::from(self.allocated)).checked_div(self.length.into());
        scaled.and_then(|scaled| u64::try_from(scaled).ok()).map_or(length, |scaled| scaled.min(length))
    }
}

/// Measures a directory without the subdirectory `except`, the work directory and `lost+found`.
pub(crate) fn usage_in(
    directory: &Path,
    except: Option<&Path>,
    is_cancelled: &impl Fn() -> bool,
) -> Option<Usage> {
    let mut usage = Usage::default();
    let entries = match fs::read_dir(directory) {
        // PostgreSQL cannot have any data there.
        Err(why) if why.kind() == ErrorKind::PermissionDenied => return Some(usage),
        entries => entries.ok()?,
    };
    for entry in entries {
        let entry = entry.ok()?;
        if is_cancelled() {
            return None;
        }
        // Symbolic links are not followed: their targets are not moved with the directory.
        let found = match entry.metadata() {
            // A running server has removed the file.
            Err(gone) if gone.kind() == ErrorKind::NotFound => continue,
            found => found.ok()?,
        };
        let mut below = Usage::default();
        if found.is_dir() && !is_reserved(&entry.file_name()) && except != Some(&entry.path()) {
            below = usage_in(&entry.path(), except, is_cancelled)?;
        }
        usage.allocated += found.blocks() * 512 + below.allocated;
        usage.length += found.len() + below.length;
    }
    Some(usage)
}

/// The directory and the name of the agent's [file](side_path) with this suffix.
pub(crate) fn sibling_name(dir: &Path, suffix: &str) -> Result<(PathBuf, String), Error> {
    let path = side_path(dir, suffix);
    match (dir.file_name(), path.parent(), path.file_name().map(OsStr::to_string_lossy)) {
        (Some(_), Some(parent), Some(name)) => Ok((parent.to_owned(), name.into_owned())),
        _ => Err(Error::Unfit(format!(
            "{} cannot be a data directory: it has no parent directory",
            dir.display()
        ))),
    }
}

/// Whether the directory is empty or does not exist.
pub(crate) fn is_empty(dir: &Path) -> Result<bool, Error> {
    match fs::read_dir(dir) {
        Ok(mut entries) => Ok(entries.next().is_none()),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(true),
        // A regular file occupies the path.
        Err(e) if e.kind() == ErrorKind::NotADirectory => Ok(false),
        Err(e) => Err(Error::Io { what: format!("read {}", dir.display()), why: e }),
    }
}

/// Copies and syncs a file, a symbolic link or a directory tree. Special files and reserved directories are left out.
pub(crate) fn copy_entry(from: &Path, to: &Path, is_cancelled: &impl Fn() -> bool) -> io::Result<()> {
    let kind = from.symlink_metadata()?.file_type();
    if kind.is_symlink() {
        return symlink(fs::read_link(from)?, to);
    } else if kind.is_file() {
        fs::copy(from, to)?;
    } else if kind.is_dir() {
        DirBuilder::new().recursive(true).mode(0o700).create(to)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            if is_cancelled() {
                return Err(ErrorKind::Interrupted.into());
            }
            if !is_reserved(&name) {
                copy_entry(&from.join(&name), &to.join(&name), is_cancelled)?;
            }
        }
    } else {
        return Ok(());
    }
    File::open(to)?.sync_all()
}

/// Removes a file, a link or a small directory tree, if it exists.
pub(crate) fn remove_entry(path: &Path) -> Result<(), Error> {
    if path.is_dir() && !path.is_symlink() {
        fs::remove_dir_all(path).map_err(Error::io(format!("remove {}", path.display())))
    } else {
        files::remove(path)
    }
}

/// Deletes a directory tree on a blocking thread. It stops between two files at the deadline, or when the
/// future is dropped.
pub(crate) async fn remove_all(directory: PathBuf, deadline: Instant) -> Result<(), Error> {
    let stop = CancelOnDrop::default();
    let stopped = stop.flag();
    let shown = directory.display().to_string();
    let removed = spawn_blocking(move || match fs::symlink_metadata(&directory) {
        Err(gone) if gone.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(why) => Err(why),
        Ok(_) => remove_in(&directory, &|| stopped() || Instant::now() >= deadline),
    });
    match removed.await.unwrap_or_else(|panic| Err(panic.into())) {
        Ok(true) => Ok(()),
        Ok(false) => Err(Error::TimedOut("remove a directory")),
        Err(why) => Err(Error::Io { what: format!("remove {shown}"), why }),
    }
}

/// Deletes a directory tree without following symbolic links. Returns false if it was cancelled.
fn remove_in(directory: &Path, is_cancelled: &impl Fn() -> bool) -> io::Result<bool> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if is_cancelled() {
            return Ok(false);
        }
        if !entry.file_type()?.is_dir() {
            fs::remove_file(entry.path())?;
        } else if !remove_in(&entry.path(), is_cancelled)? {
            return Ok(false);
        }
    }
    fs::remove_dir(directory)?;
    Ok(true)
}

/// Cancels work on a blocking thread when it is dropped.
#[derive(Default)]
pub(crate) struct CancelOnDrop(Arc<AtomicBool>);

impl CancelOnDrop {
    pub(crate) fn flag(&self) -> impl Fn() -> bool + Send + 'static {
        let flag = self.0.clone();
        move || flag.load(Ordering::Relaxed)
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
