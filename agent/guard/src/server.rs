//! The guard process: a single event loop. Only the watchdog and the log have their own threads, because both
//! can block.

mod fencing;
mod handover;
mod options;
mod session_watch;
mod suspension;

use crate::broadcast::Broadcast;
use crate::cgroup;
use crate::cgroup::Group;
use crate::clock::now_us;
use crate::exec;
use crate::kill::{Instance, STILL_EXITING};
use crate::load::Load;
use crate::log;
use crate::priority::Priority;
use crate::proc::Proc;
use crate::protocol::{AgentMessage, GuardMessage, Response, VERSION};
use crate::silence::Silence;
use crate::socket::ShortPath;
use crate::tracer::Tracer;
use crate::watchdog::Watchdog;
use crate::wire::{KillReason, Notification, Request, Start, Status, Upgrade};
use handover::Handover;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FlockOperation, flock, inotify};
use rustix::io::Errno;
use rustix::mm::MlockAllFlags;
use rustix::process::{
    Pid, PidfdFlags, Resource, Rlimit, Signal, WaitOptions, getrlimit, pidfd_open, setrlimit, wait,
};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};
use session_watch::{Intervals, SessionWatch};
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub use options::{LOCK, LOG, Options, SOCKET, WITHOUT_AGENT};

/// A kill deadline that never expires. In maintenance mode it lets PostgreSQL outlive its agent.
pub const NEVER: u64 = 1 << 62;
/// The reason for degraded fencing when the guard is not the postmaster's parent.
const STARTED_MANUALLY: &str = "PostgreSQL was started manually and would survive if the guard died";
/// How often an armed guard lists the processes. It samples the CPU load at the shorter interval once a renewal is overdue.
const ARMED_INTERVALS: Intervals = Intervals { busy: 100_000, quiet: 1_000_000 };
/// How often an idle guard lists the processes.
const IDLE_INTERVALS: Intervals = Intervals { busy: 1_000_000, quiet: 5_000_000 };
/// The delay before retrying a kill, or a system call that failed for lack of memory or descriptors.
const RETRY_DELAY: Duration = Duration::from_millis(5);
/// How often the guard tries to resume a traced process that is still blocked in the kernel.
const DETACH_INTERVAL_US: u64 = 10_000;
/// The guard exits after this many microseconds without an agent or a PostgreSQL to supervise.
const IDLE_EXIT_US: u64 = 30_000_000;
/// How long the exiting guard waits for its log to be written.
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// Set when the guard receives SIGTERM, SIGINT or SIGHUP.
static TERMINATE: AtomicBool = AtomicBool::new(false);
/// The maximum length of a request in bytes. A longer line closes the connection.
const LINE_MAX: usize = 1 << 16;

/// Runs the guard until it has had neither an agent nor a PostgreSQL to supervise for 30 seconds.
///
/// # Errors
/// Fails if another guard holds the lock, or if the run directory cannot be used.
pub fn run(options: &Options) -> io::Result<()> {
    let handover = Handover::inherited()?;
    if handover.is_none() {
        // Signals sent to the agent's terminal or process group must not reach the guard.
        warn_on_error("start a new session", rustix::process::setsid().map(drop));
    }
    let own = rustix::process::getpid();
    warn_on_error(
        "become the subreaper of PostgreSQL's orphans",
        rustix::process::set_child_subreaper(Some(own)),
    );
    let locked = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
    warn_on_error("lock the guard's memory against swapping", rustix::mm::mlockall(locked));
    warn_on_error(
        "protect the guard from the OOM killer",
        std::fs::write("/proc/self/oom_score_adj", "-900"),
    );
    install_signal_handlers();
    exec::release_signals();
    let mut guard = match handover {
        Some(handover) => Guard::resume(options, handover)?,
        None => Guard::new(options, lock(&options.run_dir)?)?,
    };
    log::start(options.run_dir.join(options::SERVER_LOG));
    handover::set_alarm(0);
    let mut unused_since = now_us();
    while now_us() < unused_since + IDLE_EXIT_US && !guard.released {
        guard.run_once();
        if !guard.is_unused() {
            unused_since = now_us();
        } else if TERMINATE.load(Ordering::Relaxed) {
            break;
        }
    }
    // Release the lock before flushing the log, so that the next guard can start at once.
    let released = guard.released;
    drop(guard);
    log::flush(LOG_FLUSH_TIMEOUT);
    // The kernel kills a postmaster that the guard has started as soon as the guard exits.
    while released && !matches!(wait(WaitOptions::empty()), Err(Errno::CHILD)) {}
    Ok(())
}

