//! The agent's connection to the guard: starts a guard if necessary, sends requests, and detects the guard's
//! exit.

use crate::exec::Executable;
use crate::proc::Proc;
use crate::protocol::{AgentMessage, FORMATS_OPTION, GuardMessage, Response, VERSION};
use crate::server::{LOG, Options, SOCKET};
use crate::socket::ShortPath;
use crate::watchdog::Margin;
use crate::wire::{Notification, Request, Status, Upgrade};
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

/// The location of a guard's socket, and the means to start a guard there.
#[derive(Clone, Debug)]
pub struct Location {
    /// The agent's executable. It is run with `guard --run-dir … --data-dir …`.
    pub program: PathBuf,
    /// The guard's command-line options.
    pub options: Options,
}

/// The reason why a request to the guard failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The guard rejected the request and changed nothing.
    #[error("the guard rejected the request: {0}")]
    Refused(String),
    /// The guard did not reply in time. It may be stopped, dead or [busy](Client::is_busy).
    #[error("the guard did not answer in time")]
    TimedOut,
    /// The connection is closed: the guard has exited, or another agent has connected to it.
    #[error("the connection to the guard is closed")]
    Gone,
    /// No guard could be started.
    #[error("could not start the guard: {0}")]
    Start(#[from] std::io::Error),
}

/// An unsolicited message from the guard, or the end of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The guard reports that PostgreSQL has exited or was killed.
    News(Notification),
    /// The connection is closed.
    Gone,
}

/// A guard that is blocked, rather than waiting for the CPU, counts as hung when a request is unanswered for this long.
const BLOCKED_MAX: Duration = Duration::from_secs(2);

/// A new guard empties a log with more bytes than this.
const LOG_BYTES_MAX: u64 = 1 << 20;

/// State shared between the client and the task that reads from the guard.
#[derive(Debug, Default)]
struct Shared {
    /// Unanswered requests, and when they were sent.
    waiting: BTreeMap<u64, (Instant, oneshot::Sender<Response>)>,
    version: Option<u32>,
    armed: Option<(u32, u64)>,
    /// The last request for an upgrade.
    upgrade: Option<u64>,
    /// The last request to start PostgreSQL.
    start: Option<u64>,
    /// The watchdog's timing, which every request carries.
    kill_budget: Option<u64>,
    margin: Option<Margin>,
    suspends: bool,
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
    reader: tokio::task::JoinHandle<()>,
}

impl Drop for Client {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

impl Client {
    /// Connects to a running guard. Returns `None` if no guard is listening.
    pub async fn attach(location: &Location) -> Option<(Client, mpsc::UnboundedReceiver<Event>)> {
        let stream =
            UnixStream::connect(ShortPath::new(&location.options.run_dir, SOCKET).ok()?.path()).await.ok()?;
        Some(Client::new(stream, location.options.watchdog.as_ref().map(|config| config.beyond)))
    }

    /// Connects to the guard, starting one first if none is running.
    ///
    /// # Errors
    /// Fails if no guard can be started, or if it does not accept a connection before the deadline.
    pub async fn attach_or_start(
        location: &Location,
        deadline: Instant,
    ) -> Result<(Client, mpsc::UnboundedReceiver<Event>), Error> {
        if let Some(found) = Client::attach(location).await {
            return Ok(found);
        }
        start(location, deadline).await?;
        loop {
            if let Some(found) = Client::attach(location).await {
                return Ok(found);
            }
            if Instant::now() >= deadline {
                return Err(Error::TimedOut);
            }
            sleep(Duration::from_millis(2)).await;
        }
    }

    fn new(stream: UnixStream, kill_budget: Option<u64>) -> (Client, mpsc::UnboundedReceiver<Event>) {
        let pid = stream.peer_cred().ok().and_then(|peer| peer.pid());
        let (reader, writer) = stream.into_split();
        let (events, receiver) = mpsc::unbounded_channel();
        let shared = Arc::new(Mutex::new(Shared { kill_budget, ..Shared::default() }));
        let reader = tokio::spawn(listen(reader, Arc::clone(&shared), events));
        (Client { writer: tokio::sync::Mutex::new((writer, 0)), shared, pid, reader }, receiver)
    }

    /// Sets the watchdog's timing for all later requests. `kill_budget` is in microseconds.
    pub fn set_watchdog_timing(&self, kill_budget: u64, margin: Option<Margin>) {
        let mut shared = locked(&self.shared);
        shared.kill_budget = Some(kill_budget);
        shared.margin = margin;
    }

    /// Sets, from the next request on, whether this client may ask for a [suspension](Client::suspend). If so, the guard waits a second
    /// for that after it has stopped PostgreSQL at the kill deadline.
    pub fn allow_suspension(&self, is_allowed: bool) {
        locked(&self.shared).suspends = is_allowed;
    }

