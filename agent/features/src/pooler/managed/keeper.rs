//! Keeps the files and the server connections of a running PgBouncer current, and reads its pools.

use super::child::try_settings;
use super::ini_files::{self, Contents, Generator, RolesFile};
use super::outdated::Outdated;
use super::standbys::{REPLAY_TIME, ReadServers};
use super::state::State;
use super::{pool_metrics, quiet, stalled};
use crate::pooler::control::{Console, Program, Row, Task, identifier, open_socket};
use crate::pooler::instances::Report;
use crate::pooler::protocol::Roles;
use crate::routing::discovery::Port;
use anyhow::{Context as _, Result};
use primacy_core::policy::pooler::LoginFailure;
use primacy_member::host::tasks::try_blocking;
use primacy_member::settings::PoolerSettings;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The time between two readings of the pools and of the [`Inputs`].
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The time limit of one round, with its waits for logins.
const ROUND_TIMEOUT: Duration = Duration::from_secs(10);

/// The least time between two rounds that failed logins cause.
const FAILURE_INTERVAL: Duration = Duration::from_millis(50);

/// The files that other programs write.
pub(super) struct Inputs {
    pub key: String,
    /// The content of `ctl.cacert`.
    ca: String,
    /// The contents of the certificates and keys that `proxy.pooler.settings` names, as far as they are readable.
    tls_files: Vec<Option<Vec<u8>>>,
}

impl Inputs {
    /// `setup-proxy --update-ca` writes the key last, so it is read first.
    pub(super) async fn read(state: &State) -> Result<Inputs> {
        let pooler = state.settings.borrow().clone();
        let proxy = state.live.get();
        try_blocking(move || {
            let key = ini_files::read_key(&pooler.key_file)?;
            let ca = ini_files::read_ca(&proxy)?;
            let named =
                pooler.settings.iter().filter(|(name, _)| ini_files::is_tls(name) && name.ends_with("_file"));
            let tls_files = named.map(|(_, path)| std::fs::read(path).ok()).collect();
            anyhow::Ok(Inputs { key, ca, tls_files })
        })
        .await
    }
}

/// Looks after one PgBouncer process.
pub(super) struct Keeper<'a> {
    state: &'a State,
    program: Program,
    generator: Generator,
    /// The settings that PgBouncer has accepted.
    settings: PoolerSettings,
    loaded: Contents,
    loaded_roles: RolesFile,
    /// The roles in that file.
    roles: Arc<Roles>,
    /// The last ones that were readable.
    inputs: Inputs,
    /// Why PgBouncer does not have the latest settings or certificates.
    rejection: Option<String>,
    outdated: Outdated,
    /// The leader's last request for new server connections that `outdated` includes.
    reconnect: u64,
    /// When it arrived.
    requested_at: Instant,
    local_renewals: watch::Receiver<()>,
    read_servers: ReadServers,
    login_failures: watch::Receiver<Option<LoginFailure>>,
}