/// Makes termination signals take effect only once nothing is left to supervise.
///
/// At host shutdown, or when a service manager stops the unit, all processes receive SIGTERM together. The
/// agent then stops PostgreSQL cleanly and hands over the lease, and it needs the guard until that is done.
///
/// The signals are handled instead of ignored, because PostgreSQL would inherit ignored signals.
fn install_signal_handlers() {
    extern "C" fn on_terminate(_: libc::c_int) {
        TERMINATE.store(true, Ordering::Relaxed);
    }
    let handler = on_terminate as extern "C" fn(libc::c_int);
    for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGHUP] {
        // SAFETY: the handler only stores to an atomic.
        unsafe { libc::signal(signal, handler as libc::sighandler_t) };
    }
    extern "C" fn on_abort(_: libc::c_int) {
        // SAFETY: `_exit` is async-signal-safe and accesses no process state.
        unsafe { libc::_exit(1) };
    }
    // The default action of SIGABRT waits for all threads, and one of them may hang; PostgreSQL would then
    // run unguarded.
    // SAFETY: the handler only calls `_exit`.
    unsafe { libc::signal(libc::SIGABRT, on_abort as extern "C" fn(libc::c_int) as libc::sighandler_t) };
    // An inherited SIG_IGN would make the kernel reap children at once, and their PIDs could be reused
    // unnoticed.
    // SAFETY: this restores the default action and installs no handler.
    unsafe { libc::signal(libc::SIGCHLD, libc::SIG_DFL) };
}

/// Logs the failure of an optional setup step.
fn warn_on_error<E: std::fmt::Display>(action: &str, outcome: Result<(), E>) {
    if let Err(reason) = outcome {
        log::emit(&format!("could not {action}: {reason}"));
    }
}

fn lock(run_dir: &Path) -> io::Result<File> {
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(run_dir.join(LOCK))?;
    flock(&file, FlockOperation::NonBlockingLockExclusive).map_err(|_| {
        io::Error::new(io::ErrorKind::AddrInUse, "another guard is already running for this data directory")
    })?;
    Ok(file)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// PostgreSQL may run in recovery only.
    Idle,
    /// PostgreSQL may be a primary in `epoch`, and is killed at `until` (microseconds since boot).
    Armed { epoch: u32, until: u64 },
}

/// The progress of fencing the current instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Running,
    /// The processes were stopped ahead of the deadline. A lease renewal resumes them.
    Stopped,
    /// The processes are frozen or traced, because the deadline has passed. A lease renewal before `kill_at` resumes them.
    Suspended {
        kill_at: u64,
    },
    /// Every process has received SIGKILL. None can commit, but they still hold shared memory.
    Signalled,
}

struct Guard {
    data_dir: PathBuf,
    watchdog: Watchdog,
    lock: File,
    lock_path: PathBuf,
    listener: UnixListener,
    agent: Option<Agent>,
    state: State,
    proc: Arc<Proc>,
    instance: Instance,
    group: Result<Arc<Group>, String>,
    /// The last logged error of an incomplete kill, kept so that the same error is not logged again.
    last_kill_error: Option<String>,
    /// A pidfd for the postmaster, until its exit has been reported to the agent.
    postmaster: Option<OwnedFd>,
    /// Whether an operator started the postmaster, in maintenance mode. It is then not a child of the guard
    /// and would survive it.
    started_manually: bool,
    /// Whether the manually started postmaster was already a primary. It is not killed as an unauthorized
    /// promotion; the agent decides whether it may run.
    found_as_primary: bool,
    /// Expires at the kill deadline, on the clock that also counts suspended time.
    timer: OwnedFd,
    /// An inotify watch that reports the removal of `standby.signal`. It is recreated for each start.
    promotion_watch: Option<OwnedFd>,
    /// The reason why the inotify watch could not be created. The file is then checked once a second.
    watch_error: Option<String>,
    sessions: SessionWatch,
    stage: Stage,
    /// The end of a suspension that the agent has requested before the guard has reached its deadline.
    requested_suspension: Option<u64>,
    tracer: Tracer,
    silence: Silence,
    /// During an unfinished kill: the notification to send when all processes have exited.
    pending_notification: Option<Notification>,
    /// When the deadline was last extended, in microseconds since boot.
    renewed: u64,
    /// The CPU load, monitored only if the guard lacks real-time priority.
    load: Option<Load>,
    broadcast: Option<Broadcast>,
    registration_failed: bool,
    /// The priority and the limit of open files before the guard changed its own. PostgreSQL's derive from these.
    inherited: (Priority, Rlimit),
    /// A request for an upgrade, with its identifier. It waits until the requests that were read with it are answered.
    upgrade: Option<(u64, Upgrade)>,
    /// The data directory is left to another manager or guard, which ends the event loop.
    released: bool,
}