    /// Asks the guard to keep PostgreSQL suspended from the kill deadline of `epoch` on, and to kill it at `until`. It also kills it
    /// when this connection ends. A later kill deadline resumes it.
    ///
    /// # Errors
    /// See [`Error`]. The guard refuses if it has already killed PostgreSQL.
    pub async fn suspend(&self, epoch: u32, until: u64, deadline: Instant) -> Result<Status, Error> {
        if self.version() < 4 {
            return Err(Error::Refused("its release cannot suspend PostgreSQL".to_owned()));
        }
        self.request(Request::Suspend { epoch, until }, deadline).await
    }

    /// Begins or ends an early suspension. A guard of an earlier release lets PostgreSQL run until the kill deadline.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn suspend_early(&self, is_suspended: bool, deadline: Instant) -> Result<(), Error> {
        if self.version() >= 5 {
            self.request(Request::SuspendEarly(is_suspended), deadline).await?;
        }
        Ok(())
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
        let stat =
            self.pid.and_then(|pid| proc.stat(pid).ok().flatten()).filter(|_| !self.reader.is_finished());
        match stat.map(|stat| stat.state) {
            Some('R') => true,
            Some('S' | 'D') => {
                let shared = locked(&self.shared);
                // A guard that is loading its new program has a timer that kills it if that takes too long.
                shared.upgrade.is_some_and(|id| shared.waiting.contains_key(&id))
                    || shared.waiting.values().all(|(sent, _)| sent.elapsed() < BLOCKED_MAX)
                    || self.has_unread_message()
            }
            _ => false,
        }
    }

    /// Whether the guard may still start PostgreSQL, because it has not answered such a request. It answers in order.
    pub fn has_unanswered_start(&self) -> bool {
        let shared = locked(&self.shared);
        shared.start.is_some_and(|id| shared.waiting.contains_key(&id))
    }

    /// Whether the guard has sent something that this process, which may itself have been delayed, has not read yet.
    fn has_unread_message(&self) -> bool {
        let unread = self.writer.try_lock().map(|writer| rustix::io::ioctl_fionread(writer.0.as_ref()));
        matches!(unread, Ok(Ok(1..)))
    }

    /// Asks the guard to send SIGKILL to every PostgreSQL process. Returns whether they have all exited, too.
    ///
    /// # Errors
    /// See [`Error`]. A guard of protocol version 1 rejects the request until all processes have exited.
    pub async fn fence(&self, deadline: Instant) -> Result<bool, Error> {
        let command = if self.version() >= 2 { Request::Fence } else { Request::Kill };
        Ok(self.request(command, deadline).await?.left != Some(true))
    }

    /// Whether the guard can be [upgraded](Client::upgrade) while it runs.
    pub fn can_upgrade(&self) -> bool {
        self.version() >= 3
    }

    /// The guard's PID, if the kernel has reported it.
    pub fn pid(&self) -> Option<u32> {
        self.pid.map(i32::cast_unsigned)
    }

    /// Makes the guard execute another program, and waits until that has taken over.
    ///
    /// # Errors
    /// See [`Error`]. After a refusal, the guard continues with its old program.
    pub async fn upgrade(&self, upgrade: Upgrade, deadline: Instant) -> Result<Status, Error> {
        if !self.can_upgrade() {
            return Err(Error::Refused("its release has no live upgrade".to_owned()));
        }
        self.request(Request::Upgrade(upgrade), deadline).await
    }

    /// Makes the guard stop supervising PostgreSQL for good, so that another program can manage it. If the guard started the
    /// postmaster, it stays as its idle parent until that exits; killing it would still kill the postmaster.
    ///
    /// # Errors
    /// See [`Error`]. The guard refuses while it has a kill deadline.
    pub async fn release(&self, deadline: Instant) -> Result<(), Error> {
        // The first answer reveals the guard's version.
        self.request(Request::Status, deadline).await?;
        if self.version() < 3 {
            return Err(Error::Refused("its release cannot leave PostgreSQL running".to_owned()));
        }
        self.request(Request::Release, deadline).await.map(drop)
    }

