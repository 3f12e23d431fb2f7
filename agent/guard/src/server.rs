//! The guard itself: one loop. Only the watchdog and the log have threads of their own, as both may hang.

mod fencing;

use crate::broadcast::Broadcast;
use crate::cgroup::Group;
use crate::kill::Instance;
use crate::load::Load;
use crate::log::{self, tell};
use crate::priority::Priority;
use crate::proc::Proc;
use crate::protocol::{self, AgentMessage, GuardMessage, Response, VERSION};
use crate::watchdog::{Watchdog, Wish};
use crate::wire::{News, Request, Start, Status, Why};
use crate::{cgroup, now_us};
use fencing::Stage;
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
use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Where a guard lives and what it watches over.
#[derive(Clone, Debug)]
pub struct Options {
    /// Holds the lock and the socket; one such folder for each data directory.
    pub run_dir: PathBuf,
    /// The data directory; need not exist yet.
    pub data_dir: PathBuf,
    /// The device that stands behind the guard, if there is one.
    pub watchdog: Option<Wish>,
}

impl Options {
    /// Tries out the watchdog, which ends what a killed guard has left of it. Not while a guard has it, or processes of the instance are
    /// left: it is for them.
    ///
    /// # Errors
    /// Says why it can't be used.
    pub fn try_watchdog(&self) -> Result<(), String> {
        let Some(wish) = &self.watchdog else { return Ok(()) };
        let guarded = UnixStream::connect(self.run_dir.join(SOCKET)).is_ok();
        let instance = || Proc::open().map(|proc| Instance::new(&self.data_dir, None, Arc::new(proc)));
        let left = guarded || instance().map_or(true, |instance| instance.any_left());
        if left { Ok(()) } else { wish.try_out() }
    }

    /// How `primacy guard` is told of them.
    pub(crate) fn arguments(&self) -> Vec<OsString> {
        let mut arguments: Vec<OsString> = vec![
            "--run-dir".into(),
            self.run_dir.clone().into(),
            "--data-dir".into(),
            self.data_dir.clone().into(),
        ];
        if let Some(Wish { device, authority, beyond, required }) = &self.watchdog {
            arguments.extend(["--watchdog".into(), device.clone().into()]);
            arguments.extend(["--authority".into(), authority.to_string().into()]);
            arguments.extend(["--beyond".into(), beyond.to_string().into()]);
            arguments.extend(required.then(|| "--watchdog-required".into()));
        }
        arguments
    }

    /// What [`arguments`](Options::arguments) has made; none if something is missing.
    pub(crate) fn read(arguments: &[OsString]) -> Option<Options> {
        let value = |name: &str| arguments.iter().skip_while(|argument| *argument != name).nth(1);
        let watchdog = value("--watchdog").and_then(|device| {
            let number = |name| value(name)?.to_str()?.parse().ok();
            let required = arguments.iter().any(|argument| argument == "--watchdog-required");
            let (authority, beyond) = (number("--authority")?, number("--beyond")?);
            Some(Wish { device: device.into(), authority, beyond, required })
        });
        Some(Options { run_dir: value("--run-dir")?.into(), data_dir: value("--data-dir")?.into(), watchdog })
    }
}

/// A fence that never falls: in a pause PostgreSQL outlives its agent.
pub const NEVER: u64 = 1 << 62;
/// Why the hold on a PostgreSQL isn't complete that a person has started.
const BY_HAND: &str = "PostgreSQL was started by hand, and would outlive the guard";
/// The socket's name in the run directory.
pub const SOCKET: &str = "guard.sock";
/// What the guard has to say goes to this file in the run directory; each guard begins it anew.
pub const LOG: &str = "guard.log";
/// The lock's name in the run directory.
pub const LOCK: &str = "guard.lock";
/// How often an armed guard looks for new sessions and at the load.
const ARMED_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
/// Between two attempts at what the kernel has no memory, or no descriptors, for.
const NAP: Duration = Duration::from_millis(5);
/// With nothing to watch over and no agent, a guard goes after this long.
const ALONE_US: u64 = 30_000_000;
/// So long may its last words take.
const LAST_WORDS: Duration = Duration::from_secs(1);
/// Somebody has asked it to end.
static ASKED: AtomicBool = AtomicBool::new(false);
/// A line longer than this is no request of ours.
const LINE_MAX: usize = 1 << 16;

