//! The parts of a data directory that are stored outside it: tablespaces, and the WAL if `pg_wal` is a
//! symbolic link.
//!
//! A clone needs its tablespaces at the same paths as the source, and PostgreSQL's programs accept only empty
//! locations. Tablespaces are therefore quarantined with their data directory, and those of an unfinished
//! clone are deleted with it.
//!
//! They are moved after the data directory has been renamed: before that nothing has changed, and afterwards
//! no server can start on the half-moved data. A symbolic link keeps its old target until that target has
//! been moved, so the links show what remains to be done. An interrupted move is finished before the next
//! clone.

use crate::datadir::manifest::{ExternalDir, Manifest};
use crate::datadir::volume::is_mount_point;
use crate::error::Error;
use crate::names::{NEW_LINK, QUARANTINE_SUFFIX};
use crate::util::dirs::{disk_usage, entry_names, is_empty, rename_no_replace};
use crate::util::files;
use rustix::fs::{Access, access};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use tokio::time::Instant;

/// The directory that contains the symbolic links to tablespaces.
const TABLESPACES: &str = "pg_tblspc";

/// The name prefix of the single subdirectory that PostgreSQL creates in a tablespace location.
const VERSION_DIR_PREFIX: &str = "PG_";

/// All directories that hold data of `dir`: the directory itself, `pg_wal` (which may be a mount point), and
/// the targets of its symbolic links.
pub(crate) fn storage_dirs(dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let elsewhere = links(dir)?.into_iter().map(|(_, location)| location);
    Ok([dir.to_owned(), dir.join("pg_wal")].into_iter().chain(elsewhere).collect())
}

/// The symbolic links in a data directory, each with its target. Dangling links are left out.
fn links(dir: &Path) -> Result<Vec<(PathBuf, PathBuf)>, Error> {
    let mut links = vec![PathBuf::from("pg_wal")];
    let directory = dir.join(TABLESPACES);
    match fs::read_dir(&directory).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
        Ok(entries) => {
            links.extend(entries.iter().map(|entry| Path::new(TABLESPACES).join(entry.file_name())));
        }
        Err(none) if matches!(none.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
        Err(why) => return Err(Error::Io { what: format!("read {}", directory.display()), why }),
    }
    links.sort();
    let mut found = Vec::new();
    for link in links {
        let path = dir.join(&link);
        if !path.is_symlink() {
            continue;
        }
        match path.canonicalize() {
            Ok(location) => found.push((link, location)),
            Err(none) if none.kind() == ErrorKind::NotFound => {}
            Err(why) => {
                return Err(Error::Io { what: format!("resolve the symbolic link {}", path.display()), why });
            }
        }
    }
    Ok(found)
}

/// The links and targets that must be moved with this data directory. Fails if a tablespace cannot be moved.
/// A WAL directory that cannot be renamed is left out, and is vacated before the next clone.
pub(crate) fn movable_dirs(dir: &Path) -> Result<Vec<(PathBuf, PathBuf)>, Error> {
    let mut parts = Vec::new();
    let within = dir.canonicalize().map_err(Error::io(format!("access {}", dir.display())))?;
    for (link, location) in links(dir)? {
        if location.starts_with(&within) || is_empty(&location)? {
            continue;
        }
        match move_obstacle(&link, &location)? {
            None => parts.push((link, location)),
            Some(why) if link.starts_with(TABLESPACES) => {
                return Err(Error::Unfit(format!(
                    "cannot quarantine {}: its tablespace at {} cannot be moved: {why}. Nothing was moved",
                    dir.display(),
                    location.display()
                )));
            }
            Some(why) => {
                tracing::debug!(location = %location.display(), why, "cannot rename the WAL directory")
            }
        }
    }
    Ok(parts)
}

