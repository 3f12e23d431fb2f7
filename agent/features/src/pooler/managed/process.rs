//! Keeps one PgBouncer process running.

use super::child::{Log, login_failure, spawn};
use super::keeper::{Inputs, Keeper, POLL_INTERVAL};
use super::state::State;
use crate::pooler::control::Program;
use crate::routing::sockets::bind;
use anyhow::{Result, bail};
use primacy_member::host::tasks::try_blocking;
use rustix::process::{Pid, Signal, kill_process};
use std::convert::Infallible;
use std::time::Duration;
use tokio::process::Child;
use tokio::time::{sleep, timeout};

const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Keeps PgBouncer running until the proxy stops.
pub(super) async fn supervise(state: &State) {
    let mut stopping = state.is_stopping.subscribe();
    loop {
        let started = tokio::select! {
            started = start(state) => started,
            _ = stopping.wait_for(|is_stopping| *is_stopping) => return,
        };
        let result = match started {
            Ok(process) => process.run().await,
            Err(error) => Err(error),
        };
        state.control.poolers.pgbouncer.reports.send_modify(|reports| reports.instances.clear());
        state.health.send_modify(|health| {
            health.is_running = false;
            health.is_paused = false;
            health.pools.clear();
        });
        let Err(error) = result else { return };
        state.set_problem(Some(format!("{error:#}")));
        sleep(RESTART_DELAY).await;
    }
}

/// Starts PgBouncer once the leader has sent the roles. Without them, it would refuse every password.
async fn start(state: &State) -> Result<Process<'_>> {
    let settings = state.settings.borrow().clone();
    state.key.send_replace(Some(Inputs::read(state).await?.key));
    let given = settings.program.clone();
    let program = try_blocking(move || Program::find(given.as_deref())).await?;
    let mut changes = state.roles.subscribe();
    if changes.borrow().is_none() {
        tracing::info!("pooler: PgBouncer starts when the leader's agent has sent the roles");
    }
    loop {
        let inputs = Inputs::read(state).await?;
        state.key.send_replace(Some(inputs.key.clone()));
        let Some(roles) = changes.borrow_and_update().clone() else {
            let _ = timeout(POLL_INTERVAL, changes.changed()).await;
            continue;
        };
        // PgBouncer would run with only its Unix socket.
        drop(bind("pooler.listen", &settings.listen).await?);
        let keeper = Keeper::prepare(state, program.clone(), &roles, inputs).await?;
        return Ok(Process { state, child: spawn(&program, &state.directory)?, keeper });
    }
}

struct Process<'a> {
    state: &'a State,
    child: Child,
    keeper: Keeper<'a>,
}

impl Process<'_> {
    /// Returns when PgBouncer has exited. That is an error unless the proxy stops.
    async fn run(mut self) -> Result<()> {
        let state = self.state;
        let pid = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let log = forward_log(state, Log::of(&mut self.child)?);
        let work = async {
            let mut stopping = state.is_stopping.subscribe();
            tokio::select! {
                never = self.keeper.run() => match never {},
                _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
            }
            state.health.send_modify(|health| health.is_running = false);
            // After this signal, PgBouncer exits when the open transactions have ended.
            let _ = pid.map(|pid| kill_process(pid, Signal::INT));
            std::future::pending::<Infallible>().await
        };
        let errors = tokio::select! {
            errors = log => errors,
            never = work => match never {},
        };
        let status = self.child.wait().await?;
        if *state.is_stopping.borrow() {
            return Ok(());
        }
        bail!("PgBouncer has exited ({status}){errors}")
    }
}

/// Copies PgBouncer's log until it exits, and returns its latest errors.
async fn forward_log(state: &State, mut log: Log) -> String {
    while let Some(line) = log.next().await {
        match line.split_once(' ') {
            Some(("LOG", message)) => tracing::info!("PgBouncer: {message}"),
            Some(("WARNING", message)) => tracing::warn!("PgBouncer: {message}"),
            _ => tracing::error!("PgBouncer: {line}"),
        }
        if let Some(failure) = login_failure(&line) {
            state.control.login_failure.send_replace(Some(failure));
        }
    }
    log.errors
}
