//! The agent's hold on its guard.

use crate::host::clock::instant;
use primacy_core::{Epoch, Guard, Time};
use primacy_guard::client::{Client, Error, Event, Place};
use primacy_guard::kill::Instance as Processes;
use primacy_guard::proc::Proc;
use primacy_guard::wire::{News, Request, Start, Status};
use primacy_guard::{cgroup, protocol, watchdog};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, getpid, kill_process, pidfd_open, pidfd_send_signal};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

/// The time for a guard's answer.
const PATIENCE: Duration = Duration::from_millis(450);

/// How long a new agent waits for a busy guard, and for killed processes to exit.
const BUSY_TIMEOUT: Duration = Duration::from_secs(30);

/// Between two checks whether processes have exited.
const EXIT_POLL: Duration = Duration::from_millis(20);

/// The connection to a guard, as long as it lasts.
pub struct GuardClient {
    place: Place,
    /// Open from the start: what a dead guard leaves behind is killed also where nothing more can be opened.
    proc: Arc<Proc>,
    connection: RefCell<Option<Connection>>,
    /// What the guard said by itself and the core hasn't heard yet.
    unheard: RefCell<Vec<Guard>>,
    heard: Notify,
    /// Why the present guard's hold on the instance isn't complete, if so.
    weak: RefCell<Option<String>>,
    /// A postmaster has ended since anybody looked.
    ended: Cell<bool>,
    exits: Notify,
    /// The agent was told to end.
    ends: Cell<bool>,
}

struct Connection {
    client: Rc<Client>,
    events: mpsc::UnboundedReceiver<Event>,
    /// To end a guard that is frozen: it holds the lock that its successor needs.
    process: Option<OwnedFd>,
}

impl GuardClient {
    /// No connection yet.
    ///
    /// # Errors
    /// If `/proc` can't be opened.
    pub fn new(place: Place) -> std::io::Result<GuardClient> {
        Ok(GuardClient {
            place,
            proc: Arc::new(Proc::open()?),
            connection: RefCell::default(),
            unheard: RefCell::default(),
            heard: Notify::new(),
            weak: RefCell::default(),
            ended: Cell::new(false),
            exits: Notify::new(),
            ends: Cell::new(false),
        })
    }

    /// Takes hold of a guard that outlived the agent before this one. What it runs goes on.
    pub async fn adopt(&self) -> Option<Status> {
        let (client, events) = Client::attach(&self.place).await?;
        let end = Instant::now() + BUSY_TIMEOUT;
        let answer = {
            let mut asked = std::pin::pin!(client.ask(Request::Status, end));
            loop {
                match tokio::time::timeout(PATIENCE, &mut asked).await {
                    Ok(answer) => break answer,
                    Err(_) if client.is_busy(&self.proc) => {}
                    Err(_) => break Err(Error::TimedOut),
                }
            }
        };
        match answer {
            Ok(status) => {
                self.hold(client, events, &status);
                self.hear(state(status.armed));
                if status.armed.is_none() {
                    self.retire_outdated_guard().await;
                }
                Some(status)
            }
            Err(error) => {
                tracing::warn!(%error, "a guard is there, but does not answer: kills it");
                self.end_stray_guards();
                None
            }
        }
    }

    /// Moves the fence, and says how the guard stands.
    pub async fn arm(&self, epoch: Epoch, until: Time) -> Guard {
        let by = Instant::now() + PATIENCE;
        let asked = match self.client(by).await {
            Ok(client) => match client.ask(Request::Arm { epoch: epoch.0, until: until.0 }, by).await {
                Err(Error::Refused(why)) => {
                    self.refused(&why);
                    client.ask(Request::Status, by).await
                }
                other => other,
            },
            Err(error) => Err(error),
        };
        match asked {
            Ok(status) => {
                self.note_weakness(status.weak.clone());
                state(status.armed)
            }
            Err(error) => {
                tracing::warn!(%error, "the guard could not be armed");
                self.state_if_busy().unwrap_or(Guard::Lost)
            }
        }
    }

    /// The last acknowledged state of a guard that is slow but working. It still enforces that deadline.
    pub fn state_if_busy(&self) -> Option<Guard> {
        self.connected().filter(|client| client.is_busy(&self.proc)).map(|client| state(client.armed()))
    }

    fn connected(&self) -> Option<Rc<Client>> {
        self.connection.borrow().as_ref().map(|connection| connection.client.clone())
    }