/// Runs until it has had nothing to watch over, and no agent, for a while.
///
/// # Errors
/// If another guard holds the lock, or the run directory can't be used.
pub fn run(options: &Options) -> io::Result<()> {
    // The agent's terminal, its process group and its death must not reach the guard.
    prefer("a session of its own", rustix::process::setsid().map(drop));
    let own = rustix::process::getpid();
    prefer("to be given the instance's orphans", rustix::process::set_child_subreaper(Some(own)));
    let locked = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
    prefer("its memory kept from being swapped", rustix::mm::mlockall(locked));
    prefer("to be killed last when memory is short", std::fs::write("/proc/self/oom_score_adj", "-900"));
    outlive_a_shutdown();
    let lock = lock(&options.run_dir)?;
    let mut guard = Guard::new(options, lock)?;
    log::begin();
    let mut alone_since = now_us();
    while now_us() < alone_since + ALONE_US {
        guard.turn();
        if !guard.is_alone() {
            alone_since = now_us();
        } else if ASKED.load(Ordering::Relaxed) {
            break;
        }
    }
    // Whoever comes next finds its place free at once.
    drop(guard);
    log::flush(LAST_WORDS);
    Ok(())
}

/// When a host goes down, or a service manager ends all that it started, everybody is asked to end at once. The agent
/// then stops PostgreSQL in order and hands over, and the guard is needed until nothing is left to watch over.
///
/// Then it goes at once. Handlers, as signals that are ignored would stay so in PostgreSQL.
fn outlive_a_shutdown() {
    extern "C" fn heard(_: libc::c_int) {
        ASKED.store(true, Ordering::Relaxed);
    }
    let handler = heard as extern "C" fn(libc::c_int);
    for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGHUP] {
        // SAFETY: the handler stores one number.
        unsafe { libc::signal(signal, handler as libc::sighandler_t) };
    }
    extern "C" fn aborts(_: libc::c_int) {
        // SAFETY: it ends the process, and touches nothing of it.
        unsafe { libc::_exit(1) };
    }
    // Else the kernel waits for all threads first, and one may hang; PostgreSQL would go on without a guard.
    // SAFETY: as above.
    unsafe { libc::signal(libc::SIGABRT, aborts as extern "C" fn(libc::c_int) as libc::sighandler_t) };
    // SAFETY: that is how it is unless the agent was started by somebody who ignores it. Children that vanish by
    // themselves would leave their numbers to strangers.
    unsafe { libc::signal(libc::SIGCHLD, libc::SIG_DFL) };
}

/// What the guard can do without, but says so.
fn prefer<E: std::fmt::Display>(what: &str, outcome: Result<(), E>) {
    if let Err(why) = outcome {
        tell(&format!("could not get {what}: {why}"));
    }
}

fn lock(run_dir: &Path) -> io::Result<File> {
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(run_dir.join(LOCK))?;
    flock(&file, FlockOperation::NonBlockingLockExclusive)
        .map_err(|_| io::Error::new(io::ErrorKind::AddrInUse, "another guard holds the lock"))?;
    Ok(file)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// PostgreSQL may run in recovery only.
    Idle,
    /// It is killed at `until`.
    Armed { epoch: u32, until: u64 },
}

