//! Quarantines a data directory: renames it and writes a manifest beside it. Nothing is deleted here.
//!
//! | name | content |
//! |---|---|
//! | `DATA_DIR.aside-N` | the database, with a copy of its configuration; N is the Unix time, or the highest existing number plus 1 |
//! | `DATA_DIR.aside-N.json` | its manifest, made durable before the directory is renamed |
//! | `TABLESPACE.aside-N` | one of its tablespaces, beside the original location |
//!
//! In a directory that cannot be renamed, these names are in its [work directory](crate::layout).
//!
//! A crash between the two steps leaves a manifest without a directory, and the data directory in place. The
//! next attempt uses another number. A quarantined directory without a readable manifest is never deleted
//! automatically.

use crate::datadir::external::{
    external_dirs, movable_dirs, move_external_dirs, quarantine_paths, relink, relink_returned,
};
use crate::datadir::manifest::{
    Manifest, QuarantineInfo, QuarantinedDir, Uptime, manifest_path, read_manifest_file, unix_seconds,
};
use crate::datadir::transit::{is_vacant, move_in, move_out};
use crate::datadir::wal_dir::move_contents;
use crate::error::Error;
use crate::handle::Postgres;
use crate::names::{MOVING_WAL, PREVIOUS_WAL_DIR, QUARANTINE_SUFFIX, REMOVING_SUFFIX};
use crate::settings::Settings;
use crate::util::dirs::{CancelOnDrop, disk_usage, entry_names, rename_durably, sibling_name};
use crate::util::files;
use primacy_os::format;
use primacy_os::spawn_blocking;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

/// The time limit for measuring the directory's size, which must not delay the re-clone for long.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(5);

/// Higher numbers in file names cannot come from the agent, and are ignored.
const NUMBER_MAX: u64 = 1 << 48;

/// The result of scanning for quarantined directories.
#[derive(Debug, Default)]
pub(crate) struct QuarantineScan {
    /// The directories with a valid manifest, oldest first.
    pub dirs: Vec<QuarantinedDir>,
    /// A warning for each entry that is not a valid pair of directory and manifest.
    pub odd: Vec<String>,
}

/// The quarantined data directories of an instance.
#[derive(Clone, Copy)]
pub(crate) struct Quarantine<'a> {
    pub(super) settings: &'a Settings,
}

impl Settings {
    pub(crate) fn quarantined(&self) -> Quarantine<'_> {
        Quarantine { settings: self }
    }
}

impl Postgres {
    /// Quarantines the data directory with its tablespaces, and returns its new path. No process may be using
    /// it. Measuring its size takes time, so `confirm` is called afterwards to check that the quarantine is
    /// still wanted.
    ///
    /// # Errors
    /// The directory stays in place, unless moving a tablespace failed after the preliminary checks. That
    /// tablespace is then moved before the next clone, or the clone fails.
    pub async fn quarantine(
        &self,
        aside: &QuarantineInfo,
        confirm: impl Fn() -> bool,
        deadline: Instant,
    ) -> Result<PathBuf, Error> {
        let dir = &self.setup().data_dir;
        if is_vacant(dir)? {
            return Err(Error::Unfit(format!("cannot quarantine {}: it does not exist", dir.display())));
        }
        let found = movable_dirs(dir)?;
        let counted = deadline.min(Instant::now() + MEASURE_TIMEOUT);
        let bytes = disk_usage(dir.clone(), counted).await;
        let (path, number) = self.setup().quarantined().unused_path(&found)?;
        let elsewhere = external_dirs(found, number, counted).await;
        let manifest =
            Manifest { from: dir.clone(), bytes, elsewhere, boot: Uptime::now(), aside: aside.clone() };
        let text = serde_json::to_vec_pretty(&format::versioned(&manifest))
            .map_err(|why| Error::Io { what: "write a manifest".to_owned(), why: why.into() })?;
        files::replace(&manifest_path(&path), &text)?;
        if !confirm() {
            files::remove(&manifest_path(&path))?;
            let why = "quarantine cancelled: the leader changed or is gone, so the data directory could not be \
                       re-cloned";
            return Err(Error::Unfit(why.to_owned()));
        }
        self.setup().remember_wal_dir()?;
        move_out(dir, &path)?;
        move_external_dirs(&path, &manifest)?;
        Ok(path)
    }

    /// Moves a quarantined directory back to the vacant data directory, so that a restore command can reuse its files.
    /// Returns false, and moves nothing, unless all its parts can return by a rename.
    ///
    /// # Errors
    /// If a rename fails.
    pub fn unquarantine(&self, quarantined: &QuarantinedDir) -> Result<bool, Error> {
        let dir = &self.setup().data_dir;
        let parts = &quarantined.manifest.elsewhere;
        let is_movable = parts.iter().all(|part| part.to.is_dir() && !part.from.exists());
        if !is_movable || !is_vacant(dir)? || !quarantined.path.join("PG_VERSION").exists() {
            return Ok(false);
        }
        move_in(&quarantined.path, dir)?;
        relink_returned(dir)?;
        files::remove(&manifest_path(&quarantined.path))?;
        for part in parts {
            rename_durably(&part.to, &part.from)?;
            relink(dir, &part.link, &part.from)?;
        }
        Ok(true)
    }

    /// The quarantined directories that have a valid manifest, oldest first.
    ///
    /// # Errors
    /// If the parent of the data directory cannot be read.
    pub fn quarantined_dirs(&self) -> Result<Vec<QuarantinedDir>, Error> {
        self.setup().quarantined().scan().map(|found| found.dirs)
    }
}