/// The descriptors that `poll` reported as ready.
struct Ready {
    listener: bool,
    agent: bool,
    postmaster: bool,
    promotion: bool,
    session: bool,
}

fn add<'a>(fds: &mut Vec<PollFd<'a>>, fd: PollFd<'a>) -> usize {
    fds.push(fd);
    fds.len() - 1
}

fn timespec(micros: u64) -> Timespec {
    Timespec {
        tv_sec: (micros / 1_000_000).cast_signed(),
        tv_nsec: (micros % 1_000_000 * 1_000).cast_signed(),
    }
}

fn new_timer() -> io::Result<OwnedFd> {
    Ok(timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?)
}

struct Agent {
    stream: UnixStream,
    buffer: Vec<u8>,
    /// The agent may ask for a suspension.
    suspends: bool,
}

impl Agent {
    fn new(stream: UnixStream, buffer: Vec<u8>) -> Agent {
        Agent { stream, buffer, suspends: false }
    }
}

impl Guard {
    fn new(options: &Options, lock: File) -> io::Result<Guard> {
        let inherited = (Priority::current(), getrlimit(Resource::Nofile));
        let realtime = inherited.0.raise();
        warn_on_error("get real-time priority (set LimitRTPRIO=1)", realtime.as_ref().copied());
        let broadcast = Broadcast::new();
        warn_on_error("arrange for sessions to be killed if the guard dies", broadcast.as_ref().map(drop));
        let proc = Arc::new(Proc::open()?);
        let socket = ShortPath::new(&options.run_dir, SOCKET)?;
        // This guard holds the lock, so an existing socket is stale.
        drop(std::fs::remove_file(socket.path()));
        let listener = UnixListener::bind(socket.path())?;
        listener.set_nonblocking(true)?;
        let group = cgroup::prepare(&options.data_dir).map(Arc::new);
        let instance = Instance::new(&options.data_dir, group.as_ref().ok().cloned(), proc.clone())
            .with_own_descendants();
        Ok(Guard {
            data_dir: options.data_dir.clone(),
            watchdog: Watchdog::new(options.watchdog.clone()),
            lock,
            lock_path: options.run_dir.join(LOCK),
            listener,
            agent: None,
            state: State::Idle,
            proc,
            instance,
            group,
            last_kill_error: None,
            postmaster: None,
            started_manually: false,
            found_as_primary: false,
            timer: new_timer()?,
            promotion_watch: None,
            watch_error: None,
            sessions: SessionWatch::default(),
            stage: Stage::Running,
            requested_suspension: None,
            tracer: Tracer::default(),
            silence: Silence::default(),
            pending_notification: None,
            renewed: 0,
            load: realtime.is_err().then(Load::open),
            broadcast: broadcast.ok(),
            registration_failed: false,
            inherited,
            upgrade: None,
            released: false,
        })
    }

    fn is_unused(&self) -> bool {
        let watches =
            self.postmaster.is_some() || self.state != State::Idle || self.pending_notification.is_some();
        // Also wait for the watchdog thread, because exiting with the device still open would reset the host.
        self.agent.is_none() && !watches && self.watchdog.is_settled()
    }

    /// One iteration of the event loop. The kill deadline is handled before any request.
    fn run_once(&mut self) {
        let ready = self.wait();
        self.continue_kill();
        self.enforce_deadline();
        self.stop_if_overloaded();
        if self.stage == Stage::Running {
            self.tracer.release();
        }
        reap();
        self.kill_if_promoted(ready.promotion);
        if ready.postmaster && self.postmaster.is_some() && self.pending_notification.is_none() {
            self.postmaster_ended();
        }
        if self.is_superseded() {
            log::emit("exiting: the run directory was removed or replaced");
            self.released = true;
            return;
        }
        self.adopt_manual_postmaster();
        if ready.listener {
            self.accept();
        }
        if ready.agent {
            self.read_requests();
        }
        if self.released {
            return;
        }
        self.kill_if_abandoned();
        if ready.session {
            self.sessions.read();
        }
        if self.sessions.take_due(self.intervals()) {
            self.register_processes();
        }
        if let Some((request, upgrade)) = self.upgrade.take() {
            self.upgrade(request, &upgrade);
        }
    }