struct Guard {
    data_dir: PathBuf,
    watchdog: Watchdog,
    _lock: File,
    listener: UnixListener,
    agent: Option<Agent>,
    state: State,
    proc: Arc<Proc>,
    instance: Instance,
    group: Result<Arc<Group>, String>,
    /// Why the last round of killing was not the last, as it was told.
    unfinished: Option<String>,
    /// The postmaster that was started, while its end has not been told yet.
    postmaster: Option<OwnedFd>,
    /// A person has started it, in a pause: it is no child of this process, and would outlive it.
    by_hand: bool,
    /// It was no standby when it was found: the agent knows whether it may be writable.
    let_be: bool,
    /// Runs out at the fence, on the clock that counts suspended time.
    timer: OwnedFd,
    /// Tells of `standby.signal` being removed; made anew for each start.
    signal: Option<OwnedFd>,
    /// Why nothing tells of that, if so. It is looked for once a second then.
    blind: Option<String>,
    stage: Stage,
    /// During an unfinished kill: the notification to send when all processes have exited.
    ending: Option<News>,
    /// When the deadline last moved.
    renewed: u64,
    /// Watched only without real-time priority.
    load: Option<Load>,
    broadcast: Option<Broadcast>,
    registration_failed: bool,
    /// The priority and the limit of open files before the guard changed its own. PostgreSQL starts with these.
    inherited: (Priority, Rlimit),
}

/// What there is to do.
struct Ready {
    listener: bool,
    agent: bool,
    postmaster: bool,
}

fn add<'a>(fds: &mut Vec<PollFd<'a>>, fd: PollFd<'a>) -> usize {
    fds.push(fd);
    fds.len() - 1
}

struct Agent {
    stream: UnixStream,
    buffer: Vec<u8>,
}

impl Guard {
    fn new(options: &Options, lock: File) -> io::Result<Guard> {
        let inherited = (Priority::current(), getrlimit(Resource::Nofile));
        let realtime = inherited.0.raise();
        prefer("real-time priority (set LimitRTPRIO=1)", realtime.as_ref().copied());
        let broadcast = Broadcast::new();
        prefer("sessions killed when the guard dies", broadcast.as_ref().map(drop));
        let proc = Arc::new(Proc::open()?);
        let socket = options.run_dir.join(SOCKET);
        // The lock is ours, so whoever made this socket is gone.
        drop(std::fs::remove_file(&socket));
        let listener = UnixListener::bind(&socket)?;
        listener.set_nonblocking(true)?;
        let group = cgroup::prepare(&options.data_dir).map(Arc::new);
        let instance =
            Instance::new(&options.data_dir, group.as_ref().ok().cloned(), proc.clone()).below_me();
        Ok(Guard {
            data_dir: options.data_dir.clone(),
            watchdog: Watchdog::new(options.watchdog.clone()),
            _lock: lock,
            listener,
            agent: None,
            state: State::Idle,
            proc,
            instance,
            group,
            unfinished: None,
            postmaster: None,
            by_hand: false,
            let_be: false,
            timer: timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?,
            signal: None,
            blind: None,
            stage: Stage::Running,
            ending: None,
            renewed: 0,
            load: realtime.is_err().then(Load::open),
            broadcast: broadcast.ok(),
            registration_failed: false,
            inherited,
        })
    }

    fn is_alone(&self) -> bool {
        let watches = self.postmaster.is_some() || self.state != State::Idle || self.ending.is_some();
        // A device that is left open would reset the host.
        self.agent.is_none() && !watches && self.watchdog.is_settled()
    }

    /// Waits for something to do, and does it. The fence comes before everything else.
    fn turn(&mut self) {
        let ready = self.wait();
        self.continue_kill();
        if self.fence_fell() {
            self.kill_by_itself(Why::Fence);
        }
        self.suspend_if_overloaded();
        reap();
        self.look_for_promotion();
        if ready.postmaster && self.postmaster.is_some() && self.ending.is_none() {
            self.postmaster_ended();
        }
        self.take_hold();
        if ready.listener {
            self.accept();
        }
        if ready.agent {
            self.hear();
        }
        self.register_processes();
    }

