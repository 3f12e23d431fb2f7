//! The agent's connection to the guard, the separate process that runs PostgreSQL and kills it when the lease
//! expires.

use primacy_core::{Config, Epoch, Guard, Time};
use primacy_guard::client::{Client, Error, Event, Location};
use primacy_guard::kill::Instance as Processes;
use primacy_guard::proc::Proc;
use primacy_guard::server::NEVER;
use primacy_guard::watchdog::{AGENT_INTERVAL, Margin};
use primacy_guard::wire::{KillReason, Notification, Request, Start, Status};
use primacy_guard::{cgroup, protocol, watchdog};
use primacy_member::host::clock::{instant, now};
use primacy_member::settings::WatchdogPolicy;
use primacy_os::pidfd;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, getpid, kill_process, pidfd_open, pidfd_send_signal};
use std::cell::{Cell, RefCell};
use std::future::{pending, poll_fn};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

/// The timeout of one request to the guard.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(450);

/// How long a new agent waits for a busy guard, and for killed processes to exit.
const BUSY_TIMEOUT: Duration = Duration::from_secs(30);

/// How long an exiting agent waits for its guard to disarm, and then to exit.
const DISMISS_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval between checks whether killed processes have exited.
const EXIT_POLL: Duration = Duration::from_millis(20);

/// How long a verified shutdown is relied on. An operator could start PostgreSQL later.
const SHUTDOWN_VALIDITY: Duration = Duration::from_secs(1);

/// How often the wait for exiting processes is repeated.
const EXIT_ROUNDS: u32 = 4;

/// A client of the guard. It starts a guard on demand if none is running.
pub struct GuardClient {
    /// How to find or start the guard. The watchdog timing in it follows the configuration.
    location: RefCell<Rc<Location>>,
    /// The watchdog's safety margin for the lease timings in effect.
    margin: Cell<Option<Margin>>,
    /// Whether the core may ask for a suspension.
    suspends: Cell<bool>,
    /// When a guard that monitors this agent is due its next request.
    next_keepalive: Cell<Instant>,
    /// Opened at startup, so that PostgreSQL can still be killed when the agent has run out of file
    /// descriptors.
    proc: Arc<Proc>,
    connection: RefCell<Option<Connection>>,
    /// Changes of the guard's state that have not been passed to the core yet, oldest first.
    pending_states: RefCell<Vec<Guard>>,
    state_changed: Notify,
    /// The reason why the current guard's fencing is degraded, if it is.
    degraded: RefCell<Option<String>>,
    /// A postmaster has exited since [`GuardClient::postmaster_exit`] last returned.
    postmaster_exited: Cell<bool>,
    /// A postmaster has exited since the last start.
    is_stopped: Cell<bool>,
    shut_down_at: Cell<Option<Instant>>,
    exits: Notify,
    /// The agent has sent itself SIGTERM because a required watchdog is missing.
    shutdown_requested: Cell<bool>,
}

struct Connection {
    client: Rc<Client>,
    events: mpsc::UnboundedReceiver<Event>,
    /// The guard's pidfd. A hung guard must be killed, because it holds the lock that the next guard needs.
    process: Option<OwnedFd>,
}

impl GuardClient {
    /// Creates a client that is not connected yet.
    ///
    /// # Errors
    /// If `/proc` cannot be opened.
    pub fn new(location: Location) -> std::io::Result<GuardClient> {
        Ok(GuardClient {
            location: RefCell::new(Rc::new(location)),
            margin: Cell::new(None),
            suspends: Cell::new(false),
            next_keepalive: Cell::new(Instant::now()),
            proc: Arc::new(Proc::open()?),
            connection: RefCell::default(),
            pending_states: RefCell::default(),
            state_changed: Notify::new(),
            degraded: RefCell::default(),
            postmaster_exited: Cell::new(false),
            is_stopped: Cell::default(),
            shut_down_at: Cell::default(),
            exits: Notify::new(),
            shutdown_requested: Cell::new(false),
        })
    }

    fn location(&self) -> Rc<Location> {
        self.location.borrow().clone()
    }

