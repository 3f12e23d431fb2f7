//! Runs PgBouncer, and keeps its files current.

use super::files::{self, Contents, Generator, MAIN_FILE};
use super::pools;
use super::state::State;
use crate::config::PoolerSettings;
use crate::host::escape::printable;
use crate::host::tasks::try_blocking;
use crate::pgbouncer::{Console, Program, TIMEOUT, Task, open_socket};
use crate::proxy::sockets::bind;
use crate::status::pgbouncer::Report;
use anyhow::{Context as _, Result, bail};
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use std::convert::Infallible;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::{Instant, sleep, timeout};

const RESTART_DELAY: Duration = Duration::from_secs(1);

/// The time between two readings of the pools, the key and the CA certificates.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A reload can interrupt a login to the server, after which PgBouncer rejects clients. It waits this long for a better moment.
const LOGIN_WAIT: Duration = Duration::from_millis(500);
const SHORT_INTERVAL: Duration = Duration::from_millis(5);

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
        state.control.status.pgbouncer.reports.send_modify(|reports| reports.instances.clear());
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

/// The files that other programs write.
struct Inputs {
    key: String,
    /// The content of `ctl.cacert`.
    ca: String,
}

impl Inputs {
    /// `setup-proxy --update-ca` writes the key last, so it is read first.
    async fn read(state: &State) -> Result<Inputs> {
        let key_file = state.settings.borrow().key_file.clone();
        let ca_file = state.live.get().rest.client_tls.trusted.clone();
        try_blocking(move || {
            let key = files::read_key(&key_file)?;
            let ca = ca_file.as_deref().map(crate::host::files::read).transpose()?;
            anyhow::Ok(Inputs { key, ca: ca.unwrap_or_default() })
        })
        .await
    }
}

/// Starts PgBouncer once the leader has sent the roles. Without them, it would refuse every password.
async fn start(state: &State) -> Result<Process<'_>> {
    let settings = state.settings.borrow().clone();
    state.key.send_replace(Some(Inputs::read(state).await?.key));
    let given = settings.program.clone();
    let program = try_blocking(move || Program::find(given.as_deref())).await?;
    let mut roles = state.roles.subscribe();
    let (inputs, roles) = loop {
        let inputs = Inputs::read(state).await?;
        state.key.send_replace(Some(inputs.key.clone()));
        if let Some(roles) = roles.borrow_and_update().clone() {
            break (inputs, roles);
        }
        let _ = timeout(POLL_INTERVAL, roles.changed()).await;
    };
    // PgBouncer would run with only its Unix socket.
    drop(bind("pooler.listen", &settings.listen).await?);
    let mut generator = Generator::new(
        program.clone(),
        state.control.settings.clone(),
        state.server.clone(),
        &state.directory,
    )?;
    let loaded = generator.generate(&state.live.get(), &settings, &roles, inputs.ca.clone());
    write(state, &loaded).await?;
    let child =
        spawn(state, &program).with_context(|| format!("could not run {}", program.path.display()))?;
    Ok(Process { child, keeper: Keeper { state, program, generator, settings, loaded, inputs } })
}

async fn write(state: &State, contents: &Contents) -> Result<()> {
    let directory = state.directory.clone();
    let contents = contents.clone();
    try_blocking(move || directory.write(&contents)).await
}

fn spawn(state: &State, program: &Program) -> std::io::Result<Child> {
    let mut command = Command::from(primacy_process::command(&program.path));
    command.arg(MAIN_FILE).env_remove("NOTIFY_SOCKET");
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    // In its own group, PgBouncer does not get the signal of Ctrl-C.
    command.process_group(0).kill_on_drop(true);
    let directory = std::fs::File::open(state.directory.path())?;
    let prepare = move || {
        rustix::process::fchdir(&directory)?;
        Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
    };
    // SAFETY: between fork and exec, the closure only makes system calls and does not allocate.
    unsafe { command.pre_exec(prepare) };
    command.spawn()
}

struct Process<'a> {
    child: Child,
    keeper: Keeper<'a>,
}