    /// Looks around once a second even if nothing happens: orphans are reaped then. Where the kernel can't even wait,
    /// it goes on by looking often: the guard's end would be that of PostgreSQL.
    fn wait(&self) -> Ready {
        let mut fds =
            vec![PollFd::new(&self.listener, PollFlags::IN), PollFd::new(&self.timer, PollFlags::IN)];
        let agent = self.agent.as_ref().map(|agent| add(&mut fds, PollFd::new(&agent.stream, PollFlags::IN)));
        fds.extend(self.signal.iter().map(|fd| PollFd::new(fd, PollFlags::IN)));
        let postmaster = self.postmaster.as_ref().map(|fd| add(&mut fds, PollFd::new(fd, PollFlags::IN)));
        let pause = match self.state {
            _ if self.ending.is_some() => Timespec::default(),
            State::Armed { .. } => ARMED_INTERVAL,
            State::Idle => Timespec { tv_sec: 1, tv_nsec: 0 },
        };
        match poll(&mut fds, Some(&pause)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(_) => {
                std::thread::sleep(NAP);
                return Ready { listener: true, agent: true, postmaster: false };
            }
        }
        let ready = |at: Option<usize>| at.is_some_and(|at| !fds[at].revents().is_empty());
        Ready { listener: ready(Some(0)), agent: ready(agent), postmaster: ready(postmaster) }
    }

    fn fence_fell(&self) -> bool {
        matches!(self.state, State::Armed { until, .. } if now_us() >= until)
    }

    /// `standby.signal` goes before the first write of a promotion. Unless it was ordered, that is one too many. Looked
    /// for in every turn: the watch may be missing, and a kill unfinished.
    fn look_for_promotion(&mut self) {
        if let Some(signal) = &self.signal {
            let mut buffer = [std::mem::MaybeUninit::uninit(); 4096];
            let mut reader = inotify::Reader::new(signal, &mut buffer);
            while reader.next().is_ok() {}
        }
        if self.postmaster.is_none() || self.let_be || self.state != State::Idle {
            // Storage may hang, and who is armed waits for nothing.
            return;
        }
        if !self.data_dir.join("standby.signal").exists() {
            self.kill_by_itself(Why::Promotion);
        }
    }

    /// People start PostgreSQL by hand in a pause. It is ended like one of ours, if need be. Whoever has a fence waits for no storage.
    fn take_hold(&mut self) {
        let fenced = matches!(self.state, State::Armed { until, .. } if until < NEVER);
        if self.postmaster.is_none() && !fenced {
            self.postmaster = self.instance.postmaster();
            self.by_hand = self.postmaster.is_some();
            self.let_be = self.by_hand && !self.data_dir.join("standby.signal").exists();
        }
    }

    /// The postmaster ended by itself, or was killed by somebody: what it left behind is killed, then told. While armed
    /// it stays so: the holder may start its primary again, in the same epoch. So may a person, at this very moment.
    fn postmaster_ended(&mut self) {
        // What isn't of this process's family ends by itself, and may be the next one.
        let family = self.instance.family();
        let all = std::mem::replace(&mut self.instance, family);
        let killed = self.kill(NAP * 4);
        self.instance = all;
        if killed == Ok(true) {
            self.watchdog.close();
            self.forget_postmaster();
            self.say(&GuardMessage::News(News::Exited));
        }
    }

    fn forget_postmaster(&mut self) {
        (self.postmaster, self.signal, self.by_hand, self.let_be) = (None, None, false, false);
        self.stage = Stage::Running;
        self.broadcast.iter_mut().for_each(Broadcast::clear);
    }

    /// No process of the instance is left.
    fn nothing_left(&mut self) {
        self.state = State::Idle;
        self.watchdog.close();
        self.forget_postmaster();
        self.set_timer();
    }