    /// Adjusts the watchdog to the lease timings in effect. Call this before [`arm`](Self::arm), so that the guard derives the
    /// reset from the kill budget with which the kill deadline was computed.
    pub fn set_watchdog_timing(&self, config: &Config, policy: WatchdogPolicy) {
        if let Some(watchdog) = &mut Rc::make_mut(&mut self.location.borrow_mut()).options.watchdog {
            watchdog.authority = config.lease_duration().0;
            watchdog.beyond = config.stop_budget.0;
            self.margin.set(policy.margin(config.ttl));
        }
        self.connected().into_iter().for_each(|client| self.pass_watchdog_timing(&client));
    }

    /// Sets whether the guard suspends PostgreSQL at the kill deadline, from the next [`arm`](Self::arm) on.
    pub(crate) fn allow_suspension(&self, is_allowed: bool) {
        self.suspends.set(is_allowed);
        self.connected().into_iter().for_each(|client| client.allow_suspension(is_allowed));
    }

    fn pass_watchdog_timing(&self, client: &Client) {
        if let Some(watchdog) = &self.location().options.watchdog {
            client.set_watchdog_timing(watchdog.beyond, self.margin.get());
        }
    }

    /// Waits until a request is due, and sends one that shows the guard that this agent is running. Stays pending unless the
    /// watchdog monitors the agent.
    async fn keep_alive(&self) {
        if !self.margin.get().is_some_and(|margin| margin.monitors_agent) {
            return pending().await;
        }
        tokio::time::sleep_until(self.next_keepalive.get()).await;
        self.next_keepalive.set(Instant::now() + AGENT_INTERVAL);
        if let Some(client) = self.connected() {
            // A guard that does not answer is detected by the next renewal.
            let _ = client.request(Request::Status, Instant::now() + REQUEST_TIMEOUT).await;
        }
    }

    /// Connects to a guard that the previous agent left running, and returns its status. PostgreSQL keeps running.
    pub(crate) async fn reattach(&self) -> Option<Status> {
        let (client, events) = Client::attach(&self.location()).await?;
        let end = Instant::now() + BUSY_TIMEOUT;
        let answer = {
            let mut request = std::pin::pin!(client.request(Request::Status, end));
            loop {
                match tokio::time::timeout(REQUEST_TIMEOUT, &mut request).await {
                    Ok(answer) => break answer,
                    Err(_) if client.is_busy(&self.proc) => {}
                    Err(_) => break Err(Error::TimedOut),
                }
            }
        };
        match answer {
            Ok(status) => {
                self.set_connection(client, events, &status);
                self.queue_state(state(status.armed));
                if status.armed.is_none() {
                    self.retire_outdated_guard().await;
                }
                Some(status)
            }
            Err(error) => {
                tracing::warn!(%error, "the guard of the previous agent does not respond; killing it");
                self.kill_stray_guards();
                None
            }
        }
    }

    /// Sets the time at which the guard kills PostgreSQL, and returns the guard's state.
    pub async fn arm(&self, epoch: Epoch, until: Time) -> Guard {
        let by = Instant::now() + REQUEST_TIMEOUT;
        let request = match self.client(by).await {
            Ok(client) => match client.request(Request::Arm { epoch: epoch.0, until: until.0 }, by).await {
                Err(Error::Refused(why)) => {
                    self.handle_refusal(&why);
                    client.request(Request::Status, by).await
                }
                other => other,
            },
            Err(error) => Err(error),
        };
        match request {
            Ok(status) => {
                self.record_degradation(status.weak.clone());
                state(status.armed)
            }
            Err(error) => {
                tracing::warn!(%error, "could not extend the guard's kill deadline");
                self.state_if_busy().unwrap_or(Guard::Lost)
            }
        }
    }

    /// Makes the guard keep PostgreSQL suspended until `until`, and returns the guard's state.
    pub(crate) async fn suspend(&self, epoch: Epoch, until: Time) -> Guard {
        let Some(client) = self.connected() else { return Guard::Lost };
        match client.suspend(epoch.0, until.0, Instant::now() + REQUEST_TIMEOUT).await {
            Ok(status) => state(status.armed),
            Err(Error::Refused(reason)) => {
                tracing::warn!("the guard does not suspend PostgreSQL, because {reason}");
                Guard::Idle
            }
            Err(error) => {
                tracing::warn!(%error, "the guard has not confirmed the suspension of PostgreSQL");
                self.state_if_busy().unwrap_or(Guard::Lost)
            }
        }
    }

