//! Moves the database into and out of a data directory that cannot be renamed or [keeps the host's files](super::kept), one
//! entry at a time.
//!
//! Every move passes through `DATA_DIR.transit`, and there is one rule for recovery: the contents of that directory
//! belong into the data directory. A quarantine therefore takes effect when the transit directory is renamed to its
//! quarantine name, and a clone when it is renamed to the transit directory. `PG_VERSION` leaves first and arrives last,
//! so no server starts on a part of the data.
//!
//! `pg_rewind` deletes all files that the source lacks, so it runs on the transit directory, which has only the database.
//! For the same reason, and because `pg_basebackup` needs an empty location, a tablespace can be *staged* in its own work
//! directory. Its symbolic link points there until its contents have moved up again.

use crate::datadir::external::{
    is_version_dir, links, move_tablespace, relink, relink_returned, tablespace_links,
};
use crate::datadir::host_files::{CONFIGURATION, HostFiles};
use crate::datadir::kept;
use crate::error::Error;
use crate::names::{HOST_SUFFIX, KEPT, LOST_AND_FOUND, STAGED_SUFFIX, TRANSIT_SUFFIX, WORK_PARENT};
use crate::util::dirs::{
    create_directory, entry_names, is_empty, remove_entry, rename_durably, rename_no_replace,
};
use crate::util::files;
use crate::util::layout::{create_work_dir, inner_path, is_mount_point, is_reserved, side_path};
use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};

const VERSION: &str = "PG_VERSION";
const WAL: &str = "pg_wal";

pub(crate) fn transit_dir(data_dir: &Path) -> PathBuf {
    side_path(data_dir, TRANSIT_SUFFIX)
}

/// Whether the directory itself must stay where it is.
pub(crate) fn is_fixed(data_dir: &Path) -> bool {
    has_reserved(data_dir) || is_mount_point(&data_dir.join(WAL))
}

/// Whether the directory can be renamed, but its entries cannot be moved beside it, as with a btrfs subvolume.
pub(crate) fn is_indivisible(data_dir: &Path) -> bool {
    let device = |path: &Path| path.metadata().map(|found| found.dev()).ok();
    !is_fixed(data_dir) && device(data_dir) != data_dir.parent().and_then(device)
}

fn has_reserved(dir: &Path) -> bool {
    [WORK_PARENT, LOST_AND_FOUND].iter().any(|name| dir.join(name).exists())
}

/// Whether a data directory or tablespace location holds nothing of PostgreSQL's. It need not exist.
pub(crate) fn is_vacant(dir: &Path) -> Result<bool, Error> {
    if !dir.is_dir() {
        return is_empty(dir);
    }
    let mut names = entry_names(dir)?;
    names.retain(|name| !(is_reserved(name) || name == WAL && is_mount_point(&dir.join(WAL))));
    Ok(names.is_empty() || kept::has_only_host_files(dir, &names))
}

/// Moves the database to `to`, which must not exist. The host's files stay.
pub(crate) fn move_out(data_dir: &Path, to: &Path) -> Result<(), Error> {
    let host = HostFiles::of(data_dir);
    let mut staying = entry_names(data_dir)?;
    // The configuration in a directory that was emptied is only what the agent has written since.
    let is_configured = data_dir.join(VERSION).exists() || data_dir.join(KEPT).exists();
    // While the host's files are set apart, everything in the data directory comes from a restore command.
    let is_restored = side_path(data_dir, HOST_SUFFIX).exists();
    staying.retain(|name| {
        let is_stale = !is_configured && CONFIGURATION.iter().any(|it| name == it);
        !is_restored && !is_stale && host.has(name)
    });
    if staying.is_empty() && !is_fixed(data_dir) || is_indivisible(data_dir) {
        return rename_durably(data_dir, to);
    }
    let transit = Transit::enter(data_dir, &host, &staying)?;
    rename_durably(&transit.path, to)?;
    kept::copy_settings(data_dir, to);
    Ok(())
}

/// Moves the host's files out of the vacant data directory, because a restore command needs an empty one.
pub(crate) fn set_host_files_apart(data_dir: &Path) -> Result<(), Error> {
    let apart = side_path(data_dir, HOST_SUFFIX);
    let has_files = data_dir.join(KEPT).exists();
    if has_files && !is_fixed(data_dir) {
        // This also moves directories of other users, and mount points.
        return rename_durably(data_dir, &apart);
    }
    create_directory(&apart)?;
    if has_files {
        move_entries(data_dir, &apart, |name| name != WAL)?;
        rename_durably(&data_dir.join(KEPT), &apart.join(KEPT))?;
    }
    files::sync_parent(&apart)
}

