//! The loop for one PgBouncer: connect, observe, ask the policy, and run its step.

use super::commands::{self, Atomic, Databases, Destinations};
use super::console::{Console, Row};
use super::login::{self, ADMIN_DATABASE, TIMEOUT};
use super::own::{PAUSED_FILE, SERVING_FILE, STOP_LOGINS};
use super::shared::Shared;
use crate::pooler::instances::Report;
use anyhow::{Context, Result, ensure};
use primacy_core::policy::pooler::{
    Controller, DrainRequest, LoginFailure, Member, Observation, Step, Target,
};
use primacy_member::host::clock::now;
use primacy_member::settings::Address;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};

/// A PgBouncer that has restarted serves no clients until the primary has repointed it.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(200);

/// Each failed login is an error in PgBouncer's log.
const LOGIN_INTERVAL: Duration = Duration::from_secs(2);

/// The state of the loop.
pub(crate) struct Task<'a> {
    shared: &'a Shared,
    address: &'a Address,
    controller: Controller,
    report: Report,
    member: watch::Receiver<Member>,
    requests: watch::Receiver<u64>,
    login_failures: watch::Receiver<Option<LoginFailure>>,
    /// The last drain request that the controller was told about.
    request: u64,
    /// The content of that request.
    drain: DrainRequest,
    /// The last step was a repoint, with these errors.
    repointed: Option<Vec<String>>,
    /// Where the entries led before the last repoint from another member.
    former: Destinations,
    /// [`STOP_LOGINS`] may be in effect. A reload ends that.
    has_stopped_logins: bool,
}

