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
//!
//! A tablespace location that cannot be renamed keeps its quarantined contents in its own work directory.

use crate::datadir::manifest::{ExternalDir, Manifest};
use crate::error::Error;
use crate::names::{NEW_LINK, PARTIAL_SUFFIX, QUARANTINE_SUFFIX};
use crate::util::dirs::{create_directory, disk_usage, entry_names, is_empty, rename_durably};
use crate::util::files;
use crate::util::layout::{
    create_work_dir, has_work_dir, inner_path, is_mount_point, is_reserved, with_suffix,
};
use rustix::fs::{Access, access};
use std::ffi::OsString;
use std::fs::{self};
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

/// The symbolic links to tablespaces, relative to the data directory, each with its absolute but unresolved target.
pub(crate) fn tablespace_links(dir: &Path) -> Result<Vec<(PathBuf, PathBuf)>, Error> {
    let directory = dir.join(TABLESPACES);
    let entries = match fs::read_dir(&directory).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
        Ok(entries) => entries,
        Err(none) if matches!(none.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Vec::new(),
        Err(why) => return Err(Error::Io { what: format!("read {}", directory.display()), why }),
    };
    let with_target = |entry: &fs::DirEntry| {
        let target = directory.join(fs::read_link(entry.path()).ok()?);
        Some((Path::new(TABLESPACES).join(entry.file_name()), target))
    };
    Ok(entries.iter().filter_map(with_target).collect())
}

/// The symbolic links in a data directory, each with its target. Dangling links are left out.
pub(crate) fn links(dir: &Path) -> Result<Vec<(PathBuf, PathBuf)>, Error> {
    let mut links: Vec<_> = tablespace_links(dir)?.into_iter().map(|(link, _)| link).collect();
    links.push(PathBuf::from("pg_wal"));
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

/// The links and targets that must be moved with this data directory. Fails if a tablespace contains files that are not
/// PostgreSQL's. A WAL directory that cannot be renamed is left out, and is vacated before the next clone.
pub(crate) fn movable_dirs(dir: &Path) -> Result<Vec<(PathBuf, PathBuf)>, Error> {
    let mut parts = Vec::new();
    let within = dir.canonicalize().map_err(Error::io(format!("access {}", dir.display())))?;
    for (link, location) in links(dir)? {
        if location.starts_with(&within) || is_empty(&location)? {
            continue;
        }
        if !link.starts_with(TABLESPACES) {
            parts.extend(is_renamable(&location).then_some((link, location)));
            continue;
        }
        let is_foreign = |name: &&OsString| !is_reserved(name) && !is_version_dir(dir, name);
        if let Some(name) = entry_names(&location)?.iter().find(is_foreign) {
            return Err(Error::Unfit(format!(
                "cannot quarantine {}: its tablespace at {} cannot be moved: it contains {}, which is not part of this \
                 tablespace; move that away. Nothing was moved",
                dir.display(),
                location.display(),
                name.display()
            )));
        }
        parts.push((link, location));
    }
    Ok(parts)
}

/// The name prefix of the subdirectory that the database in `dir` has in a tablespace location, which other major versions may
/// share. An unfinished restore may not show its version.
pub(crate) fn version_prefix(dir: &Path) -> String {
    let version = fs::read_to_string(dir.join("PG_VERSION")).ok().filter(|it| !it.trim().is_empty());
    version.map_or(VERSION_DIR_PREFIX.to_owned(), |it| format!("{VERSION_DIR_PREFIX}{}_", it.trim()))
}

/// Whether this entry of a tablespace location belongs to the database in `dir`.
pub(crate) fn is_version_dir(dir: &Path, name: &OsString) -> bool {
    name.to_string_lossy().starts_with(&version_prefix(dir))
}

pub(crate) fn is_renamable(location: &Path) -> bool {
    let above = location.parent().unwrap_or(location);
    !is_mount_point(location)
        && !has_work_dir(location)
        && access(above, Access::WRITE_OK | Access::EXEC_OK).is_ok()
}

/// The possible quarantine paths of an external directory, both on its file system: beside it, and in its work directory.
pub(crate) fn quarantine_paths(location: &Path, number: u64) -> [PathBuf; 2] {
    let suffix = format!("{QUARANTINE_SUFFIX}{number}");
    [with_suffix(location, &suffix), inner_path(location, &suffix)]
}

/// The manifest entries for external directories that are about to be moved.
pub(crate) async fn external_dirs(
    found: Vec<(PathBuf, PathBuf)>,
    number: u64,
    deadline: Instant,
) -> Vec<ExternalDir> {
    let mut parts = Vec::new();
    for (link, from) in found {
        let [beside, inner] = quarantine_paths(&from, number);
        let to = if is_renamable(&from) { beside } else { inner };
        let bytes = disk_usage(from.clone(), deadline).await;
        parts.push(ExternalDir { link, from, to, bytes });
    }
    parts
}

/// Moves the remaining external directories of a quarantined data directory, and updates the links to them.
pub(crate) fn move_external_dirs(data_dir: &Path, manifest: &Manifest) -> Result<(), Error> {
    relink_inner(data_dir, &manifest.from)?;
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
            if part.to.starts_with(&part.from) {
                let partial = with_suffix(&part.to, PARTIAL_SUFFIX);
                create_work_dir(&part.from)?;
                create_directory(&partial)?;
                files::sync_parent(&partial)?;
                move_tablespace(data_dir, &part.from, &partial)?;
                rename_durably(&partial, &part.to)?;
            } else {
                rename_durably(&part.from, &part.to)?;
            }
            tracing::warn!(
                from = %part.from.display(),
                to = %part.to.display(),
                "quarantined a tablespace or WAL directory with its data directory"
            );
        }
        relink(data_dir, &part.link, &part.to)?;
    }
    Ok(())
}

