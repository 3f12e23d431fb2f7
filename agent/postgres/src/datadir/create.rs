//! Creates a data directory in a staging directory on the same file system, so that it appears complete or not at all.
//!
//! Only staging directories that the agent has marked as its own are ever deleted.

use crate::datadir::backup::mark_identified;
use crate::datadir::external::clear_external;
use crate::datadir::host_files::CONFIGURATION;
use crate::datadir::orphans::kill_creators;
use crate::datadir::retention::PruneReport;
use crate::datadir::transit::{finish_move, is_vacant, move_in, return_host_files};
use crate::error::Error;
use crate::handle::Postgres;
use crate::names::{IDENTITY, INITDB_PASSWORD, QUARANTINE_SUFFIX, STAGING_MARKER, STAGING_SUFFIX};
use crate::settings::Settings;
use crate::util::dirs::{entry_names, sibling_name};
use crate::util::files::is_temporary;
use crate::util::{files, layout};
use crate::version::{Feature, Version};
use primacy_os::spawn_blocking;
use serde_json::Value;
use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use tokio::time::Instant;

impl Postgres {
    /// Creates the data directory of a new cluster with `initdb`.
    ///
    /// # Errors
    /// If the path is not empty, or `initdb` fails. No data directory is created then.
    pub async fn initdb(&self, identity: &Value, deadline: Instant) -> Result<(), Error> {
        let new = self.create_staging_dir(deadline).await?;
        let options = self.setup().with_wal_dir(&self.setup().initdb, &self.setup().basebackup)?;
        let options = with_checksums(options, Version::of_binaries(&self.setup().bin_dir, deadline).await?);
        let password = self.setup().run_dir.join(INITDB_PASSWORD);
        let superuser = &self.setup().superuser;
        let mut initdb = self.setup().program("initdb").arg("-D").arg(&new);
        initdb = initdb
            .arg("--username")
            .arg(&superuser.name)
            .args(["--auth-local=peer", "--auth-host=scram-sha-256"]);
        if let Some(secret) = &superuser.password {
            files::replace(&password, secret.as_bytes())?;
            initdb = initdb.arg("--pwfile").arg(&password);
        }
        let result = initdb.args(options).run(deadline).await;
        files::remove(&password)?;
        result?;
        self.setup().write_bootstrap_hba(&new)?;
        // A new cluster starts with its own configuration. That of an earlier one was quarantined with it.
        CONFIGURATION.iter().try_for_each(|name| files::remove(&self.setup().data_dir.join(name)))?;
        self.setup().install_data_dir(&new, identity)
    }

    /// Checks that the data directory is vacant, and frees the other places that a new one needs.
    pub(crate) async fn make_room(&self, deadline: Instant) -> Result<(), Error> {
        let dir = &self.setup().data_dir;
        finish_move(dir)?;
        if !is_vacant(dir)? {
            return Err(Error::Unfit(format!(
                "cannot create the data directory: {} is not empty",
                dir.display()
            )));
        }
        return_host_files(dir)?;
        layout::prepare(dir)?;
        let (parent, _) = sibling_name(dir, STAGING_SUFFIX)?;
        fs::create_dir_all(&parent).map_err(Error::io(format!("create {}", parent.display())))?;
        self.setup().quarantined().finish_moves()?;
        self.setup().quarantined().vacate_wal_dir().await?;
        self.remove_unfinished(deadline).await
    }

    /// Creates a staging directory and returns the path in it at which to build the data directory. Staging
    /// directories of interrupted operations are removed first.
    pub(crate) async fn create_staging_dir(&self, deadline: Instant) -> Result<PathBuf, Error> {
        self.make_room(deadline).await?;
        let dir = &self.setup().data_dir;
        let (parent, prefix) = sibling_name(dir, STAGING_SUFFIX)?;
        for number in std::process::id().. {
            let directory = parent.join(format!("{prefix}{number}"));
            match DirBuilder::new().mode(0o700).create(&directory) {
                Ok(()) => {
                    files::replace(&directory.join(STAGING_MARKER), b"")?;
                    return Ok(directory.join("data"));
                }
                Err(taken) if taken.kind() == ErrorKind::AlreadyExists => {}
                Err(why) => {
                    return Err(Error::Io { what: format!("create {}", directory.display()), why });
                }
            }
        }
        Err(Error::Unfit(format!("found no unused directory name beside {}", dir.display())))
    }