    /// Begins or ends an early suspension. A guard that does not answer is detected by the next renewal.
    pub(crate) async fn suspend_early(&self, is_suspended: bool) {
        let Some(client) = self.connected() else { return };
        if let Err(error) = client.suspend_early(is_suspended, Instant::now() + REQUEST_TIMEOUT).await {
            tracing::warn!(%error, is_suspended, "the guard has not confirmed a change of the early suspension");
        }
    }

    /// The last acknowledged state of a guard that is slow but working. It still enforces that deadline.
    pub(crate) fn state_if_busy(&self) -> Option<Guard> {
        self.connected().filter(|client| client.is_busy(&self.proc)).map(|client| state(client.armed()))
    }

    pub(super) fn connected(&self) -> Option<Rc<Client>> {
        self.connection.borrow().as_ref().map(|connection| connection.client.clone())
    }

    /// Ends a guard of an older version if PostgreSQL is not running. The next request starts a new one.
    async fn retire_outdated_guard(&self) {
        if self.connected().is_none_or(|client| client.version() >= protocol::VERSION)
            || self.has_processes().await
        {
            return;
        }
        tracing::info!("replacing the guard of an older version while PostgreSQL is stopped");
        // Its socket and its lock are free once it has exited, which makes the pidfd readable.
        let Some(process) = self.kill_guard() else { return };
        await_exit(&process, BUSY_TIMEOUT).await;
    }

    /// Ends the guard when the agent exits and no PostgreSQL process is left. It would otherwise keep its kill deadline, and kill
    /// a server that an operator starts. In maintenance mode the leader's guard stays, because it has no deadline and lets the
    /// next agent take such a server over.
    pub(crate) async fn dismiss(&self) {
        self.wait_for_exits().await;
        let Some(client) = self.connected() else { return };
        if client.armed().is_some_and(|(_, until)| until == NEVER) || self.has_processes().await {
            return;
        }
        // Guards of every version disarm after a kill, and exit on SIGTERM once they are idle and have no agent.
        if let Err(error) = client.fence(Instant::now() + DISMISS_TIMEOUT).await {
            return tracing::warn!(%error, "could not disarm the guard; do not start PostgreSQL manually until the guard has exited");
        }
        let Some(process) = self.connection.take().and_then(|connection| connection.process) else { return };
        let _ = pidfd_send_signal(&process, Signal::TERM);
        drop(client);
        await_exit(&process, DISMISS_TIMEOUT).await;
    }

    /// Handles a refused request. If a required watchdog is missing, the agent shuts down, which releases the
    /// lease. After a restart this member is not a candidate for as long as the watchdog is still missing.
    fn handle_refusal(&self, why: &str) {
        if !why.starts_with(watchdog::MISSING) {
            tracing::warn!(reason = %why, "the guard refused a request");
        } else if !self.shutdown_requested.replace(true) {
            tracing::error!(reason = %why, "watchdog.mode is required, but the watchdog is unusable; shutting down the agent");
            // Terminate the guard too, because the next agent tests the watchdog device only if no guard is
            // running. After SIGTERM, the guard exits once PostgreSQL has exited.
            if let Some(Connection { process: Some(guard), .. }) = self.connection.borrow().as_ref() {
                let _ = pidfd_send_signal(guard, Signal::TERM);
            }
            // Both signals can fail only if the process no longer exists.
            let _ = kill_process(getpid(), Signal::TERM);
        }
    }

    /// Whether the guard is armed for exactly this epoch and its kill deadline has not passed.
    pub async fn is_armed(&self, epoch: Epoch) -> bool {
        self.armed().await.is_some_and(|(armed, until)| armed == epoch && now() < until)
    }

    /// The time at which the guard kills PostgreSQL unless the deadline is extended.
    pub async fn kill_deadline(&self) -> Option<Time> {
        self.armed().await.map(|(_, until)| until)
    }

    async fn armed(&self) -> Option<(Epoch, Time)> {
        let by = Instant::now() + REQUEST_TIMEOUT;
        let status = self.client(by).await.ok()?.request(Request::Status, by).await;
        status.ok()?.armed.map(|(epoch, until)| (Epoch(epoch), Time(until)))
    }