    /// Sets the timer to the fence.
    fn set_timer(&self) {
        let until = match self.state {
            State::Idle => 0,
            State::Armed { until, .. } => until.max(now_us() + 1_000),
        };
        let at = Timespec {
            tv_sec: (until / 1_000_000).cast_signed(),
            tv_nsec: (until % 1_000_000 * 1_000).cast_signed(),
        };
        let none = Timespec { tv_sec: 0, tv_nsec: 0 };
        let timer = Itimerspec { it_interval: none, it_value: at };
        // It can only fail for a time that isn't one.
        timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &timer).expect("set the timer");
    }

    /// A new agent replaces the old one, whose connection is closed.
    fn accept(&mut self) {
        let stream = match self.listener.accept() {
            Ok((stream, _)) => stream,
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => return,
            // Whoever waits goes on waiting, and would keep the loop busy.
            Err(_) => return std::thread::sleep(NAP),
        };
        if stream.set_nonblocking(true).is_ok() {
            self.agent = Some(Agent { stream, buffer: Vec::new() });
        }
    }

    fn hear(&mut self) {
        let Some(agent) = &mut self.agent else { return };
        let mut chunk = [0; 4096];
        loop {
            match agent.stream.read(&mut chunk) {
                Ok(0) => {
                    self.agent = None;
                    return;
                }
                Ok(n) => agent.buffer.extend_from_slice(&chunk[..n]),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => {
                    self.agent = None;
                    return;
                }
            }
        }
        for line in self.lines() {
            let Ok(ask) = serde_json::from_slice::<AgentMessage>(&line) else {
                self.agent = None;
                return;
            };
            if let Some(budget) = ask.kill_budget {
                self.watchdog.set_kill_budget(budget);
            }
            let reply = self.answer(ask.request);
            self.say(&GuardMessage::Answer(ask.id, reply));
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

    /// Never waits for an agent that doesn't read: it is as good as gone then.
    fn say(&mut self, say: &GuardMessage) {
        let Some(agent) = &mut self.agent else { return };
        let Ok(mut line) = serde_json::to_vec(say) else { return };
        line.push(b'\n');
        if agent.stream.write_all(&line).is_err() {
            self.agent = None;
        }
    }

    fn answer(&mut self, command: protocol::Command) -> Response {
        use protocol::Command::{Fence, Unknown, V1};
        let left = match command {
            V1(Request::Status) => Ok(None),
            V1(Request::Look) => Ok(Some(self.any_left())),
            V1(Request::Arm { epoch, until }) => self.arm(epoch, until).map(|()| None),
            V1(Request::Start(start)) => self.start(&start).map(|()| None),
            V1(Request::Kill) => match self.kill_on_demand() {
                Ok(false) => Err("some processes are not gone yet".to_owned()),
                other => other.map(|_| None),
            },
            Fence => self.kill_on_demand().map(|gone| Some(!gone)),
            Unknown(_) => return Response::Unsupported { version: VERSION },
        };
        left.map_or_else(Response::Refused, |left| Response::Status {
            status: Status { left, ..self.status() },
            version: VERSION,
        })
    }

    /// A search takes a while on a host with many processes, and meanwhile the fence isn't moved. While the postmaster
    /// lives there is no need for one.
    fn any_left(&self) -> bool {
        let exiting = self.ending.is_some() || self.stage == Stage::Signalled;
        exiting || self.postmaster.as_ref().is_some_and(is_alive) || self.instance.any_left()
    }

    /// Without a search of all processes: it is asked for at each beat of the lease.
    fn status(&self) -> Status {
        let armed = match self.state {
            State::Idle => None,
            State::Armed { epoch, until } => Some((epoch, until)),
        };
        let pid = std::process::id().cast_signed();
        Status { armed, left: None, pid, weak: self.weak(), watched: self.watchdog.is_wished() }
    }

    fn weak(&self) -> Option<String> {
        let by_hand = self.by_hand.then_some(BY_HAND);
        let others = self.group.as_ref().err().into_iter().chain(&self.blind).map(|why| &**why);
        let reasons: Vec<&str> = by_hand.into_iter().chain(others).collect();
        (!reasons.is_empty()).then(|| reasons.join("; "))
    }

    fn arm(&mut self, epoch: u32, until: u64) -> Result<(), String> {
        self.take_hold();
        let until = match self.state {
            State::Idle => until,
            // Only one that never falls gives way to an earlier one.
            State::Armed { epoch: known, until: fence } if known == epoch && fence < NEVER => {
                fence.max(until)
            }
            State::Armed { epoch: known, .. } if known == epoch => until,
            State::Armed { epoch: known, .. } if self.any_left() => {
                return Err(format!("armed for epoch {known}, and its processes are not gone"));
            }
            State::Armed { .. } => until,
        };
        if until <= now_us() {
            return Err("that deadline has passed".to_owned());
        }
        if until == NEVER {
            // Whoever works on this host in a pause needs no reset.
            self.watchdog.close();
        } else if self.postmaster.is_some() && self.stage != Stage::Signalled {
            let fence = if let State::Armed { until, .. } = self.state { until } else { u64::MAX };
            self.watchdog.arm(until, fence)?;
        }
        if self.state != (State::Armed { epoch, until }) && self.ending.is_none() {
            self.note_renewal();
        }
        self.state = State::Armed { epoch, until };
        self.set_timer();
        Ok(())
    }

    fn start(&mut self, start: &Start) -> Result<(), String> {
        if self.any_left() {
            return Err("processes of the instance are left".to_owned());
        }
        match (start.primary, self.state) {
            // Nothing is left that could write, and what starts now can't: there is nothing to kill any more.
            (None, _) => self.nothing_left(),
            (Some(epoch), State::Armed { epoch: armed, until }) if epoch == armed && now_us() < until => {}
            (Some(epoch), _) => return Err(format!("not armed for epoch {epoch}")),
        }
        self.group = cgroup::prepare(&self.data_dir).map(Arc::new);
        let group = self.group.as_ref().ok().cloned();
        self.instance = Instance::new(&self.data_dir, group, self.proc.clone()).below_me();
        (self.signal, self.blind) = match watch(&self.data_dir) {
            Ok(signal) => (Some(signal), None),
            Err(why) => (None, Some(format!("a promotion without an order is noticed late: inotify: {why}"))),
        };
        if let (Some(_), State::Armed { until, .. }) = (start.primary, self.state) {
            self.watchdog.close();
            self.watchdog.arm(until, until)?;
            if now_us() >= until {
                return Err("the fence has fallen".to_owned());
            }
        }
        match self.spawn(start) {
            Ok(postmaster) => self.postmaster = Some(postmaster),
            Err(e) => {
                // Whatever it has started by then. Who is left is told, and keeps the next one from being started.
                if self.kill(NAP * 4) == Ok(true) {
                    self.forget_postmaster();
                } else {
                    self.ending = Some(News::Exited);
                }
                return Err(format!("start {:?}: {e}", start.argv.first()));
            }
        }
        Ok(())
    }

    fn spawn(&self, start: &Start) -> io::Result<OwnedFd> {
        let (program, arguments) = start.argv.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let log = OpenOptions::new().create(true).append(true).open(&start.log)?;
        let mut command = Command::new(program);
        command.args(arguments).env_clear().envs(start.env.iter().cloned()).current_dir(&self.data_dir);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        command.envs(spare_the_backends(&start.env));
        let (own, group) = (rustix::process::getpid(), self.group.as_ref().ok().cloned());
        let ((priority, open_files), realtime) = (self.inherited, self.load.is_none());
        // SAFETY: between fork and exec only system calls are made: nothing allocates, no lock is taken.
        unsafe {
            command.pre_exec(move || {
                rustix::process::setsid()?;
                die_with(own)?;
                // PostgreSQL must not run at real-time priority. Without that, the call itself may be forbidden.
                priority.apply().or_else(|error| if realtime { Err(error) } else { Ok(()) })?;
                // Refused only if the hard limit was lowered meanwhile.
                setrlimit(Resource::Nofile, open_files).unwrap_or_default();
                group.as_ref().map_or(Ok(()), |group| group.enter())
            });
        }
        // The loop reaps it with all the others, and not before this.
        let child = command.spawn()?;
        let handle = Pid::from_raw(child.id().cast_signed()).ok_or(io::ErrorKind::InvalidData.into());
        held(child, handle.and_then(|pid| Ok(pidfd_open(pid, PidfdFlags::empty())?)))
    }
}

/// The kernel kills the process that calls when its parent dies, which must be this one.
fn die_with(parent: Pid) -> io::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    // The parent may have died just before.
    if rustix::process::getppid() == Some(parent) { Ok(()) } else { Err(Errno::PIPE.into()) }
}

