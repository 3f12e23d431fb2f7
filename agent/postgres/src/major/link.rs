//! Builds a member's new data directory from the bundle and its own files, and installs or discards it.

use super::bundle::{self, Manifest, Origin};
use super::scratch::PORT;
use super::workspace::{MajorUpgrade, Tree, blocking, split_relation, unlimited};
use crate::datadir::accepted::{AcceptedCopy, Upgraded};
use crate::datadir::external::{is_renamable, storage_dirs, tablespace_links};
use crate::datadir::inspect::{DataDirInfo, DataDirState};
use crate::datadir::orphans::kill_creators;
use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::{Position, parse_lsn};
use crate::names::{ACCEPTED, BACKUP_LABEL, UPGRADE_SUFFIX};
use crate::util::dirs::{create_directory, remove_all, remove_entry, rename_durably};
use crate::util::syncfs::{FileSystems, syncfs_is_reliable};
use crate::util::{files, layout};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A standby whose replay has not advanced for this long will not reach the primary's shutdown checkpoint.
const REPLAY_PATIENCE: Duration = Duration::from_secs(2);

impl MajorUpgrade {
    /// Deletes what an earlier step has left, and creates the directory for the [bundle](Self::bundle).
    ///
    /// # Errors
    /// If a file cannot be deleted, or the directory cannot be created.
    pub async fn reset(&self) -> Result<(), Error> {
        self.postgres.discard_upgrade().await?;
        let dir = self.dir();
        blocking(move |_| create_directory(&dir)).await
    }

    /// Lets the standby replay the WAL up to `end` if it can, and writes a restartpoint. Without a primary, its files then stay as
    /// they are, although it keeps answering queries.
    ///
    /// # Errors
    /// If the server does not answer.
    pub async fn flush_standby(&self, end: u64) -> Result<(), Error> {
        let (sql, mut last) = (&self.postgres.sql, (None, Instant::now()));
        while last.0 < Some(end) && last.1.elapsed() < REPLAY_PATIENCE {
            sleep(Duration::from_millis(20)).await;
            let replayed = sql
                .value(
                    "read the replay position",
                    "SELECT pg_last_wal_replay_lsn()",
                    sql.brief_deadline(unlimited()),
                )
                .await?;
            if parse_lsn(&replayed) > last.0 {
                last = (parse_lsn(&replayed), Instant::now());
            }
        }
        self.postgres.checkpoint(unlimited()).await
    }

    /// Builds the new data directory durably, and gives it the ID `id`. Returns false, and builds none, unless this member's latest
    /// checkpoint is the primary's shutdown checkpoint: nothing else shows that its files have all commits.
    ///
    /// # Errors
    /// If the bundle is invalid, or a file cannot be created.
    pub async fn link(&self, id: u64) -> Result<bool, Error> {
        let (live, dir, path) = (self.postgres.setup(), self.dir(), self.bundle());
        let control = live.control(unlimited()).await?;
        let own = Origin {
            system: control.system_id,
            timeline: control.checkpoint.timeline,
            checkpoint: control.checkpoint.lsn,
        };
        let volumes = FileSystems::open(storage_dirs(&live.data_dir)?).await?;
        let tablespaces = blocking(move |go_on| {
            let locations: BTreeMap<_, _> = tablespace_links(&live.data_dir)?
                .into_iter()
                .map(|(link, to)| (name_of(&link), to))
                .collect();
            let (manifest, contents) = bundle::open(&path, &locations.keys().cloned().collect())?;
            if manifest.origin != own
                || control.in_backup
                || files::exists(&live.data_dir.join(BACKUP_LABEL))?
            {
                return Ok(None);
            }
            remove_linked(&dir)?;
            build(&live.data_dir, &dir.join("data"), &locations, &manifest, contents, go_on)?;
            let version_dirs = manifest
                .directories
                .iter()
                .filter_map(|path| path.strip_prefix("pg_tblspc/")?.split_once('/'));
            let places = version_dirs
                .filter(|(_, name)| !name.contains('/'))
                .map(|(oid, name)| (oid.to_owned(), locations[oid].join(name)));
            Ok(Some(places.collect()))
        });
        let Some(tablespaces) = tablespaces.await? else { return Ok(false) };
        let new = self.new_version();
        if syncfs_is_reliable() {
            volumes.sync(storage_dirs(&self.postgres.setup().data_dir)?).await?;
        } else {
            new.program("initdb").args(["--sync-only", "-D"]).arg(&new.data_dir).run(unlimited()).await?;
            [&new.data_dir, &self.dir()].into_iter().try_for_each(|dir| files::sync_parent(dir))?;
        }
        let DataDirInfo { system_id: system, position: Position { timeline, lsn }, .. } =
            self.inspect().await?;
        let upgrade =
            Some(Upgraded { procedure: self.id, system, timeline, lsn, bin_dir: self.bin_dir.clone() });
        AcceptedCopy { upgrade, ..AcceptedCopy::new(id, tablespaces) }.save(&self.dir()).await.map(|()| true)
    }

