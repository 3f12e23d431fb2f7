//! An agent's life: its parts are built in order, run until the node has stopped, and end within bounds.

pub mod callbacks;
pub mod formats;
pub mod io;
pub mod reexec;
pub mod reload;

use crate::api::{self, AcceptGate, Api};
use crate::cli::Code;
use crate::config::{Section, Settings, Source};
use crate::control::pause::Pause;
use crate::control::restart::Restarts;
use crate::control::switchover::SwitchoverScheduler;
use crate::daemon::io::AgentIo;
use crate::daemon::reexec::ReexecState;
use crate::daemon::reload::Reloader;
use crate::host::clock::{BootClock, now};
use crate::host::directories;
use crate::host::systemd;
use crate::instance::member_addresses;
use crate::instance::preflight;
use crate::instance::{self, InstanceManager};
use crate::patroni;
use crate::status::StatusHandle;
use crate::store::directory::Directory;
use crate::store::{Membership, StoreClient, dynamic_config};
use crate::telemetry;
use crate::telemetry::journal::Journal;
use anyhow::Context;
use primacy_core::{Command, Incarnation, Node};
use primacy_guard::kernel;
use primacy_guard::server::Options;
use primacy_tls::Server;
use serde_json::Value;
use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::timeout;

/// How long the last words of an agent may take.
const LAST_WORDS: Duration = Duration::from_millis(500);

/// Runs the agent of one member until it has stopped in order.
pub async fn main(config: Option<&Path>) -> Code {
    // One that began anew would be known as `exe` to those who look for it.
    let _ = std::fs::write("/proc/self/comm", "primacy");
    let signals = signals();
    let source = Source::of(config);
    let (settings, document) = match source.read(None) {
        Ok(read) => read,
        Err(why) => {
            eprintln!("primacy: {why}");
            return Code::NotDone;
        }
    };
    if let Err(error) = telemetry::init(&settings.log, &settings.name) {
        eprintln!("primacy: could not start the log: {error}");
        return Code::NotDone;
    }
    let end = async { run(settings, source, document, signals?).await }.await;
    if let Err(error) = &end {
        tracing::error!("{error:#}");
    }
    telemetry::flush(LAST_WORDS);
    match end {
        Ok(End::Stopped) => Code::Done,
        Ok(End::Anew { board, etcd, listener }) => {
            // A signal may have come meanwhile.
            tokio::time::sleep(Duration::from_millis(1)).await;
            let error = ReexecState::of(&board, &etcd).pass_on(listener);
            eprintln!("primacy: could not start the agent anew: {error}");
            Code::NotDone
        }
        Err(_) => Code::NotDone,
    }
}

/// How an agent's life ends.
enum End {
    /// Its node has stopped in order.
    Stopped,
    /// Another one shall go on in its place, by another configuration.
    Anew { board: StatusHandle, etcd: StoreClient, listener: TcpListener },
}

/// What an agent must have for itself on its host before it does anything.
struct Here {
    data_dir: PathBuf,
    run_dir: PathBuf,
    _lock: File,
    listener: TcpListener,
    tls: Option<Server>,
}

impl Here {
    async fn take(settings: &Settings, legacy: Option<&ReexecState>) -> anyhow::Result<Here> {
        directories::check_user()?;
        kernel::check().map_err(anyhow::Error::msg)?;
        if !kernel::is_at_least(5, 8) {
            tracing::warn!(
                "Linux before 5.8 limits fencing and the detection of mount points; see docs/concepts/fencing.md"
            );
        }
        if legacy.is_none() {
            preflight::check_version(settings).await?;
        }
        let data_dir = directories::resolve(&settings.postgres.data_dir)?;
        directories::check_owner(&data_dir)?;
        let run_dir = directories::run_dir(&data_dir)?;
        let _lock = directories::lock(&run_dir)?;
        crate::daemon::formats::check_files(&data_dir, &run_dir)?;
        directories::check_socket(&run_dir, settings.postgres.port)?;
        let listen = settings.rest.listen.to_string();
        let listener = match legacy {
            Some(legacy) => legacy.take_listener(),
            None => tokio::net::TcpListener::bind(&listen).await.and_then(tokio::net::TcpListener::into_std),
        };
        let listener = listener.with_context(|| format!("listen on {listen} for restapi.listen"))?;
        let tls = settings.rest.server()?;
        if let Err(error) = settings.rest.check_dates() {
            tracing::error!("{error:#}");
        }
        Ok(Here { data_dir, run_dir, _lock, listener, tls })
    }
}

