//! Reads the archive settings of an instance.

use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::segment_name;
use crate::names::{ARCHIVE_CONF, SPOOL_SUFFIX};
use crate::util::dirs::sibling_name;
use crate::util::files;
use crate::util::quoting::quoted;
use crate::version::Feature;
use primacy_os::spawn_blocking;
use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;
use tokio::time::Instant;

/// The WAL archive of an instance, as configured at the time of [`Postgres::archive`].
#[derive(Clone, Debug)]
pub struct Archive {
    pub(super) postgres: Postgres,
    mode: String,
    pub(super) command: String,
    /// Replaces the member's `restore_command`.
    pub(super) restore_command: Option<String>,
    pub(super) library: bool,
    pub(super) segment: u64,
    pub(super) system_id: u64,
    pub(super) environment: Vec<(String, String)>,
    origin: Origin,
}

/// The inputs of the archive settings, kept to detect changes: the generated configuration text, and the
/// modification times of the user's files.
type Origin = (String, [Option<SystemTime>; 2]);

impl Postgres {
    /// Reads the archive settings that this instance has as a primary, including those from `ALTER SYSTEM`. The server
    /// need not run. Commands will run with `environment`.
    ///
    /// # Errors
    /// If the configuration or `pg_control` cannot be read.
    pub async fn archive(
        &self,
        environment: Vec<(String, String)>,
        deadline: Instant,
    ) -> Result<Archive, Error> {
        let postgres = self.clone();
        let path = self.setup().run_dir.join(ARCHIVE_CONF);
        let option = format!("config_file={}", path.display());
        let origin = blocking(move || {
            let origin = postgres.archive_origin();
            if !files::has_content(&path, &origin.0) {
                files::replace(&path, origin.0.as_bytes())?;
            }
            Ok(origin)
        });
        let origin = origin.await?;
        let show = |name: &str| {
            let reader = self.setup().program("postgres").args(["-C", name, "-c", &option, "-D"]);
            reader.arg(&self.setup().data_dir).run(deadline)
        };
        let mode = show("archive_mode").await?.trim().to_owned();
        let command = show("archive_command").await?.trim().to_owned();
        let library =
            self.setup().has(Feature::ArchiveLibrary) && !show("archive_library").await?.trim().is_empty();
        let control = self.setup().control(deadline).await?;
        let postgres = self.clone();
        let segment = control.segment;
        let system_id = control.system_id;
        let restore_command = None;
        Ok(Archive {
            postgres,
            mode,
            command,
            restore_command,
            library,
            segment,
            system_id,
            environment,
            origin,
        })
    }

    /// The spool directory.
    ///
    /// # Errors
    /// If the data directory has no parent.
    pub fn unarchived_dir(&self) -> Result<PathBuf, Error> {
        let (parent, name) = sibling_name(&self.setup().data_dir, SPOOL_SUFFIX)?;
        Ok(parent.join(name))
    }

    fn archive_origin(&self) -> Origin {
        let wanted = self.desired_config();
        let mut base = self.setup().base_conf();
        if !base.exists() {
            // An adopted data directory has no `postgresql.base.conf` until the agent first starts it.
            base = self.setup().data_dir.join("postgresql.conf");
        }
        let mut text = format!("include_if_exists {}\n", quoted(&base.to_string_lossy()));
        let parameters = wanted.primary.as_deref().unwrap_or(&wanted).parameters.iter();
        let relevant = parameters.filter(|(name, _)| name.to_ascii_lowercase().starts_with("archive_"));
        text.extend(relevant.map(|(name, value)| format!("{name} = {}\n", quoted(value))));
        let files = [base, self.setup().data_dir.join("postgresql.auto.conf")];
        (text, files.map(|path| fs::metadata(path).and_then(|file| file.modified()).ok()))
    }
}

impl Archive {
    /// Whether the configuration is unchanged. Files that the user's own files include are not checked.
    pub async fn is_current(&self) -> bool {
        self.blocking(|archive| Ok(archive.postgres.archive_origin() == archive.origin))
            .await
            .unwrap_or(false)
    }

    /// This archive, read with `command` instead of the member's `restore_command`.
    #[must_use]
    pub fn read_with(self, command: &str) -> Archive {
        Archive { restore_command: Some(command.to_owned()), ..self }
    }

    /// Whether `archive_mode` is `on` or `always`.
    pub fn is_enabled(&self) -> bool {
        self.mode != "off"
    }

    /// Whether PostgreSQL also archives as a standby.
    pub fn is_always(&self) -> bool {
        self.mode == "always"
    }

    /// Whether `archive_library` is set. Only PostgreSQL's archiver can call it.
    pub fn uses_library(&self) -> bool {
        self.library
    }

    /// Whether the agent can archive without PostgreSQL.
    pub fn has_command(&self) -> bool {
        !self.library && !self.command.is_empty()
    }

    /// The value of `archive_command`.
    pub fn command(&self) -> &str {
        &self.command
    }

    /// The size of a WAL segment in bytes.
    pub fn segment_size(&self) -> u64 {
        self.segment
    }

    /// The file name of a segment.
    pub fn segment_name(&self, timeline: u32, number: u64) -> String {
        segment_name(timeline, number.saturating_mul(self.segment), self.segment)
    }

    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Archive) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let archive = self.clone();
        blocking(move || work(&archive)).await
    }
}

/// The name of a timeline's history file.
pub fn history_name(timeline: u32) -> String {
    format!("{timeline:08X}.history")
}

/// Runs file operations on a blocking thread. They bypass the queue of configuration file writes, so that
/// they cannot delay a promotion or demotion.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    spawn_blocking(work).await.unwrap_or_else(|panic| Err(Error::io("access WAL files")(panic.into())))
}