/// Undoes [`set_host_files_apart`]. The host's files replace those of a backup that was restored meanwhile.
pub(crate) fn return_host_files(data_dir: &Path) -> Result<(), Error> {
    let apart = side_path(data_dir, HOST_SUFFIX);
    if !files::exists(&apart)? {
        return Ok(());
    }
    if !is_empty(&apart)? {
        let restored =
            (!is_vacant(data_dir)?).then(|| Transit::enter(data_dir, &HostFiles::of(data_dir), &[]));
        let _restored = restored.transpose()?;
        if !is_fixed(data_dir) && is_empty(data_dir)? {
            let what = format!("rename {} to {}", apart.display(), data_dir.display());
            fs::rename(&apart, data_dir).map_err(Error::io(what))?;
        } else {
            if !data_dir.join(KEPT).exists() {
                // An interrupted call may have moved the mark, which the next start has then removed.
                fs::create_dir_all(apart.join(KEPT)).map_err(Error::io("mark the host's files"))?;
                rename_durably(&apart.join(KEPT), &data_dir.join(KEPT))?;
            }
            move_entries(&apart, data_dir, |_| true)?;
        }
        finish_move(data_dir)?;
    }
    remove_entry(&apart)?;
    files::sync_parent(&apart)
}

/// Makes the complete data directory `from` the contents of `data_dir`, which must be vacant.
pub(crate) fn move_in(from: &Path, data_dir: &Path) -> Result<(), Error> {
    rename_durably(from, &transit_dir(data_dir))?;
    finish_move(data_dir)
}

/// Finishes or undoes an interrupted move, so that the data directory is complete or vacant. Only the holder of the
/// instance's lock may call it, and not during another operation.
///
/// # Errors
/// If an entry cannot be moved. Nothing is overwritten, and the call can be repeated.
pub fn finish_move(data_dir: &Path) -> Result<(), Error> {
    let transit = transit_dir(data_dir);
    if !transit.is_dir() {
        return relink_returned(data_dir);
    }
    if transit.join(VERSION).exists() && data_dir.join(VERSION).exists() {
        return Err(Error::Unfit(format!(
            "{} holds data from an interrupted move, but {} has been filled since; move one of them away",
            transit.display(),
            data_dir.display()
        )));
    }
    unstage_tablespaces(&transit)?;
    kept::unmark(data_dir, &transit)?;
    remove_copied_work_dirs(&transit)?;
    if !is_fixed(data_dir) && is_empty(data_dir)? {
        let what = format!("rename {} to {}", transit.display(), data_dir.display());
        fs::rename(&transit, data_dir).map_err(Error::io(what))?;
        return files::sync_parent(data_dir);
    }
    if fs::read_link(transit.join(WAL)).is_ok_and(|target| target == data_dir.join(WAL)) {
        files::remove(&transit.join(WAL))?;
    }
    copy_mode(&transit, data_dir)?;
    move_entries(&transit, data_dir, |name| name != VERSION)?;
    move_entries(&transit, data_dir, |name| name == VERSION)?;
    // The data directory's own reserved entries never leave it, so any that are left were copied from a source.
    fs::remove_dir_all(&transit).map_err(Error::io(format!("remove {}", transit.display())))?;
    files::sync_parent(&transit)
}

/// Data that has been moved to the transit directory. Dropping it moves back whatever is still there.
pub(crate) struct Transit<'a> {
    data_dir: &'a Path,
    pub path: PathBuf,
}

