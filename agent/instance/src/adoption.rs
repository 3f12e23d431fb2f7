//! The local instance while it is being adopted, and the check that keeps an agent from starting too early.

use crate::datadir::state_file;
use crate::{adapter, convert};
use anyhow::{Context as _, bail, ensure};
use primacy_core::instance::{Data, PersistentState};
use primacy_member::host::directories;
use primacy_member::settings::{STORE, Settings, pause};
use primacy_os::files;
use primacy_os::text_files::if_exists;
use primacy_postgres::adoption::RunningServer;
use primacy_postgres::{DataDirState, Instant, Postgres};
use primacy_store::adoption;
use primacy_store::backend::Backend;
use primacy_store::records::dynamic_config;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// In the run directory: an empty file that exists from the first change by `adopt --running` until an agent starts.
const MARKER: &str = "adopting";

/// The timeout of each step. An inspection has to search for the end of the WAL.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The deadline for one step of an adoption.
pub fn step_deadline() -> Instant {
    Instant::now() + TIMEOUT
}

/// A complete data directory, whose server may be running.
pub struct Candidate {
    /// The adapter for the data directory.
    pub postgres: Postgres,
    /// The contents of the state file.
    pub saved: PersistentState,
    /// The system identifier, timeline history and WAL position.
    pub data: Data,
    /// The server is or was a standby.
    pub standby: bool,
    /// The server, if it is running.
    pub server: Option<RunningServer>,
}

impl Candidate {
    /// Examines the data directory that `settings` name. Nothing is created or changed.
    ///
    /// # Errors
    /// If the directory is not a complete data directory of this user, or its running server cannot be queried.
    pub async fn examine(settings: &Settings) -> anyhow::Result<Candidate> {
        directories::check_user()?;
        let (postgres, data_dir, run_dir) = open(settings)?;
        directories::check_owner(&data_dir)?;
        let saved = state_file::load(&data_dir, &run_dir)?;
        let server = postgres.running_server(step_deadline()).await;
        let server =
            server.context("could not query PostgreSQL; check postgresql.authentication.superuser")?;
        let (data, standby) = match &server {
            Some(server) => {
                (convert::data(server.system_id(), server.position(), &server.forks), server.in_recovery)
            }
            None => match postgres.inspect(step_deadline()).await? {
                DataDirState::Present(found) => {
                    (convert::data(found.system_id, found.position, &found.forks), found.signal)
                }
                DataDirState::Absent => bail!("{} is empty", data_dir.display()),
                DataDirState::Incomplete(why) => bail!("{}: {why}", data_dir.display()),
                DataDirState::Foreign(why) => bail!("{}: {why}", data_dir.display()),
            },
        };
        Ok(Candidate { postgres, saved, data, standby, server })
    }

    /// The data directory, with symbolic links resolved.
    pub fn data_dir(&self) -> PathBuf {
        self.postgres.current_settings().data_dir.clone()
    }

    /// The run directory, which may not exist yet.
    pub fn run_dir(&self) -> PathBuf {
        self.postgres.current_settings().run_dir.clone()
    }

    /// Records that the running server is about to be reconfigured.
    ///
    /// # Errors
    /// If the marker cannot be written.
    pub fn begin(&self) -> anyhow::Result<()> {
        Ok(files::replace(&self.run_dir().join(MARKER), b"")?)
    }

    /// Removes the record that [`Candidate::begin`] has written.
    ///
    /// # Errors
    /// If the marker cannot be removed.
    pub fn end(&self) -> anyhow::Result<()> {
        remove_marker(&self.run_dir())
    }
}

/// Creates the run directory and takes the agent's lock.
///
/// # Errors
/// If an agent or another command holds the lock.
pub fn lock(settings: &Settings) -> anyhow::Result<File> {
    directories::check_user()?;
    open(settings)?;
    Ok(directories::claim(&settings.postgres.data_dir, settings.postgres.run_dir.as_deref())?.lock)
}

/// The adapter, the resolved data directory and the run directory.
fn open(settings: &Settings) -> anyhow::Result<(Postgres, PathBuf, PathBuf)> {
    let mut settings = settings.clone();
    let data_dir = &settings.postgres.data_dir;
    let data_dir =
        data_dir.canonicalize().with_context(|| format!("postgresql.data_dir: {}", data_dir.display()))?;
    settings.postgres.data_dir.clone_from(&data_dir);
    let run_dir = settings.postgres.run_dir();
    Ok((adapter::create(&settings, run_dir.clone())?, data_dir, run_dir))
}

/// Refuses the first start after `adopt --running` unless the adoption is complete and the cluster is still paused.
/// Otherwise the agent would kill the server, which has no guard yet.
///
/// # Errors
/// Names the step that is missing.
pub async fn check_start(store: &impl Backend, settings: &Settings, run_dir: &Path) -> anyhow::Result<()> {
    let unreachable = || format!("could not check in {STORE} that the adoption is complete");
    if !run_dir.join(MARKER).exists() {
        return Ok(());
    }
    ensure!(
        adoption::is_taken_over(store).await.with_context(unreachable)?,
        "the adoption is not complete; run `primacy adopt --running` on all standbys and then on the primary"
    );
    let (postgres, _, _) = open(settings)?;
    if postgres.postmaster_pid().is_some() {
        // A Patroni that was started again has replaced the configuration.
        let is_own =
            postgres.running_server(step_deadline()).await?.is_some_and(|server| server.has_own_config);
        ensure!(
            is_own && postgres.identity().is_some(),
            "the adoption of this member was interrupted or undone; stop Patroni and repeat `primacy adopt --running`"
        );
        let dynamic = dynamic_config::read(store, TIMEOUT).await.with_context(unreachable)?;
        let Some(dynamic) = dynamic.filter(|stored| pause::details(&stored.section).is_some()) else {
            bail!(
                "the cluster was resumed before this agent had taken over its running PostgreSQL; run `primacy pause`, \
                 start this agent, and resume again"
            );
        };
        // The agent falls back to this copy if etcd is slow during its start.
        dynamic_config::save_copy(&dynamic.section, &settings.prefix, run_dir)
            .await
            .context("could not save the dynamic configuration")?;
    }
    remove_marker(run_dir)
}

fn remove_marker(run_dir: &Path) -> anyhow::Result<()> {
    let path = run_dir.join(MARKER);
    let removed = if_exists(fs::remove_file(&path));
    removed.map(drop).map_err(|error| anyhow::anyhow!("could not remove {}: {error}", path.display()))
}
