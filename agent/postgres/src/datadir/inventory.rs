//! Records which directories are this member's, so that their contents can be quarantined after the data directory was emptied.
//!
//! The links to the WAL directory and the tablespaces disappear with the data directory, and a path alone proves nothing:
//! another instance may use it by then. The record therefore has the inode and creation time of a subdirectory that every
//! instance creates for itself. If the record was lost with the data volume, the WAL directory is recognized by its contents.

use crate::datadir::external::links;
use crate::datadir::host_files::{HostFiles, is_agents};
use crate::datadir::manifest::QuarantineInfo;
use crate::datadir::quarantine::Quarantine;
use crate::datadir::transit::is_vacant;
use crate::error::Error;
use crate::handle::Postgres;
use crate::names::{HOST_SUFFIX, INVENTORY, REWIND_MARKER_SUFFIX};
use crate::settings::Settings;
use crate::util::dirs::entry_names;
use crate::util::files;
use crate::util::layout::{is_mount_point, is_reserved, side_path};
use primacy_os::format;
use primacy_os::proc;
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use tokio::time::Instant;

/// The contents of the file [`INVENTORY`].
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Inventory {
    data_dir: Option<Inode>,
    parts: Vec<Part>,
}

/// A tablespace or a separate WAL directory.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Part {
    /// The link to it, relative to the data directory.
    link: PathBuf,
    location: PathBuf,
    /// `archive_status`, or the tablespace's directory for this major version.
    subdirectory: Inode,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Inode {
    path: PathBuf,
    number: u64,
    /// `None` if the file system does not record it.
    created: Option<SystemTime>,
}

impl Inode {
    fn of(path: &Path) -> Option<Inode> {
        let found = path.metadata().ok()?;
        Some(Inode { path: path.to_owned(), number: found.ino(), created: found.created().ok() })
    }

    fn exists(&self) -> bool {
        Inode::of(&self.path).as_ref() == Some(self)
    }
}

/// The tablespaces and the separate WAL directory that `dir` uses.
fn parts_of(dir: &Path) -> Result<Vec<Part>, Error> {
    let version = super::external::version_prefix(dir);
    let mut found = links(dir)?;
    let wal = dir.join("pg_wal");
    found.retain(|(_, location)| !location.starts_with(dir));
    found.extend(is_mount_point(&wal).then(|| ("pg_wal".into(), wal)));
    let part = |(link, location): (PathBuf, PathBuf)| {
        let prefix = if link == Path::new("pg_wal") { "archive_status" } else { &version };
        let name =
            entry_names(&location).ok()?.into_iter().find(|it| it.to_string_lossy().starts_with(prefix))?;
        Some(Part { subdirectory: Inode::of(&location.join(name))?, link, location })
    };
    Ok(found.into_iter().filter_map(part).collect())
}

impl Settings {
    fn inventory(&self) -> Inventory {
        format::decode(&fs::read(self.run_dir.join(INVENTORY)).unwrap_or_default()).unwrap_or_default()
    }

    /// Adds `parts` to the record. A part stays recorded without its link, because the data directory may be half deleted.
    fn record_parts(&self, parts: Vec<Part>) -> Result<(), Error> {
        let before = self.inventory();
        let is_kept =
            |old: &&Part| old.subdirectory.exists() && parts.iter().all(|it| it.location != old.location);
        let parts = before.parts.iter().filter(is_kept).chain(&parts).cloned().collect();
        let inventory = Inventory { data_dir: Inode::of(&self.data_dir), parts };
        if inventory == before {
            return Ok(());
        }
        let text =
            format::encode(&inventory).map_err(|why| Error::io("record the directories")(why.into()))?;
        files::replace(&self.run_dir.join(INVENTORY), &text)
    }

    /// Records the parts that the running restore command has created. A link in a backup may also lead to older ones, which
    /// belong to another server.
    pub(crate) fn record_restored_parts(&self) -> Result<(), Error> {
        let began = side_path(&self.data_dir, REWIND_MARKER_SUFFIX).metadata().and_then(|it| it.modified());
        let mut parts = parts_of(&self.data_dir)?;
        parts.retain(|part| began.as_ref().is_ok_and(|began| part.subdirectory.created >= Some(*began)));
        if parts.is_empty() { Ok(()) } else { self.record_parts(parts) }
    }

    /// Whether the data directory, which lacks `PG_VERSION`, is this member's or contains only the agent's files.
    pub(crate) fn has_own_remains(&self) -> bool {
        let is_recorded = self.inventory().data_dir.is_some_and(|it| it.path == self.data_dir && it.exists());
        is_recorded
            || entry_names(&self.data_dir)
                .is_ok_and(|all| all.iter().all(|it| is_agents(it) || is_reserved(it)))
    }
}

