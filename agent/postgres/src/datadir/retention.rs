//! Deletes old quarantined data directories, and reports free disk space.
//!
//! A deletion has four steps. After a crash, the next call resumes it.
//!
//! 1. The manifest is renamed to `DATA_DIR.removing-N.json`. From then on the retention policy no longer
//!    applies.
//! 2. The directory is renamed to `DATA_DIR.removing-N`, so that its remains are not mistaken for usable
//!    data.
//! 3. Its contents and its external directories are deleted.
//! 4. The manifest is deleted.

use crate::datadir::external::{quarantine_paths, remove_entries, storage_dirs};
use crate::datadir::manifest::{QuarantinedDir, manifest_path, read_manifest_file};
use crate::datadir::quarantine::Quarantine;
use crate::error::Error;
use crate::handle::Postgres;
use crate::names::{QUARANTINE_SUFFIX, REMOVING_SUFFIX};
use crate::util::bytes::Bytes;
use crate::util::dirs::{disk_usage, entry_names, remove_all, rename_no_replace, sibling_name};
use crate::util::files;
use primacy_core::Span;
use primacy_core::policy::quarantine::{Directory, is_expired};
use rustix::fs::statvfs;
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::Instant;

/// Which quarantined data directories are kept.
///
/// The newest `count` complete directories are always kept. Any other is deleted once it is older than `age`,
/// or earlier if there is not enough free space for a clone. A directory that is less than an hour old or has
/// no manifest is never deleted, nor is one that may hold transactions that the leader lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetentionPolicy {
    /// The number of complete directories that are kept regardless of age. Zero is treated as one.
    pub count: usize,
    /// The age at which the other directories are deleted.
    pub age: Duration,
    /// The free bytes that a clone needs. The size of the newest quarantined directory is used if it is
    /// larger.
    pub min_free: u64,
}

impl Default for RetentionPolicy {
    fn default() -> RetentionPolicy {
        RetentionPolicy { count: 3, age: Duration::from_secs(7 * 86_400), min_free: 0 }
    }
}

/// The space on the file system that holds the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// The bytes available to this user.
    pub free: u64,
    /// The size of the file system in bytes.
    pub total: u64,
}

/// The result of [`Postgres::prune_quarantine`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PruneReport {
    /// The directories that were deleted.
    pub removed: Vec<PathBuf>,
    /// The directories that were kept, oldest first.
    pub kept: Vec<QuarantinedDir>,
    /// A warning for each unexpected file or directory.
    pub odd: Vec<String>,
    /// A message if there is not enough free space for a clone. It lists the directories that occupy space.
    pub short: Option<String>,
}

impl Postgres {
    /// The space on the file system that holds the data directory.
    ///
    /// # Errors
    /// If `statvfs` fails.
    pub fn disk_space(&self) -> Result<DiskSpace, Error> {
        let (parent, _) = sibling_name(&self.setup().data_dir, "")?;
        let stats = statvfs(&parent).map_err(io::Error::from);
        let stats = stats.map_err(Error::io(format!("read the free space of {}", parent.display())))?;
        Ok(DiskSpace { free: stats.f_bavail * stats.f_frsize, total: stats.f_blocks * stats.f_frsize })
    }

    /// A message for the operator if a clone of this many bytes would not fit; otherwise `None`.
    ///
    /// # Errors
    /// If the free space cannot be read.
    pub fn space_shortage(&self, bytes: u64) -> Result<Option<String>, Error> {
        let free = self.disk_space()?.free;
        if free >= bytes {
            return Ok(None);
        }
        let dirs = self.quarantined_dirs()?;
        let shown = dirs.iter().map(|quarantined| {
            let bytes = quarantined
                .manifest
                .bytes
                .map_or("size unknown".to_owned(), |bytes| Bytes(bytes).to_string());
            format!("{} ({bytes})", quarantined.path.display())
        });
        let shown: Vec<String> = shown.collect();
        let aside = if shown.is_empty() {
            "There is no quarantined data directory to delete; free some disk space".to_owned()
        } else {
            format!(
                "Quarantined data directories: {}. Remove those you do not need, or lower primacy.aside.keep",
                shown.join(", ")
            )
        };
        let settings = self.setup();
        let location = settings.data_dir.display();
        let needed = Bytes(bytes);
        let free = Bytes(free);
        Ok(Some(format!("a clone to {location} needs {needed}, but only {free} are free. {aside}")))
    }