/// Its handle. What there is none for must not run: nothing would tell of its end.
fn held(mut child: Child, handle: io::Result<OwnedFd>) -> io::Result<OwnedFd> {
    if handle.is_err() {
        child.kill()?;
        child.wait()?;
    }
    handle
}

/// PostgreSQL's backends set this in their own process. Without it they would inherit the guard's protection from being
/// killed when memory is short, which is meant for the postmaster alone.
fn spare_the_backends(env: &[(String, String)]) -> impl Iterator<Item = (&'static str, &'static str)> {
    let wanted = [("PG_OOM_ADJUST_FILE", "/proc/self/oom_score_adj"), ("PG_OOM_ADJUST_VALUE", "0")];
    wanted.into_iter().filter(|(name, _)| env.iter().all(|(known, _)| known != name))
}

/// Whether the process of this handle hasn't ended, as far as is known.
fn is_alive(process: &OwnedFd) -> bool {
    let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
    !matches!(poll(&mut [PollFd::new(process, PollFlags::IN)], Some(&at_once)), Ok(1))
}

/// Watches for files leaving the data directory.
fn watch(data_dir: &Path) -> rustix::io::Result<OwnedFd> {
    let fd = inotify::init(inotify::CreateFlags::NONBLOCK | inotify::CreateFlags::CLOEXEC)?;
    inotify::add_watch(&fd, data_dir, inotify::WatchFlags::DELETE | inotify::WatchFlags::MOVED_FROM)?;
    Ok(fd)
}

