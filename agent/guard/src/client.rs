//! The agent's end: starts a guard where there is none, speaks to it, and hears of its death at once.

use crate::proc::Proc;
use crate::protocol::{AgentMessage, Command, GuardMessage, Response, VERSION};
use crate::server::{LOG, Options, SOCKET};
use crate::wire::{News, Request, Status};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

/// Where the guard is, and how to start one.
#[derive(Clone, Debug)]
pub struct Place {
    /// The program: this agent's own file. It is called with `guard --run-dir … --data-dir …`.
    pub program: PathBuf,
    /// What it is told.
    pub options: Options,
}

/// Why a guard didn't do what it was asked.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It is there, and said no; nothing has changed.
    #[error("the guard refused: {0}")]
    Refused(String),
    /// It didn't answer in time: frozen, gone, or [busy](Client::is_busy).
    #[error("the guard did not answer in time")]
    TimedOut,
    /// The connection is closed: the guard is dead, or another agent speaks to it now.
    #[error("the guard is gone")]
    Gone,
    /// No guard could be started.
    #[error("start a guard: {0}")]
    Start(#[from] std::io::Error),
}

/// What comes from the guard unasked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// See [`News`].
    News(News),
    /// The connection is closed.
    Gone,
}

/// A guard that is blocked, rather than waiting for the CPU, counts as hung when a request is unanswered for this long.
const BLOCKED_MAX: Duration = Duration::from_secs(2);

/// Shared with the task that reads from the guard.
#[derive(Debug, Default)]
struct Shared {
    /// Unanswered requests, and when they were sent.
    waiting: BTreeMap<u64, (Instant, oneshot::Sender<Response>)>,
    version: Option<u32>,
    armed: Option<(u32, u64)>,
}