    fn intervals(&self) -> Intervals {
        if self.state == State::Idle { IDLE_INTERVALS } else { ARMED_INTERVALS }
    }

    /// The longest wait in microseconds for the conditions that no descriptor reports.
    fn longest_wait(&self) -> u64 {
        match self.state {
            _ if self.pending_notification.is_some() => 0,
            _ if matches!(self.stage, Stage::Suspended { .. }) => {
                self.silence.time_left().unwrap_or(u64::MAX)
            }
            _ if self.stage == Stage::Running && !self.tracer.is_idle() => DETACH_INTERVAL_US,
            State::Armed { until, .. } if self.load.is_some() => {
                self.renewed.midpoint(until).saturating_sub(now_us()).max(ARMED_INTERVALS.busy)
            }
            State::Idle if self.promotion_watch.is_none() || self.last_kill_error.is_some() => {
                IDLE_INTERVALS.busy
            }
            State::Armed { .. } | State::Idle => u64::MAX,
        }
    }

    /// Waits for an event, for a few seconds at most, so that orphans are reaped regularly.
    ///
    /// If `poll` itself fails, the guard falls back to short sleeps. It must not exit, because that would
    /// kill PostgreSQL.
    fn wait(&self) -> Ready {
        let mut fds =
            vec![PollFd::new(&self.listener, PollFlags::IN), PollFd::new(&self.timer, PollFlags::IN)];
        let agent = self.agent.as_ref().map(|agent| add(&mut fds, PollFd::new(&agent.stream, PollFlags::IN)));
        let promotion = self.promotion_watch.as_ref().map(|fd| add(&mut fds, PollFd::new(fd, PollFlags::IN)));
        let postmaster = self.postmaster.as_ref().map(|fd| add(&mut fds, PollFd::new(fd, PollFlags::IN)));
        let (sessions, next_listing) = self.sessions.wait_for(self.intervals());
        let session = sessions.map(|fd| add(&mut fds, PollFd::new(fd, PollFlags::IN)));
        match poll(&mut fds, Some(&timespec(next_listing.min(self.longest_wait())))) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(_) => {
                std::thread::sleep(RETRY_DELAY);
                return Ready {
                    listener: true,
                    agent: true,
                    postmaster: false,
                    promotion: true,
                    session: true,
                };
            }
        }
        let ready = |at: Option<usize>| at.is_some_and(|at| !fds[at].revents().is_empty());
        Ready {
            listener: ready(Some(0)),
            agent: ready(agent),
            postmaster: ready(postmaster),
            promotion: ready(promotion),
            session: ready(session),
        }
    }

    fn deadline_expired(&self) -> bool {
        matches!(self.state, State::Armed { until, .. } if now_us() >= until)
    }

    /// Kills PostgreSQL if it is promoted while the guard is idle.
    ///
    /// A promotion removes `standby.signal` before its first write. The file is checked in every iteration,
    /// because the inotify watch may be missing or an earlier kill incomplete.
    fn kill_if_promoted(&mut self, has_events: bool) {
        if let Some(watch) = self.promotion_watch.as_ref().filter(|_| has_events) {
            let mut buffer = [std::mem::MaybeUninit::uninit(); 4096];
            let mut reader = inotify::Reader::new(watch, &mut buffer);
            while reader.next().is_ok() {}
        }
        if self.postmaster.is_none() || self.found_as_primary || self.state != State::Idle {
            // Skip the check of `standby.signal`. An armed guard in particular must not access storage, which
            // may hang past the kill deadline.
            return;
        }
        if !self.data_dir.join("standby.signal").exists() {
            self.kill_unrequested(KillReason::Promotion);
        }
    }

    /// Whether this guard has nothing to supervise, and its lock file is gone. No agent can reach it then, and it would take
    /// the PostgreSQL of a new member at the same path for its own. Accesses storage only without a kill deadline.
    fn is_superseded(&self) -> bool {
        let busy = self.agent.is_some() || self.postmaster.is_some() || self.pending_notification.is_some();
        if busy || self.has_deadline() || !self.watchdog.is_settled() {
            return false;
        }
        match (self.lock_path.metadata(), self.lock.metadata()) {
            (Ok(current), Ok(own)) => (current.dev(), current.ino()) != (own.dev(), own.ino()),
            (Err(error), _) => error.kind() == io::ErrorKind::NotFound,
            (Ok(_), Err(_)) => false,
        }
    }

    fn is_fencing(&self) -> bool {
        self.stage != Stage::Running || self.pending_notification.is_some() || !self.tracer.is_idle()
    }

    fn has_deadline(&self) -> bool {
        matches!(self.state, State::Armed { until, .. } if until < NEVER)
    }

    /// Adopts a postmaster that an operator started in maintenance mode, so that it can be fenced too.
    ///
    /// Skipped while a kill deadline is pending, because reading `postmaster.pid` may block on hung storage.
    fn adopt_manual_postmaster(&mut self) {
        if self.postmaster.is_none() && !self.has_deadline() {
            self.postmaster = self.instance.postmaster();
            self.started_manually = self.postmaster.is_some();
            self.found_as_primary = self.started_manually && !self.data_dir.join("standby.signal").exists();
        }
    }

    /// Handles the postmaster's exit: kills its remaining processes, then notifies the agent.
    ///
    /// The guard stays armed, because the leader may restart its primary in the same epoch.
    fn postmaster_ended(&mut self) {
        // Kill only descendants and cgroup members. Another process in the data directory either exits by
        // itself or is a postmaster that an operator has just started.
        let own = self.instance.without_directory_match();
        let all = std::mem::replace(&mut self.instance, own);
        let killed = self.kill(RETRY_DELAY * 4, "the postmaster has exited; killed its remaining processes");
        self.instance = all;
        if killed == Ok(true) {
            self.watchdog.close();
            self.forget_postmaster();
            self.set_timer();
            self.send(&GuardMessage::News(Notification::Exited));
        }
    }

    fn forget_postmaster(&mut self) {
        self.postmaster = None;
        self.promotion_watch = None;
        self.started_manually = false;
        self.found_as_primary = false;
        self.stage = Stage::Running;
        self.requested_suspension = None;
        self.tracer = Tracer::default();
        self.sessions = SessionWatch::default();
        self.broadcast.iter_mut().for_each(Broadcast::clear);
    }

    /// Returns to the idle state once no PostgreSQL process remains.
    fn disarm(&mut self) {
        self.state = State::Idle;
        self.watchdog.close();
        self.forget_postmaster();
        self.set_timer();
    }

    /// Sets the timer to the kill deadline or the end of the suspension, or disarms it when idle.
    fn set_timer(&self) {
        let until = match (self.state, self.stage) {
            (State::Idle, _) => 0,
            (State::Armed { .. }, Stage::Suspended { kill_at: until }) | (State::Armed { until, .. }, _) => {
                until.max(now_us() + 1_000)
            }
        };
        let timer = Itimerspec { it_interval: Timespec::default(), it_value: timespec(until) };
        // This fails only for an invalid time.
        timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &timer)
            .expect("could not set the kill deadline timer");
    }

    /// Accepts a new agent connection and closes the previous one.
    fn accept(&mut self) {
        let stream = match self.listener.accept() {
            Ok((stream, _)) => stream,
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => return,
            // The connection stays pending, so without a delay the loop would spin.
            Err(_) => return std::thread::sleep(RETRY_DELAY),
        };
        if stream.set_nonblocking(true).is_ok() {
            self.agent = Some(Agent::new(stream, Vec::new()));
            self.kill_if_abandoned();
        }
    }

    fn read_requests(&mut self) {
        let Some(agent) = &mut self.agent else { return };
        let mut chunk = [0; 4096];
        loop {
            match agent.stream.read(&mut chunk) {
                Ok(0) => {
                    self.agent = None;
                    return;
                }
                Ok(n) => {
                    agent.buffer.extend_from_slice(&chunk[..n]);
                    // `poll` reports any data that remains.
                    if n < chunk.len() {
                        break;
                    }
                }
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => {
                    self.agent = None;
                    return;
                }
            }
        }
        for line in self.lines() {
            let Ok(message) = serde_json::from_slice::<AgentMessage>(&line) else {
                self.agent = None;
                return;
            };
            if let Some(budget) = message.kill_budget {
                self.watchdog.set_kill_budget(budget);
            }
            self.watchdog.note_agent(message.margin);
            if let Some(agent) = &mut self.agent {
                agent.suspends = message.suspends;
            }
            if let Some(reply) = self.handle(message.id, message.request) {
                self.send(&GuardMessage::Answer(message.id, reply));
            }
        }
    }

    fn lines(&mut self) -> Vec<Vec<u8>> {
        let Some(agent) = &mut self.agent else { return Vec::new() };
        let mut lines = Vec::new();
        while let Some(end) = agent.buffer.iter().position(|byte| *byte == b'\n') {
            lines.push(agent.buffer.drain(..=end).collect());
        }
        if agent.buffer.len() > LINE_MAX {
            self.agent = None;
        }
        lines
    }

    /// Sends a message without blocking. An agent that has stopped reading is disconnected.
    fn send(&mut self, message: &GuardMessage) {
        let Some(agent) = &mut self.agent else { return };
        let Ok(mut line) = serde_json::to_vec(message) else { return };
        line.push(b'\n');
        if agent.stream.write_all(&line).is_err() {
            self.agent = None;
        }
    }

    /// Carries out a request, and returns the reply unless that comes later.
    fn handle(&mut self, id: u64, command: Request) -> Option<Response> {
        use Request::{Fence, Release, Suspend, Unknown, Upgrade};
        let is_renewal = matches!(command, Request::Arm { .. }) && self.state != State::Idle;
        if !is_renewal {
            self.sessions.request_listing();
        }
        let left = match command {
            Request::Status => Ok(None),
            Request::Look => Ok(Some(self.any_left())),
            Request::Arm { epoch, until } => self.arm(epoch, until).map(|()| None),
            Request::Start(start) => self.start(&start).map(|()| None),
            Request::Kill => match self.kill_on_demand() {
                Ok(false) => Err(STILL_EXITING.to_owned()),
                other => other.map(|_| None),
            },
            Fence => self.kill_on_demand().map(|gone| Some(!gone)),
            Release => self.release().map(|()| None),
            Suspend { epoch, until } => self.extend_suspension(epoch, until).map(|()| None),
            Upgrade(upgrade) => {
                self.upgrade = Some((id, upgrade));
                return None;
            }
            Unknown(_) => return Some(Response::Unsupported { version: VERSION }),
        };
        Some(left.map_or_else(Response::Refused, |left| Response::Status {
            status: Status { left, ..self.status() },
            version: VERSION,
        }))
    }

    fn release(&mut self) -> Result<(), String> {
        if self.has_deadline() || self.is_fencing() {
            return Err("PostgreSQL is under a kill deadline; turn maintenance mode on first".to_owned());
        }
        if !self.watchdog.is_settled() {
            return Err("the watchdog device is not responding".to_owned());
        }
        self.broadcast.iter_mut().for_each(Broadcast::clear);
        self.released = true;
        log::emit("released PostgreSQL to another manager; it is no longer fenced");
        Ok(())
    }

    /// Whether any PostgreSQL process remains.
    ///
    /// Scanning all processes is slow on a busy host and delays deadline extensions, so the scan is skipped
    /// while the postmaster is alive.
    fn any_left(&self) -> bool {
        let exiting = self.pending_notification.is_some() || self.stage == Stage::Signalled;
        exiting || self.postmaster.as_ref().is_some_and(is_alive) || self.instance.any_left()
    }

    /// The guard's status. It is sent for every heartbeat, so it does not scan processes.
    fn status(&self) -> Status {
        let armed = match self.state {
            State::Idle => None,
            State::Armed { epoch, until } => Some((epoch, until)),
        };
        let pid = std::process::id().cast_signed();
        Status { armed, left: None, pid, weak: self.degradation(), watched: self.watchdog.is_configured() }
    }

    fn degradation(&self) -> Option<String> {
        let started_manually = self.started_manually.then_some(STARTED_MANUALLY);
        let no_group = self.group.as_ref().err().filter(|_| !crate::cgroup::is_in_own_container());
        let others = no_group.into_iter().chain(&self.watch_error).map(|reason| &**reason);
        let reasons: Vec<&str> = started_manually.into_iter().chain(others).collect();
        (!reasons.is_empty()).then(|| reasons.join("; "))
    }

    fn arm(&mut self, epoch: u32, until: u64) -> Result<(), String> {
        self.adopt_manual_postmaster();
        let until = match self.state {
            State::Idle => until,
            // A deadline only moves forward, unless it is `NEVER`.
            State::Armed { epoch: known, until: kill_at } if known == epoch && kill_at < NEVER => {
                kill_at.max(until)
            }
            State::Armed { epoch: known, .. } if known == epoch => until,
            State::Armed { epoch: known, .. } if self.any_left() => {
                return Err(format!(
                    "still armed for epoch {known}, whose PostgreSQL processes have not exited"
                ));
            }
            State::Armed { .. } => until,
        };
        if until <= now_us() {
            return Err("the requested kill deadline has already passed".to_owned());
        }
        if until == NEVER {
            // In maintenance mode, the watchdog must not reset the host.
            self.watchdog.close();
        } else if self.postmaster.is_some() && self.stage != Stage::Signalled {
            let kill_at = match (self.state, self.stage) {
                (_, Stage::Suspended { kill_at }) | (State::Armed { until: kill_at, .. }, _) => kill_at,
                (State::Idle, _) => u64::MAX,
            };
            self.watchdog.arm(until, kill_at)?;
        }
        if self.state != (State::Armed { epoch, until }) && self.pending_notification.is_none() {
            self.note_renewal();
        }
        self.state = State::Armed { epoch, until };
        self.requested_suspension = None;
        self.set_timer();
        Ok(())
    }

    fn start(&mut self, start: &Start) -> Result<(), String> {
        if self.any_left() {
            return Err("cannot start PostgreSQL while processes of an earlier start remain".to_owned());
        }
        match (start.primary, self.state) {
            // No process remains and a standby cannot write, so the guard can disarm.
            (None, _) => self.disarm(),
            (Some(epoch), State::Armed { epoch: armed, until }) if epoch == armed && now_us() < until => {}
            (Some(epoch), _) => {
                return Err(format!("cannot start a primary: the guard is not armed for epoch {epoch}"));
            }
        }
        self.group = cgroup::prepare(&self.data_dir).map(Arc::new);
        let group = self.group.as_ref().ok().cloned();
        self.instance = Instance::new(&self.data_dir, group, self.proc.clone()).with_own_descendants();
        (self.promotion_watch, self.watch_error) = match watch(&self.data_dir) {
            Ok(watch) => (Some(watch), None),
            Err(reason) => (
                None,
                Some(format!(
                    "a manual promotion is detected up to 1 s late because inotify failed: {reason}"
                )),
            ),
        };
        self.sessions = SessionWatch::new(&self.data_dir);
        if let (Some(_), State::Armed { until, .. }) = (start.primary, self.state) {
            self.watchdog.close();
            self.watchdog.arm(until, until)?;
            if now_us() >= until {
                return Err("the kill deadline passed before PostgreSQL could be started".to_owned());
            }
        }
        match self.spawn(start) {
            Ok(postmaster) => self.postmaster = Some(postmaster),
            Err(e) => {
                // Kill any process that the failed start created. Survivors block the next start, and the
                // agent is notified when they have exited.
                if self.kill(RETRY_DELAY * 4, "the start has failed; killed its processes") == Ok(true) {
                    self.forget_postmaster();
                } else {
                    self.pending_notification = Some(Notification::Exited);
                }
                return Err(format!(
                    "could not start {}: {e}",
                    start.argv.first().map_or("PostgreSQL", String::as_str)
                ));
            }
        }
        Ok(())
    }

    fn spawn(&self, start: &Start) -> io::Result<OwnedFd> {
        let (program, arguments) = start.argv.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let log = OpenOptions::new().create(true).append(true).open(&start.log)?;
        let mut command = primacy_process::command(program);
        command.args(arguments).env_clear().envs(start.env.iter().cloned()).current_dir(&self.data_dir);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        command.envs(oom_adjust_variables(&start.env));
        let own = rustix::process::getpid();
        let group = self.group.as_ref().ok().cloned();
        let (priority, open_files) = self.inherited;
        let realtime = self.load.is_none();
        // SAFETY: between fork and exec only system calls are made: nothing allocates, no lock is taken.
        unsafe {
            command.pre_exec(move || {
                rustix::process::setsid()?;
                die_with(own)?;
                // PostgreSQL must not inherit real-time priority. If the guard has none, the call may be
                // forbidden, which is harmless.
                priority
                    .for_postgres()
                    .apply()
                    .or_else(|error| if realtime { Err(error) } else { Ok(()) })?;
                // This fails only if the hard limit was lowered after the guard started.
                setrlimit(Resource::Nofile, open_files).unwrap_or_default();
                group.as_ref().map_or(Ok(()), |group| group.enter())
            });
        }
        // Only the event loop reaps children, so the PID stays valid until the pidfd is open.
        let child = command.spawn()?;
        let handle = Pid::from_raw(child.id().cast_signed()).ok_or(io::ErrorKind::InvalidData.into());
        pidfd_or_kill(child, handle.and_then(|pid| Ok(pidfd_open(pid, PidfdFlags::empty())?)))
    }
}