    /// The reason why fencing is degraded, if it is.
    pub fn degradation(&self) -> Option<String> {
        self.degraded.borrow().clone()
    }

    /// Starts PostgreSQL as a child of the guard.
    pub async fn start(&self, start: Start, until: Time) -> Result<(), Error> {
        let by = instant(until);
        // Replace an outdated guard only before starting a standby. A primary needs the kill deadline with
        // which the current guard is armed.
        if start.primary.is_none() {
            self.retire_outdated_guard().await;
        }
        self.postmaster_exited.set(false);
        self.is_stopped.set(false);
        self.shut_down_at.set(None);
        let started = self.client(by).await?.request(Request::Start(start), by).await;
        if let Err(Error::Refused(why)) = &started {
            self.handle_refusal(why);
        }
        self.record_degradation(started?.weak);
        Ok(())
    }

    fn record_degradation(&self, weak: Option<String>) {
        if let Some(reason) = weak.as_ref().filter(|_| *self.degraded.borrow() != weak) {
            tracing::info!(
                %reason,
                "fencing is degraded and may miss PostgreSQL processes; see /usr/share/primacy/docs/concepts/fencing.md"
            );
        }
        self.degraded.replace(weak);
    }

    /// Kills all PostgreSQL processes and waits until none is running. Returns whether that succeeded.
    pub async fn kill(&self) -> bool {
        let end = Instant::now() + BUSY_TIMEOUT;
        let mut signalled = false;
        while Instant::now() < end {
            signalled = signalled || self.signal_all().await;
            if signalled && !self.has_running_processes().await {
                return true;
            }
            tokio::time::sleep(EXIT_POLL).await;
        }
        false
    }

    /// Sends SIGKILL to all PostgreSQL processes, through the guard or directly, and returns whether that
    /// succeeded. This suffices to release the lease; a large instance takes some seconds more to exit.
    ///
    /// A guard that is stopped or hung is killed first, because the next guard needs its lock.
    pub async fn signal_all(&self) -> bool {
        if let Some(client) = self.connected() {
            match client.fence(Instant::now() + REQUEST_TIMEOUT).await {
                Ok(_) => return true,
                Err(Error::Refused(why)) => {
                    tracing::warn!(reason = %why, "the guard has not killed all PostgreSQL processes yet; retrying");
                    return false;
                }
                Err(Error::TimedOut) if client.is_busy(&self.proc) => {
                    tracing::warn!("the guard is busy; killing the PostgreSQL processes directly");
                    // A postmaster that the guard starts during or after the signals would miss them.
                    let may_start = client.has_unanswered_start();
                    let signalled = self.signal_directly().await;
                    return signalled && !may_start && !client.has_unanswered_start();
                }
                Err(error) => {
                    tracing::warn!(%error, "the guard does not respond; killing it and PostgreSQL directly")
                }
            }
        }
        self.kill_guard();
        let signalled = self.signal_directly().await;
        if signalled {
            self.disarm_watchdog();
        }
        signalled
    }

    async fn signal_directly(&self) -> bool {
        let processes = self.processes();
        let sent = primacy_os::spawn_blocking(move || processes.fence()).await;
        let sent = sent.unwrap_or_else(|error| Err(error.to_string()));
        sent.inspect_err(|error| tracing::warn!(%error, "could not kill all PostgreSQL processes; retrying"))
            .is_ok()
    }

    /// Disarms a watchdog that a killed guard left running. Call this only when no PostgreSQL process can run
    /// any more.
    pub(crate) fn disarm_watchdog(&self) {
        self.location().options.watchdog.iter().for_each(|watchdog| drop(watchdog.probe()));
    }

    /// Whether any PostgreSQL process runs on the data directory, including those that the guard did not
    /// start.
    pub async fn has_processes(&self) -> bool {
        if let Some(client) = self.connected()
            && let Ok(Status { left: Some(left), weak, .. }) =
                client.request(Request::Look, Instant::now() + REQUEST_TIMEOUT).await
        {
            self.record_degradation(weak);
            return left;
        }
        let processes = self.processes();
        // If the search fails, assume that processes remain.
        primacy_os::spawn_blocking(move || processes.any_left()).await.unwrap_or(true)
    }