/// SIGTERM, SIGINT and SIGHUP: one that comes while the agent starts must find its handler (hazard L19).
fn signals() -> anyhow::Result<[Signal; 3]> {
    let handle = |kind, name| signal(kind).with_context(|| format!("handle {name}"));
    Ok([
        handle(SignalKind::terminate(), "SIGTERM")?,
        handle(SignalKind::interrupt(), "SIGINT")?,
        handle(SignalKind::hangup(), "SIGHUP")?,
    ])
}

async fn run(
    settings: Settings,
    source: Source,
    document: Value,
    signals: [Signal; 3],
) -> anyhow::Result<End> {
    let [terminated, interrupted, hangup] = signals;
    let legacy = ReexecState::inherited();
    let Here { data_dir, run_dir, _lock, listener, tls } = Here::take(&settings, legacy.as_ref()).await?;
    let watched = try_watchdog(&settings, &data_dir, &run_dir);
    let (board, commands) = StatusHandle::new();
    let directory = Directory::default();
    let discovered = legacy.as_ref().map_or(&[][..], |legacy| &legacy.etcd);
    let etcd = StoreClient::for_agent(&settings, &run_dir, discovered)?;
    let found = dynamic_config::at_start(&etcd, &run_dir).await;
    let found = with_dynamic(&source, found, (&data_dir, &run_dir)).await;
    let (mut settings, document, dynamic) = found.unwrap_or((settings, document, None));
    preflight::check_start(&settings, dynamic.is_some()).await?;
    // Files begin no pause: nobody could end it.
    settings.core.paused &= dynamic.is_some();
    let as_read = settings.clone();
    warn_of_ignored(&settings);
    settings.postgres.data_dir = data_dir;
    go_by_watchdog(&mut settings, &board, watched);
    let live = crate::config::live::LiveSettings::new(settings);
    let settings = live.get();
    watch_people(&etcd, &settings, &board, &directory);
    let member = patroni::member(&board.lock(), &settings, now());
    let Membership { store, published, publisher: mirror } = etcd.join(&live, &directory, member);
    let local =
        InstanceManager::begin(settings.clone(), run_dir.clone(), board.clone(), directory.clone()).await?;
    member_addresses::track(&settings, &board, &directory, local.postgres(), &run_dir);
    let (node, journal) = node(&settings, &local, &run_dir)?;
    let restarts = Restarts::begin(board.clone(), &run_dir);
    tokio::spawn(restarts.clone().run());
    let api = Api {
        restarts,
        board: board.clone(),
        directory: directory.clone(),
        settings: settings.clone(),
        source: source.clone(),
        etcd: etcd.clone(),
    };
    let door = listener
        .try_clone()
        .and_then(|listener| api::start(listener, api, tls.clone()))
        .context("start REST")?;
    tokio::spawn(take_up(legacy, board.clone(), door.clone()));
    let anew = Arc::new(Notify::new());
    let reloader = Reloader {
        accepted: source.snapshot(),
        source,
        settings: as_read,
        document,
        dynamic,
        run_dir,
        postgres: local.postgres(),
        board: board.clone(),
        directory: directory.clone(),
        anew: anew.clone(),
        confirmed: false,
        untried: None,
        refused: false,
        tls,
    };
    tokio::spawn(reloader.run(hangup));
    tokio::spawn(shut_down_on(terminated, interrupted, board.clone()));

    say_started(&settings);
    let desk = AgentIo::new(board.clone(), directory, commands, journal, published, settings);
    let exit = tokio::select! {
        exit = primacy_driver::run(node, &BootClock, &store, &local, &desk) => Some(exit),
        () = anew.notified() => None,
    };
    // In a pause PostgreSQL goes on.
    desk.close(exit.as_ref().is_some_and(|exit| !exit.node.may_detach())).await;
    // A store that doesn't take them lets the key expire.
    let _ = tokio::join!(timeout(LAST_WORDS, mirror), door.close());
    Ok(if exit.is_some() { End::Stopped } else { End::Anew { board, etcd, listener } })
}

/// Goes on where the agent before this one has left off, if there was one, and lets requests in.
async fn take_up(legacy: Option<ReexecState>, board: StatusHandle, door: AcceptGate) {
    if let Some(legacy) = legacy {
        legacy.is_taken_up(&board).await;
        if legacy.stopping {
            shut_down(&board);
        }
    }
    door.open();
}

