//! `lost+found` in a data directory, tablespace or WAL directory that is a mount point.
//!
//! `pg_basebackup` and `pg_rewind` fail on a source that has this unreadable directory, and no option or name hides it
//! from `pg_rewind`. An empty one is therefore removed, which needs only write access to the mount point. `fsck` creates
//! it again when it has files to put there.

use crate::datadir::external::storage_dirs;
use crate::handle::Postgres;
use crate::names::LOST_AND_FOUND;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

impl Postgres {
    /// Removes each empty `lost+found` from the directories that hold the instance's data, and returns a warning for each
    /// one that stays. Does nothing to a data directory without an identity file.
    pub fn remove_lost_and_found(&self) -> Vec<String> {
        if self.identity().is_none() {
            return Vec::new();
        }
        let dirs = storage_dirs(&self.setup().data_dir).unwrap_or_default();
        let mut warnings: Vec<_> = dirs.iter().filter_map(|dir| remove_if_empty(dir).err()).collect();
        warnings.sort();
        warnings.dedup();
        warnings
    }
}

/// Removes `lost+found` from `dir`. The error is a warning for the operator.
pub(crate) fn remove_if_empty(dir: &Path) -> Result<(), String> {
    let path = dir.canonicalize().unwrap_or_else(|_| dir.to_owned()).join(LOST_AND_FOUND);
    match fs::remove_dir(&path) {
        Ok(()) => {
            tracing::info!(path = %path.display(), "removed an empty directory that pg_basebackup and pg_rewind cannot read");
            Ok(())
        }
        Err(error) if error.kind() == ErrorKind::NotFound || !path.exists() => Ok(()),
        Err(error) => Err(format!(
            "could not remove {}: {error}. Clones and rewinds from this member can fail while it exists. If fsck has put \
             files there, the data may be damaged; inspect them as root and move them to another file system",
            path.display()
        )),
    }
}