    /// Like [`has_processes`](Self::has_processes), without those whose memory the kernel is freeing.
    pub(crate) async fn has_running_processes(&self) -> bool {
        self.shut_down_at.get().is_none_or(|at| at.elapsed() >= SHUTDOWN_VALIDITY)
            && self.has_processes().await
            && !self.is_exiting().await
    }

    /// Records a verified shutdown, which saves the next probe a scan of the exiting processes.
    pub(super) fn note_shutdown(&self) {
        self.shut_down_at.set(Some(Instant::now()));
    }

    async fn is_exiting(&self) -> bool {
        let processes = self.processes();
        primacy_os::spawn_blocking(move || processes.is_exiting()).await.unwrap_or(false)
    }

    /// Waits until the kernel has freed the memory of a server that has ended. No other one can start before that.
    pub(crate) async fn wait_for_exits(&self) {
        // The guard notices the last exit a little later than a scan does.
        for _ in 0..EXIT_ROUNDS {
            if !self.has_processes().await {
                return;
            }
            let end = Instant::now() + BUSY_TIMEOUT;
            let is_exiting = self.is_exiting().await;
            tokio::time::sleep(EXIT_POLL).await;
            while is_exiting && Instant::now() < end && self.has_processes().await {
                tokio::time::sleep(EXIT_POLL).await;
            }
        }
    }

    fn processes(&self) -> Processes {
        let location = self.location();
        let data_dir = &location.options.data_dir;
        Processes::new(data_dir, cgroup::existing(data_dir).map(Arc::new), self.proc.clone())
    }

    /// Waits for a change of the guard's state that the agent did not request, such as a kill or the guard's
    /// exit.
    pub async fn next_state(&self) -> Guard {
        loop {
            let next = {
                let mut pending_states = self.pending_states.borrow_mut();
                (!pending_states.is_empty()).then(|| pending_states.remove(0))
            };
            if let Some(guard) = next {
                return guard;
            }
            let state_changed = self.state_changed.notified();
            tokio::select! {
                biased;
                () = state_changed => {}
                event = self.event() => self.handle_event(event),
                () = self.keep_alive() => {}
            }
        }
    }

    /// Waits until a postmaster exits. Returns at once if one has exited since the last call.
    pub async fn postmaster_exit(&self) {
        while !self.postmaster_exited.replace(false) {
            self.exits.notified().await;
        }
    }

    async fn client(&self, by: Instant) -> Result<Rc<Client>, Error> {
        if let Some(connection) = self.connection.borrow().as_ref() {
            return Ok(connection.client.clone());
        }
        let (client, events) = Client::attach_or_start(&self.location(), by).await?;
        let status = client.request(Request::Status, by).await?;
        Ok(self.set_connection(client, events, &status))
    }

    fn set_connection(
        &self,
        client: Client,
        events: mpsc::UnboundedReceiver<Event>,
        status: &Status,
    ) -> Rc<Client> {
        let client = Rc::new(client);
        self.pass_watchdog_timing(&client);
        client.allow_suspension(self.suspends.get());
        let process = Pid::from_raw(status.pid).and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
        let connection = Connection { client: client.clone(), events, process };
        self.connection.replace(Some(connection));
        self.record_degradation(status.weak.clone());
        if client.version() < protocol::VERSION {
            tracing::warn!(
                "the running guard is of an older version; it is replaced when PostgreSQL next starts as a standby"
            );
        }
        if self.location().options.watchdog.is_some() && !status.watched {
            tracing::warn!(
                "the running guard was started without a watchdog; stop PostgreSQL and the agent once to enable it"
            );
        }
        self.state_changed.notify_one();
        client
    }

    /// Waits for the next event of the current connection. Stays pending while there is no connection.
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

    fn handle_event(&self, event: Event) {
        match event {
            Event::News(Notification::Exited) => self.exited(),
            Event::News(Notification::Killed(why)) => {
                let reason = match why {
                    KillReason::Fence => "the leader lease was not renewed before the kill deadline",
                    KillReason::Promotion => "it was promoted outside of Primacy",
                };
                // The deadline also passes while a restore or an upgrade keeps the former primary stopped.
                if why != KillReason::Fence || !self.is_stopped.get() {
                    tracing::warn!("fencing: the guard killed PostgreSQL because {reason}");
                }
                self.queue_state(Guard::Idle);
                self.exited();
            }
            Event::Gone => {
                self.connection.replace(None);
                self.queue_state(Guard::Lost);
            }
        }
    }

