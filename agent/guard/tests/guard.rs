//! Tests the guard as a real process. A copy of the shell named `postgres` stands in for PostgreSQL.
#![allow(clippy::disallowed_methods, reason = "tests start their own programs")]

mod cpus;
mod margin;
mod sessions;
mod suspension;
mod upgrade;

use primacy_guard::kill::Instance;
use primacy_guard::now_us;
use primacy_guard::proc::Proc;
use primacy_guard::server::{NEVER, Options, SOCKET};
use primacy_guard::watchdog::{MISSING, WatchdogConfig};
use primacy_guard::wire::{GuardLine, KillReason, Notification, Reply, Request, RequestLine, Start, Status};
use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, prlimit};
use std::fs::{self, File, OpenOptions};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, chown};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

const AS_GUARD: &str = "PRIMACY_TEST_GUARD";

/// Not a real test: the guard's entry point when the other tests re-execute this binary.
#[test]
fn as_guard() {
    let Some(dir) = std::env::var_os(AS_GUARD) else { return };
    if let Err(reason) = primacy_guard::server::run(&options(Path::new(&dir))) {
        eprintln!("{reason}");
        std::process::exit(7);
    }
}

fn options(dir: &Path) -> Options {
    let device = dir.join("watchdog");
    let config = WatchdogConfig { device, authority: 5_000_000, beyond: 500_000, required: true };
    let watchdog = Some(config).filter(|config| config.device.exists());
    Options { run_dir: dir.join("run"), data_dir: dir.join("data"), watchdog }
}

/// A guard process and its directories. Both are removed on drop.
struct Fixture {
    dir: PathBuf,
    guard: Child,
}

impl Fixture {
    fn new() -> Fixture {
        Fixture::with_setup(|_| {})
    }

    /// A guard with a FIFO as its watchdog device, and the FIFO's reading end.
    fn with_watchdog() -> (Fixture, File) {
        let mut device = None;
        let fixture = Fixture::with_setup(|dir| {
            let path = dir.join("watchdog");
            assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
            let other = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(path).unwrap();
            device = Some(other);
        });
        (fixture, device.unwrap())
    }