    /// Ends a guard of an older version if PostgreSQL is not running. The next request starts a new one.
    async fn retire_outdated_guard(&self) {
        if self.connected().is_none_or(|client| client.version() >= protocol::VERSION)
            || self.any_left().await
        {
            return;
        }
        tracing::info!("replacing the guard of an older version while PostgreSQL is stopped");
        // Its socket and its lock are free once it has exited, which makes the pidfd readable.
        let Some(process) = self.end_guard() else { return };
        let end = Instant::now() + BUSY_TIMEOUT;
        let exited =
            || poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&Timespec::default())) == Ok(1);
        while !exited() && Instant::now() < end {
            tokio::time::sleep(EXIT_POLL).await;
        }
    }

    /// Who can't be guarded as it has to be gives the lease back, and ends: this member's next agent doesn't stand, if it is still so.
    fn refused(&self, why: &str) {
        if !why.starts_with(watchdog::MISSING) {
            tracing::warn!(why, "the guard refused that");
        } else if !self.ends.replace(true) {
            tracing::error!(why, "a watchdog is required: this agent ends");
            // The next agent tries the device out only where no guard is. This one watches until nothing is left.
            if let Some(Connection { process: Some(guard), .. }) = self.connection.borrow().as_ref() {
                let _ = pidfd_send_signal(guard, Signal::TERM);
            }
            // Both can only fail for a process that isn't there.
            let _ = kill_process(getpid(), Signal::TERM);
        }
    }

    /// Whether the guard is armed for just this epoch, and its fence lies ahead.
    pub async fn is_armed(&self, epoch: Epoch) -> bool {
        self.armed().await.is_some_and(|(armed, until)| armed == epoch && crate::host::clock::now() < until)
    }

    /// When it kills PostgreSQL, unless it is armed anew before.
    pub async fn fence(&self) -> Option<Time> {
        self.armed().await.map(|(_, until)| until)
    }

    async fn armed(&self) -> Option<(Epoch, Time)> {
        let by = Instant::now() + PATIENCE;
        let status = self.client(by).await.ok()?.ask(Request::Status, by).await;
        status.ok()?.armed.map(|(epoch, until)| (Epoch(epoch), Time(until)))
    }

    /// Why the guard's hold on the instance isn't complete, if so.
    pub fn weak(&self) -> Option<String> {
        self.weak.borrow().clone()
    }

    /// Starts PostgreSQL below the guard.
    pub async fn start(&self, start: Start, until: Time) -> Result<(), Error> {
        let by = instant(until);
        // A primary needs the deadline that the present guard holds.
        if start.primary.is_none() {
            self.retire_outdated_guard().await;
        }
        self.ended.set(false);
        let started = self.client(by).await?.ask(Request::Start(start), by).await;
        if let Err(Error::Refused(why)) = &started {
            self.refused(why);
        }
        self.note_weakness(started?.weak);
        Ok(())
    }

    fn note_weakness(&self, weak: Option<String>) {
        if let Some(why) = weak.as_ref().filter(|_| *self.weak.borrow() != weak) {
            tracing::info!(why, "the guard's hold on the instance is weak");
        }
        self.weak.replace(weak);
    }

    /// Kills every process of the instance and waits for them to exit, as a restart requires. Says whether none is left.
    pub async fn kill(&self) -> bool {
        let end = Instant::now() + BUSY_TIMEOUT;
        let mut signalled = false;
        while Instant::now() < end {
            signalled = signalled || self.signal_all().await;
            if signalled && !self.any_left().await {
                return true;
            }
            tokio::time::sleep(EXIT_POLL).await;
        }
        false
    }

    /// Sends SIGKILL to every process of the instance, with the guard or without it, and says whether that succeeded. It is enough
    /// for releasing the lease; a large instance takes seconds more to exit.
    ///
    /// A guard that is stopped or hung is killed first: its successor needs the lock.
    pub async fn signal_all(&self) -> bool {
        if let Some(client) = self.connected() {
            match client.fence(Instant::now() + PATIENCE).await {
                Ok(_) => return true,
                Err(Error::Refused(why)) => {
                    tracing::warn!(why, "the guard is not done killing");
                    return false;
                }
                Err(Error::TimedOut) if client.is_busy(&self.proc) => {
                    tracing::warn!("the guard is busy; the agent kills PostgreSQL's processes too");
                    self.signal_directly().await;
                    // Only the guard's answer proves that it is not about to carry out an earlier start.
                    return false;
                }
                Err(error) => {
                    tracing::warn!(%error, "the guard does not kill: it is killed, and all it runs")
                }
            }
        }
        self.end_guard();
        let signalled = self.signal_directly().await;
        if signalled {
            self.end_watchdog();
        }
        signalled
    }

    async fn signal_directly(&self) -> bool {
        let processes = self.processes();
        let sent = tokio::task::spawn_blocking(move || processes.fence()).await;
        let sent = sent.unwrap_or_else(|error| Err(error.to_string()));
        sent.inspect_err(|why| tracing::warn!(why, "could not kill all of PostgreSQL's processes; retrying"))
            .is_ok()
    }

    /// Switches off what a guard has left running that was killed. No process of the instance can run any more.
    pub fn end_watchdog(&self) {
        self.place.options.watchdog.iter().for_each(|wish| drop(wish.try_out()));
    }

    /// Whether any process of the instance is left, whoever started it.
    pub async fn any_left(&self) -> bool {
        if let Some(client) = self.connected()
            && let Ok(Status { left: Some(left), weak, .. }) =
                client.ask(Request::Look, Instant::now() + PATIENCE).await
        {
            self.note_weakness(weak);
            return left;
        }
        let processes = self.processes();
        // Until it is known, some may be.
        tokio::task::spawn_blocking(move || processes.any_left()).await.unwrap_or(true)
    }

    fn processes(&self) -> Processes {
        let data_dir = &self.place.options.data_dir;
        Processes::new(data_dir, cgroup::existing(data_dir).map(Arc::new), self.proc.clone())
    }

    /// Waits until the guard says something by itself.
    pub async fn news(&self) -> Guard {
        loop {
            let said = {
                let mut unheard = self.unheard.borrow_mut();
                (!unheard.is_empty()).then(|| unheard.remove(0))
            };
            if let Some(guard) = said {
                return guard;
            }
            let heard = self.heard.notified();
            tokio::select! {
                biased;
                () = heard => {}
                event = self.event() => self.note(event),
            }
        }
    }

    /// Waits until a postmaster has ended, unless one has and nobody was told.
    pub async fn exit(&self) {
        while !self.ended.replace(false) {
            self.exits.notified().await;
        }
    }

    async fn client(&self, by: Instant) -> Result<Rc<Client>, Error> {
        if let Some(connection) = self.connection.borrow().as_ref() {
            return Ok(connection.client.clone());
        }
        let (client, events) = Client::attach_or_start(&self.place, by).await?;
        let status = client.ask(Request::Status, by).await?;
        Ok(self.hold(client, events, &status))
    }

    fn hold(&self, client: Client, events: mpsc::UnboundedReceiver<Event>, status: &Status) -> Rc<Client> {
        let client = Rc::new(client);
        let process = Pid::from_raw(status.pid).and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
        let connection = Connection { client: client.clone(), events, process };
        self.connection.replace(Some(connection));
        self.note_weakness(status.weak.clone());
        if client.version() < protocol::VERSION {
            tracing::warn!(
                "the running guard is of an older version; it is replaced when PostgreSQL next starts as a standby"
            );
        }
        if self.place.options.watchdog.is_some() && !status.watched {
            tracing::warn!(
                "this guard was started without a watchdog: the next one has it, once PostgreSQL and the agent were stopped"
            );
        }
        self.heard.notify_one();
        client
    }

    /// The next event of the present connection. While there is none, never.
    async fn event(&self) -> Event {
        poll_fn(|cx| match self.connection.borrow_mut().as_mut() {
            Some(connection) => match connection.events.poll_recv(cx) {
                Poll::Ready(event) => Poll::Ready(event.unwrap_or(Event::Gone)),
                Poll::Pending => Poll::Pending,
            },
            None => Poll::Pending,
        })
        .await
    }

    fn note(&self, event: Event) {
        match event {
            Event::News(News::Exited) => self.exited(),
            Event::News(News::Killed(why)) => {
                tracing::warn!(?why, "the guard has killed the instance");
                self.hear(Guard::Idle);
                self.exited();
            }
            Event::Gone => {
                self.connection.replace(None);
                self.hear(Guard::Lost);
            }
        }
    }

    fn hear(&self, guard: Guard) {
        self.unheard.borrow_mut().push(guard);
        self.heard.notify_one();
    }

    fn exited(&self) {
        self.ended.set(true);
        self.exits.notify_waiters();
    }

    /// Ends guards of this instance that no connection leads to.
    fn end_stray_guards(&self) {
        let Ok(entries) = std::fs::read_dir("/proc") else { return };
        let pids = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
        for pid in pids.filter_map(Pid::from_raw) {
            // The handle comes first: what is read then is about the process that it means.
            let Ok(process) = pidfd_open(pid, PidfdFlags::empty()) else { continue };
            if self.is_guard(pid) {
                // If it is gone already, so much the better.
                let _ = pidfd_send_signal(&process, Signal::KILL);
            }
        }
    }

    fn is_guard(&self, pid: Pid) -> bool {
        let Ok(line) = std::fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero())) else { return false };
        let arguments: Vec<&[u8]> = line.split(|byte| *byte == 0).collect();
        let run_dir = self.place.options.run_dir.as_os_str().as_encoded_bytes();
        arguments.get(1) == Some(&b"guard".as_slice()) && arguments.contains(&run_dir)
    }

    /// Kills the guard, and returns its pidfd.
    fn end_guard(&self) -> Option<OwnedFd> {
        let process = self.connection.borrow_mut().take()?.process?;
        // If it is gone already, so much the better.
        let _ = pidfd_send_signal(&process, Signal::KILL);
        Some(process)
    }
}

fn state(armed: Option<(u32, u64)>) -> Guard {
    match armed {
        Some((epoch, until)) => Guard::Armed { epoch: Epoch(epoch), until: Time(until) },
        None => Guard::Idle,
    }
}