    /// The state of the new data directory.
    ///
    /// # Errors
    /// If it is missing or incomplete.
    pub async fn inspect(&self) -> Result<DataDirInfo, Error> {
        match self.new_instance().inspect(unlimited()).await? {
            DataDirState::Present(found) if found.clean => Ok(found),
            _ => {
                Err(Error::Unfit(format!("the new data directory in {} is incomplete", self.dir().display())))
            }
        }
    }
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Creates the directory `new`. Each tablespace gets a directory on the file system of its location.
fn build(
    old: &Path,
    new: &Path,
    locations: &BTreeMap<String, PathBuf>,
    manifest: &Manifest,
    mut contents: impl Read,
    go_on: &dyn Fn() -> Result<(), Error>,
) -> Result<(), Error> {
    let mode = old.metadata().map_err(Error::io(format!("access {}", old.display())))?.mode() & 0o750;
    let failed = |path: &Path| Error::io(format!("create {}", path.display()));
    let create = |dir: &Path| {
        create_directory(dir)
            .and_then(|()| fs::set_permissions(dir, Permissions::from_mode(mode)).map_err(failed(dir)))
    };
    [new, &new.join("pg_tblspc")].into_iter().try_for_each(create)?;
    for (oid, location) in locations {
        let (link, staged) = (new.join("pg_tblspc").join(oid), staging_dir(location)?);
        // The link comes first, because only it leads a cleanup to the directory.
        symlink(&staged, &link).map_err(failed(&link))?;
        remove_entry(&staged).and_then(|()| create(&staged))?;
    }
    manifest.directories.iter().try_for_each(|path| create(&new.join(path)))?;
    for included in &manifest.files {
        go_on()?;
        let path = new.join(&included.path);
        let mut file = File::options()
            .write(true)
            .create_new(true)
            .mode(mode & 0o640)
            .open(&path)
            .map_err(failed(&path))?;
        if io::copy(&mut contents.by_ref().take(included.stored), &mut file).map_err(failed(&path))?
            < included.stored
        {
            return Err(Error::Unfit("the bundle of the upgrade is truncated".to_owned()));
        }
        io::copy(&mut io::repeat(0).take(included.size.saturating_sub(included.stored)), &mut file)
            .map_err(failed(&path))?;
    }
    let mut missing: BTreeSet<_> = manifest.links.keys().collect();
    for path in &Tree::read(old, &["base", "pg_tblspc"])?.files {
        go_on()?;
        let (relation, suffix) = split_relation(path);
        if let Some(to) = manifest.links.get(relation).map(|relation| new.join(format!("{relation}{suffix}")))
        {
            fs::hard_link(old.join(path), &to).map_err(failed(&to))?;
            missing.remove(path);
        }
    }
    missing.first().map_or(Ok(()), |path| {
        Err(Error::Unfit(format!(
            "{} is missing, although the primary has it; run `primacy reinit` for this member",
            old.join(path).display()
        )))
    })
}

/// A place for the new version's files of the tablespace at `location`, which the quarantine of the old ones does not move.
fn staging_dir(location: &Path) -> Result<PathBuf, Error> {
    let location = location.canonicalize().map_err(Error::io(format!("access {}", location.display())))?;
    let device = |path: &Path| path.metadata().map(|found| found.dev()).ok();
    if is_renamable(&location) && device(&location) == location.parent().and_then(device) {
        return Ok(layout::with_suffix(&location, UPGRADE_SUFFIX));
    }
    layout::create_work_dir(&location).map(|()| layout::inner_path(&location, UPGRADE_SUFFIX))
}

/// Removes the new data directory in `dir` with its tablespaces. Their files are links, so the old data stays.
fn remove_linked(dir: &Path) -> Result<(), Error> {
    files::remove(&dir.join(ACCEPTED))?;
    let staged = tablespace_links(&dir.join("data"))?.into_iter().map(|(_, target)| target);
    staged
        .filter(|target| name_of(target).ends_with(UPGRADE_SUFFIX))
        .try_for_each(|target| remove_entry(&target))?;
    remove_entry(&dir.join("data"))
}

impl Postgres {
    /// Whether files of an upgrade exist.
    pub fn has_upgrade_files(&self) -> bool {
        self.setup().upgrade_dir().exists()
    }

    /// The ID and the description of the complete data directory that [`MajorUpgrade::link`] has built, until it is installed.
    pub fn upgraded_copy(&self) -> Option<(u64, Upgraded)> {
        AcceptedCopy::load(&self.setup().upgrade_dir()).and_then(|copy| Some((copy.id, copy.upgrade?)))
    }

    /// Moves that directory into the place of the quarantined old one, which cannot be started afterwards: the new server changes
    /// the files that they share.
    ///
    /// # Errors
    /// As [`Postgres::install_copy`].
    pub async fn install_upgrade(&self, identity: &Value, deadline: Instant) -> Result<(), Error> {
        let (id, copy) = self
            .upgraded_copy()
            .ok_or_else(|| Error::Unfit("the upgraded data directory is missing".to_owned()))?;
        let old = self.quarantined_dirs()?.pop().map(|old| old.path.join("global/pg_control"));
        if let Some(control) = old.filter(|control| control.exists()) {
            rename_durably(&control, &control.with_extension("old"))?;
        }
        self.install_copy(id, Position { timeline: copy.timeline, lsn: copy.lsn }, identity, deadline)
            .await?;
        files::remove(&self.setup().upgrade_dir().join(ACCEPTED))
    }

    /// Deletes all files of an upgrade, after killing its temporary servers.
    ///
    /// # Errors
    /// If a file cannot be deleted.
    pub async fn discard_upgrade(&self) -> Result<(), Error> {
        let dir = self.setup().upgrade_dir();
        if !files::exists(&dir)? {
            return Ok(());
        }
        kill_creators(&dir, unlimited()).await?;
        let (own, socket) = (dir.clone(), self.setup().run_dir.join(format!(".s.PGSQL.{PORT}")));
        blocking(move |_| {
            [layout::with_suffix(&socket, ".lock"), socket]
                .iter()
                .try_for_each(|path| files::remove(path))?;
            remove_linked(&own)
        })
        .await?;
        remove_all(dir, unlimited()).await
    }
}