impl<'a> Keeper<'a> {
    /// Writes the files with which PgBouncer starts.
    pub(super) async fn prepare(
        state: &'a State,
        program: Program,
        roles: Arc<Roles>,
        inputs: Inputs,
    ) -> Result<Keeper<'a>> {
        let settings = state.settings.borrow().clone();
        let admin = state.control.settings.clone();
        let mut generator = Generator::new(admin, state.placement.clone(), state.directory.clone())?;
        let loaded = generator.contents(&state.live.get(), &settings, inputs.ca.clone());
        let loaded_roles = generator.roles(&roles);
        write(state, &loaded, &loaded_roles).await?;
        Ok(Keeper {
            state,
            program,
            generator,
            settings,
            loaded,
            loaded_roles,
            outdated: Outdated::new(Arc::clone(&roles)),
            roles,
            inputs,
            rejection: None,
            reconnect: state.renewal.borrow().reconnect,
            local_renewals: state.local_renewal.subscribe(),
            requested_at: Instant::now(),
            read_servers: ReadServers::default(),
            login_failures: state.control.login_failure.subscribe(),
        })
    }

    /// Call this once PgBouncer listens.
    pub(super) async fn run(&mut self) -> Infallible {
        let state = self.state;
        let address = &state.placement.listen;
        let kind = if self.serves_reads() { "pooler.read_only" } else { "pooler" };
        tracing::info!("proxy: PgBouncer {} is listening on {address} ({kind})", self.program.version);
        let reports = &state.control.poolers.pgbouncer.reports;
        reports.send_modify(|reports| drop(reports.instances.insert(address.clone(), Report::default())));
        let keep = async {
            loop {
                let Err(error) = self.keep_current().await;
                state.health.send_modify(|health| health.is_running = false);
                state.set_problem(Some(format!("PgBouncer does not answer: {error:#}")));
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            never = keep => never,
            () = Task::new(&state.control, address).run() => unreachable!("the task never ends"),
        }
    }

    fn serves_reads(&self) -> bool {
        self.state.placement.port == Port::ReadOnly
    }

    /// Without a route, the proxy holds PgBouncer's logins, and a replacement would abort them.
    fn has_route(&self) -> bool {
        self.state.control.member.borrow().primary_since.is_some()
    }

    async fn keep_current(&mut self) -> Result<Infallible> {
        let state = self.state;
        let mut console = open_socket(&state.own.socket, &state.control.settings).await?;
        // The previous connection may have failed while the logins were stopped.
        limited(console.run(&[quiet::allow_logins(ini_files::pool_size(&self.settings))])).await?;
        let mut roles = state.roles.subscribe();
        let mut settings = state.settings.subscribe();
        let mut renewal = state.renewal.subscribe();
        let mut is_requested = *settings.borrow() != self.settings;
        let mut destinations = state.destinations.clone();
        loop {
            let open = destinations.borrow().read_only.open.clone();
            limited(self.round(&mut console, is_requested)).await?;
            let end = Instant::now();
            let poll = end + POLL_INTERVAL;
            let due = self.outdated.next().filter(|_| self.has_route());
            let mut failures = self.login_failures.clone();
            let mut local_renewals = self.local_renewals.clone();
            is_requested = tokio::select! {
                () = sleep_until(due.map_or(poll, |due| due.min(poll))) => false,
                _ = async { tokio::join!(failures.changed(), sleep_until(end + FAILURE_INTERVAL)) } => false,
                Ok(_) = destinations.wait_for(|now| now.read_only.open != open), if self.serves_reads() => false,
                _ = roles.changed() => false,
                _ = renewal.changed() => false,
                _ = local_renewals.changed() => false,
                _ = settings.changed() => true,
            };
        }
    }

    /// `is_requested` is set after a reload of the proxy.
    async fn round(&mut self, console: &mut Console, is_requested: bool) -> Result<()> {
        self.refresh_files(console, is_requested).await?;
        let pools = self.refresh_connections(console).await?;
        self.publish(console, &pools).await
    }

    async fn refresh_files(&mut self, console: &mut Console, is_requested: bool) -> Result<()> {
        let state = self.state;
        let mut must_reload = is_requested;
        let mut unreadable = None;
        match Inputs::read(state).await {
            Ok(inputs) => {
                must_reload |= inputs.tls_files != self.inputs.tls_files;
                self.inputs = inputs;
            }
            Err(error) => unreadable = Some(error),
        }
        let must_reload = must_reload && self.adopt_settings().await;
        let unwritten = self.update_files(console, must_reload).await?;
        let failure = unreadable.or(unwritten).map(|error| format!("{error:#}"));
        state.set_problem(self.rejection.clone().or(failure));
        Ok(())
    }

    /// Replaces the outdated server connections. Returns the pools as they were before that.
    async fn refresh_connections(&mut self, console: &mut Console) -> Result<Vec<Row>> {
        let state = self.state;
        let renewal = state.renewal.borrow().clone();
        let is_requested = self.local_renewals.borrow_and_update().has_changed();
        let has_failed = self.login_failures.has_changed()?
            && *self.login_failures.borrow_and_update() == Some(LoginFailure::Other);
        let pools = console.show("POOLS").await?;
        let has_moved = self.serves_reads() && self.read_servers.update(&state.destinations.borrow());
        if has_moved {
            self.outdated.forget_times();
        }
        let now = Instant::now();
        let has_caught_up = self.serves_reads() && self.read_servers.note_lagging(&renewal.lagging, now);
        if has_caught_up {
            self.requested_at = now;
        }
        if is_requested || has_moved || has_caught_up {
            self.outdated.mark_all(&pools, now);
        }
        let replayed_at = if self.serves_reads() { now + REPLAY_TIME } else { now };
        if renewal.reconnect != self.reconnect {
            self.reconnect = renewal.reconnect;
            self.requested_at = now;
            self.outdated.mark_all(&pools, replayed_at);
        }
        self.outdated.note_roles(&self.roles, &pools, replayed_at);
        if state.own.has_paused.send_replace(false) {
            self.outdated.note_pause();
        }
        self.outdated.note_logins(&pools, has_failed && self.has_route(), now);
        self.outdated.note_use(&pools, &console.show("STATS").await?, now);
        if self.has_route() || has_moved {
            self.replace_outdated(console).await?;
        }
        Ok(pools)
    }

    /// Takes the latest `proxy.pooler.settings` if they work, and returns whether they do.
    async fn adopt_settings(&mut self) -> bool {
        let latest = self.state.settings.borrow().clone();
        let result =
            try_settings(&self.program, &self.state.live.get(), &latest, self.inputs.ca.clone()).await;
        self.rejection = result.err().map(|error| {
            format!("proxy.pooler.settings were not applied; correct them before the next restart: {error:#}")
        });
        if self.rejection.is_none() {
            self.settings = latest;
        }
        self.rejection.is_none()
    }

    /// Makes PgBouncer load the files if they have changed. Returns why they could not be written.
    async fn update_files(
        &mut self,
        console: &mut Console,
        must_reload: bool,
    ) -> Result<Option<anyhow::Error>> {
        let state = self.state;
        let roles = state.roles.borrow().clone().unwrap_or_default();
        let contents = self.generator.contents(&state.live.get(), &self.settings, self.inputs.ca.clone());
        let has_new_settings = must_reload || contents != self.loaded;
        if has_new_settings || roles.digest != self.roles.digest {
            let roles_file = self.generator.roles(&roles);
            if has_new_settings || roles_file != self.loaded_roles {
                if let Err(error) = write(state, &contents, &roles_file).await {
                    return Ok(Some(error));
                }
                // New settings for TLS make PgBouncer replace its server connections.
                let reload = vec!["RELOAD".to_owned()];
                let mut errors = if has_new_settings {
                    quiet::run(console, ini_files::pool_size(&self.settings), |_| true, reload).await?
                } else {
                    console.run(&reload).await?
                };
                if let Some(error) = errors.pop() {
                    self.rejection.get_or_insert(format!("{error}; correct the cause, and reload the proxy"));
                }
            }
            self.loaded = contents;
            self.loaded_roles = roles_file;
            self.roles = roles;
        }
        state
            .key
            .send_if_modified(|key| key.replace(self.inputs.key.clone()).as_ref() != Some(&self.inputs.key));
        Ok(None)
    }

    async fn replace_outdated(&mut self, console: &mut Console) -> Result<()> {
        let due = self.outdated.due(Instant::now());
        if !due.is_empty() {
            let commands = due.iter().map(|name| format!("RECONNECT {}", identifier(name))).collect();
            quiet::run(console, ini_files::pool_size(&self.settings), |name| due.contains(name), commands)
                .await?;
            self.outdated.note_replaced(due, Instant::now());
        }
        Ok(())
    }

    async fn publish(&self, console: &mut Console, pools: &[Row]) -> Result<()> {
        let state = self.state;
        let ended = state.ended.borrow().clone();
        let stalled = stalled::check(console, &ended).await?;
        let pools = pool_metrics::from_rows(pools);
        if *state.own.has_closed_port.borrow() && pools.iter().all(|pool| pool.clients == 0) {
            state.is_stopping.send_replace(true);
        }
        let reports = state.control.poolers.pgbouncer.reports.borrow().clone();
        state.health.send_modify(|health| {
            health.is_running = true;
            health.is_paused = reports.instances.values().any(|report| report.is_paused);
            health.pools = pools;
            health.stalled = stalled;
            if !self.outdated.has_marks_from(self.requested_at) && !self.read_servers.are_lagging() {
                health.reconnected = self.reconnect;
            }
        });
        Ok(())
    }
}

async fn write(state: &State, contents: &Contents, roles: &RolesFile) -> Result<()> {
    let directory = state.directory.clone();
    let contents = contents.clone();
    let roles = roles.clone();
    try_blocking(move || roles.write(&directory).and_then(|()| contents.write(&directory))).await
}

async fn limited<T>(action: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(ROUND_TIMEOUT, action).await.context("no answer")?
}