/// The reason why an external directory cannot be moved, with advice for the operator; `None` if it can be
/// moved.
fn move_obstacle(link: &Path, location: &Path) -> Result<Option<String>, Error> {
    const ADVICE: &str = "move its contents elsewhere manually";
    if is_mount_point(location)? {
        return Ok(Some(format!(
            "it is a mount point; {ADVICE}, and use a subdirectory of the mount point in future"
        )));
    }
    let above = location.parent().unwrap_or(location);
    if access(above, Access::WRITE_OK | Access::EXEC_OK).is_err() {
        let above = above.display();
        return Ok(Some(format!(
            "{above} is not writable; give the agent's user write permission, or {ADVICE}"
        )));
    }
    let names = entry_names(location)?.into_iter().map(|name| name.to_string_lossy().into_owned());
    let foreign =
        names.filter(|_| link.starts_with(TABLESPACES)).find(|name| !name.starts_with(VERSION_DIR_PREFIX));
    Ok(foreign.map(|name| format!("it contains {name}, which is not part of a tablespace; move that away")))
}

/// The quarantine path of an external directory: beside the original, and so on the same file system.
pub(crate) fn quarantine_path(location: &Path, number: u64) -> PathBuf {
    let mut name = location.as_os_str().to_owned();
    name.push(format!("{QUARANTINE_SUFFIX}{number}"));
    PathBuf::from(name)
}

/// The manifest entries for external directories that are about to be moved.
pub(crate) async fn external_dirs(
    found: Vec<(PathBuf, PathBuf)>,
    number: u64,
    deadline: Instant,
) -> Vec<ExternalDir> {
    let mut parts = Vec::new();
    for (link, from) in found {
        let (to, bytes) = (quarantine_path(&from, number), disk_usage(from.clone(), deadline).await);
        parts.push(ExternalDir { link, from, to, bytes });
    }
    parts
}

/// Moves the remaining external directories of a quarantined data directory, and updates the links to them.
pub(crate) fn move_external_dirs(data_dir: &Path, manifest: &Manifest) -> Result<(), Error> {
    for part in &manifest.elsewhere {
        let link = data_dir.join(&part.link);
        if fs::read_link(&link).is_ok_and(|target| target == part.to) {
            continue;
        }
        if !files::exists(&part.to)? {
            if !files::exists(&part.from)? {
                // The directory was removed manually.
                continue;
            }
            rename_no_replace(&part.from, &part.to).map_err(Error::io(format!(
                "move {} to {}",
                part.from.display(),
                part.to.display()
            )))?;
            tracing::warn!(
                from = %part.from.display(),
                to = %part.to.display(),
                "quarantined a tablespace or WAL directory with its data directory"
            );
            files::sync_parent(&part.to)?;
        }
        let new = data_dir.join(NEW_LINK);
        files::remove(&new)?;
        let linked = symlink(&part.to, &new).and_then(|()| fs::rename(&new, &link));
        linked.map_err(Error::io(format!(
            "point the symbolic link {} at {}",
            link.display(),
            part.to.display()
        )))?;
        files::sync_parent(&link)?;
    }
    Ok(())
}

/// Deletes the files that an unfinished clone has written outside its directory: in the tablespace locations
/// that were recorded as empty when it began, and in the targets of its links.
pub(crate) fn clear_external(data_dir: &Path, recorded: &[PathBuf]) -> io::Result<()> {
    for location in recorded {
        remove_entries(location, VERSION_DIR_PREFIX)?;
    }
    for (link, location) in links(data_dir).map_err(io::Error::other)? {
        remove_entries(&location, if link.starts_with(TABLESPACES) { VERSION_DIR_PREFIX } else { "" })?;
    }
    Ok(())
}

/// Deletes the entries whose names start with `prefix`. The directory itself stays, because the user may have
/// created it.
fn remove_entries(directory: &Path, prefix: &str) -> io::Result<()> {
    let entries = match fs::read_dir(directory) {
        Err(none) if none.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        if !entry.file_name().to_string_lossy().starts_with(prefix) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