/// Collects children that have ended, the instance's orphans among them. Says whether one is left.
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
    use super::{die_with, held, spare_the_backends};
    use rustix::process::{Pid, getpid, test_kill_process};
    use std::io;
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    fn below(parent: Pid) -> io::Result<()> {
        let mut command = Command::new("true");
        // SAFETY: two system calls.
        unsafe { command.pre_exec(move || die_with(parent)) };
        command.spawn()?.wait().map(drop)
    }

    #[test]
    fn whoever_has_lost_its_guard_between_fork_and_exec_runs_nothing() {
        below(getpid()).unwrap();
        assert_eq!(below(Pid::INIT).unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }

    #[test]
    fn a_postmaster_that_no_handle_can_be_had_for_is_killed_at_once() {
        let child = Command::new("sleep").arg("60").spawn().unwrap();
        let pid = Pid::from_child(&child);
        let short = io::Error::from_raw_os_error(libc::EMFILE);
        assert_eq!(held(child, Err(short)).unwrap_err().raw_os_error(), Some(libc::EMFILE));
        test_kill_process(pid).unwrap_err();
    }

    #[test]
    fn what_the_user_has_set_for_the_backends_is_kept() {
        let set = |name: &str| (name.to_owned(), "5".to_owned());
        let added =
            |env: &[(String, String)]| spare_the_backends(env).map(|(name, _)| name).collect::<Vec<_>>();
        assert_eq!(added(&[set("PATH")]), ["PG_OOM_ADJUST_FILE", "PG_OOM_ADJUST_VALUE"]);
        assert_eq!(added(&[set("PG_OOM_ADJUST_VALUE")]), ["PG_OOM_ADJUST_FILE"]);
        assert_eq!(added(&[set("PG_OOM_ADJUST_VALUE"), set("PG_OOM_ADJUST_FILE")]), Vec::<&str>::new());
    }
}
