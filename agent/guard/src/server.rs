//! The guard process: a single event loop. Only the watchdog and the log have their own threads, because both
//! can block.

mod connection;
mod decisions;
mod fencing;
mod handover;
mod options;
mod session_watch;
mod start;
mod suspension;

use crate::broadcast::Broadcast;
use crate::cgroup;
use crate::cgroup::Group;
use crate::clock::{now, now_us};
use crate::exec;
use crate::kill::{Instance, STILL_EXITING};
use crate::load::Load;
use crate::log;
use crate::permissions;
use crate::priority::Priority;
use crate::proc::Proc;
use crate::protocol::{GuardMessage, Response, VERSION};
use crate::silence::Silence;
use crate::socket::ShortPath;
use crate::tracer::Tracer;
use crate::watchdog::Watchdog;
use crate::wire::{Notification, Request, Status, Upgrade};
use connection::Agent;
use handover::Handover;
use primacy_core::guard::{Fence, Input, Stage};
use primacy_core::{Epoch, Time};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FlockOperation, flock, inotify};
use rustix::io::Errno;
use rustix::mm::MlockAllFlags;
use rustix::process::{Resource, Rlimit, WaitOptions, getrlimit, wait};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};
use session_watch::{Intervals, SessionWatch};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub use options::{LOCK, LOG, Options, SOCKET, WITHOUT_AGENT};

/// A kill deadline that never expires. In maintenance mode it lets PostgreSQL outlive its agent.
pub const NEVER: u64 = primacy_core::pause::NEVER.0;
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
    report_permissions();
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

