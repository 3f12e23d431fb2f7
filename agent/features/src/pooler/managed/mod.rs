//! The PgBouncer that `primacy proxy` runs in front of its read-write port. It has a thread of its own, so that none of its
//! failures affects the other ports.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `leader` | reports to the leader, and passes its announcements to the [task](crate::pooler::control::Task) that pauses PgBouncer |
//! | `process` | starts PgBouncer, and starts it again after a failure |
//! | `keeper` | reloads PgBouncer when its roles, settings or certificates change |
//! | `refused` | ends the wait of a client whose role the server refuses |
//! | `child` | runs the executable, and reads its log |
//! | `ini_files` | PgBouncer's configuration |
//! | `state` | what these parts share |
//! | `pool_metrics` | the pools, and their metrics |

mod child;
mod ini_files;
mod keeper;
mod leader;
mod pool_metrics;
mod process;
mod refused;
mod state;

pub(crate) use self::pool_metrics::add_metrics;
pub(crate) use self::state::Health;

use self::ini_files::Directory;
use self::state::State;
use crate::pooler::control::Program;
use crate::routing::discovery::Destinations;
use anyhow::Context as _;
use primacy_member::settings::live::LiveSettings;
use primacy_member::settings::{Address, PoolerSettings, Settings};
use primacy_os::runtime;
use std::sync::Arc;
use tokio::sync::{oneshot, watch};

/// A running pooler. Dropping it deletes its files. PgBouncer is killed when the process exits.
pub(crate) struct Pooler {
    state: Arc<State>,
    /// Its sender is dropped when the thread ends.
    ended: oneshot::Receiver<()>,
    _directory: tempfile::TempDir,
}

impl Pooler {
    /// `server` is the proxy's read-write port.
    pub(crate) fn start(
        settings: PoolerSettings,
        server: Address,
        live: LiveSettings,
        destinations: watch::Receiver<Destinations>,
    ) -> anyhow::Result<Pooler> {
        let temporary = Directory::create().context("could not create a directory for PgBouncer")?;
        let state =
            Arc::new(State::new(settings, server, live, destinations, Directory::at(temporary.path()))?);
        let (alive, ended) = oneshot::channel();
        let shared = Arc::clone(&state);
        runtime::spawn_thread("pooler", async move || {
            tokio::select! {
                () = process::supervise(&shared) => {}
                never = leader::follow(&shared) => match never {},
                never = leader::follow_route(&shared) => match never {},
            }
            drop(alive);
        })?;
        Ok(Pooler { state, ended, _directory: temporary })
    }

    pub(crate) fn health(&self) -> watch::Receiver<Health> {
        self.state.health.subscribe()
    }

    /// Applies new `settings`, and makes PgBouncer read its certificates again.
    pub(crate) fn reload(&self, new: &PoolerSettings) {
        let mut applied = self.state.settings.borrow().clone();
        applied.settings.clone_from(&new.settings);
        applied.key_file.clone_from(&new.key_file);
        if applied != *new {
            tracing::warn!("proxy.pooler: changes of listen, program and the timeouts need a restart");
        }
        self.state.settings.send_replace(applied);
    }

    /// Lets the open transactions finish, and waits until PgBouncer has exited.
    pub(crate) async fn stop(&mut self) {
        self.state.is_stopping.send_replace(true);
        let _ = (&mut self.ended).await;
    }

    /// Waits until the thread has ended without a request.
    pub(crate) async fn failure(&mut self) {
        let _ = (&mut self.ended).await;
    }
}

/// The reasons why a pooler with these `settings` could not run on this host, apart from its port.
pub async fn check_pooler(proxy: &Settings, settings: &PoolerSettings) -> Vec<String> {
    let errors =
        [ini_files::read_key(&settings.key_file).err(), check_program(proxy, settings.clone()).await.err()];
    errors.into_iter().flatten().map(|error| format!("{error:#}")).collect()
}

async fn check_program(proxy: &Settings, mut pooler: PoolerSettings) -> anyhow::Result<()> {
    let program = Program::find(pooler.program.as_deref()).context("proxy.pooler.program")?;
    // Root runs PgBouncer as another user than the service does, who cannot read the private keys.
    if primacy_os::command_user().is_some() {
        pooler.settings.retain(|name, _| !ini_files::is_tls(name));
    }
    child::try_settings(&program, proxy, &pooler, ini_files::read_ca(proxy)?)
        .await
        .context("proxy.pooler.settings")
}