impl Quarantine<'_> {
    /// An unused path for a quarantined directory, and its number. The number exceeds all existing ones, so
    /// that the newest directory can be identified even after the clock has gone back.
    pub(super) fn unused_path(&self, parts: &[(PathBuf, PathBuf)]) -> Result<(PathBuf, u64), Error> {
        let (parent, prefix) = sibling_name(&self.settings.data_dir, QUARANTINE_SUFFIX)?;
        let (_, removing) = sibling_name(&self.settings.data_dir, REMOVING_SUFFIX)?;
        // A dangling symbolic link also occupies a name.
        let is_taken = |path: &Path| fs::symlink_metadata(path).is_ok();
        let names = entry_names(&parent)?;
        let highest = names.iter().filter_map(|name| {
            let name = name.to_str()?;
            let number = name.strip_prefix(&prefix).or_else(|| name.strip_prefix(&removing))?;
            let number: u64 = number.trim_end_matches(".json").parse().ok()?;
            (number < NUMBER_MAX).then(|| number + 1)
        });
        let highest = highest.max().unwrap_or(0);
        for number in unix_seconds().max(highest).. {
            let path = parent.join(format!("{prefix}{number}"));
            let gone = parent.join(format!("{removing}{number}"));
            let is_part_taken = parts
                .iter()
                .any(|(_, location)| quarantine_paths(location, number).iter().any(|it| is_taken(it)));
            let is_one_taken = |path: &PathBuf| is_taken(path) || is_taken(&manifest_path(path));
            if ![&path, &gone].into_iter().any(is_one_taken) && !is_part_taken {
                return Ok((path, number));
            }
        }
        Err(Error::Unfit(format!(
            "found no unused directory name beside {}",
            self.settings.data_dir.display()
        )))
    }

    /// Finishes quarantines that were interrupted before all external directories were moved.
    pub(crate) fn finish_moves(&self) -> Result<(), Error> {
        self.scan()?
            .dirs
            .iter()
            .try_for_each(|quarantined| move_external_dirs(&quarantined.path, &quarantined.manifest))
    }

    pub(crate) fn scan(&self) -> Result<QuarantineScan, Error> {
        let (parent, prefix) = sibling_name(&self.settings.data_dir, QUARANTINE_SUFFIX)?;
        let mut found = QuarantineScan::default();
        let mut names = entry_names(&parent)?;
        names.retain(|name| !files::is_temporary(name));
        names.sort();
        for name in names.iter().filter_map(|name| name.to_str()?.strip_prefix(&prefix)) {
            let path = parent.join(format!("{prefix}{name}"));
            match name.strip_suffix(".json") {
                Some(quarantined) if !parent.join(format!("{prefix}{quarantined}")).exists() => found.odd.push(format!(
                    "the manifest {} has no directory: the quarantine was interrupted, or the directory was removed manually",
                    path.display()
                )),
                Some(_) => {}
                None => match read_manifest(&path, name) {
                    Ok(quarantined) => found.dirs.push(quarantined),
                    Err(why) => found
                        .odd
                        .push(format!("{} is never deleted automatically because {why}; inspect and \
                             remove it manually", path.display())),
                },
            }
        }
        found.dirs.sort_by_key(|quarantined| quarantined.seconds);
        Ok(found)
    }

    /// The WAL directory that the next clone needs, if it still holds the WAL of this quarantined data directory.
    pub(crate) fn occupied_wal_dir(&self, quarantined: &QuarantinedDir) -> Result<Option<PathBuf>, Error> {
        let was_renamed = quarantined.manifest.elsewhere.iter().any(|part| part.link == Path::new("pg_wal"));
        let previous = files::read(&self.settings.run_dir.join(PREVIOUS_WAL_DIR))?.map(PathBuf::from);
        let target = quarantined.path.join("pg_wal").canonicalize().ok();
        let is_unused = is_vacant(&self.settings.data_dir)?;
        Ok(target.filter(|dir| is_unused && !was_renamed && Some(dir) == previous.as_ref()))
    }

    /// Moves WAL into the most recently quarantined data directory, if its WAL directory could not be renamed
    /// because it is a mount point or its parent is read-only. An interrupted move resumes at the next call.
    pub(crate) async fn vacate_wal_dir(&self) -> Result<(), Error> {
        let Some(quarantined) = self.scan()?.dirs.pop() else { return Ok(()) };
        let link = quarantined.path.join("pg_wal");
        let moving = quarantined.path.join(MOVING_WAL);
        if let Some(dir) = self.occupied_wal_dir(&quarantined)? {
            tracing::info!(from = %dir.display(), to = %link.display(), "moving old WAL out of the WAL directory");
            let stop = CancelOnDrop::default();
            let to = moving.clone();
            let cancelled = stop.flag();
            let moved = spawn_blocking(move || move_contents(&dir, &to, &cancelled)).await;
            moved.unwrap_or_else(|panic| Err(Error::io("move WAL")(panic.into())))?;
            files::remove(&link)?;
        }
        if files::exists(&moving)? && !link.is_symlink() {
            files::rename(moving, link).await?;
        }
        Ok(())
    }
}

fn read_manifest(path: &Path, name: &str) -> Result<QuarantinedDir, String> {
    let seconds = name.parse().map_err(|_| "its name does not end in a number".to_owned())?;
    if !fs::symlink_metadata(path).is_ok_and(|found| found.is_dir()) {
        return Err("it is not a directory".to_owned());
    }
    let manifest = read_manifest_file(&manifest_path(path))?;
    Ok(QuarantinedDir { path: path.to_owned(), seconds, manifest })
}