    /// Sends a request and waits for the reply.
    ///
    /// # Errors
    /// See [`Error`]. After a timeout, or if the future is dropped, the guard may still carry out the
    /// request.
    pub async fn request(&self, request: Request, deadline: Instant) -> Result<Status, Error> {
        let (sender, receiver) = oneshot::channel();
        let sent = timeout_at(deadline, async {
            let mut writer = self.writer.lock().await;
            writer.1 += 1;
            if matches!(request, Request::Upgrade(_)) {
                locked(&self.shared).upgrade = Some(writer.1);
            }
            if matches!(request, Request::Start(_)) {
                locked(&self.shared).start = Some(writer.1);
            }
            let Shared { kill_budget, margin, suspends, .. } = *locked(&self.shared);
            let message =
                AgentMessage { id: writer.1, request, version: VERSION, kill_budget, margin, suspends };
            let mut line = serde_json::to_vec(&message).map_err(|_| Error::Gone)?;
            line.push(b'\n');
            locked(&self.shared).waiting.insert(message.id, (Instant::now(), sender));
            writer.0.write_all(&line).await.map_err(|_| Error::Gone)
        });
        sent.await.map_err(|_| Error::TimedOut)??;
        match timeout_at(deadline, receiver).await {
            Err(_) => Err(Error::TimedOut),
            Ok(Err(_)) => Err(Error::Gone),
            Ok(Ok(Response::Refused(reason))) => Err(Error::Refused(reason)),
            Ok(Ok(Response::Unsupported { version })) => {
                Err(Error::Refused(format!("the request is not supported in protocol version {version}")))
            }
            Ok(Ok(Response::Status { status, .. })) => Ok(status),
        }
    }
}

/// Starts a guard through a short-lived launcher process, so that the guard is not a child of the agent.
async fn start(location: &Location, deadline: Instant) -> Result<(), Error> {
    let mut launcher = tokio::process::Command::from(primacy_os::command(&location.program));
    launcher.arg("guard").arg("--launch").args(location.options.arguments());
    launcher.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
    let status = timeout_at(deadline, launcher.status()).await.map_err(|_| Error::TimedOut)??;
    if status.success() {
        Ok(())
    } else {
        Err(std::io::Error::other(format!("the launcher process failed ({status})")).into())
    }
}

/// Runs `executable` as a guard that only reports which handover formats it reads. The guard cannot do this itself,
/// because it treats all its children as PostgreSQL.
///
/// # Errors
/// Describes why the executable cannot take over from a running guard.
pub async fn check_executable(executable: &Executable, deadline: Instant) -> Result<Upgrade, String> {
    let mut probe = tokio::process::Command::from(primacy_os::command(&executable.path));
    probe.args(["guard", FORMATS_OPTION]).env_clear().stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout_at(deadline, probe.output()).await.map_err(|_| "it did not finish in time")?;
    let output = output.map_err(|error| format!("it cannot be executed: {error}"))?;
    match serde_json::from_slice(&output.stdout) {
        Ok(formats) if output.status.success() => Ok(Upgrade { executable: executable.clone(), formats }),
        _ => Err(format!("it is damaged, or of a release without live upgrades ({})", output.status)),
    }
}

/// The path of this program's executable. After an upgrade, it names the new executable.
///
/// # Errors
/// Fails if `/proc` cannot be read.
pub fn program() -> std::io::Result<PathBuf> {
    crate::exec::program()
}

/// The launcher's work: starts the guard and returns without waiting for it.
///
/// The guard logs to a file, because it outlives the agent and the agent's stderr may be a pipe that is no
/// longer read.
///
/// # Errors
/// Fails if the program cannot be started.
pub fn launch(options: &Options) -> std::io::Result<()> {
    let mut guard = primacy_os::command(program()?);
    guard.arg("guard").args(options.arguments());
    guard.env_clear().stdin(Stdio::null()).stdout(Stdio::null()).stderr(log(&options.run_dir));
    guard.spawn().map(drop)
}

/// Opens the guard's log file, and empties it if it is large. If that fails, the guard runs without a log.
fn log(run_dir: &Path) -> Stdio {
    let opened = std::fs::OpenOptions::new().create(true).append(true).open(run_dir.join(LOG));
    if let Some(file) =
        opened.as_ref().ok().filter(|file| file.metadata().is_ok_and(|it| it.len() > LOG_BYTES_MAX))
    {
        drop(file.set_len(0));
    }
    opened.map_or_else(|_| Stdio::null(), Stdio::from)
}

async fn listen(reader: OwnedReadHalf, shared: Arc<Mutex<Shared>>, events: mpsc::UnboundedSender<Event>) {
    let mut lines = BufReader::new(reader).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let mut shared = locked(&shared);
        match serde_json::from_str(&line) {
            Ok(GuardMessage::Answer(id, reply)) => {
                if let Response::Status { status, version } = &reply {
                    shared.armed = status.armed;
                    shared.version = Some(*version);
                }
                // The caller may have timed out and dropped the receiver.
                shared.waiting.remove(&id).map(|(_, sender)| sender.send(reply));
            }
            Ok(GuardMessage::News(notification)) => {
                shared.armed = shared.armed.filter(|_| notification == Notification::Exited);
                // The agent may have dropped the event receiver, which is harmless.
                events.send(Event::News(notification)).unwrap_or_default();
            }
            // Ignore unknown messages, which a newer guard may send.
            Err(error) if error.is_data() => {}
            Err(_) => break,
        }
    }
    locked(&shared).waiting.clear();
    events.send(Event::Gone).unwrap_or_default();
}