fn locked(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A connection to a guard.
#[derive(Debug)]
pub struct Client {
    writer: tokio::sync::Mutex<(OwnedWriteHalf, u64)>,
    shared: Arc<Mutex<Shared>>,
    pid: Option<i32>,
    kill_budget: Option<u64>,
    reader: tokio::task::JoinHandle<()>,
}

impl Drop for Client {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

impl Client {
    /// Connects to the guard that is there; none if there is none.
    pub async fn attach(place: &Place) -> Option<(Client, mpsc::UnboundedReceiver<Event>)> {
        let stream = UnixStream::connect(place.options.run_dir.join(SOCKET)).await.ok()?;
        Some(Client::new(stream, place.options.watchdog.as_ref().map(|wish| wish.beyond)))
    }

    /// Connects to the guard, and starts one if there is none.
    ///
    /// # Errors
    /// If none could be started, or it can't be reached by the deadline.
    pub async fn attach_or_start(
        place: &Place,
        by: Instant,
    ) -> Result<(Client, mpsc::UnboundedReceiver<Event>), Error> {
        if let Some(found) = Client::attach(place).await {
            return Ok(found);
        }
        start(place, by).await?;
        loop {
            if let Some(found) = Client::attach(place).await {
                return Ok(found);
            }
            if Instant::now() >= by {
                return Err(Error::TimedOut);
            }
            sleep(Duration::from_millis(2)).await;
        }
    }

    fn new(stream: UnixStream, kill_budget: Option<u64>) -> (Client, mpsc::UnboundedReceiver<Event>) {
        let pid = stream.peer_cred().ok().and_then(|peer| peer.pid());
        let (reader, writer) = stream.into_split();
        let (events, receiver) = mpsc::unbounded_channel();
        let shared = Arc::default();
        let reader = tokio::spawn(listen(reader, Arc::clone(&shared), events));
        (Client { writer: tokio::sync::Mutex::new((writer, 0)), shared, pid, kill_budget, reader }, receiver)
    }

    /// The guard's protocol version; 1 until it has answered.
    pub fn version(&self) -> u32 {
        locked(&self.shared).version.unwrap_or(1)
    }

    /// The epoch and the deadline that the guard last acknowledged, even if the answer came too late for its caller.
    pub fn armed(&self) -> Option<(u32, u64)> {
        locked(&self.shared).armed
    }

    /// Whether a guard that has not answered in time is still working, as opposed to dead, stopped or hung.
    pub fn is_busy(&self, proc: &Proc) -> bool {
        let seen =
            self.pid.and_then(|pid| proc.see(pid).ok().flatten()).filter(|_| !self.reader.is_finished());
        match seen.map(|seen| seen.state) {
            Some('R') => true,
            Some('S' | 'D') => {
                locked(&self.shared).waiting.values().all(|(sent, _)| sent.elapsed() < BLOCKED_MAX)
            }
            _ => false,
        }
    }

    /// Has every process of the instance sent SIGKILL. Returns whether they have also exited.
    ///
    /// # Errors
    /// See [`Error`]. A guard of version 1 refuses until all have exited.
    pub async fn fence(&self, by: Instant) -> Result<bool, Error> {
        let command = if self.version() >= 2 { Command::Fence } else { Command::V1(Request::Kill) };
        Ok(self.send(command, by).await?.left != Some(true))
    }

    /// Asks for something.
    ///
    /// # Errors
    /// See [`Error`]. Dropping the future gives up waiting; the guard may still do it.
    pub async fn ask(&self, request: Request, by: Instant) -> Result<Status, Error> {
        self.send(Command::V1(request), by).await
    }

    async fn send(&self, request: Command, by: Instant) -> Result<Status, Error> {
        let (sender, receiver) = oneshot::channel();
        let sent = timeout_at(by, async {
            let mut writer = self.writer.lock().await;
            writer.1 += 1;
            let ask = AgentMessage { id: writer.1, request, version: VERSION, kill_budget: self.kill_budget };
            let mut line = serde_json::to_vec(&ask).map_err(|_| Error::Gone)?;
            line.push(b'\n');
            locked(&self.shared).waiting.insert(ask.id, (Instant::now(), sender));
            writer.0.write_all(&line).await.map_err(|_| Error::Gone)
        });
        sent.await.map_err(|_| Error::TimedOut)??;
        match timeout_at(by, receiver).await {
            Err(_) => Err(Error::TimedOut),
            Ok(Err(_)) => Err(Error::Gone),
            Ok(Ok(Response::Refused(why))) => Err(Error::Refused(why)),
            Ok(Ok(Response::Unsupported { version })) => {
                Err(Error::Refused(format!("the request is not supported in protocol version {version}")))
            }
            Ok(Ok(Response::Status { status, .. })) => Ok(status),
        }
    }
}

/// Starts a guard by way of a process that ends at once, so that it is no child of the agent.
async fn start(place: &Place, by: Instant) -> Result<(), Error> {
    let mut launcher = tokio::process::Command::new(&place.program);
    launcher.arg("guard").arg("--launch").args(place.options.arguments());
    launcher.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
    let status = timeout_at(by, launcher.status()).await.map_err(|_| Error::TimedOut)??;
    if status.success() {
        Ok(())
    } else {
        Err(std::io::Error::other(format!("its launcher: {status}")).into())
    }
}

/// This program's own file. After an upgrade it is the new one at the same place: Linux marks the old one as deleted.
///
/// # Errors
/// If `/proc` can't be read.
pub fn program() -> std::io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    let place = path.to_str().and_then(|path| path.strip_suffix(" (deleted)")).map(PathBuf::from);
    Ok(place.unwrap_or(path))
}

/// What the launcher does: starts the guard proper and leaves. The guard's messages go to a file: the agent's stderr
/// may be a pipe that nobody reads, and the guard outlives the agent.
///
/// # Errors
/// If the program can't be started.
pub fn launch(options: &Options) -> std::io::Result<()> {
    let mut guard = std::process::Command::new(program()?);
    guard.arg("guard").args(options.arguments());
    guard.env_clear().stdin(Stdio::null()).stdout(Stdio::null()).stderr(log(&options.run_dir));
    guard.spawn().map(drop)
}

/// Without a file the messages are lost, and the guard is there all the same.
fn log(run_dir: &Path) -> Stdio {
    let path = run_dir.join(LOG);
    let emptied = std::fs::write(&path, "");
    let opened = emptied.and_then(|()| std::fs::OpenOptions::new().append(true).open(&path));
    opened.map_or_else(|_| Stdio::null(), Stdio::from)
}

async fn listen(reader: OwnedReadHalf, shared: Arc<Mutex<Shared>>, events: mpsc::UnboundedSender<Event>) {
    let mut lines = BufReader::new(reader).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let mut shared = locked(&shared);
        match serde_json::from_str(&line) {
            Ok(GuardMessage::Answer(id, reply)) => {
                if let Response::Status { status, version } = &reply {
                    (shared.armed, shared.version) = (status.armed, Some(*version));
                }
                // Nobody may be waiting any more.
                shared.waiting.remove(&id).map(|(_, sender)| sender.send(reply));
            }
            Ok(GuardMessage::News(news)) => {
                shared.armed = shared.armed.filter(|_| news == News::Exited);
                // Without a receiver nobody wants to know.
                events.send(Event::News(news)).unwrap_or_default();
            }
            // A message of a later version.
            Err(error) if error.is_data() => {}
            Err(_) => break,
        }
    }
    locked(&shared).waiting.clear();
    events.send(Event::Gone).unwrap_or_default();
}