impl Process<'_> {
    /// Returns when PgBouncer has exited. That is an error unless the proxy stops.
    async fn run(mut self) -> Result<()> {
        let state = self.keeper.state;
        let pid = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let log = forward_log(self.child.stderr.take().context("PgBouncer has no standard error")?);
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
async fn forward_log(log: ChildStderr) -> String {
    let mut lines = BufReader::new(log).split(b'\n');
    let mut errors = String::new();
    while let Ok(Some(line)) = lines.next_segment().await {
        let line = printable(&String::from_utf8_lossy(&line));
        // A line begins with the time and the process ID.
        let text = line.split_once("] ").map_or(line.as_str(), |(_, text)| text);
        match text.split_once(' ') {
            Some(("LOG", message)) => tracing::info!("PgBouncer: {message}"),
            Some(("WARNING", message)) => tracing::warn!("PgBouncer: {message}"),
            _ => tracing::error!("PgBouncer: {text}"),
        }
        if text.starts_with("LOG") || text.starts_with("WARNING") {
            errors.clear();
        } else if errors.len() < 200 {
            errors += &format!("; {text}");
        }
    }
    errors
}

/// Looks after one PgBouncer process.
struct Keeper<'a> {
    state: &'a State,
    program: Program,
    generator: Generator,
    /// The settings that PgBouncer has accepted.
    settings: PoolerSettings,
    loaded: Contents,
    /// The last ones that were readable.
    inputs: Inputs,
}

impl Keeper<'_> {
    async fn run(&mut self) -> Infallible {
        let state = self.state;
        let address = self.settings.listen.clone();
        let socket = state.directory.socket(address.port);
        while open_socket(&socket, &state.control.settings).await.is_err() {
            sleep(SHORT_INTERVAL).await;
        }
        tracing::info!("proxy: PgBouncer {} is listening on {address} (pooler)", self.program.version);
        let reports = &state.control.status.pgbouncer.reports;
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
        let mut rejection = None;
        loop {
            if is_requested {
                rejection = limited(self.try_settings(&mut console)).await?;
            }
            let unreadable = Inputs::read(state).await.map(|inputs| self.inputs = inputs).err();
            let unwritten = self.update(&mut console, is_requested).await?;
            let failure = unreadable.or(unwritten).map(|error| format!("{error:#}"));
            state.set_problem(failure.or_else(|| rejection.clone()));
            let pools = pools::from_rows(&limited(console.show("POOLS")).await?);
            let reports = state.control.status.pgbouncer.reports.borrow().clone();
            state.health.send_modify(|health| {
                health.is_running = true;
                health.is_paused = reports.instances.values().any(|report| report.is_paused);
                health.pools = pools;
            });
            is_requested = tokio::select! {
                () = sleep(POLL_INTERVAL) => false,
                _ = roles.changed() => false,
                _ = settings.changed() => true,
            };
        }
    }

    /// Adopts the latest `proxy.pooler.settings`, or returns why PgBouncer rejects them. With an invalid line in its file, it
    /// would load no more roles, and versions before 1.25 would not report that.
    async fn try_settings(&mut self, console: &mut Console) -> Result<Option<String>> {
        let latest = self.state.settings.borrow().clone();
        for (name, value) in &latest.settings {
            if self.settings.settings.get(name) == Some(value) {
                continue;
            }
            let command = format!("SET {name} = '{}'", value.replace('\'', "''"));
            if let Some(error) = console.run(&[command]).await?.first() {
                return Ok(Some(format!(
                    "PgBouncer rejects proxy.pooler.settings.{name} ({error}), and keeps its previous settings; correct \
                     that, or restart the proxy if the setting needs it"
                )));
            }
        }
        self.settings = latest;
        Ok(None)
    }

    /// Makes PgBouncer load the files if they have changed. Returns why they could not be written.
    async fn update(&mut self, console: &mut Console, is_requested: bool) -> Result<Option<anyhow::Error>> {
        let state = self.state;
        let roles = state.roles.borrow().clone().unwrap_or_default();
        let latest =
            self.generator.generate(&state.live.get(), &self.settings, &roles, self.inputs.ca.clone());
        if latest != self.loaded || is_requested {
            if let Err(error) = write(state, &latest).await {
                return Ok(Some(error));
            }
            if let Some(error) = limited(reload(console)).await? {
                tracing::error!("pooler: {error}");
            }
            self.loaded = latest;
        }
        state
            .key
            .send_if_modified(|key| key.replace(self.inputs.key.clone()).as_ref() != Some(&self.inputs.key));
        Ok(None)
    }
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