/// Asks the kernel to kill the calling process when its parent dies. Fails if its parent is no longer
/// `parent`.
fn die_with(parent: Pid) -> io::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    // The parent may have died before the call above took effect.
    if rustix::process::getppid() == Some(parent) { Ok(()) } else { Err(Errno::PIPE.into()) }
}

/// Returns the child's pidfd. Without one the guard could not detect the child's exit, so the child is
/// killed.
fn pidfd_or_kill(mut child: Child, handle: io::Result<OwnedFd>) -> io::Result<OwnedFd> {
    if handle.is_err() {
        child.kill()?;
        child.wait()?;
    }
    handle
}

/// Environment variables that make each backend reset its OOM score, unless the user has set them.
///
/// Backends would otherwise inherit the guard's protection from the OOM killer, which only the postmaster
/// should keep.
fn oom_adjust_variables(env: &[(String, String)]) -> impl Iterator<Item = (&'static str, &'static str)> {
    let wanted = [("PG_OOM_ADJUST_FILE", "/proc/self/oom_score_adj"), ("PG_OOM_ADJUST_VALUE", "0")];
    wanted.into_iter().filter(|(name, _)| env.iter().all(|(known, _)| known != name))
}

/// Whether the process behind a pidfd is still running. An error counts as running.
fn is_alive(process: &OwnedFd) -> bool {
    let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
    !matches!(poll(&mut [PollFd::new(process, PollFlags::IN)], Some(&at_once)), Ok(1))
}