    /// Deletes the quarantined directories and the saved WAL that the [policy](RetentionPolicy) does not keep, and finishes interrupted
    /// deletions. `is_redundant` tells whether the leader has all transactions of a directory.
    ///
    /// # Errors
    /// If a directory cannot be read, or cannot be deleted by the deadline. Earlier deletions are not undone.
    pub async fn prune_quarantine(
        &self,
        policy: RetentionPolicy,
        is_redundant: impl Fn(&QuarantinedDir) -> bool,
        deadline: Instant,
    ) -> Result<PruneReport, Error> {
        let mut report = PruneReport::default();
        self.setup().quarantined().finish_moves()?;
        self.setup().quarantined().finish_removals(&mut report, deadline).await?;
        let found = self.setup().quarantined().scan()?;
        report.odd.extend(found.odd);
        let is_complete = |quarantined: &QuarantinedDir| !quarantined.manifest.aside.partial;
        let newest = found.dirs.iter().rfind(|quarantined| is_complete(quarantined)).or(found.dirs.last());
        let needed =
            policy.min_free.max(newest.and_then(|quarantined| quarantined.manifest.bytes).unwrap_or(0));
        let span = |duration: Duration| Span(duration.as_micros().try_into().unwrap_or(u64::MAX));
        let describe = |quarantined: &QuarantinedDir| {
            let (age, certain_age) = quarantined.ages();
            Directory {
                is_complete: is_complete(quarantined),
                is_redundant: is_redundant(quarantined),
                age: span(age),
                certain_age: span(certain_age),
            }
        };
        let directories: Vec<_> = found.dirs.iter().map(describe).collect();
        for (at, quarantined) in found.dirs.into_iter().enumerate() {
            let lacks_space = self.disk_space()?.free < needed;
            if is_expired(&directories[at..], policy.count, span(policy.age), lacks_space) {
                self.setup().quarantined().mark_for_removal(&quarantined)?;
                self.setup().quarantined().finish_removals(&mut report, deadline).await?;
            } else {
                report.kept.push(quarantined);
            }
        }
        report.removed.extend(self.prune_saved_wal(policy, needed, deadline).await?);
        report.short = self.space_shortage(needed)?;
        Ok(report)
    }

    /// Deletes one quarantined data directory, regardless of the retention policy.
    ///
    /// # Errors
    /// If it cannot be deleted by the deadline; [`Postgres::prune_quarantine`] then finishes the deletion.
    pub async fn remove_quarantined(
        &self,
        quarantined: &QuarantinedDir,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.setup().quarantined().mark_for_removal(quarantined)?;
        self.setup().quarantined().finish_removals(&mut PruneReport::default(), deadline).await
    }

    /// The bytes on disk of the data directory with its tablespaces; `None` if they cannot be counted by the deadline.
    pub async fn data_bytes(&self, deadline: Instant) -> Option<u64> {
        let mut bytes = 0;
        for location in storage_dirs(&self.setup().data_dir).ok()? {
            if location != self.setup().wal_dir() {
                bytes += disk_usage(location, deadline).await?;
            }
        }
        Some(bytes)
    }
}

impl Quarantine<'_> {
    /// Performs the first step of a deletion, which cannot be undone.
    fn mark_for_removal(&self, quarantined: &QuarantinedDir) -> Result<(), Error> {
        let (parent, prefix) = sibling_name(&self.settings.data_dir, REMOVING_SUFFIX)?;
        let to = manifest_path(&parent.join(format!("{prefix}{}", quarantined.seconds)));
        let what = || Error::io(format!("mark {} for deletion", quarantined.path.display()));
        // Once the directory is gone, nothing would show that the files in the WAL directory were its own.
        if let Some(wal) = self.occupied_wal_dir(quarantined)? {
            remove_entries(&wal, "")
                .map_err(Error::io(format!("delete the old WAL in {}", wal.display())))?;
        }
        rename_no_replace(&manifest_path(&quarantined.path), &to).map_err(what())?;
        files::sync_parent(&to)
    }

    /// Performs the remaining steps for all directories that are marked for deletion.
    pub(crate) async fn finish_removals(
        &self,
        report: &mut PruneReport,
        deadline: Instant,
    ) -> Result<(), Error> {
        let (parent, prefix) = sibling_name(&self.settings.data_dir, REMOVING_SUFFIX)?;
        let (_, aside) = sibling_name(&self.settings.data_dir, QUARANTINE_SUFFIX)?;
        let mut names = entry_names(&parent)?;
        names.sort();
        for name in names.iter().filter_map(|name| name.to_str()?.strip_prefix(&prefix)) {
            let number = name.strip_suffix(".json");
            let removing = parent.join(format!("{prefix}{}", number.unwrap_or(name)));
            let marker = manifest_path(&removing);
            // A directory that has a manifest is handled when the loop reaches the manifest.
            let Some(number) = number.or_else(|| (!marker.exists()).then_some(name)) else { continue };
            let manifest = match read_manifest_file(&marker) {
                Ok(manifest) => manifest,
                Err(why) => {
                    report.odd.push(format!(
                        "{} is not deleted because {why}; inspect and remove it manually",
                        removing.display()
                    ));
                    continue;
                }
            };
            let quarantined = parent.join(format!("{aside}{number}"));
            if quarantined.exists() && !removing.exists() {
                let what = Error::io(format!("mark {} for deletion", quarantined.display()));
                rename_no_replace(&quarantined, &removing).map_err(what)?;
                files::sync_parent(&removing)?;
            }
            remove_all(removing, deadline).await?;
            for part in manifest.elsewhere {
                // Delete only paths that a quarantine can have created, whatever the manifest says.
                if number.parse().is_ok_and(|number| quarantine_paths(&part.from, number).contains(&part.to))
                {
                    remove_all(part.to, deadline).await?;
                }
            }
            files::remove(&marker)?;
            report.removed.push(quarantined);
        }
        Ok(())
    }
}
