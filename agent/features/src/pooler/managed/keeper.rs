//! Keeps the files of a running PgBouncer current, and reads its pools.

use super::child::try_settings;
use super::ini_files::{self, Contents, Generator};
use super::pool_metrics;
use super::refused::RefusedRoles;
use super::state::State;
use crate::pooler::control::{Console, Program, TIMEOUT, Task, open_socket};
use crate::pooler::instances::Report;
use crate::pooler::protocol::Roles;
use anyhow::{Context as _, Result};
use primacy_member::host::tasks::try_blocking;
use primacy_member::settings::PoolerSettings;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The time between two readings of the pools and of the [`Inputs`].
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A reload can interrupt a login to the server, after which PgBouncer rejects clients. It waits this long for a better moment.
const LOGIN_WAIT: Duration = Duration::from_millis(500);
const SHORT_INTERVAL: Duration = Duration::from_millis(5);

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
    /// The last ones that were readable.
    inputs: Inputs,
    /// Why PgBouncer does not have the latest settings or certificates.
    rejection: Option<String>,
    refused: RefusedRoles,
}

impl<'a> Keeper<'a> {
    /// Writes the files with which PgBouncer starts.
    pub(super) async fn prepare(
        state: &'a State,
        program: Program,
        roles: &Roles,
        inputs: Inputs,
    ) -> Result<Keeper<'a>> {
        let settings = state.settings.borrow().clone();
        let admin = state.control.settings.clone();
        let mut generator = Generator::new(program.clone(), admin, state.server.clone(), &state.directory)?;
        let loaded = generator.generate(&state.live.get(), &settings, roles, inputs.ca.clone());
        write(state, &loaded).await?;
        let refused = RefusedRoles::new(state);
        Ok(Keeper { state, program, generator, settings, loaded, inputs, rejection: None, refused })
    }

    pub(super) async fn run(&mut self) -> Infallible {
        let state = self.state;
        let address = self.settings.listen.clone();
        let socket = state.directory.socket(address.port);
        while open_socket(&socket, &state.control.settings).await.is_err() {
            sleep(SHORT_INTERVAL).await;
        }
        tracing::info!("proxy: PgBouncer {} is listening on {address} (pooler)", self.program.version);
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
            () = Task::new(&state.control, &address).run() => unreachable!("the task never ends"),
        }
    }

    async fn keep_current(&mut self) -> Result<Infallible> {
        let state = self.state;
        let socket = state.directory.socket(self.settings.listen.port);
        let mut console = open_socket(&socket, &state.control.settings).await?;
        let mut roles = state.roles.subscribe();
        let mut settings = state.settings.subscribe();
        let mut is_requested = *settings.borrow() != self.settings;
        loop {
            let pools = pool_metrics::from_rows(&limited(console.show("POOLS")).await?);
            limited(self.refused.check(state, &mut console, &pools)).await?;
            let reports = state.control.poolers.pgbouncer.reports.borrow().clone();
            state.health.send_modify(|health| {
                health.is_running = true;
                health.is_paused = reports.instances.values().any(|report| report.is_paused);
                health.pools = pools;
            });
            let mut unreadable = None;
            match Inputs::read(state).await {
                Ok(inputs) => {
                    is_requested |= inputs.tls_files != self.inputs.tls_files;
                    self.inputs = inputs;
                }
                Err(error) => unreadable = Some(error),
            }
            let must_reload = is_requested && self.adopt_settings().await;
            let unwritten = self.update(&mut console, must_reload).await?;
            let failure = unreadable.or(unwritten).map(|error| format!("{error:#}"));
            state.set_problem(self.rejection.clone().or(failure));
            is_requested = tokio::select! {
                () = sleep(POLL_INTERVAL) => false,
                _ = roles.changed() => false,
                _ = settings.changed() => true,
            };
        }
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
    async fn update(&mut self, console: &mut Console, must_reload: bool) -> Result<Option<anyhow::Error>> {
        let state = self.state;
        let roles = state.roles.borrow().clone().unwrap_or_default();
        let latest =
            self.generator.generate(&state.live.get(), &self.settings, &roles, self.inputs.ca.clone());
        if latest != self.loaded || must_reload {
            if let Err(error) = write(state, &latest).await {
                return Ok(Some(error));
            }
            if let Some(error) = limited(reload(console)).await? {
                self.rejection.get_or_insert(format!("{error}; correct the cause, and reload the proxy"));
            }
            self.loaded = latest;
        }
        state
            .key
            .send_if_modified(|key| key.replace(self.inputs.key.clone()).as_ref() != Some(&self.inputs.key));
        Ok(None)
    }
}

async fn write(state: &State, contents: &Contents) -> Result<()> {
    let directory = state.directory.clone();
    let contents = contents.clone();
    try_blocking(move || directory.write(&contents)).await
}

/// Returns PgBouncer's error, if any.
async fn reload(console: &mut Console) -> Result<Option<String>> {
    let end = Instant::now() + LOGIN_WAIT;
    while console.show("POOLS").await?.iter().any(|pool| pool.number("sv_login") > 0) && Instant::now() < end
    {
        sleep(SHORT_INTERVAL).await;
    }
    Ok(console.run(&["RELOAD".to_owned()]).await?.pop())
}

async fn limited<T>(action: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(TIMEOUT, action).await.context("no answer")?
}
