//! The checks before an upgrade, which run while the server does.

use super::convert::copied_bytes;
use super::scratch::Scratch;
use super::survey::Survey;
use super::workspace::{MajorUpgrade, blocking, unlimited};
use crate::datadir::external::{movable_dirs, tablespace_links};
use crate::error::Error;
use crate::settings::Settings;
use crate::sql::pinned::Purpose;
use crate::util::bytes::Bytes;
use crate::util::child_process::Program;
use crate::util::dirs::entry_names;
use crate::util::layout::client_socket_dir;
use crate::util::{files, programs};
use crate::version::{Feature, Version};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

/// The programs that an upgrade needs besides those of a member.
const OLD_PROGRAMS: [&str; 3] = ["pg_ctl", "pg_resetwal", "pg_dumpall"];
const NEW_PROGRAMS: [&str; 7] =
    ["pg_ctl", "pg_resetwal", "pg_dumpall", "pg_upgrade", "pg_dump", "pg_restore", "vacuumdb"];

/// The space for one temporary data directory, besides its catalogs and two WAL segments.
const SCRATCH_BYTES: u64 = 64 << 20;

impl MajorUpgrade {
    /// Checks that this host can run the surveyed databases on the new version with its configuration, and
    /// returns the configured parameters that it will ignore. The primary needs more programs and space.
    ///
    /// # Errors
    /// The first problem, with its remedy.
    pub async fn check(&self, survey: &Survey, is_primary: bool) -> Result<BTreeSet<String>, Error> {
        let old = self.postgres.setup();
        let dir = self.dir();
        let mut needed = Vec::new();
        if is_primary {
            needed.extend(OLD_PROGRAMS.map(|name| programs::path(&old.bin_dir, name)));
        }
        needed.extend(NEW_PROGRAMS.map(|name| programs::path(&self.bin_dir, name)));
        if let Some(path) = needed.iter().find(|path| !path.is_file()) {
            return Err(Error::Unfit(format!(
                "{} is missing; install the package that has it",
                path.display()
            )));
        }
        self.reset().await?;
        let own = survey.clone();
        blocking(move |_| check_directories(&old, &dir, needed_bytes(&old, &own, is_primary)?)).await?;
        let config = self.postgres.desired_config();
        let unknown_to_new = self.new_instance().binaries.unknown_parameters(&config).await;
        let unknown_to_old = self.postgres.binaries.unknown_parameters(&config).await;
        let ignored = &unknown_to_new - &unknown_to_old;
        let scratch = self.new_scratch(survey);
        scratch.create(survey).await?;
        scratch.start().await?;
        let checked = self.check_extensions(&scratch, survey).await;
        scratch.stop().await?;
        checked?;
        self.try_configuration(&scratch, survey).await?;
        Ok(ignored)
    }

    pub(super) fn new_scratch(&self, survey: &Survey) -> Scratch {
        Scratch::new(&self.postgres.setup(), &self.bin_dir, self.to, self.dir().join("new"), survey)
            .for_new_version()
    }

    pub(super) fn old_scratch(&self, survey: &Survey) -> Result<Scratch, Error> {
        let old = self.postgres.setup();
        Ok(Scratch::new(&old, &old.bin_dir, Version::of_data(&old.data_dir)?, self.dir().join("old"), survey))
    }

    async fn check_extensions(&self, scratch: &Scratch, survey: &Survey) -> Result<(), Error> {
        let what = "check the extensions";
        let to = self.to;
        let available = scratch.value(what, "SELECT json_agg(name) FROM pg_available_extensions").await?;
        let available: BTreeSet<String> =
            serde_json::from_str(&available).map_err(|why| Error::io(what)(why.into()))?;
        let missing: Vec<_> = survey.extensions.difference(&available).map(String::as_str).collect();
        if !missing.is_empty() {
            return Err(Error::Unfit(format!(
                "PostgreSQL {to} lacks the extension {}; install it for that version, or use DROP EXTENSION",
                missing.join(", ")
            )));
        }
        for library in &survey.libraries {
            if let Err(error) =
                scratch.value("load it", &format!("LOAD '{}'; SELECT 1", library.replace('\'', "''"))).await
            {
                return Err(Error::Unfit(format!(
                    "PostgreSQL {to} lacks the library {library} ({error}); install it for that version, or \
                     update, drop or reset what uses it"
                )));
            }
        }
        Ok(())
    }