impl<'a> Transit<'a> {
    /// Moves the database away from everything that `pg_rewind` must not delete or overwrite.
    pub(crate) fn for_rewind(data_dir: &'a Path) -> Result<Transit<'a>, Error> {
        let mut shared = tablespace_links(data_dir)?;
        shared.retain(|(_, location)| {
            entry_names(location).is_ok_and(|all| !all.iter().all(|name| is_version_dir(data_dir, name)))
        });
        let host = HostFiles::of(data_dir);
        let mut staying = entry_names(data_dir)?;
        // A tablespace inside the data directory is rewound through its link.
        staying.retain(|name| host.has(name) || host.is_storage(name));
        let transit = Transit::enter(data_dir, &host, &staying)?;
        for (link, _) in shared {
            let path = transit.path.join(&link);
            let location = fs::read_link(&path).map_err(Error::io(format!("read {}", path.display())))?;
            let location = path.with_file_name("").join(location);
            let staged = create_staged_dir(&location)?;
            relink(&transit.path, &link, &staged)?;
            move_tablespace(&transit.path, &location, &staged)?;
        }
        Ok(transit)
    }

    /// Moves all entries except `staying` to the transit directory.
    fn enter(data_dir: &'a Path, host: &HostFiles, staying: &[OsString]) -> Result<Transit<'a>, Error> {
        let path = transit_dir(data_dir);
        if !is_fixed(data_dir) && staying.is_empty() {
            rename_durably(data_dir, &path)?;
            return Ok(Transit { data_dir, path });
        }
        // A relative link would point elsewhere from another directory.
        for (link, location) in links(data_dir)? {
            let is_relative = fs::read_link(data_dir.join(&link)).is_ok_and(|target| target.is_relative());
            let stays = staying.iter().any(|name| location.starts_with(data_dir.join(name)));
            let is_outside = !location.starts_with(data_dir) && path.parent() != data_dir.parent();
            if is_relative && (stays || is_outside) {
                relink(data_dir, &link, &location)?;
            }
        }
        let failed = || Error::io(format!("create {}", path.display()));
        // The mode is right from the start, because the data directory inherits it when the move is undone.
        let mode = data_dir.metadata().map_err(failed())?.mode();
        DirBuilder::new().mode(mode & 0o777).create(&path).map_err(failed())?;
        let transit = Transit { data_dir, path: path.clone() };
        copy_mode(data_dir, &path)?;
        files::sync_parent(&path)?;
        if !staying.is_empty() {
            kept::mark(data_dir, host)?;
        }
        move_entries(data_dir, &path, |name| name == VERSION)?;
        move_entries(data_dir, &path, |name| !staying.iter().any(|it| it == name))?;
        Ok(transit)
    }
}

impl Drop for Transit<'_> {
    fn drop(&mut self) {
        if let Err(error) = finish_move(self.data_dir) {
            tracing::error!(%error, "could not move the data back into the data directory; retrying");
        }
    }
}

/// Creates the empty directory in which the tablespace at `location` is staged.
pub(crate) fn create_staged_dir(location: &Path) -> Result<PathBuf, Error> {
    let staged = inner_path(location, STAGED_SUFFIX);
    create_work_dir(location)?;
    if !is_empty(&staged)? {
        return Err(Error::Unfit(format!("{} is not empty; move its contents away", staged.display())));
    }
    create_directory(&staged)?;
    files::sync_parent(&staged)?;
    Ok(staged)
}

fn unstage_tablespaces(dir: &Path) -> Result<(), Error> {
    for (link, staged) in tablespace_links(dir)? {
        let location = staged.ancestors().nth(3).filter(|it| inner_path(it, STAGED_SUFFIX) == staged);
        let Some(location) = location else { continue };
        move_tablespace(dir, &staged, location)?;
        // Anything else was copied from the source's tablespace location.
        for path in entry_names(&staged)?.iter().map(|name| staged.join(name)) {
            remove_entry(&path)?;
        }
        relink(dir, &link, location)?;
        drop(fs::remove_dir(&staged));
    }
    Ok(())
}

/// Removes the empty `.primacy` directories that PostgreSQL's programs have copied from a source with a work directory.
pub(crate) fn remove_copied_work_dirs(dir: &Path) -> Result<(), Error> {
    let locations = tablespace_links(dir)?.into_iter().map(|(_, location)| dir.join(location));
    // This fails for a directory that is in use, because that is not empty.
    locations.chain([dir.to_owned()]).for_each(|location| drop(fs::remove_dir(location.join(WORK_PARENT))));
    Ok(())
}

/// Durably moves the entries that `is_wanted` selects, except for the reserved ones.
fn move_entries(from: &Path, to: &Path, is_wanted: impl Fn(&OsStr) -> bool) -> Result<(), Error> {
    for name in
        entry_names(from)?.iter().filter(|name| !is_reserved(name) && *name != KEPT && is_wanted(name))
    {
        let from = from.join(name);
        let to = to.join(name);
        let failed = Error::io(format!("move {} to {}", from.display(), to.display()));
        let is_mounted = name == WAL && is_mount_point(&from);
        if is_mounted { symlink(&from, &to) } else { rename_no_replace(&from, &to) }.map_err(failed)?;
    }
    [to, from].iter().try_for_each(|dir| files::sync_parent(&dir.join(VERSION)))
}

fn copy_mode(from: &Path, to: &Path) -> Result<(), Error> {
    let copied = from.metadata().and_then(|found| fs::set_permissions(to, found.permissions()));
    copied.map_err(Error::io(format!("set the mode of {}", to.display())))
}