/// Logs what a system call filter prevents, before it matters.
fn report_permissions() {
    if !permissions::can_silence() {
        log::emit("pidfd_getfd is denied, so clients will not notice a suspension of PostgreSQL");
    }
    if !permissions::can_trace() {
        log::emit(
            "ptrace is denied, so without a cgroup PostgreSQL is killed at the kill deadline instead of suspended",
        );
    }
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

struct Guard {
    data_dir: PathBuf,
    watchdog: Watchdog,
    lock: File,
    lock_path: PathBuf,
    listener: UnixListener,
    agent: Option<Agent>,
    fence: Fence,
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
    tracer: Tracer,
    silence: Silence,
    /// During an unfinished kill: the notification to send when all processes have exited.
    pending_notification: Option<Notification>,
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
            fence: Fence::IDLE,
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
            tracer: Tracer::default(),
            silence: Silence::default(),
            pending_notification: None,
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
            self.postmaster.is_some() || self.fence.armed().is_some() || self.pending_notification.is_some();
        // Also wait for the watchdog thread, because exiting with the device still open would reset the host.
        self.agent.is_none() && !watches && self.watchdog.is_settled()
    }

    /// One iteration of the event loop. The kill deadline is handled before any request.
    fn run_once(&mut self) {
        let ready = self.wait();
        self.continue_kill();
        self.enforce_deadline();
        self.stop_if_overloaded();
        if self.fence.stage() == Stage::Running {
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
        self.enforce_deadline();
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
        if self.fence.armed().is_none() { IDLE_INTERVALS } else { ARMED_INTERVALS }
    }

    /// The longest wait in microseconds for the conditions that no descriptor reports.
    fn longest_wait(&self) -> u64 {
        if self.pending_notification.is_some() {
            return 0;
        }
        if self.fence.is_suspended() {
            return self.silence.time_left().unwrap_or(u64::MAX);
        }
        if self.fence.stage() == Stage::Running && !self.tracer.is_idle() {
            return DETACH_INTERVAL_US;
        }
        match self.fence.renewal_overdue_at() {
            Some(overdue) if self.load.is_some() => overdue.since(now()).0.max(ARMED_INTERVALS.busy),
            None if self.promotion_watch.is_none() || self.last_kill_error.is_some() => IDLE_INTERVALS.busy,
            Some(_) | None => u64::MAX,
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
        if self.postmaster.is_none() || self.found_as_primary || self.fence.armed().is_some() {
            // Skip the check of `standby.signal`. An armed guard in particular must not access storage, which
            // may hang past the kill deadline.
            return;
        }
        if !self.data_dir.join("standby.signal").exists() {
            self.report(Input::Promoted);
        }
    }

    /// Whether this guard has nothing to supervise, and its lock file is gone. No agent can reach it then, and it would take
    /// the PostgreSQL of a new member at the same path for its own. Accesses storage only without a kill deadline.
    fn is_superseded(&self) -> bool {
        let busy = self.agent.is_some() || self.postmaster.is_some() || self.pending_notification.is_some();
        if busy || self.fence.has_deadline() || !self.watchdog.is_settled() {
            return false;
        }
        match (self.lock_path.metadata(), self.lock.metadata()) {
            (Ok(current), Ok(own)) => (current.dev(), current.ino()) != (own.dev(), own.ino()),
            (Err(error), _) => error.kind() == io::ErrorKind::NotFound,
            (Ok(_), Err(_)) => false,
        }
    }

    fn is_fencing(&self) -> bool {
        self.fence.stage() != Stage::Running || self.pending_notification.is_some() || !self.tracer.is_idle()
    }

    /// Adopts a postmaster that an operator started in maintenance mode, so that it can be fenced too.
    ///
    /// Skipped while a kill deadline is pending, because reading `postmaster.pid` may block on hung storage.
    fn adopt_manual_postmaster(&mut self) {
        if self.postmaster.is_none() && !self.fence.has_deadline() {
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
        self.report(Input::Exited);
        self.tracer = Tracer::default();
        self.sessions = SessionWatch::default();
        self.broadcast.iter_mut().for_each(Broadcast::clear);
    }

    /// Returns to the idle state once no PostgreSQL process remains.
    fn disarm(&mut self) {
        self.report(Input::Disarm);
        self.watchdog.close();
        self.forget_postmaster();
        self.set_timer();
    }

    /// Sets the timer to the kill deadline or the end of the suspension, or disarms it when idle.
    fn set_timer(&self) {
        let until = self.fence.wakes_at().map_or(0, |due| due.0.max(now_us() + 1_000));
        let timer = Itimerspec { it_interval: Timespec::default(), it_value: timespec(until) };
        // This fails only for an invalid time.
        timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &timer)
            .expect("could not set the kill deadline timer");
    }

    /// Carries out a request, and returns the reply unless that comes later.
    fn handle(&mut self, id: u64, command: Request) -> Option<Response> {
        let is_renewal = matches!(command, Request::Arm { .. }) && self.fence.armed().is_some();
        if !is_renewal {
            self.sessions.request_listing();
        }
        let left = match command {
            Request::Status => Ok(None),
            Request::Look => Ok(Some(self.any_left())),
            Request::Arm { epoch, until } => self.arm(Epoch(epoch), Time(until)).map(|()| None),
            Request::Start(start) => self.start(&start).map(|()| None),
            Request::Kill => match self.kill_on_demand() {
                Ok(false) => Err(STILL_EXITING.to_owned()),
                other => other.map(|_| None),
            },
            Request::Fence => self.kill_on_demand().map(|gone| Some(!gone)),
            Request::Release => self.release().map(|()| None),
            Request::Suspend { epoch, until } => {
                self.extend_suspension(Epoch(epoch), Time(until)).map(|()| None)
            }
            Request::SuspendEarly(is_suspended) => {
                self.request(Input::SuspendEarly(is_suspended)).map(|()| None)
            }
            Request::Upgrade(upgrade) => {
                self.upgrade = Some((id, upgrade));
                return None;
            }
            Request::Unknown(_) => return Some(Response::Unsupported { version: VERSION }),
        };
        Some(left.map_or_else(Response::Refused, |left| Response::Status {
            status: Status { left, ..self.status() },
            version: VERSION,
        }))
    }

    fn release(&mut self) -> Result<(), String> {
        if self.fence.has_deadline() || self.is_fencing() {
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
        let exiting = self.pending_notification.is_some() || self.fence.stage() == Stage::Signalled;
        exiting || self.postmaster.as_ref().is_some_and(is_alive) || self.instance.any_left()
    }

    /// The guard's status. It is sent for every heartbeat, so it does not scan processes.
    fn status(&self) -> Status {
        let armed = self.fence.armed().map(|(epoch, until)| (epoch.0, until.0));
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
}

/// Whether the process behind a pidfd is still running. An error counts as running.
fn is_alive(process: &OwnedFd) -> bool {
    let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
    !matches!(poll(&mut [PollFd::new(process, PollFlags::IN)], Some(&at_once)), Ok(1))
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