    /// After [`check`](Self::check), loads the schema into a temporary server of the old version, and
    /// upgrades that. Returns how long `pg_upgrade` has taken.
    ///
    /// # Errors
    /// If the real upgrade would fail too, or the schema cannot be dumped.
    pub async fn rehearse(&self, survey: &Survey) -> Result<Duration, Error> {
        let live = self.postgres.setup();
        let old = self.old_scratch(survey)?;
        let dump = self.dir().join("schema.sql");
        let options = [
            "--schema-only",
            "--binary-upgrade",
            "--quote-all-identifiers",
            "--lock-wait-timeout=60s",
            "--no-sync",
        ];
        let omitted = ["--no-tablespaces", "--no-subscriptions", "--no-role-passwords"];
        self.client(&live.bin_dir, "pg_dumpall")
            .args(options)
            .args(omitted)
            // The dump does not create the role that has made it.
            .args(["--role", &survey.superuser])
            .arg("--file")
            .arg(&dump)
            .run(unlimited())
            .await?;
        old.create(survey).await?;
        old.start().await?;
        let psql = old.settings.program("psql").args([
            "-Xq",
            "-d",
            "template1",
            "-o",
            "/dev/null",
            "-v",
            "VERBOSITY=terse",
        ]);
        let psql = psql
            .args(["-U", &survey.superuser, "-p", &old.settings.port.to_string(), "-h"])
            .arg(&old.settings.run_dir);
        let loaded =
            psql.env("PGOPTIONS", &old.session_options()).arg("-f").arg(&dump).finish(unlimited()).await?;
        old.stop().await?;
        // Some minor releases create that role nevertheless.
        let harmless = format!("role \"{}\" already exists", survey.superuser);
        let mut errors =
            loaded.err.lines().filter_map(|line| line.split_once("ERROR:")).map(|(_, error)| error.trim());
        if let Some(error) = errors.find(|error| *error != harmless) {
            return Err(Error::Unfit(format!(
                "the schema cannot be dumped and restored, which pg_upgrade needs: {error}"
            )));
        }
        loaded.success()?;
        let began = Instant::now();
        self.new_scratch(survey).upgrade_from(&old).await?;
        Ok(began.elapsed())
    }

    /// Collects the statistics that `pg_upgrade` has not kept, on the running new version.
    ///
    /// # Errors
    /// If `vacuumdb` fails.
    pub async fn analyze(&self) -> Result<(), Error> {
        let missing = self.to.has(Feature::KeptStatistics).then_some("--missing-stats-only");
        let vacuumdb =
            self.client(&self.bin_dir, "vacuumdb").args(["--all", "--analyze-in-stages", "--quiet"]);
        vacuumdb.args(missing).run(unlimited()).await.map(drop)
    }

    /// A client program that connects to the instance.
    fn client(&self, bin_dir: &Path, name: &'static str) -> Program {
        let live = self.postgres.setup();
        let program = Settings { bin_dir: bin_dir.to_owned(), ..Default::default() }.program(name);
        let program = program
            .env("PGPASSWORD", live.superuser.password.as_deref().unwrap_or_default())
            .env("PGOPTIONS", &live.session_options(Purpose::Superuser));
        program
            .args(["-w", "-U", &live.superuser.name, "-p", &live.port.to_string(), "-h"])
            .arg(client_socket_dir(&live.run_dir))
    }
}

/// The space for the files of an upgrade.
fn needed_bytes(old: &Settings, survey: &Survey, is_primary: bool) -> Result<u64, Error> {
    let copied = copied_bytes(&old.data_dir, survey)?;
    let overhead = 2 * survey.number("wal_segment_size") + SCRATCH_BYTES;
    // Every member has the bundle and its new data directory. The primary also has the input and the result
    // of `pg_upgrade`.
    let result = copied.new + overhead;
    Ok(if is_primary { copied.old + overhead + 3 * result } else { 2 * result })
}

/// Checks that `dir` has room for `bytes`, that files can be linked into it, and that the data directory can
/// be quarantined.
fn check_directories(old: &Settings, dir: &Path, bytes: u64) -> Result<(), Error> {
    let data_dir =
        old.data_dir.canonicalize().map_err(Error::io(format!("access {}", old.data_dir.display())))?;
    movable_dirs(&old.data_dir)?;
    let links = tablespace_links(&old.data_dir)?;
    let is_inside = |location: &Path| location.canonicalize().is_ok_and(|it| it.starts_with(&data_dir));
    if links.len() < entry_names(&data_dir.join("pg_tblspc"))?.len()
        || links.iter().any(|(_, location)| is_inside(location))
    {
        return Err(Error::Unfit(format!(
            "a tablespace is inside {}; move its tables to one outside",
            data_dir.display()
        )));
    }
    let link = dir.join("link");
    let failed = format!(
        "create a hard link from {} in {}; both must be on one file system that supports that",
        data_dir.display(),
        dir.display()
    );
    fs::hard_link(data_dir.join("PG_VERSION"), &link).map_err(Error::io(failed))?;
    let inode = |path: &Path| path.metadata().map(|found| (found.dev(), found.ino())).ok();
    let is_same_file = inode(&link) == inode(&data_dir.join("PG_VERSION"));
    files::remove(&link)?;
    if !is_same_file {
        return Err(Error::Unfit(format!(
            "the file system of {} reports different inode numbers for the hard links of one file; mount a \
             FUSE file system with use_ino, or move the data to another one",
            data_dir.display()
        )));
    }
    let volume = rustix::fs::statvfs(dir).map_err(|why| Error::io("read the free space")(why.into()))?;
    let free = volume.f_bavail * volume.f_frsize;
    if free < bytes {
        return Err(Error::Unfit(format!(
            "too little space at {}: {} are free, but the copies of the catalogs and of the transaction \
             status need {}; free some space",
            data_dir.display(),
            Bytes(free),
            Bytes(bytes)
        )));
    }
    Ok(())
}