/// Watches for files being deleted from or moved out of the data directory.
fn watch(data_dir: &Path) -> rustix::io::Result<OwnedFd> {
    let fd = inotify::init(inotify::CreateFlags::NONBLOCK | inotify::CreateFlags::CLOEXEC)?;
    inotify::add_watch(&fd, data_dir, inotify::WatchFlags::DELETE | inotify::WatchFlags::MOVED_FROM)?;
    Ok(fd)
}

/// Reaps exited children, including PostgreSQL's orphans. Returns whether any child remains.
fn reap() -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some(_)) | Err(Errno::INTR) => {}
            Ok(None) => return true,
            Err(e) => return e != Errno::CHILD,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{die_with, oom_adjust_variables, pidfd_or_kill};
    use rustix::process::{Pid, getpid, test_kill_process};
    use std::io;
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    fn spawn_with_parent(parent: Pid) -> io::Result<()> {
        let mut command = Command::new("true");
        // SAFETY: `die_with` only makes two system calls.
        unsafe { command.pre_exec(move || die_with(parent)) };
        command.spawn()?.wait().map(drop)
    }

    #[test]
    fn child_aborts_if_guard_dies_before_exec() {
        spawn_with_parent(getpid()).unwrap();
        assert_eq!(spawn_with_parent(Pid::INIT).unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }

    #[test]
    fn kills_postmaster_without_pidfd() {
        let child = Command::new("sleep").arg("60").spawn().unwrap();
        let pid = Pid::from_child(&child);
        let short = io::Error::from_raw_os_error(libc::EMFILE);
        assert_eq!(pidfd_or_kill(child, Err(short)).unwrap_err().raw_os_error(), Some(libc::EMFILE));
        test_kill_process(pid).unwrap_err();
    }

    #[test]
    fn keeps_user_oom_settings() {
        let set = |name: &str| (name.to_owned(), "5".to_owned());
        let added =
            |env: &[(String, String)]| oom_adjust_variables(env).map(|(name, _)| name).collect::<Vec<_>>();
        assert_eq!(added(&[set("PATH")]), ["PG_OOM_ADJUST_FILE", "PG_OOM_ADJUST_VALUE"]);
        assert_eq!(added(&[set("PG_OOM_ADJUST_VALUE")]), ["PG_OOM_ADJUST_FILE"]);
        assert_eq!(added(&[set("PG_OOM_ADJUST_VALUE"), set("PG_OOM_ADJUST_FILE")]), Vec::<&str>::new());
    }
}
