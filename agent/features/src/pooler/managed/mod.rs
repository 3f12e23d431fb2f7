//! The PgBouncer that `primacy proxy` runs in front of one of its ports. It has a thread of its own, so that none of its
//! failures affects the other ports.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `leader` | reports to the leader, and passes its announcements to the [task](crate::pooler::control::Task) that pauses PgBouncer |
//! | `process` | starts PgBouncer, and starts it again after a failure |
//! | `keeper` | reloads PgBouncer when its roles, settings or certificates change |
//! | `outdated`, `standbys`, `quiet` | finds the server connections that must be replaced, and replaces them between two logins |
//! | `stalled` | disconnects a client that does not read, once its server process has ended |
//! | `cancels` | forwards cancel requests during a pause |
//! | `child` | runs the executable, and reads its log |
//! | `ini_files`, `directory` | PgBouncer's configuration, and where it is |
//! | `state`, `placement` | what these parts share |
//! | `pool_metrics` | the pools, and their metrics |

mod cancels;
mod child;
mod directory;
mod ini_files;
mod keeper;
mod leader;
mod outdated;
mod placement;
mod pool_metrics;
mod process;
mod quiet;
mod stalled;
mod standbys;
mod state;

pub(crate) use self::placement::{Peer, Placement};
pub(crate) use self::pool_metrics::add_metrics;
pub(crate) use self::state::Health;

use self::directory::Directory;
use self::state::State;
use crate::pooler::control::Program;
use crate::routing::discovery::Destinations;
use anyhow::Context as _;
use primacy_member::settings::live::LiveSettings;
use primacy_member::settings::{PoolerSettings, Settings};
use primacy_os::runtime;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// How long the clients that have reached a replaced PgBouncer may take to begin their logins.
const LAST_ARRIVALS: Duration = Duration::from_secs(1);

/// The time in which a replaced pooler reports its end. The leader's next drain would otherwise wait for it.
const LAST_REPORT: Duration = Duration::from_secs(3);

/// A running pooler. Dropping it deletes its files. PgBouncer is killed when the process exits.
pub(crate) struct Pooler {
    state: Arc<State>,
    /// Its sender is dropped when the thread ends.
    ended: watch::Receiver<()>,
    _directory: tempfile::TempDir,
}

impl Pooler {
    pub(crate) fn start(
        settings: PoolerSettings,
        placement: Placement,
        live: LiveSettings,
        destinations: watch::Receiver<Destinations>,
    ) -> anyhow::Result<Pooler> {
        let temporary =
            Directory::create(placement.port).context("could not create a directory for PgBouncer")?;
        let directory = Directory::at(temporary.path());
        let cancels = directory.listen_for_cancels().context("could not create a socket for PgBouncer")?;
        let state = Arc::new(State::new(settings, placement, live, destinations, directory)?);
        let (alive, ended) = watch::channel(());
        let shared = Arc::clone(&state);
        runtime::spawn_thread("pooler", async move || {
            let run = async {
                process::supervise(&shared).await;
                if *shared.own.is_replaced.borrow() {
                    sleep(LAST_REPORT).await;
                }
            };
            tokio::select! {
                () = run => {}
                never = leader::follow(&shared) => match never {},
                never = leader::follow_route(&shared) => match never {},
                error = cancels::forward(cancels, shared.placement.server_address()) => {
                    tracing::error!(%error, "pooler: cannot forward cancel requests");
                }
            }
            drop(alive);
        })?;
        Ok(Pooler { state, ended, _directory: temporary })
    }

    pub(crate) fn health(&self) -> watch::Receiver<Health> {
        self.state.health.subscribe()
    }

    /// Applies `settings` and `key_file`. PgBouncer also reads its certificates again.
    pub(crate) fn reload(&self, new: &PoolerSettings) {
        self.state.settings.send_modify(|applied| {
            applied.settings.clone_from(&new.settings);
            applied.key_file.clone_from(&new.key_file);
        });
    }

    /// Has PgBouncer replace its server connections.
    pub(crate) fn reconnect(&self) {
        self.state.local_renewal.send_replace(());
    }

    /// Whether only a new process of the proxy can have these settings, or the PgBouncer that is now installed.
    pub(crate) fn is_outdated(&self, latest: &PoolerSettings) -> bool {
        *self.state.settings.borrow() != *latest
            || self.state.program.borrow().as_ref().is_some_and(Program::is_outdated)
    }

    /// This PgBouncer, and the earlier ones on its port that still run.
    pub(crate) fn peers(&self) -> Vec<Peer> {
        let placement = &self.state.placement;
        let own = placement.peer(&self.state.directory);
        placement.peers.iter().filter(|peer| peer.socket_dir.exists()).cloned().chain([own]).collect()
    }

    /// Serves the present clients, and returns when the last one has disconnected. A newer PgBouncer must listen on the port.
    pub(crate) async fn retire(&self) {
        sleep(LAST_ARRIVALS).await;
        self.state.own.is_replaced.send_replace(true);
        self.ended().await;
    }

    /// Lets the open transactions finish, and waits until PgBouncer has exited.
    pub(crate) async fn stop(&self) {
        self.state.is_stopping.send_replace(true);
        self.ended().await;
    }

    /// Waits until the thread has ended.
    pub(crate) async fn ended(&self) {
        let _ = self.ended.clone().changed().await;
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