/// Updates the links to locations inside a data directory that has moved here from `from`. A server that is started on it would
/// otherwise write to the files of its successor.
fn relink_inner(data_dir: &Path, from: &Path) -> Result<(), Error> {
    for (link, target) in all_links(data_dir)? {
        let target = resolved(&target);
        let moved = target.strip_prefix(resolved(from)).ok().map(|inner| data_dir.join(inner));
        // A work directory is itself inside the data directory.
        if let Some(moved) = moved.filter(|moved| moved.is_dir() && resolved(moved) != target) {
            relink(data_dir, &link, &moved)?;
        }
    }
    Ok(())
}

/// Updates such links after a quarantined directory has been put back, also by an operator.
pub(crate) fn relink_returned(data_dir: &Path) -> Result<(), Error> {
    let is_quarantined =
        |path: &&Path| path.file_name().is_some_and(|it| it.to_string_lossy().contains(QUARANTINE_SUFFIX));
    for (_, target) in all_links(data_dir).unwrap_or_default() {
        if let Some(former) =
            target.ancestors().skip(1).find(is_quarantined).filter(|former| !former.exists())
        {
            relink_inner(data_dir, former)?;
        }
    }
    Ok(())
}

/// Like [`tablespace_links`], with `pg_wal`.
fn all_links(dir: &Path) -> Result<Vec<(PathBuf, PathBuf)>, Error> {
    let wal = fs::read_link(dir.join("pg_wal")).ok().map(|target| ("pg_wal".into(), dir.join(target)));
    Ok(tablespace_links(dir)?.into_iter().chain(wal).collect())
}

/// `path` without symbolic links, as far as it exists.
fn resolved(path: &Path) -> PathBuf {
    let real = |above: &Path| Some(above.canonicalize().ok()?.join(path.strip_prefix(above).ok()?));
    path.ancestors().find_map(real).unwrap_or_else(|| path.to_owned())
}

/// Moves the contents of a tablespace of `dir` to another directory of its file system.
pub(crate) fn move_tablespace(dir: &Path, from: &Path, to: &Path) -> Result<(), Error> {
    let names = entry_names(from)?;
    names
        .iter()
        .filter(|name| is_version_dir(dir, name))
        .try_for_each(|it| rename_durably(&from.join(it), &to.join(it)))
}

/// Atomically points a symbolic link of a data directory at another target.
pub(crate) fn relink(data_dir: &Path, link: &Path, target: &Path) -> Result<(), Error> {
    let new = data_dir.join(NEW_LINK);
    let link = data_dir.join(link);
    files::remove(&new)?;
    let linked = symlink(target, &new).and_then(|()| fs::rename(&new, &link));
    linked.map_err(Error::io(format!(
        "point the symbolic link {} at {}",
        link.display(),
        target.display()
    )))?;
    files::sync_parent(&link)
}

/// Deletes the files that an unfinished clone has written outside its directory: in the tablespace locations
/// that were recorded as empty when it began, and in the targets of its links.
pub(crate) fn clear_external(data_dir: &Path, recorded: &[PathBuf]) -> io::Result<()> {
    for location in recorded {
        remove_entries(location, VERSION_DIR_PREFIX)?;
    }
    for (link, location) in links(data_dir).map_err(io::Error::other)? {
        let prefix = if link.starts_with(TABLESPACES) { version_prefix(data_dir) } else { String::new() };
        remove_entries(&location, &prefix)?;
    }
    Ok(())
}

/// Deletes the entries whose names start with `prefix`. The directory itself stays, because the user may have
/// created it.
pub(crate) fn remove_entries(directory: &Path, prefix: &str) -> io::Result<()> {
    let entries = match fs::read_dir(directory) {
        Err(none) if none.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        if !entry.file_name().to_string_lossy().starts_with(prefix) || is_reserved(&entry.file_name()) {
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