impl Postgres {
    /// Records the member's directories and copies its credentials, unless the data directory is incomplete. Call it
    /// periodically, and with `is_intact` when the directory is known not to be half deleted. This blocks on file I/O.
    ///
    /// # Errors
    /// If a file in the run directory cannot be written.
    pub fn take_inventory(&self, is_intact: bool) -> Result<(), Error> {
        let settings = self.setup();
        let dir = &self.setup().data_dir;
        let is_replaced = [REWIND_MARKER_SUFFIX, HOST_SUFFIX].iter().any(|it| side_path(dir, it).exists());
        if is_replaced || self.identity().is_none() || !dir.join("PG_VERSION").exists() {
            return Ok(());
        }
        settings.record_parts(parts_of(dir)?)?;
        settings.copy_credentials(&HostFiles::of(dir), is_intact)
    }

    /// Records the configured WAL directory for [`Postgres::quarantine_leftovers`], if the data directory is vacant and the
    /// WAL is that of the database system `system`.
    ///
    /// # Errors
    /// If an interrupted clone cannot be removed, or a file in the run directory cannot be read or written.
    pub async fn record_leftover_wal(&self, system: u64, deadline: Instant) -> Result<(), Error> {
        // The WAL of an interrupted clone is not worth keeping.
        self.remove_unfinished(deadline).await?;
        let settings = self.setup();
        let part = settings.wal_dir_of(system)?.and_then(|location| {
            let subdirectory = Inode::of(&location.join("archive_status"))?;
            Some(Part { link: "pg_wal".into(), location, subdirectory })
        });
        match part {
            Some(part) if is_vacant(&settings.data_dir)? => settings.record_parts(vec![part]),
            Some(_) | None => Ok(()),
        }
    }

    /// Quarantines the WAL directory and the tablespaces of a data directory that was deleted, and returns the path of the
    /// quarantined directory that links to them. Returns `None` if there are none that can be shown to be this member's.
    ///
    /// # Errors
    /// As for [`Postgres::quarantine`].
    pub async fn quarantine_leftovers(
        &self,
        aside: &QuarantineInfo,
        deadline: Instant,
    ) -> Result<Option<PathBuf>, Error> {
        let mut parts = self.setup().inventory().parts;
        let dir = &self.setup().data_dir;
        parts.retain(|part| part.subdirectory.exists());
        if parts.is_empty() || !is_vacant(dir)? {
            return Ok(None);
        }
        let used = self.setup().quarantined().locations_in_use()?;
        parts.retain(|part| !used.contains(&part.location));
        if parts.is_empty() {
            return Ok(None);
        }
        // After a crash, these links are the remains of this member's data directory, and are quarantined as such.
        let failed = || Error::io(format!("link the old WAL and tablespaces to {}", dir.display()));
        DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed())?;
        self.setup().record_parts(Vec::new())?;
        DirBuilder::new().mode(0o700).create(dir.join("pg_tblspc")).map_err(failed())?;
        for part in parts.iter().filter(|part| !dir.join(&part.link).exists()) {
            symlink(&part.location, dir.join(&part.link)).map_err(failed())?;
        }
        self.quarantine(aside, || true, deadline).await.map(Some)
    }
}

impl Quarantine<'_> {
    /// The WAL directories and tablespaces of other data directories: the quarantined ones, those beside this one, and those
    /// in which a process runs. An operator may have moved the data directory instead of deleting it.
    fn locations_in_use(&self) -> Result<Vec<PathBuf>, Error> {
        let dir = &self.settings.data_dir;
        let mut dirs: Vec<PathBuf> = self.scan()?.dirs.into_iter().map(|it| it.path).collect();
        let list = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        dirs.extend(list(&dir.with_file_name("")));
        // The link also leads to a directory in another mount namespace.
        dirs.extend(
            proc::pids().unwrap_or_default().iter().map(|pid| PathBuf::from(format!("/proc/{pid}/cwd"))),
        );
        let linked = dirs.iter().flat_map(|dir| links(dir).unwrap_or_default());
        Ok(linked.map(|(_, location)| location).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_released_file() {
        let file = include_bytes!("../../../fixtures/v1-0.2.0/data.run/directories.json");
        let inventory: Inventory = format::decode(file).unwrap();
        assert_eq!(format::encode(&inventory).unwrap(), file.trim_ascii_end());
    }
}