impl<'a> Task<'a> {
    /// Creates the task. It ignores earlier drain requests.
    pub(crate) fn new(shared: &'a Shared, address: &'a Address) -> Task<'a> {
        let requests = shared.poolers.pgbouncer.requests.subscribe();
        let request = *requests.borrow();
        Task {
            shared,
            address,
            controller: Controller::new(shared.settings.options),
            report: Report { drained: request, ..Report::default() },
            member: shared.member.subscribe(),
            requests,
            login_failures: shared.login_failure.subscribe(),
            request,
            drain: DrainRequest::default(),
            repointed: None,
            former: Destinations::new(),
            has_stopped_logins: false,
        }
    }

    /// Controls the PgBouncer until the future is dropped.
    pub(crate) async fn run(mut self) {
        loop {
            let (error, interval) = match self.open().await {
                Ok(mut console) => {
                    let opened = Instant::now();
                    let Err(error) = self.control(&mut console).await;
                    self.controller.lost_connection();
                    // A connection that has worked is replaced at once, so that a drain survives its loss.
                    if opened.elapsed() > TIMEOUT && !error.is::<Elapsed>() {
                        continue;
                    }
                    (error, RECONNECT_INTERVAL)
                }
                Err(failure) => failure,
            };
            self.controller.abandon_drain();
            self.report.is_reachable = false;
            self.set_problem(Some(format!(
                "its admin console is unavailable: {error:#}; check listen_addr, the firewall, the password and admin_users"
            )));
            sleep(interval).await;
        }
    }

    /// Returns a connection, or an error and the time until the next attempt.
    async fn open(&self) -> Result<Console, (anyhow::Error, Duration)> {
        if let Some(own) = &self.shared.own {
            let console = login::open_socket(&own.socket, &self.shared.settings).await;
            return console.map_err(|error| (error, RECONNECT_INTERVAL));
        }
        let stream = login::connect(self.address).await.map_err(|error| (error, RECONNECT_INTERVAL))?;
        let console = limited(async {
            let mut console =
                login::log_in(stream, self.address, &self.shared.settings, ADMIN_DATABASE).await?;
            self.check_config(&console.show("CONFIG").await?)?;
            Ok(console)
        });
        console.await.map_err(|error| (error, LOGIN_INTERVAL))
    }

    fn check_config(&self, config: &[Row]) -> Result<()> {
        let value = |key| commands::setting(config, key);
        let user = &self.shared.settings.username;
        let is_admin = value("admin_users").split(',').any(|name| name.trim() == user);
        ensure!(is_admin, "{user} is not one of its admin_users");
        if value("server_login_retry").parse::<f64>().is_ok_and(|seconds| seconds > 1.0) {
            tracing::warn!(
                pgbouncer = %self.address,
                "PgBouncer rejects clients for up to {} s after a failover; set its server_login_retry to 1 or less",
                value("server_login_retry")
            );
        }
        Ok(())
    }

    async fn control(&mut self, console: &mut Console) -> Result<Infallible> {
        loop {
            let wait = limited(self.step(console)).await?;
            self.publish();
            if !wait.is_zero() {
                tokio::select! {
                    () = sleep(wait) => {}
                    _ = self.member.changed() => {}
                    _ = self.requests.changed() => {}
                    _ = self.login_failures.changed() => {
                        if let Some(failure) = *self.login_failures.borrow() {
                            self.controller.login_failed(failure);
                        }
                    }
                    () = console.closed() => {}
                }
            }
        }
    }

    /// Observes PgBouncer and runs one step. Returns the time until the next.
    async fn step(&mut self, console: &mut Console) -> Result<Duration> {
        let shared = self.shared;
        let at = now();
        let request = *self.requests.borrow_and_update();
        if std::mem::replace(&mut self.request, request) != request {
            self.drain = shared.poolers.request.borrow().unwrap_or_default();
            self.controller.begin_requested_drain(at, self.drain);
            if shared.own.is_some() && shared.member.borrow().is_stopping {
                self.has_stopped_logins = true;
                console.run(&[STOP_LOGINS.to_owned()]).await?;
            }
        }
        if self.has_stopped_logins && !self.controller.is_draining() {
            console.run(&["RELOAD".to_owned()]).await?;
            self.has_stopped_logins = false;
        }
        let mut databases = Databases::new(&shared.settings, console.show("DATABASES").await?);
        if shared.own.as_ref().is_some_and(|own| *own.has_closed_port.borrow()) {
            databases.name_each();
        }
        let pools = if self.controller.needs_pools() { console.show("POOLS").await? } else { Vec::new() };
        let mut seen = databases.observation(&shared.me, &pools);
        seen.at = at;
        self.review(&databases, &seen);
        let member = shared.refresh_member();
        self.member.mark_unchanged();
        let resume = |groups: &[usize]| {
            let resumes = groups.iter().filter_map(|at| databases.groups.get(*at));
            resumes.map(|pools| [load_own(shared, SERVING_FILE), pools.resume()].concat()).collect::<Vec<_>>()
        };
        match self.controller.step(now(), &member, &seen) {
            Step::Wait(span) => {
                if member.primary_since.is_some() && !self.report.is_paused && !self.controller.is_draining()
                {
                    self.close_port_if_replaced(console).await?;
                }
                return Ok(Duration::from_micros(span.0));
            }
            Step::Pause(groups) => {
                let pauses = groups.iter().filter_map(|at| databases.groups.get(*at));
                let pauses = pauses.map(|pools| [pools.pause(), load_own(shared, PAUSED_FILE)].concat());
                let errors = commands::run(console, pauses.collect()).await?;
                self.has_stopped_logins = false;
                if let Some(own) = &shared.own {
                    own.has_paused.send_replace(true);
                }
                match errors.first() {
                    None if self.controller.is_draining() => {
                        self.announce("paused", "paused PgBouncer for a planned shutdown")
                    }
                    None => self.announce("paused", "paused PgBouncer until the primary admits clients"),
                    Some(error) => {
                        tracing::warn!(pgbouncer = %self.address, %error, "did not pause PgBouncer")
                    }
                }
            }
            Step::EndDrain { transactions } if transactions > 0 => {
                let pids = databases.busy_processes(&pools, &console.show("SERVERS").await?);
                self.report_open(&pids);
            }
            Step::Serve { repoint, resume: groups } => {
                if repoint && seen.target == Target::Other {
                    self.former = databases.destinations();
                }
                self.serve(console, repoint, resume(&groups)).await?;
            }
            Step::Expire(groups) => {
                commands::run(console, resume(&groups)).await?;
                self.announce("expired", "resumed PgBouncer because no primary did within pause_timeout");
            }
            Step::CloseOldConnections => {
                let connections = databases.close_old_connections(console, &self.former).await?;
                self.controller.closed_old_connections();
                if connections > 0 {
                    tracing::warn!(pgbouncer = %self.address, connections, "closed PgBouncer's connections to the previous primary");
                }
            }
            _ => {}
        }
        Ok(Duration::ZERO)
    }

    /// PgBouncer would refuse the clients that are logging in, and could not end a pause of all databases.
    async fn close_port_if_replaced(&self, console: &mut Console) -> Result<()> {
        let Some(own) = &self.shared.own else { return Ok(()) };
        if !*own.is_replaced.borrow() || *own.has_closed_port.borrow() {
            return Ok(());
        }
        let lists = console.show("LISTS").await?;
        let has_logins =
            lists.iter().any(|row| row.text("list") == "login_clients" && row.number("items") > 0);
        // A login that waits for its pool's first server connection is counted only here.
        let has_waiting = console.show("POOLS").await?.iter().any(|pool| pool.number("cl_waiting") > 0);
        if !has_logins && !has_waiting {
            own.has_closed_port.send_replace(true);
            console.run(&["SHUTDOWN WAIT_FOR_CLIENTS".to_owned()]).await?;
        }
        Ok(())
    }

    fn report_open(&self, pids: &[u32]) {
        self.shared.poolers.note_open(self.drain.id, pids);
        if self.drain.limit.is_none() && !pids.is_empty() {
            tracing::warn!(
                pgbouncer = %self.address,
                transactions = pids.len(),
                "transactions through PgBouncer are still open after drain_timeout, and the shutdown will abort them"
            );
        }
    }

    /// The reload and the resume share one write. In between, a new client of a paused database would cause a login that
    /// PgBouncer aborts and counts as failed.
    async fn serve(&mut self, console: &mut Console, repoint: bool, resume: Vec<Atomic>) -> Result<()> {
        let resumes = !resume.is_empty();
        let reload = self.config_file().filter(|_| repoint).map(|file| commands::repoint(&file));
        let errors = commands::run(console, reload.into_iter().chain(resume).collect()).await?;
        self.repointed = repoint.then_some(errors);
        if resumes {
            self.announce("resumed", "resumed PgBouncer");
        }
        Ok(())
    }

    fn config_file(&self) -> Option<String> {
        self.shared.settings.member_file(&self.shared.me)
    }

    /// Updates the report from an observation. PgBouncer 1.18 reports success for a reload that has failed, so only the
    /// observation shows the result of a repoint.
    fn review(&mut self, databases: &Databases, seen: &Observation) {
        let was_reachable = std::mem::replace(&mut self.report.is_reachable, true);
        self.report.is_paused = seen.groups.iter().any(|group| group.is_marked);
        let is_elsewhere = matches!(seen.target, Target::Other | Target::Unset);
        match self.repointed.take() {
            Some(errors) if is_elsewhere => {
                let file = self.config_file().unwrap_or_default();
                let me = &self.shared.me;
                let error = errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
                return self.set_problem(Some(format!(
                    "it did not load {file}{error}, or that file has no marker with dbname={me}; see PgBouncer's log"
                )));
            }
            Some(_) => self.announce("repointed", "pointed PgBouncer at this member"),
            // The result of the last repoint stands until the next one.
            None if is_elsewhere && was_reachable && self.member.borrow().primary_since.is_some() => return,
            None => {}
        }
        // Before its first repoint, PgBouncer has none of the entries.
        let missing = databases.missing.first().filter(|_| seen.target != Target::Unset);
        self.set_problem(missing.map(|name| {
            format!("its [databases] section has no entry {name:?}; add the marker, or correct `databases`")
        }));
    }

    fn set_problem(&mut self, problem: Option<String>) {
        if self.report.problem != problem {
            match &problem {
                Some(problem) => {
                    tracing::warn!(pgbouncer = %self.address, "cannot control PgBouncer: {problem}")
                }
                None => tracing::info!(pgbouncer = %self.address, "PgBouncer can be controlled again"),
            }
            self.report.problem = problem;
        }
        self.publish();
    }

    fn publish(&mut self) {
        if !self.controller.is_draining() {
            self.report.drained = self.request;
        }
        self.shared.poolers.pgbouncer.reports.send_if_modified(|reports| {
            let report = reports.instances.get_mut(self.address).filter(|report| **report != self.report);
            report.map(|report| report.clone_from(&self.report)).is_some()
        });
    }

    fn announce(&self, action: &str, message: &str) {
        tracing::info!(pgbouncer = %self.address, "{message}");
        let fields = serde_json::json!({ "address": self.address.to_string(), "action": action });
        self.shared.status.events.emit("pgbouncer", &format_args!("{message} ({})", self.address), &fields);
    }
}

/// The commands with which a proxy's own PgBouncer loads `file`; none for another PgBouncer.
fn load_own(shared: &Shared, file: &str) -> Atomic {
    if shared.own.is_some() { commands::repoint(file) } else { Atomic::new() }
}

async fn limited<T>(action: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(TIMEOUT, action).await.context("no answer")?
}