    /// Frees the space that interrupted clones and deletions still occupy.
    ///
    /// # Errors
    /// If their files cannot be deleted by the deadline.
    pub async fn remove_unfinished(&self, deadline: Instant) -> Result<(), Error> {
        let (parent, prefix) = sibling_name(&self.setup().data_dir, STAGING_SUFFIX)?;
        if !files::exists(&parent)? {
            return Ok(());
        }
        remove_staging_dirs(&parent, &prefix, deadline).await?;
        self.remove_partial_save(deadline).await?;
        let (_, aside) = sibling_name(&self.setup().data_dir, QUARANTINE_SUFFIX)?;
        for name in entry_names(&parent)?.iter().filter(|name| name.to_string_lossy().starts_with(&aside)) {
            // The manifest of a quarantine that failed.
            if is_temporary(name) {
                files::remove(&parent.join(name))?;
            }
        }
        self.setup().quarantined().finish_removals(&mut PruneReport::default(), deadline).await
    }
}

/// Turns data checksums on, unless the `options` of `initdb` turn them off. Only PostgreSQL 18 and later have an option for that.
fn with_checksums(mut options: Vec<String>, version: Version) -> Vec<String> {
    const ON: &str = "--data-checksums";
    const OFF: &str = "--no-data-checksums";
    let is_choice = |option: &String| option == ON || option == OFF;
    let is_off = options.iter().rfind(|option| is_choice(option)).is_some_and(|last| last == OFF);
    options.retain(|option| !is_choice(option));
    if !is_off {
        options.insert(0, ON.to_owned());
    } else if version.has(Feature::ChecksumsByDefault) {
        options.push(OFF.to_owned());
    }
    options
}

impl Settings {
    /// Writes the configured bootstrap lines, if any, to `pg_hba.conf` in a data directory that `initdb` has
    /// just created.
    pub(crate) fn write_bootstrap_hba(&self, dir: &Path) -> Result<(), Error> {
        match self.bootstrap_hba.as_slice() {
            [] => Ok(()),
            lines => files::replace(&dir.join("pg_hba.conf"), (lines.join("\n") + "\n").as_bytes()),
        }
    }

    /// Writes the identity file and moves the finished data directory to its final path.
    pub(crate) fn install_data_dir(&self, new: &Path, identity: &Value) -> Result<(), Error> {
        files::replace(&new.join(IDENTITY), identity.to_string().as_bytes())?;
        mark_identified(new)?;
        let dir = &self.data_dir;
        // Clear the tablespace list first, so that no cleanup empties tablespaces that are in use after the
        // rename.
        files::replace(&new.with_file_name(STAGING_MARKER), b"")?;
        move_in(new, dir)?;
        // Only the marker is left. If it cannot be removed, the next clone removes it.
        drop(new.parent().map(fs::remove_dir_all));
        self.forget_wal_dir()
    }
}

/// Removes the staging directories of interrupted operations, after killing the processes that still write to
/// them.
async fn remove_staging_dirs(parent: &Path, prefix: &str, deadline: Instant) -> Result<(), Error> {
    let entries = fs::read_dir(parent).map_err(Error::io(format!("read {}", parent.display())))?;
    for entry in entries.flatten() {
        let name = entry.file_name();
        let directory = entry.path();
        let Some(number) = name.to_str().and_then(|name| name.strip_prefix(prefix)) else { continue };
        let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
        // A crash or a full disk can come before the marker is complete.
        let is_unmarked = || entry_names(&directory).is_ok_and(|names| names.iter().all(is_temporary));
        if !is_directory
            || number.parse::<u32>().is_err()
            || !(directory.join(STAGING_MARKER).is_file() || is_unmarked())
        {
            tracing::warn!(path = %directory.display(), "not removing a staging directory that the agent did not create");
            continue;
        }
        kill_creators(&directory.join("data"), deadline).await?;
        let recorded =
            files::read(&directory.join(STAGING_MARKER))?.and_then(|text| serde_json::from_str(&text).ok());
        let recorded: Vec<PathBuf> = recorded.unwrap_or_default();
        let removed = spawn_blocking(move || {
            clear_external(&directory.join("data"), &recorded)?;
            // Remove the marker last, so that an interrupted cleanup can be repeated.
            match fs::remove_dir_all(directory.join("data")) {
                Err(why) if why.kind() != ErrorKind::NotFound => Err(why),
                Ok(()) | Err(_) => fs::remove_dir_all(&directory),
            }
        });
        let removed = removed.await.unwrap_or_else(|panic| Err(panic.into()));
        removed.map_err(Error::io("remove an unfinished data directory"))?;
    }
    Ok(())
}
