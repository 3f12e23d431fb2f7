//! Installs the [commit library](primacy_commit) for a start, and finds out whether the running server has it.

use crate::error::Error;
use crate::handle::Postgres;
use crate::util::files;
use crate::util::quoting::literal;
use primacy_commit::{CHECK_ANSWER, CHECK_VARIABLE, ENFORCE_PARAMETER, FILE_NAME, LIBRARY};
use primacy_os::proc;
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

/// How long `postgres --version` may take with the library.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether a running server has the commit library.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LibraryState {
    /// It has.
    Active,
    /// It will have at its next start.
    PendingRestart,
    /// It has not, and a restart would not help.
    Failed,
    /// It has not, as configured.
    Off,
}

impl LibraryState {
    /// Whether the server lacks the library although it should have it.
    pub fn is_missing(self) -> bool {
        matches!(self, LibraryState::PendingRestart | LibraryState::Failed)
    }
}

/// The result of [`Postgres::commit_library`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitLibrary {
    /// Whether the server has the library.
    pub state: LibraryState,
    /// The reason for [`LibraryState::Failed`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl Postgres {
    /// Examines the running server.
    ///
    /// # Errors
    /// If the server does not answer by the deadline.
    pub async fn commit_library(&self, deadline: Instant) -> Result<CommitLibrary, Error> {
        let in_state = |state| CommitLibrary { state, error: None };
        let failed = |error| CommitLibrary { state: LibraryState::Failed, error: Some(error) };
        if self.has_commit_library(deadline).await? {
            return Ok(in_state(LibraryState::Active));
        }
        if !self.setup().commit_library {
            return Ok(in_state(LibraryState::Off));
        }
        if self.was_started_with_library() {
            let error = "PostgreSQL was started with the library, but has not activated it; an extension \
                         may have replaced shmem_startup_hook";
            return Ok(failed(error.to_owned()));
        }
        match self.prepare_library(deadline).await {
            Ok(_) => Ok(in_state(LibraryState::PendingRestart)),
            Err(error) => Ok(failed(error)),
        }
    }

    pub(crate) async fn has_commit_library(&self, deadline: Instant) -> Result<bool, Error> {
        // A mere placeholder for the parameter has no row.
        let name = literal(&ENFORCE_PARAMETER.to_string_lossy());
        let query = format!("SELECT count(*) FROM pg_show_all_settings() WHERE name = {name}");
        let rows = self.sql.value("look for the commit library", &query, deadline).await?;
        Ok(rows != "0")
    }

    /// The value of `LD_PRELOAD` for a start; `None` if the server must start without the library.
    pub(super) async fn preload(&self, deadline: Instant) -> Option<String> {
        if !self.setup().commit_library {
            return None;
        }
        match self.prepare_library(deadline).await {
            Ok(preload) => Some(preload),
            Err(error) => {
                tracing::warn!(%error, "starting PostgreSQL without the commit library");
                None
            }
        }
    }

    fn was_started_with_library(&self) -> bool {
        let Some(pid) = self.postmaster.pid() else { return false };
        let preloaded = proc::variable(pid.unsigned_abs(), "LD_PRELOAD");
        preloaded.is_some_and(|files| files.to_string_lossy().contains(FILE_NAME))
    }

    /// Writes the library into the run directory. Returns the value of `LD_PRELOAD` for that file, or else for the packaged copy.
    async fn prepare_library(&self, deadline: Instant) -> Result<String, String> {
        if LIBRARY.is_empty() {
            return Err(format!("the library does not support {}", std::env::consts::ARCH));
        }
        let own = self.setup().run_dir.join(FILE_NAME);
        let error = match self.install_library(&own, deadline).await {
            Ok(preload) => return Ok(preload),
            Err(error) => error,
        };
        match &self.setup().packaged_library {
            Some(copy) if copy.exists() => {
                self.try_library(copy, deadline).await.map_err(|second| format!("{error}; {second}"))
            }
            Some(copy) => Err(format!("{error}; there is no copy at {}", copy.display())),
            None => Err(error),
        }
    }

    async fn install_library(&self, path: &Path, deadline: Instant) -> Result<String, String> {
        if !is_intact(path) {
            files::write(path.to_owned(), LIBRARY.to_vec()).await.map_err(|error| error.to_string())?;
        }
        self.try_library(path, deadline).await
    }

    /// Checks that `postgres` loads this file, and returns the value of `LD_PRELOAD`. A truncated file would crash the server.
    async fn try_library(&self, path: &Path, deadline: Instant) -> Result<String, String> {
        let Some(name) = path.to_str().filter(|name| !name.contains([' ', ':'])) else {
            return Err(format!("LD_PRELOAD cannot express the path \"{}\"", path.display()));
        };
        let preload = match std::env::var("LD_PRELOAD") {
            Ok(others) if !others.is_empty() => format!("{others}:{name}"),
            _ => name.to_owned(),
        };
        if self.binaries.has_loaded(path) && is_intact(path) {
            return Ok(preload);
        }
        let trial = self.setup().program("postgres").arg("--version");
        let trial = trial.env("LD_PRELOAD", &preload).env(&CHECK_VARIABLE.to_string_lossy(), "1");
        let output = trial.finish(deadline.min(Instant::now() + TRIAL_TIMEOUT)).await;
        let output = output.map_err(|error| error.to_string())?;
        if output.succeeded && output.out.contains(CHECK_ANSWER) {
            self.binaries.note_loaded(path);
            return Ok(preload);
        }
        let reason = match output.err.lines().next() {
            Some(message) => message,
            None if output.succeeded => "it ignores LD_PRELOAD, or lacks a symbol that the library needs",
            None => "it crashes",
        };
        Err(format!("postgres does not load {name}: {reason}"))
    }
}

fn is_intact(path: &Path) -> bool {
    fs::read(path).is_ok_and(|content| content == LIBRARY)
}
