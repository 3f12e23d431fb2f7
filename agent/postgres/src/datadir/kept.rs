//! Keeps the [host's files](super::host_files) while the database in a data directory is replaced.
//!
//! They stay where they are, and the database moves out and in through the [transit directory](super::transit). They thus
//! keep their type, owner and mode, and no interruption can lose them. Meanwhile the data directory contains [`KEPT`], which
//! says that its entries are the host's, and holds those of the host's files that were within PostgreSQL's directories.

use crate::datadir::host_files::{HostFiles, in_wal_dir, is_standard_dir};
use crate::error::Error;
use crate::names::KEPT;
use crate::util::dirs::{copy_entry, create_directory, entry_names, remove_entry, rename_durably};
use crate::util::files;
use crate::util::layout::with_suffix;
use primacy_os::files::TEMP_EXTENSION;
use std::ffi::OsStr;
use std::io::ErrorKind;
use std::path::Path;

/// Replaces `/` in the name of an entry of [`KEPT`].
const SEPARATOR: &str = "%2F";

/// Whether `dir` is marked, and contains no database.
pub(crate) fn has_only_host_files(dir: &Path, names: &[impl AsRef<OsStr>]) -> bool {
    let is_database = |name: &OsStr| name == "PG_VERSION" || is_standard_dir(name) && name != "pg_stat_tmp";
    dir.join(KEPT).is_dir() && !names.iter().any(|name| is_database(name.as_ref()))
}

/// Marks the data directory before the database moves out.
pub(crate) fn mark(dir: &Path, host: &HostFiles) -> Result<(), Error> {
    let marker = dir.join(KEPT);
    create_directory(&marker)?;
    files::sync_parent(&marker)?;
    for path in host.nested().chain(&in_wal_dir(dir)).filter(|path| dir.join(path).symlink_metadata().is_ok())
    {
        let name = path.to_string_lossy().replace('/', SEPARATOR);
        if let Err(error) = move_entry(&dir.join(path), &marker.join(name)) {
            tracing::warn!(%error, "could not keep a file of this host; store it outside PostgreSQL's subdirectories");
        }
    }
    Ok(())
}

/// Removes from the database in `new` what belongs to the host of its source, and then the mark from `dir`, so that all
/// entries of `new` can move into `dir`.
pub(crate) fn unmark(dir: &Path, new: &Path) -> Result<(), Error> {
    let marker = dir.join(KEPT);
    if !marker.is_dir() {
        return Ok(());
    }
    let own = HostFiles::of(dir);
    let source = HostFiles::of(new);
    // A host that has lost its configuration takes that of the source, with all files that it may refer to.
    let is_configured = dir.join("postgresql.conf").exists();
    for name in entry_names(new)? {
        let present = dir.join(&name);
        let copied = new.join(&name);
        if present.symlink_metadata().is_err() {
            let is_sources = match copied.is_dir() {
                true => [&own, &source].iter().any(|host| host.names(&name) && host.has(&name)),
                false => own.has(&name),
            };
            if is_configured && is_sources && !own.needs(&name) {
                remove_entry(&copied)?;
            }
        } else if own.has(&name) {
            remove_entry(&copied)?;
        } else if !is_standard_dir(&name) && !present.is_dir() {
            // The agent has written this file while the database was away.
            files::remove(&present)?;
        }
    }
    for name in entry_names(&marker)?.into_iter().filter(|name| !files::is_temporary(name)) {
        let path = name.to_string_lossy().replace(SEPARATOR, "/");
        let top = path.split('/').next().unwrap_or_default();
        // After an interrupted move, PostgreSQL's directory can be in either place.
        let to = if new.join(top).exists() { new } else { dir }.join(&path);
        create_directory(&to.with_file_name(""))?;
        remove_entry(&to)?;
        move_entry(&marker.join(name), &to)?;
    }
    files::sync_parent(&new.join(KEPT))?;
    remove_entry(&marker)?;
    files::sync_parent(&marker)
}

/// Moves an entry, also to another file system, on which `pg_wal` may be.
fn move_entry(from: &Path, to: &Path) -> Result<(), Error> {
    match rename_durably(from, to) {
        Err(Error::Io { why, .. }) if why.kind() == ErrorKind::CrossesDevices => {
            // An interruption leaves no partial directory under either name.
            let [original, copy] = [from, to].map(|path| with_suffix(path, &format!(".{TEMP_EXTENSION}")));
            remove_entry(&copy)?;
            copy_entry(from, &copy, &|| false)
                .inspect_err(|_| drop(remove_entry(&copy)))
                .map_err(Error::io(format!("copy {}", from.display())))?;
            rename_durably(&copy, to)?;
            rename_durably(from, &original)?;
            remove_entry(&original)
        }
        moved => moved,
    }
}

/// Copies the configuration and the credentials to a quarantined directory, so that a server can be started on it.
pub(crate) fn copy_settings(dir: &Path, quarantined: &Path) {
    let host = HostFiles::of(dir);
    for name in host.setting_entries() {
        let from = dir.join(name);
        let to = quarantined.join(name);
        if from.symlink_metadata().is_ok()
            && to.symlink_metadata().is_err()
            && let Err(error) = copy_entry(&from, &to, &|| false)
        {
            tracing::warn!(%error, path = %from.display(), "could not copy this file to the quarantined data directory");
        }
    }
}