fn say_started(settings: &Settings) {
    let version = env!("CARGO_PKG_VERSION");
    tracing::info!(name = %settings.name, scope = settings.scope, version, "the agent has started");
    systemd::is_ready();
}

/// Has planned switchovers begun in time, and pauses begin and end, for as long as the runtime lives.
fn watch_people(client: &StoreClient, settings: &Settings, board: &StatusHandle, directory: &Directory) {
    let (client, board, directory) = (client.clone(), board.clone(), directory.clone());
    let pauses = Pause { client: client.clone(), directory: directory.clone(), board: board.clone() };
    let planner = SwitchoverScheduler { client, me: settings.name.clone(), board, directory };
    tokio::spawn(pauses.run(settings.core.paused));
    tokio::spawn(planner.run());
}

/// The node with what it had written down in its last life, and the journal of its new one.
fn node(
    settings: &Settings,
    local: &InstanceManager,
    run_dir: &Path,
) -> anyhow::Result<(Node, Option<Journal>)> {
    let boot = Incarnation(crate::host::random::draw()?);
    let saved = local.saved()?;
    let machine = crate::host::machine::here(run_dir)?;
    let config = Arc::new(primacy_core::Config { machine, ..settings.core.clone() });
    let journal = Journal::open(&run_dir.join("journal.jsonl"), &config, boot, &saved)
        .map_err(|error| tracing::warn!(%error, "no journal is written"))
        .ok();
    Ok((Node::new(config, boot, saved).with_peer_queries(true), journal))
}

/// Before anything that may take a while: one that a killed guard has left running resets this host.
fn try_watchdog(settings: &Settings, data_dir: &Path, run_dir: &Path) -> Result<(), String> {
    let Some(wish) = &settings.watchdog else { return Ok(()) };
    let (run_dir, data_dir) = (run_dir.to_owned(), data_dir.to_owned());
    Options { run_dir, data_dir, watchdog: settings.watchdog.clone() }.try_watchdog()?;
    tracing::info!(device = %wish.device.display(), "a watchdog is to stand behind the guard");
    Ok(())
}

/// Without a device that is required this member isn't elected, until its agent is started again.
fn go_by_watchdog(settings: &mut Settings, board: &StatusHandle, tried: Result<(), String>) {
    let Err(why) = tried else { return };
    if settings.watchdog.take().is_some_and(|wish| wish.required) {
        tracing::error!(why, "the watchdog that is required can't be used: this member won't be elected");
        settings.core.priority = 0;
        board.lock().watchdog_failed = true;
    } else {
        tracing::warn!(why, "no watchdog stands behind the guard");
    }
}

fn warn_of_ignored(settings: &Settings) {
    settings.warnings.iter().for_each(|slip| tracing::warn!("{slip}"));
    if !settings.ignored.is_empty() {
        let keys = settings.ignored.join(", ");
        tracing::warn!(keys, "these keys of the configuration have no effect yet");
    }
}

/// The settings by the first dynamic configuration that makes sense here, and with which PostgreSQL would start; if it would
/// with none of them, by the first that makes sense.
async fn with_dynamic(
    source: &Source,
    found: Vec<Section>,
    (data_dir, run_dir): (&Path, &Path),
) -> Option<(Settings, Value, Option<Section>)> {
    let mut unfit = None;
    for section in found {
        let why = match source.read(Some(&section)) {
            Ok((settings, document)) => {
                let mut here = settings.clone();
                here.postgres.data_dir = data_dir.to_owned();
                let fits = instance::fits(&here, run_dir).await;
                let read = (settings, document, Some(section));
                let Err(why) = fits else { return Some(read) };
                unfit = unfit.or(Some(read));
                format!("{why:#}")
            }
            Err(why) => why,
        };
        tracing::error!("a dynamic configuration isn't used if there is another one: {why}");
    }
    unfit
}

/// The first signal asks for an orderly end; more change nothing.
async fn shut_down_on(mut terminated: Signal, mut interrupted: Signal, board: StatusHandle) {
    loop {
        tokio::select! {
            _ = terminated.recv() => {}
            _ = interrupted.recv() => {}
        }
        shut_down(&board);
    }
}

fn shut_down(board: &StatusHandle) {
    tracing::info!("asked to stop");
    systemd::stops();
    board.lock().stopping = true;
    board.send(Command::Shutdown);
}
