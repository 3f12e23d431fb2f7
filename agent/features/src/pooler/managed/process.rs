//! Keeps one PgBouncer process running.

use super::child::{Log, login_failure, spawn};
use super::keeper::{Inputs, Keeper, POLL_INTERVAL};
use super::placement::Placement;
use super::state::State;
use crate::pooler::control::{Program, open_socket};
use crate::routing::discovery::Port;
use crate::routing::sockets::bind;
use anyhow::{Result, bail};
use primacy_member::host::tasks::try_blocking;
use primacy_member::settings::Address;
use primacy_os::shared_port;
use rustix::process::{Pid, Signal, kill_process};
use std::convert::Infallible;
use std::time::Duration;
use tokio::process::Child;
use tokio::time::{sleep, timeout};

const RESTART_DELAY: Duration = Duration::from_secs(1);

/// The time between two attempts to reach a PgBouncer that is starting.
const START_INTERVAL: Duration = Duration::from_millis(5);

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
        if *state.own.is_replaced.borrow() {
            state.is_stopping.send_replace(true);
            return tracing::error!("pooler: {error:#}");
        }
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
    state.program.send_replace(Some(program.clone()));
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
        let is_first = check_port(&state.placement).await?;
        let keeper = Keeper::prepare(state, program.clone(), roles, inputs).await?;
        return Ok(Process { state, child: spawn(&program, &state.directory)?, keeper, is_first });
    }
}

/// Returns whether the port is free. PgBouncer would share it with any other program of this user that allows that.
async fn check_port(placement: &Placement) -> Result<bool> {
    let key = match placement.port {
        Port::ReadWrite => "pooler.listen",
        Port::ReadOnly => "pooler.read_only",
    };
    match bind(key, &placement.listen).await {
        Ok(_) => Ok(true),
        Err(_) if placement.peers.iter().any(|peer| peer.socket_dir.exists()) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Makes a later PgBouncer on this port get all new clients.
async fn prefer_successor(listen: &Address) -> std::io::Result<()> {
    tokio::net::lookup_host(listen.to_string()).await?.try_for_each(shared_port::prefer_second_listener)
}

struct Process<'a> {
    state: &'a State,
    child: Child,
    keeper: Keeper<'a>,
    /// No earlier PgBouncer listens on its port.
    is_first: bool,
}

impl Process<'_> {
    /// Returns when PgBouncer has exited. That is an error unless the proxy stops.
    async fn run(mut self) -> Result<()> {
        let state = self.state;
        let pid = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let log = forward_log(state, Log::of(&mut self.child)?);
        let work = async {
            let mut stopping = state.is_stopping.subscribe();
            let keep = async {
                while open_socket(&state.own.socket, &state.control.settings).await.is_err() {
                    sleep(START_INTERVAL).await;
                }
                if self.is_first
                    && let Err(error) = prefer_successor(&state.placement.listen).await
                {
                    tracing::warn!(%error, "pooler: a reload that replaces the proxy's process can reset new connections");
                }
                self.keeper.run().await
            };
            tokio::select! {
                never = keep => match never {},
                _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
            }
            state.health.send_modify(|health| health.is_running = false);
            // Both make PgBouncer exit when the open transactions have ended. During a shutdown, the signal would end it at once.
            if !*state.own.has_closed_port.borrow() {
                let _ = pid.map(|pid| kill_process(pid, Signal::INT));
            } else if let Ok(mut console) = open_socket(&state.own.socket, &state.control.settings).await {
                let _ = console.run(&["SHUTDOWN WAIT_FOR_SERVERS".to_owned()]).await;
            }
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