    fn queue_state(&self, guard: Guard) {
        self.pending_states.borrow_mut().push(guard);
        self.state_changed.notify_one();
    }

    fn exited(&self) {
        self.postmaster_exited.set(true);
        self.is_stopped.set(true);
        self.exits.notify_waiters();
    }

    /// Kills guards of this instance to which the agent has no connection.
    fn kill_stray_guards(&self) {
        for pid in primacy_os::proc::pids().unwrap_or_default() {
            // Open the pidfd before reading the command line, so that a reused pid cannot receive the signal.
            let Some(process) = pidfd::open(pid) else { continue };
            if self.is_guard(pid) {
                // This fails only if the guard has already exited.
                let _ = pidfd_send_signal(&process, Signal::KILL);
            }
        }
    }

    fn is_guard(&self, pid: u32) -> bool {
        let arguments = primacy_os::proc::arguments(pid);
        let location = self.location();
        let run_dir = location.options.run_dir.as_os_str();
        arguments.get(1).is_some_and(|command| command == "guard")
            && arguments.iter().any(|other| other == run_dir)
    }

    /// Kills the guard, and returns its pidfd.
    fn kill_guard(&self) -> Option<OwnedFd> {
        let process = self.connection.borrow_mut().take()?.process?;
        // This fails only if the guard has already exited.
        let _ = pidfd_send_signal(&process, Signal::KILL);
        Some(process)
    }
}

async fn await_exit(process: &OwnedFd, timeout: Duration) {
    let end = Instant::now() + timeout;
    let exited = || poll(&mut [PollFd::new(process, PollFlags::IN)], Some(&Timespec::default())) == Ok(1);
    while !exited() && Instant::now() < end {
        tokio::time::sleep(EXIT_POLL).await;
    }
}

fn state(armed: Option<(u32, u64)>) -> Guard {
    match armed {
        Some((epoch, until)) => Guard::Armed { epoch: Epoch(epoch), until: Time(until) },
        None => Guard::Idle,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_guard::server::{Options, SOCKET};
    use serde_json::json;
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::UnixListener;

    /// Answers the first request as a guard does, and no other one.
    async fn busy_guard(listener: UnixListener) {
        let (stream, _) = listener.accept().await.expect("the agent connects");
        let mut stream = BufReader::new(stream);
        stream.read_line(&mut String::new()).await.expect("the agent asks for the status");
        let answer = json!({"answer": [1, {"status": {"pid": 0, "version": protocol::VERSION}}]});
        stream.write_all(format!("{answer}\n").as_bytes()).await.expect("the agent is connected");
        pending().await
    }

    async fn connect_to_busy_guard(name: &str) -> GuardClient {
        let run_dir = std::env::temp_dir().join(format!("primacy-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&run_dir).expect("the directory can be created");
        tokio::spawn(busy_guard(UnixListener::bind(run_dir.join(SOCKET)).expect("the socket is unused")));
        let options = Options { run_dir: run_dir.clone(), data_dir: run_dir.join("data"), watchdog: None };
        let guard =
            GuardClient::new(Location { program: "/nonexistent".into(), options }).expect("/proc exists");
        guard.reattach().await.expect("the guard answers");
        std::fs::remove_dir_all(run_dir).expect("the directory can be removed");
        guard
    }

    #[tokio::test]
    async fn a_kill_does_not_wait_for_a_busy_guard() {
        let guard = connect_to_busy_guard("busy-guard").await;
        assert!(guard.signal_all().await);
        assert!(guard.connected().is_some(), "a busy guard is not killed");
    }

    #[tokio::test]
    async fn a_kill_waits_for_a_busy_guard_that_may_still_start_postgresql() {
        let guard = connect_to_busy_guard("starting-guard").await;
        let start = Start { argv: Vec::new(), env: Vec::new(), log: "log".into(), primary: Some(1) };
        let started = guard.start(start, now() + primacy_core::Span::millis(10)).await;
        assert!(matches!(started, Err(Error::TimedOut)));
        assert!(!guard.signal_all().await);
    }
}