    fn with_setup(prepare: impl FnOnce(&Path)) -> Fixture {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("primacy-guard-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let dir = std::env::temp_dir().join(name);
        for part in ["run", "data", "bin"] {
            fs::create_dir_all(dir.join(part)).unwrap();
        }
        copy_program("/bin/sh".as_ref(), &dir.join("bin/postgres"));
        fs::write(dir.join("data/standby.signal"), "").unwrap();
        prepare(&dir);
        let guard = spawn(&dir);
        Fixture { dir, guard }
    }

    fn agent(&self) -> Agent {
        let until = Instant::now() + Duration::from_secs(5);
        loop {
            if let Ok(stream) = UnixStream::connect(self.dir.join("run").join(SOCKET)) {
                stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
                return Agent { reader: BufReader::new(stream.try_clone().unwrap()), stream, next: 0 };
            }
            assert!(Instant::now() < until, "the guard did not start");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// A request to start a fake postmaster that runs `script` in the data directory.
    fn start(&self, script: &str, primary: Option<u32>) -> Request {
        let program = self.dir.join("bin/postgres").to_str().unwrap().to_owned();
        Request::Start(Start {
            argv: vec![program, "-c".into(), script.into()],
            env: vec![("PATH".into(), "/usr/bin:/bin".into())],
            log: self.dir.join("log"),
            primary,
        })
    }

    fn kill_guard(&mut self) {
        self.guard.kill().unwrap();
        self.guard.wait().unwrap();
    }

    fn instance(&self) -> Instance {
        Instance::new(&self.dir.join("data"), None, Arc::new(Proc::open().unwrap()))
    }

    /// Limits the guard's new descriptors to numbers below `limit`. Open descriptors stay open.
    fn limit_descriptors(&self, limit: u64) {
        let limit = Rlimit { current: Some(limit), maximum: Some(1_024) };
        prlimit(Some(Pid::from_child(&self.guard)), Resource::Nofile, limit).unwrap();
    }

    fn first_free_descriptor(&self) -> u64 {
        let used = |number: &u64| Path::new(&format!("/proc/{}/fd/{number}", self.guard.id())).exists();
        (0..).find(|number| !used(number)).unwrap()
    }

    /// A request to start a postmaster with one session and one orphan whose working directory is elsewhere.
    fn start_with_orphan(&self) -> Request {
        let session = format!("{} -c 'sleep 71; :' &", self.dir.join("bin/postgres").display());
        let orphan = "(cd /; exec sleep 71) & echo $! > orphan";
        self.start(&format!("{session} ({orphan}); mv orphan result; wait; sleep 71"), Some(3))
    }

    /// Waits for a script to write a PID to `file`, and returns it.
    fn read_pid(&self, file: &str) -> i32 {
        self.read_file(file).parse().unwrap()
    }

    fn read_file(&self, file: &str) -> String {
        let until = Instant::now() + Duration::from_secs(5);
        loop {
            if let Ok(text) = fs::read_to_string(self.dir.join("data").join(file)) {
                return text.trim().to_owned();
            }
            assert!(Instant::now() < until, "{file} was not written in time");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    fn wait_for(&self, count: usize) {
        let until = Instant::now() + Duration::from_secs(5);
        while self.instance().processes().len() != count {
            assert!(Instant::now() < until, "{:?}, not {count} processes", self.instance().processes());
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

fn spawn(dir: &Path) -> Child {
    command(&std::env::current_exe().unwrap(), dir).stderr(Stdio::null()).spawn().unwrap()
}

fn command(program: &Path, dir: &Path) -> Command {
    let mut guard = Command::new(program);
    guard.args(["--exact", "as_guard", "--nocapture", "--test-threads=1"]).env(AS_GUARD, dir);
    guard.stdout(Stdio::null());
    guard
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.kill_guard();
        self.instance().kill(Duration::from_secs(5)).unwrap();
        fs::remove_dir_all(&self.dir).unwrap();
    }
}

struct Agent {
    reader: BufReader<UnixStream>,
    stream: UnixStream,
    next: u64,
}

impl Agent {
    fn request(&mut self, request: Request) -> Result<Status, String> {
        self.next += 1;
        let mut line = serde_json::to_string(&RequestLine { id: self.next, request }).unwrap();
        line.push('\n');
        self.stream.write_all(line.as_bytes()).map_err(|e| e.to_string())?;
        loop {
            if let GuardLine::Answer(id, reply) = self.receive()? {
                assert_eq!(id, self.next);
                return match reply {
                    Reply::Status(status) => Ok(status),
                    Reply::Refused(reason) => Err(reason),
                };
            }
        }
    }

    fn receive(&mut self) -> Result<GuardLine, String> {
        let mut line = String::new();
        match self.reader.read_line(&mut line) {
            Ok(0) => Err("closed".into()),
            Ok(_) => serde_json::from_str(&line).map_err(|e| e.to_string()),
            Err(e) => Err(e.to_string()),
        }
    }

    fn notification(&mut self) -> Notification {
        match self.receive().unwrap() {
            GuardLine::News(notification) => notification,
            other @ GuardLine::Answer(..) => panic!("{other:?}"),
        }
    }
}

fn in_ms(ms: u64) -> u64 {
    now_us() + ms * 1_000
}

#[test]
fn kills_at_deadline_without_agent() {
    let fixture = Fixture::new();
    let mut agent = fixture.agent();
    agent.request(Request::Arm { epoch: 3, until: in_ms(400) }).unwrap();
    agent.request(fixture.start("sleep 61 & wait", Some(3))).unwrap();
    drop(agent);
    fixture.wait_for(2);
    fixture.wait_for(0);
    assert_eq!(fixture.agent().request(Request::Status).unwrap().armed, None);
}

/// Reads from the fake watchdog up to the byte `last`. Returns the preceding text and the length of the
/// silence before `last`.
fn read_until(device: &mut File, last: u8) -> (String, Duration) {
    let mut text = Vec::new();
    let mut last_write = Instant::now();
    let until = Instant::now() + Duration::from_secs(20);
    loop {
        let mut byte = [0];
        match device.read(&mut byte) {
            Ok(1) if byte[0] == last => return (String::from_utf8(text).unwrap(), last_write.elapsed()),
            Ok(1) => {
                text.push(byte[0]);
                last_write = Instant::now();
            }
            Ok(_) | Err(_) => std::thread::sleep(Duration::from_millis(5)),
        }
        assert!(Instant::now() < until, "only {:?}", String::from_utf8_lossy(&text));
    }
}

/// Consumes the output of a new guard's first step, which disables a watchdog that a killed guard may have
/// left running.
fn skip_probe(device: &mut File) {
    read_until(device, b'V');
}

/// A guard with a running primary and an active watchdog.
fn with_active_watchdog() -> (Fixture, File) {
    let (fixture, mut device) = Fixture::with_watchdog();
    let mut agent = fixture.agent();
    agent.request(Request::Arm { epoch: 3, until: in_ms(60_000) }).unwrap();
    agent.request(fixture.start("sleep 61", Some(3))).unwrap();
    skip_probe(&mut device);
    read_until(&mut device, b'1');
    (fixture, device)
}

/// The lease deadline is 4.5 s away, so the device gets a 4 s timeout and pings stop after 0.5 s.
#[test]
fn watchdog_pings_stop_one_timeout_before_lease_deadline() {
    let (fixture, mut device) = Fixture::with_watchdog();
    let mut agent = fixture.agent();
    agent.request(Request::Arm { epoch: 3, until: in_ms(4_000) }).unwrap();
    agent.request(fixture.start("sleep 61 & wait", Some(3))).unwrap();
    skip_probe(&mut device);
    let (output, silent) = read_until(&mut device, b'V');
    assert!(output.starts_with("Ctimeout=4\n1") && !output.contains("Ctimeout=3"), "{output:?}");
    assert!(silent > Duration::from_secs(1), "{silent:?}");
    assert_eq!(agent.notification(), Notification::Killed(KillReason::Fence));
}

#[test]
fn watchdog_timeout_follows_each_renewal() {
    let (fixture, mut device) = Fixture::with_watchdog();
    let mut agent = fixture.agent();
    for lasts in [9_900, 12_900] {
        agent.request(Request::Arm { epoch: 3, until: in_ms(lasts) }).unwrap();
        if lasts == 9_900 {
            agent.request(fixture.start("sleep 0.3", Some(3))).unwrap();
        }
    }
    skip_probe(&mut device);
    let (output, _) = read_until(&mut device, b'V');
    assert!(output.starts_with("Ctimeout=10\n1") && output.contains("Ctimeout=13\n1"), "{output:?}");
    assert_eq!(
        agent.notification(),
        Notification::Exited,
        "the watchdog is disabled when the postmaster exits"
    );
}

#[test]
fn leftover_watchdog_is_disabled_once_postgres_is_gone() {
    let (mut fixture, mut device) = with_active_watchdog();
    let options = options(&fixture.dir);
    assert_eq!(options.try_watchdog(), Ok(()), "the running guard owns the device");
    fixture.kill_guard();
    fixture.wait_for(0);
    assert_eq!(options.try_watchdog(), Ok(()));
    let (output, _) = read_until(&mut device, b'V');
    assert_eq!(
        output.matches("Ctimeout=4\n").count(),
        1,
        "the device must be tested exactly once: {output:?}"
    );
    drop(device);
    assert!(options.try_watchdog().is_err());
}

#[test]
fn no_primary_without_required_watchdog() {
    let (fixture, device) = Fixture::with_watchdog();
    let mut agent = fixture.agent();
    drop(device);
    let refused = |refusal: Result<Status, String>| assert!(refusal.unwrap_err().starts_with(MISSING));
    agent.request(Request::Arm { epoch: 3, until: in_ms(60_000) }).unwrap();
    refused(agent.request(fixture.start("sleep 61", Some(3))));
    agent.request(Request::Kill).unwrap();
    agent.request(fixture.start("sleep 61", None)).unwrap();
    refused(agent.request(Request::Arm { epoch: 3, until: in_ms(60_000) }));
    assert_eq!(agent.request(Request::Status).unwrap().armed, None);
}

/// Too little of the lease remains for the watchdog when a primary crashes just before its next renewal.
#[test]
fn start_rejected_for_short_lease_succeeds_after_renewal() {
    let (fixture, mut device) = Fixture::with_watchdog();
    let mut agent = fixture.agent();
    agent.request(Request::Arm { epoch: 3, until: in_ms(450) }).unwrap();
    let late = agent.request(fixture.start("sleep 61", Some(3))).unwrap_err();
    assert!(!late.starts_with(MISSING), "{late}");
    agent.request(Request::Arm { epoch: 3, until: in_ms(60_000) }).unwrap();
    agent.request(fixture.start("sleep 0.1", Some(3))).unwrap();
    skip_probe(&mut device);
    assert!(read_until(&mut device, b'1').0.ends_with("Ctimeout=60\n"));
}

#[test]
fn new_guard_disables_leftover_watchdog_before_start() {
    let (mut fixture, mut device) = with_active_watchdog();
    fixture.kill_guard();
    fixture.wait_for(0);
    fixture.guard = spawn(&fixture.dir);
    fixture.agent().request(fixture.start("sleep 61", None)).unwrap();
    skip_probe(&mut device);
}

fn exists(pid: i32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

#[test]
fn kills_at_deadline_without_free_descriptors() {
    let fixture = Fixture::new();
    let mut agent = fixture.agent();
    agent.request(Request::Arm { epoch: 3, until: in_ms(2_000) }).unwrap();
    agent.request(fixture.start_with_orphan()).unwrap();
    let orphan = fixture.read_pid("result");
    fixture.limit_descriptors(fixture.first_free_descriptor());
    assert_eq!(agent.notification(), Notification::Killed(KillReason::Fence));
    assert_eq!(fixture.instance().processes(), Vec::<i32>::new());
    assert!(!exists(orphan));
    assert_eq!(agent.request(Request::Status).unwrap().armed, None);
}

/// With a limit of 0, even the reserved descriptors are useless. The guard must still kill, but must not
/// report success until it can confirm it.
#[test]
fn unconfirmed_kill_is_not_reported_as_done() {
    let fixture = Fixture::new();
    let mut agent = fixture.agent();
    let until = in_ms(2_000);
    agent.request(Request::Arm { epoch: 3, until }).unwrap();
    agent.request(fixture.start_with_orphan()).unwrap();
    let orphan = fixture.read_pid("result");
    fixture.limit_descriptors(0);
    fixture.wait_for(0);
    while exists(orphan) {
        std::thread::sleep(Duration::from_millis(5));
    }
    let status = agent.request(Request::Look).unwrap();
    assert_eq!((status.armed, status.left), (Some((3, until)), Some(true)));
    let refusals = [
        agent.request(Request::Kill).unwrap_err(),
        agent.request(Request::Arm { epoch: 4, until: in_ms(60_000) }).unwrap_err(),
        agent.request(fixture.start("sleep 71", None)).unwrap_err(),
    ];
    assert!(refusals[0].contains("cannot determine"), "{refusals:?}");
    assert_eq!(agent.request(Request::Status).unwrap().armed, Some((3, until)));
    fixture.limit_descriptors(1_024);
    assert_eq!(agent.notification(), Notification::Killed(KillReason::Fence));
    assert_eq!(agent.request(Request::Look).unwrap().left, Some(false));
}

#[test]
fn only_postmaster_inherits_oom_protection() {
    let fixture = Fixture::new();
    let mut agent = fixture.agent();
    let script = "echo $PG_OOM_ADJUST_FILE $PG_OOM_ADJUST_VALUE > partial; mv partial result; sleep 72";
    agent.request(fixture.start(script, None)).unwrap();
    assert_eq!(fixture.read_file("result"), "/proc/self/oom_score_adj 0");
    agent.request(Request::Kill).unwrap();
}

#[test]
fn stopped_processes_and_orphans_die_too() {
    let fixture = Fixture::new();
    let mut agent = fixture.agent();
    agent.request(Request::Arm { epoch: 1, until: in_ms(1_500) }).unwrap();
    let program = fixture.dir.join("bin/postgres");
    let inner = format!("{0} -c 'sleep 62; :' & {0} -c 'sleep 62; :' & wait", program.display());
    agent.request(fixture.start(&inner, Some(1))).unwrap();
    fixture.wait_for(5);
    for pid in fixture.instance().processes() {
        kill_process(Pid::from_raw(pid).unwrap(), Signal::STOP).unwrap();
    }
    assert_eq!(agent.notification(), Notification::Killed(KillReason::Fence));
    assert_eq!(fixture.instance().processes(), Vec::<i32>::new());
}

#[test]
fn kills_leftovers_of_dead_postmaster_and_notifies() {
    let fixture = Fixture::new();
    let mut agent = fixture.agent();
    agent.request(Request::Arm { epoch: 1, until: in_ms(60_000) }).unwrap();
    let program = fixture.dir.join("bin/postgres");
    agent
        .request(fixture.start(&format!("{} -c 'sleep 63; :' & exit 0", program.display()), Some(1)))
        .unwrap();
    assert_eq!(agent.notification(), Notification::Exited);
    let status = agent.request(Request::Look).unwrap();
    assert_eq!(
        (status.left, status.armed.map(|(epoch, _)| epoch)),
        (Some(false), Some(1)),
        "armed for a restart in place"
    );
}

/// A program started by `COPY … TO PROGRAM` may have any working directory, and becomes an orphan when its
/// session dies.
#[test]
fn kills_orphan_of_session() {
    let fixture = Fixture::new();
    let mut agent = fixture.agent();
    let mut unrelated =
        Command::new("sleep").arg("69").current_dir(fixture.dir.join("data")).spawn().unwrap();
    let orphan = "(cd /; exec sleep 69) & echo $! > orphan";
    agent.request(fixture.start(&format!("({orphan}); mv orphan result; sleep 69; :"), None)).unwrap();
    let orphan = fixture.read_pid("result");
    agent.request(Request::Kill).unwrap();
    assert!(!Path::new(&format!("/proc/{orphan}")).exists(), "the killed orphan must also be reaped");
    assert_eq!(unrelated.try_wait().unwrap(), None);
    unrelated.kill().unwrap();
    unrelated.wait().unwrap();
}

#[test]
fn deadline_only_moves_forward_within_its_epoch() {
    let fixture = Fixture::new();
    let mut agent = fixture.agent();
    let near = in_ms(30_000);
    let far = in_ms(60_000);
    agent.request(Request::Arm { epoch: 2, until: far }).unwrap();
    assert_eq!(agent.request(Request::Arm { epoch: 2, until: near }).unwrap().armed, Some((2, far)));
    agent.request(fixture.start("sleep 64", Some(2))).unwrap();
    assert!(agent.request(Request::Arm { epoch: 3, until: far + 1 }).unwrap_err().contains("not exited"));
    assert_eq!(agent.request(Request::Status).unwrap().armed, Some((2, far)));
    assert!(
        agent.request(Request::Arm { epoch: 2, until: 5 }).is_ok(),
        "an earlier deadline is ignored, not rejected"
    );
    agent.request(Request::Kill).unwrap();
    assert!(agent.request(Request::Arm { epoch: 4, until: 5 }).unwrap_err().contains("passed"));
}

/// The agent replaces `NEVER` with a finite deadline when maintenance mode ends.
#[test]
fn finite_deadline_replaces_never() {
    let fixture = Fixture::new();
    let mut agent = fixture.agent();
    agent.request(Request::Arm { epoch: 3, until: in_ms(60_000) }).unwrap();
    agent.request(fixture.start("sleep 71", Some(3))).unwrap();
    let armed = agent.request(Request::Arm { epoch: 3, until: NEVER }).unwrap().armed;
    assert_eq!(armed, Some((3, NEVER)));
    let until = in_ms(300);
    assert_eq!(agent.request(Request::Arm { epoch: 3, until }).unwrap().armed, Some((3, until)));
    assert_eq!(agent.notification(), Notification::Killed(KillReason::Fence));
    fixture.wait_for(0);
}

#[test]
fn manually_started_postmaster_runs_until_next_deadline() {
    let fixture = Fixture::new();
    let mut agent = fixture.agent();
    agent.request(Request::Arm { epoch: 3, until: NEVER }).unwrap();
    agent.request(fixture.start("sleep 0.3", Some(3))).unwrap();
    assert_eq!(agent.notification(), Notification::Exited);
    // The shell acts as the postmaster and writes `postmaster.pid`, as PostgreSQL does.
    let script = "echo $$ > postmaster.pid; sleep 71; :";
    let data = fixture.dir.join("data");
    let mut manual = Command::new(fixture.dir.join("bin/postgres"))
        .args(["-c", script])
        .current_dir(data)
        .spawn()
        .unwrap();
    let until = Instant::now() + Duration::from_secs(10);
    while agent
        .request(Request::Status)
        .unwrap()
        .weak
        .is_none_or(|reason| !reason.contains("started manually"))
    {
        assert!(Instant::now() < until, "the guard did not adopt the postmaster");
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(manual.try_wait().unwrap(), None);
    agent.request(Request::Arm { epoch: 3, until: in_ms(300) }).unwrap();
    assert_eq!(agent.notification(), Notification::Killed(KillReason::Fence));
    assert!(!manual.wait().unwrap().success());
}

/// On a host with thousands of processes, a process scan would use up the time that the agent allows for a
/// deadline extension.
#[test]
fn extends_deadline_without_process_scan() {
    let fixture = Fixture::new();
    let mut agent = fixture.agent();
    for wanted in [Request::Arm { epoch: 1, until: in_ms(60_000) }, Request::Status] {
        assert_eq!(agent.request(wanted).unwrap().left, None);
    }
    let orphan = "(cd /; exec sleep 70) & echo $! > orphan";
    let end = "mv orphan result; sleep 70; :";
    agent.request(fixture.start(&format!("({orphan}); {end}"), Some(1))).unwrap();
    fixture.read_pid("result");
    assert_eq!(agent.request(Request::Arm { epoch: 1, until: in_ms(60_000) }).unwrap().left, None);
    assert_eq!(agent.request(Request::Look).unwrap().left, Some(true));
    agent.request(Request::Kill).unwrap();
    assert_eq!(agent.request(Request::Look).unwrap().left, Some(false));
}

#[test]
fn primary_starts_only_when_armed_for_its_epoch() {
    let fixture = Fixture::new();
    let mut agent = fixture.agent();
    assert!(agent.request(fixture.start("sleep 65", Some(1))).unwrap_err().contains("not armed"));
    agent.request(Request::Arm { epoch: 1, until: in_ms(60_000) }).unwrap();
    assert!(agent.request(fixture.start("sleep 65", Some(2))).unwrap_err().contains("not armed"));
    agent.request(fixture.start("sleep 65", None)).unwrap();
    assert_eq!(agent.request(Request::Status).unwrap().armed, None, "a standby needs no kill deadline");
    assert!(agent.request(fixture.start("sleep 65", None)).unwrap_err().contains("remain"));
}

#[test]
fn kills_promotion_while_idle() {
    let fixture = Fixture::new();
    let mut agent = fixture.agent();
    agent.request(fixture.start("sleep 66", None)).unwrap();
    fixture.wait_for(2);
    fs::remove_file(fixture.dir.join("data/standby.signal")).unwrap();
    assert_eq!(agent.notification(), Notification::Killed(KillReason::Promotion));
    assert!(!fixture.instance().any_left());
}

/// inotify cannot watch a data directory without read permission.
#[test]
fn kills_promotion_without_inotify_and_reports_degraded_fencing() {
    let mut fixture = Fixture::new();
    fixture.agent().request(Request::Status).unwrap();
    fixture.kill_guard();
    let [run, data, program] = ["run", "data", "bin/guard"].map(|part| fixture.dir.join(part));
    copy_program(&std::env::current_exe().unwrap(), &program);
    fs::remove_dir_all(&run).unwrap();
    fs::create_dir(&run).unwrap();
    fs::set_permissions(&data, fs::Permissions::from_mode(0o300)).unwrap();
    let mut guard = command(&program, &fixture.dir);
    if rustix::process::geteuid().is_root() {
        // Root ignores directory permissions, so run the guard as an unprivileged user.
        for owned in [&fixture.dir, &run, &data] {
            chown(owned, Some(65534), Some(65534)).unwrap();
        }
        guard.uid(65534).gid(65534);
    }
    fixture.guard = guard.stderr(Stdio::null()).spawn().unwrap();
    let mut agent = fixture.agent();
    let weak = agent.request(fixture.start("sleep 66", None)).unwrap().weak.unwrap();
    assert!(weak.contains("inotify"), "{weak}");
    fs::remove_file(data.join("standby.signal")).unwrap();
    assert_eq!(agent.notification(), Notification::Killed(KillReason::Promotion));
    assert!(!fixture.instance().any_left());
}

#[test]
fn allows_promotion_while_armed() {
    let fixture = Fixture::new();
    let mut agent = fixture.agent();
    agent.request(fixture.start("sleep 67", None)).unwrap();
    agent.request(Request::Arm { epoch: 5, until: in_ms(60_000) }).unwrap();
    fs::remove_file(fixture.dir.join("data/standby.signal")).unwrap();
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!(agent.request(Request::Look).unwrap().left, Some(true));
}

#[test]
fn a_new_agent_replaces_the_old_one() {
    let fixture = Fixture::new();
    let mut old = fixture.agent();
    old.request(Request::Arm { epoch: 1, until: in_ms(30_000) }).unwrap();
    let mut new = fixture.agent();
    let before = new.request(Request::Status).unwrap().armed;
    assert!(old.request(Request::Arm { epoch: 1, until: in_ms(60_000) }).is_err());
    assert_eq!(new.request(Request::Status).unwrap().armed, before);
}

/// A new member was created at the same path, and its own guard has started a standby.
#[test]
fn a_guard_without_its_run_directory_leaves_the_next_postgres_alone() {
    let mut fixture = Fixture::new();
    fixture.agent().request(Request::Status).unwrap();
    fs::remove_dir_all(fixture.dir.join("run")).unwrap();
    fs::create_dir(fixture.dir.join("run")).unwrap();
    let mut old = std::mem::replace(&mut fixture.guard, spawn(&fixture.dir));
    fixture.agent().request(fixture.start("echo $$ > postmaster.pid; sleep 66; :", None)).unwrap();
    let until = Instant::now() + Duration::from_secs(20);
    while old.try_wait().unwrap().is_none() && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(20));
    }
    let exited = old.try_wait().unwrap();
    old.kill().unwrap();
    assert_eq!((old.wait().unwrap().success(), exited.is_some()), (true, true));
    fixture.wait_for(2);
}

#[test]
fn a_second_guard_is_refused() {
    let fixture = Fixture::new();
    fixture.agent().request(Request::Status).unwrap();
    assert_eq!(spawn(&fixture.dir).wait().unwrap().code(), Some(7));
    fixture.agent().request(Request::Status).unwrap();
}

/// A process group leader cannot call `setsid`, so the guard logs a message, here into a closed pipe.
#[test]
fn survives_closed_log_pipe() {
    let mut fixture = Fixture::new();
    fixture.agent().request(Request::Status).unwrap();
    fixture.kill_guard();
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let program = std::env::current_exe().unwrap();
    fixture.guard = command(&program, &fixture.dir).process_group(0).stderr(writer).spawn().unwrap();
    assert_eq!(fixture.agent().request(Request::Status).unwrap().pid, fixture.guard.id().cast_signed());
}

/// The log is a full pipe, which blocks writers like a file on hung storage.
#[test]
fn hung_log_does_not_block_guard_and_is_flushed_at_exit() {
    let mut fixture = Fixture::new();
    fixture.agent().request(Request::Status).unwrap();
    fixture.kill_guard();
    let (mut log, writer) = std::io::pipe().unwrap();
    let same = format!("/proc/self/fd/{}", writer.as_raw_fd());
    let mut filler = OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK).open(same).unwrap();
    let program = std::env::current_exe().unwrap();
    fixture.guard = command(&program, &fixture.dir).stderr(writer).spawn().unwrap();
    let mut agent = fixture.agent();
    agent.request(fixture.start("sleep 71", None)).unwrap();
    while filler.write(b".").is_ok() {}
    drop(filler);
    fixture.limit_descriptors(0);
    assert!(
        agent.request(Request::Kill).unwrap_err().contains("cannot determine"),
        "this error is also logged"
    );
    fixture.limit_descriptors(1_024);
    agent.request(Request::Kill).unwrap();
    kill_process(Pid::from_child(&fixture.guard), Signal::TERM).unwrap();
    drop(agent);
    // Give the guard time to leave its event loop and start flushing the log.
    std::thread::sleep(Duration::from_millis(100));
    let mut text = String::new();
    log.read_to_string(&mut text).unwrap();
    assert!(text.contains("guard: fencing is incomplete"));
}

/// At host shutdown the agent still needs the guard to stop PostgreSQL cleanly.
#[test]
fn sigterm_takes_effect_only_when_idle() {
    let mut fixture = Fixture::new();
    let mut agent = fixture.agent();
    agent.request(Request::Arm { epoch: 1, until: in_ms(60_000) }).unwrap();
    agent.request(fixture.start("sleep 63 & wait", Some(1))).unwrap();
    fixture.wait_for(2);
    kill_process(Pid::from_child(&fixture.guard), Signal::TERM).unwrap();
    assert!(
        agent.request(Request::Status).unwrap().armed.is_some(),
        "the guard must stay armed after SIGTERM"
    );
    fixture.wait_for(2);
    agent.request(Request::Kill).unwrap();
    drop(agent);
    assert!(fixture.guard.wait().unwrap().success(), "the idle guard must exit cleanly");
}

#[test]
fn the_postmaster_dies_with_the_guard_and_the_agent_can_kill_the_rest() {
    let mut fixture = Fixture::new();
    let mut agent = fixture.agent();
    agent.request(Request::Arm { epoch: 1, until: in_ms(60_000) }).unwrap();
    let program = fixture.dir.join("bin/postgres");
    agent.request(fixture.start(&format!("{} -c 'sleep 68; :' & wait", program.display()), Some(1))).unwrap();
    fixture.wait_for(3);
    fixture.kill_guard();
    assert_eq!(agent.receive(), Err("closed".into()));
    fixture.instance().kill(Duration::from_secs(5)).unwrap();
    assert!(!fixture.instance().any_left());
    fixture.guard = spawn(&fixture.dir);
    fixture.agent().request(Request::Status).unwrap();
}

#[test]
fn malformed_request_only_closes_connection() {
    let fixture = Fixture::new();
    let mut agent = fixture.agent();
    agent.stream.write_all(b"{\"id\": \"no\"}\n").unwrap();
    assert_eq!(agent.receive(), Err("closed".into()));
    fixture.agent().request(Request::Status).unwrap();
}

#[test]
fn an_unknown_request_is_answered_as_unsupported() {
    let fixture = Fixture::new();
    let mut agent = fixture.agent();
    agent.stream.write_all(b"{\"id\":7,\"version\":9,\"request\":{\"later\":{\"x\":1}}}\n").unwrap();
    let mut line = String::new();
    agent.reader.read_line(&mut line).unwrap();
    assert_eq!(line, "{\"answer\":[7,{\"unsupported\":{\"version\":5}}]}\n");
    agent.request(Request::Status).unwrap();
}

#[test]
fn sessions_die_with_the_guard_without_an_agent() {
    let mut fixture = Fixture::new();
    let mut agent = fixture.agent();
    agent.request(Request::Arm { epoch: 1, until: in_ms(60_000) }).unwrap();
    let session = format!("{} -c 'while sleep 1; do :; done' &", fixture.dir.join("bin/postgres").display());
    agent.request(fixture.start(&format!("{session} {session} wait"), Some(1))).unwrap();
    fixture.wait_for(5);
    // Send two requests, because the guard registers new processes between one request and the next.
    agent.request(Request::Status).and_then(|_| agent.request(Request::Status)).unwrap();
    fixture.kill_guard();
    fixture.wait_for(0);
}

#[test]
fn postgresql_has_a_lower_priority_than_the_agent_and_not_the_file_limit_of_the_guard() {
    let fixture = Fixture::new();
    let script = "echo $(ulimit -n) $(cut -d' ' -f19,40,41 /proc/self/stat)";
    fixture.agent().request(fixture.start(&format!("{script} > partial; mv partial result"), None)).unwrap();
    let own = Command::new("nice").args(["-n", "10", "sh", "-c", script]).output().unwrap().stdout;
    assert_eq!(fixture.read_file("result"), String::from_utf8(own).unwrap().trim());
}

#[tokio::test]
async fn a_slow_guard_is_busy_and_a_stopped_one_is_not() {
    use primacy_guard::client::{self, Client, Error};
    let fixture = Fixture::new();
    let proc = Proc::open().unwrap();
    drop(fixture.agent());
    let address = client::Location { program: PathBuf::new(), options: options(&fixture.dir) };
    let (client, _events) = Client::attach(&address).await.unwrap();
    let within = |ms| tokio::time::Instant::now() + Duration::from_millis(ms);
    let until = in_ms(60_000);
    client.request(Request::Arm { epoch: 1, until }, within(10_000)).await.unwrap();
    // Opening this log blocks the guard until the FIFO has a reader.
    assert!(Command::new("mkfifo").arg(fixture.dir.join("log")).status().unwrap().success());
    assert!(matches!(
        client.request(fixture.start("sleep 61", Some(1)), within(50)).await,
        Err(Error::TimedOut)
    ));
    assert!(client.is_busy(&proc));
    assert_eq!(client.armed(), Some((1, until)));
    let _reader = File::open(fixture.dir.join("log")).unwrap();
    // The guard answers, but the client's thread does not run.
    std::thread::sleep(Duration::from_secs(3));
    assert!(client.is_busy(&proc));
    client.fence(within(10_000)).await.unwrap();
    fixture.wait_for(0);
    let guard = Pid::from_child(&fixture.guard);
    kill_process(guard, Signal::STOP).unwrap();
    rustix::process::waitpid(Some(guard), rustix::process::WaitOptions::UNTRACED).unwrap();
    assert!(!client.is_busy(&proc));
}

#[test]
fn the_watchdog_and_a_release_need_only_sigkill_but_a_start_needs_the_exit() {
    let (fixture, mut device) = Fixture::with_watchdog();
    let mut agent = fixture.agent();
    agent.request(Request::Arm { epoch: 3, until: in_ms(60_000) }).unwrap();
    agent.request(fixture.start("sleep 61 & echo $! > pid; mv pid result; wait", Some(3))).unwrap();
    let session = fixture.read_pid("result");
    skip_probe(&mut device);
    // A traced process remains until its tracer has waited for it.
    // SAFETY: this request accesses no memory.
    assert_eq!(unsafe { libc::ptrace(libc::PTRACE_SEIZE, session, 0_usize, 0_usize) }, 0);
    agent.stream.write_all(b"{\"id\":0,\"version\":2,\"request\":\"fence\"}\n").unwrap();
    assert!(matches!(
        agent.receive(),
        Ok(GuardLine::Answer(0, Reply::Status(Status { left: Some(true), .. })))
    ));
    read_until(&mut device, b'V');
    assert!(agent.request(Request::Kill).unwrap_err().contains("not exited"));
    assert!(agent.request(fixture.start("sleep 61", None)).unwrap_err().contains("remain"));
    rustix::process::waitpid(Pid::from_raw(session), rustix::process::WaitOptions::empty()).unwrap();
    assert_eq!(agent.notification(), Notification::Exited);
    agent.request(fixture.start("sleep 61", None)).unwrap();
}

#[tokio::test]
async fn a_guard_of_version_1_receives_only_requests_that_it_knows() {
    use primacy_guard::client::{self, Client};
    let mut fixture = Fixture::new();
    drop(fixture.agent());
    fixture.kill_guard();
    let socket = fixture.dir.join("run").join(SOCKET);
    fs::remove_file(&socket).unwrap();
    let listener = std::os::unix::net::UnixListener::bind(socket).unwrap();
    let old = std::thread::spawn(move || {
        let (stream, _) = listener.accept().unwrap();
        let exchanges =
            include_str!("fixtures/v1-guard.jsonl").lines().take(2).zip(BufReader::new(&stream).lines());
        let requests = exchanges.map(|(reply, request)| {
            writeln!(&stream, "{reply}").unwrap();
            serde_json::from_str::<RequestLine>(&request.unwrap()).unwrap().request
        });
        requests.collect::<Vec<_>>()
    });
    let address = client::Location { program: PathBuf::new(), options: options(&fixture.dir) };
    let (client, _events) = Client::attach(&address).await.unwrap();
    let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
    client.request(Request::Status, deadline).await.unwrap();
    assert!(client.fence(deadline).await.unwrap());
    assert_eq!(old.join().unwrap(), [Request::Status, Request::Kill]);
}

/// Copies an executable in a child process. If this process had the file open for writing, another test's
/// fork could inherit the descriptor and make the exec fail with ETXTBSY.
fn copy_program(from: &std::path::Path, to: &std::path::Path) {
    assert!(std::process::Command::new("cp").args([from, to]).status().unwrap().success());
}
