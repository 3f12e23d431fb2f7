//! The guard as a real process, over a make-believe PostgreSQL: a copy of `sleep` or a shell called `postgres`.

use primacy_guard::kill::Instance;
use primacy_guard::now_us;
use primacy_guard::proc::Proc;
use primacy_guard::server::{NEVER, Options, SOCKET};
use primacy_guard::watchdog::{MISSING, Wish};
use primacy_guard::wire::{Ask, News, Reply, Request, Say, Start, Status, Why};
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

/// Not a test: the guard's process, when this file is started again as one.
#[test]
fn as_guard() {
    let Some(dir) = std::env::var_os(AS_GUARD) else { return };
    if let Err(why) = primacy_guard::server::run(&options(Path::new(&dir))) {
        eprintln!("{why}");
        std::process::exit(7);
    }
}

fn options(dir: &Path) -> Options {
    let device = dir.join("watchdog");
    let wish = Wish { device, authority: 5_000_000, beyond: 500_000, required: true };
    let watchdog = Some(wish).filter(|wish| wish.device.exists());
    Options { run_dir: dir.join("run"), data_dir: dir.join("data"), watchdog }
}

/// A guard with its folders; both are gone with it.
struct Place {
    dir: PathBuf,
    guard: Child,
}

impl Place {
    fn new() -> Place {
        Place::after(|_| {})
    }

    /// With a make-believe watchdog, and its other end.
    fn watched() -> (Place, File) {
        let mut device = None;
        let place = Place::after(|dir| {
            let path = dir.join("watchdog");
            assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
            let other = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(path).unwrap();
            device = Some(other);
        });
        (place, device.unwrap())
    }

    fn after(prepare: impl FnOnce(&Path)) -> Place {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("primacy-guard-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let dir = std::env::temp_dir().join(name);
        for part in ["run", "data", "bin"] {
            fs::create_dir_all(dir.join(part)).unwrap();
        }
        fs::copy(fs::canonicalize("/bin/sh").unwrap(), dir.join("bin/postgres")).unwrap();
        fs::write(dir.join("data/standby.signal"), "").unwrap();
        prepare(&dir);
        let guard = spawn(&dir);
        Place { dir, guard }
    }

    fn agent(&self) -> Agent {
        let until = Instant::now() + Duration::from_secs(5);
        loop {
            if let Ok(stream) = UnixStream::connect(self.dir.join("run").join(SOCKET)) {
                stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
                return Agent { reader: BufReader::new(stream.try_clone().unwrap()), stream, next: 0 };
            }
            assert!(Instant::now() < until, "the guard doesn't come up");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// A postmaster with a child; the script runs in the data directory.
    fn start(&self, script: &str, primary: Option<u32>) -> Request {
        let program = self.dir.join("bin/postgres").to_str().unwrap().to_owned();
        Request::Start(Start {
            argv: vec![program, "-c".into(), script.into()],
            env: vec![("PATH".into(), "/usr/bin:/bin".into())],
            log: self.dir.join("log"),
            primary,
        })
    }

    fn end_guard(&mut self) {
        self.guard.kill().unwrap();
        self.guard.wait().unwrap();
    }

    fn instance(&self) -> Instance {
        Instance::new(&self.dir.join("data"), None, Arc::new(Proc::open().unwrap()))
    }

    /// From now on the guard can have descriptors below this number only. What it has open stays open.
    fn limit_descriptors(&self, limit: u64) {
        let limit = Rlimit { current: Some(limit), maximum: Some(1_024) };
        prlimit(Some(Pid::from_child(&self.guard)), Resource::Nofile, limit).unwrap();
    }

    fn first_free_descriptor(&self) -> u64 {
        let used = |number: &u64| Path::new(&format!("/proc/{}/fd/{number}", self.guard.id())).exists();
        (0..).find(|number| !used(number)).unwrap()
    }

    /// A postmaster with a session, and an orphan of one that works elsewhere.
    fn family(&self) -> Request {
        let session = format!("{} -c 'sleep 71; :' &", self.dir.join("bin/postgres").display());
        let orphan = "(cd /; exec sleep 71) & echo $! > orphan";
        self.start(&format!("{session} ({orphan}); mv orphan told; wait; sleep 71"), Some(3))
    }

    /// The process number that a script has written to this file.
    fn told(&self, file: &str) -> i32 {
        self.words(file).parse().unwrap()
    }

    fn words(&self, file: &str) -> String {
        let until = Instant::now() + Duration::from_secs(5);
        loop {
            if let Ok(text) = fs::read_to_string(self.dir.join("data").join(file)) {
                return text.trim().to_owned();
            }
            assert!(Instant::now() < until, "nobody writes {file}");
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

impl Drop for Place {
    fn drop(&mut self) {
        self.end_guard();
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
    fn ask(&mut self, request: Request) -> Result<Status, String> {
        self.next += 1;
        let mut line = serde_json::to_string(&Ask { id: self.next, request }).unwrap();
        line.push('\n');
        self.stream.write_all(line.as_bytes()).map_err(|e| e.to_string())?;
        loop {
            if let Say::Answer(id, reply) = self.hear()? {
                assert_eq!(id, self.next);
                return match reply {
                    Reply::Status(status) => Ok(status),
                    Reply::Refused(why) => Err(why),
                };
            }
        }
    }

    fn hear(&mut self) -> Result<Say, String> {
        let mut line = String::new();
        match self.reader.read_line(&mut line) {
            Ok(0) => Err("closed".into()),
            Ok(_) => serde_json::from_str(&line).map_err(|e| e.to_string()),
            Err(e) => Err(e.to_string()),
        }
    }

    fn news(&mut self) -> News {
        match self.hear().unwrap() {
            Say::News(news) => news,
            other @ Say::Answer(..) => panic!("{other:?}"),
        }
    }
}

fn soon(ms: u64) -> u64 {
    now_us() + ms * 1_000
}

#[test]
fn at_the_fence_everything_dies_though_the_agent_is_gone() {
    let place = Place::new();
    let mut agent = place.agent();
    agent.ask(Request::Arm { epoch: 3, until: soon(400) }).unwrap();
    agent.ask(place.start("sleep 61 & wait", Some(3))).unwrap();
    drop(agent);
    place.wait_for(2);
    place.wait_for(0);
    assert_eq!(place.agent().ask(Request::Status).unwrap().armed, None);
}

/// What is written to a watchdog until this comes, and how long it was silent before.
fn written(device: &mut File, last: u8) -> (String, Duration) {
    let (mut text, mut spoke) = (Vec::new(), Instant::now());
    let until = Instant::now() + Duration::from_secs(20);
    loop {
        let mut byte = [0];
        match device.read(&mut byte) {
            Ok(1) if byte[0] == last => return (String::from_utf8(text).unwrap(), spoke.elapsed()),
            Ok(1) => {
                text.push(byte[0]);
                spoke = Instant::now();
            }
            Ok(_) | Err(_) => std::thread::sleep(Duration::from_millis(5)),
        }
        assert!(Instant::now() < until, "only {:?}", String::from_utf8_lossy(&text));
    }
}

/// Each new guard switches it off first, as one that was killed may have left it on.
fn tried_out(device: &mut File) {
    written(device, b'V');
}

/// A guard that has its watchdog on, for a primary.
fn watching() -> (Place, File) {
    let (place, mut device) = Place::watched();
    let mut agent = place.agent();
    agent.ask(Request::Arm { epoch: 3, until: soon(60_000) }).unwrap();
    agent.ask(place.start("sleep 61", Some(3))).unwrap();
    tried_out(&mut device);
    written(&mut device, b'1');
    (place, device)
}

/// It is to reset the host 4.5 s after this, unless nothing is left by then.
#[test]
fn a_watchdog_hears_nothing_more_a_whole_time_out_before_the_authority_ends() {
    let (place, mut device) = Place::watched();
    let mut agent = place.agent();
    agent.ask(Request::Arm { epoch: 3, until: soon(4_000) }).unwrap();
    agent.ask(place.start("sleep 61 & wait", Some(3))).unwrap();
    tried_out(&mut device);
    let (said, silent) = written(&mut device, b'V');
    assert!(said.starts_with("Ctimeout=4\n1") && !said.contains("Ctimeout=3"), "{said:?}");
    assert!(silent > Duration::from_secs(1), "{silent:?}");
    assert_eq!(agent.news(), News::Killed(Why::Fence));
}

#[test]
fn a_watchdog_is_told_with_each_renewal_how_long_the_lease_lasts() {
    let (place, mut device) = Place::watched();
    let mut agent = place.agent();
    for lasts in [9_900, 12_900] {
        agent.ask(Request::Arm { epoch: 3, until: soon(lasts) }).unwrap();
        if lasts == 9_900 {
            agent.ask(place.start("sleep 0.3", Some(3))).unwrap();
        }
    }
    tried_out(&mut device);
    let (said, _) = written(&mut device, b'V');
    assert!(said.starts_with("Ctimeout=10\n1") && said.contains("Ctimeout=13\n1"), "{said:?}");
    assert_eq!(agent.news(), News::Exited, "it is closed with its postmaster");
}

#[test]
fn a_watchdog_that_a_killed_guard_has_left_running_is_switched_off_once_nothing_is_left() {
    let (mut place, mut device) = watching();
    let options = options(&place.dir);
    assert_eq!(options.try_watchdog(), Ok(()), "a guard has it");
    place.end_guard();
    place.wait_for(0);
    assert_eq!(options.try_watchdog(), Ok(()));
    let (said, _) = written(&mut device, b'V');
    assert_eq!(said.matches("Ctimeout=4\n").count(), 1, "tried out once: {said:?}");
    drop(device);
    assert!(options.try_watchdog().is_err());
}

#[test]
fn without_the_watchdog_that_is_required_nothing_becomes_writable() {
    let (place, device) = Place::watched();
    let mut agent = place.agent();
    drop(device);
    let refused = |refusal: Result<Status, String>| assert!(refusal.unwrap_err().starts_with(MISSING));
    agent.ask(Request::Arm { epoch: 3, until: soon(60_000) }).unwrap();
    refused(agent.ask(place.start("sleep 61", Some(3))));
    agent.ask(Request::Kill).unwrap();
    agent.ask(place.start("sleep 61", None)).unwrap();
    refused(agent.ask(Request::Arm { epoch: 3, until: soon(60_000) }));
    assert_eq!(agent.ask(Request::Status).unwrap().armed, None);
}

/// As when a primary has crashed just before the next renewal of its lease.
#[test]
fn what_is_too_little_for_the_watchdog_is_enough_once_the_lease_is_renewed() {
    let (place, mut device) = Place::watched();
    let mut agent = place.agent();
    agent.ask(Request::Arm { epoch: 3, until: soon(450) }).unwrap();
    let late = agent.ask(place.start("sleep 61", Some(3))).unwrap_err();
    assert!(!late.starts_with(MISSING), "{late}");
    agent.ask(Request::Arm { epoch: 3, until: soon(60_000) }).unwrap();
    agent.ask(place.start("sleep 0.1", Some(3))).unwrap();
    tried_out(&mut device);
    assert!(written(&mut device, b'1').0.ends_with("Ctimeout=60\n"));
}

#[test]
fn a_new_guard_switches_off_what_a_killed_one_has_left_running_before_it_starts_anything() {
    let (mut place, mut device) = watching();
    place.end_guard();
    place.wait_for(0);
    place.guard = spawn(&place.dir);
    place.agent().ask(place.start("sleep 61", None)).unwrap();
    tried_out(&mut device);
}

fn is_there(pid: i32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

#[test]
fn a_guard_that_can_open_nothing_more_kills_everybody_at_the_fence() {
    let place = Place::new();
    let mut agent = place.agent();
    agent.ask(Request::Arm { epoch: 3, until: soon(2_000) }).unwrap();
    agent.ask(place.family()).unwrap();
    let orphan = place.told("told");
    place.limit_descriptors(place.first_free_descriptor());
    assert_eq!(agent.news(), News::Killed(Why::Fence));
    assert_eq!(place.instance().processes(), Vec::<i32>::new());
    assert!(!is_there(orphan));
    assert_eq!(agent.ask(Request::Status).unwrap().armed, None);
}

/// Not even what it has kept for this helps: it kills all the same, and doesn't say that it is done before it knows.
#[test]
fn what_the_guard_cannot_know_it_does_not_tell_as_done() {
    let place = Place::new();
    let mut agent = place.agent();
    let until = soon(2_000);
    agent.ask(Request::Arm { epoch: 3, until }).unwrap();
    agent.ask(place.family()).unwrap();
    let orphan = place.told("told");
    place.limit_descriptors(0);
    place.wait_for(0);
    while is_there(orphan) {
        std::thread::sleep(Duration::from_millis(5));
    }
    let status = agent.ask(Request::Look).unwrap();
    assert_eq!((status.armed, status.left), (Some((3, until)), Some(true)));
    let refusals = [
        agent.ask(Request::Kill).unwrap_err(),
        agent.ask(Request::Arm { epoch: 4, until: soon(60_000) }).unwrap_err(),
        agent.ask(place.start("sleep 71", None)).unwrap_err(),
    ];
    assert!(refusals[0].contains("no knowing"), "{refusals:?}");
    assert_eq!(agent.ask(Request::Status).unwrap().armed, Some((3, until)));
    place.limit_descriptors(1_024);
    assert_eq!(agent.news(), News::Killed(Why::Fence));
    assert_eq!(agent.ask(Request::Look).unwrap().left, Some(false));
}

#[test]
fn only_the_postmaster_keeps_the_guards_protection_when_memory_is_short() {
    let place = Place::new();
    let mut agent = place.agent();
    let told = "echo $PG_OOM_ADJUST_FILE $PG_OOM_ADJUST_VALUE > words; mv words told; sleep 72";
    agent.ask(place.start(told, None)).unwrap();
    assert_eq!(place.words("told"), "/proc/self/oom_score_adj 0");
    agent.ask(Request::Kill).unwrap();
}

#[test]
fn stopped_processes_and_orphans_die_too() {
    let place = Place::new();
    let mut agent = place.agent();
    agent.ask(Request::Arm { epoch: 1, until: soon(1_500) }).unwrap();
    let program = place.dir.join("bin/postgres");
    let inner = format!("{0} -c 'sleep 62; :' & {0} -c 'sleep 62; :' & wait", program.display());
    agent.ask(place.start(&inner, Some(1))).unwrap();
    place.wait_for(5);
    for pid in place.instance().processes() {
        kill_process(Pid::from_raw(pid).unwrap(), Signal::STOP).unwrap();
    }
    assert_eq!(agent.news(), News::Killed(Why::Fence));
    assert_eq!(place.instance().processes(), Vec::<i32>::new());
}

#[test]
fn what_a_dead_postmaster_leaves_behind_is_killed_and_told() {
    let place = Place::new();
    let mut agent = place.agent();
    agent.ask(Request::Arm { epoch: 1, until: soon(60_000) }).unwrap();
    let program = place.dir.join("bin/postgres");
    agent.ask(place.start(&format!("{} -c 'sleep 63; :' & exit 0", program.display()), Some(1))).unwrap();
    assert_eq!(agent.news(), News::Exited);
    let status = agent.ask(Request::Look).unwrap();
    assert_eq!(
        (status.left, status.armed.map(|(epoch, _)| epoch)),
        (Some(false), Some(1)),
        "armed for a restart in place"
    );
}

/// What a session has started with `COPY … TO PROGRAM` works wherever it likes, and has no parent when the session
/// dies.
#[test]
fn an_orphan_of_a_session_is_seen_and_killed() {
    let place = Place::new();
    let mut agent = place.agent();
    let mut stranger = Command::new("sleep").arg("69").current_dir(place.dir.join("data")).spawn().unwrap();
    let orphan = "(cd /; exec sleep 69) & echo $! > orphan";
    agent.ask(place.start(&format!("({orphan}); mv orphan told; sleep 69; :"), None)).unwrap();
    let orphan = place.told("told");
    agent.ask(Request::Kill).unwrap();
    assert!(!Path::new(&format!("/proc/{orphan}")).exists(), "a killed one is reaped, too");
    assert_eq!(stranger.try_wait().unwrap(), None);
    stranger.kill().unwrap();
    stranger.wait().unwrap();
}

#[test]
fn the_fence_only_moves_forward_and_only_for_its_epoch() {
    let place = Place::new();
    let mut agent = place.agent();
    let (near, far) = (soon(30_000), soon(60_000));
    agent.ask(Request::Arm { epoch: 2, until: far }).unwrap();
    assert_eq!(agent.ask(Request::Arm { epoch: 2, until: near }).unwrap().armed, Some((2, far)));
    agent.ask(place.start("sleep 64", Some(2))).unwrap();
    assert!(agent.ask(Request::Arm { epoch: 3, until: far + 1 }).unwrap_err().contains("not gone"));
    assert_eq!(agent.ask(Request::Status).unwrap().armed, Some((2, far)));
    assert!(agent.ask(Request::Arm { epoch: 2, until: 5 }).is_ok(), "not moved back, so not refused either");
    agent.ask(Request::Kill).unwrap();
    assert!(agent.ask(Request::Arm { epoch: 4, until: 5 }).unwrap_err().contains("passed"));
}

/// A pause ends with a fence that falls.
#[test]
fn a_fence_that_never_falls_gives_way_to_one_that_does() {
    let place = Place::new();
    let mut agent = place.agent();
    agent.ask(Request::Arm { epoch: 3, until: soon(60_000) }).unwrap();
    agent.ask(place.start("sleep 71", Some(3))).unwrap();
    let armed = agent.ask(Request::Arm { epoch: 3, until: NEVER }).unwrap().armed;
    assert_eq!(armed, Some((3, NEVER)));
    let until = soon(300);
    assert_eq!(agent.ask(Request::Arm { epoch: 3, until }).unwrap().armed, Some((3, until)));
    assert_eq!(agent.news(), News::Killed(Why::Fence));
    place.wait_for(0);
}

#[test]
fn what_a_person_starts_in_a_pause_is_let_be_and_ends_at_the_next_fence_all_the_same() {
    let place = Place::new();
    let mut agent = place.agent();
    agent.ask(Request::Arm { epoch: 3, until: NEVER }).unwrap();
    agent.ask(place.start("sleep 0.3", Some(3))).unwrap();
    assert_eq!(agent.news(), News::Exited);
    // The shell is the postmaster, and says so as PostgreSQL does.
    let script = "echo $$ > postmaster.pid; sleep 71; :";
    let data = place.dir.join("data");
    let mut by_hand =
        Command::new(place.dir.join("bin/postgres")).args(["-c", script]).current_dir(data).spawn().unwrap();
    let until = Instant::now() + Duration::from_secs(10);
    while agent.ask(Request::Status).unwrap().weak.is_none_or(|why| !why.contains("started by hand")) {
        assert!(Instant::now() < until, "the guard doesn't take hold of it");
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(by_hand.try_wait().unwrap(), None);
    agent.ask(Request::Arm { epoch: 3, until: soon(300) }).unwrap();
    assert_eq!(agent.news(), News::Killed(Why::Fence));
    assert!(!by_hand.wait().unwrap().success());
}

/// On a host with thousands of processes a search takes as long as an agent waits for the fence to be moved.
#[test]
fn the_fence_is_moved_without_a_search_of_all_processes() {
    let place = Place::new();
    let mut agent = place.agent();
    for wanted in [Request::Arm { epoch: 1, until: soon(60_000) }, Request::Status] {
        assert_eq!(agent.ask(wanted).unwrap().left, None);
    }
    let (orphan, end) = ("(cd /; exec sleep 70) & echo $! > orphan", "mv orphan told; sleep 70; :");
    agent.ask(place.start(&format!("({orphan}); {end}"), Some(1))).unwrap();
    place.told("told");
    assert_eq!(agent.ask(Request::Arm { epoch: 1, until: soon(60_000) }).unwrap().left, None);
    assert_eq!(agent.ask(Request::Look).unwrap().left, Some(true));
    agent.ask(Request::Kill).unwrap();
    assert_eq!(agent.ask(Request::Look).unwrap().left, Some(false));
}

#[test]
fn nothing_is_started_writable_without_the_fence_of_its_epoch() {
    let place = Place::new();
    let mut agent = place.agent();
    assert!(agent.ask(place.start("sleep 65", Some(1))).unwrap_err().contains("not armed"));
    agent.ask(Request::Arm { epoch: 1, until: soon(60_000) }).unwrap();
    assert!(agent.ask(place.start("sleep 65", Some(2))).unwrap_err().contains("not armed"));
    agent.ask(place.start("sleep 65", None)).unwrap();
    assert_eq!(agent.ask(Request::Status).unwrap().armed, None, "what can't write needs no fence");
    assert!(agent.ask(place.start("sleep 65", None)).unwrap_err().contains("left"));
}

#[test]
fn a_promotion_without_an_order_is_killed() {
    let place = Place::new();
    let mut agent = place.agent();
    agent.ask(place.start("sleep 66", None)).unwrap();
    place.wait_for(2);
    fs::remove_file(place.dir.join("data/standby.signal")).unwrap();
    assert_eq!(agent.news(), News::Killed(Why::Promotion));
    assert!(!place.instance().any_left());
}

/// Where the data directory can't be listed, nothing tells of changes in it.
#[test]
fn a_promotion_that_no_watch_tells_of_is_killed_too_and_the_guard_is_weak() {
    let mut place = Place::new();
    place.agent().ask(Request::Status).unwrap();
    place.end_guard();
    let [run, data, program] = ["run", "data", "bin/guard"].map(|part| place.dir.join(part));
    fs::copy(std::env::current_exe().unwrap(), &program).unwrap();
    fs::remove_dir_all(&run).unwrap();
    fs::create_dir(&run).unwrap();
    fs::set_permissions(&data, fs::Permissions::from_mode(0o300)).unwrap();
    let mut guard = command(&program, &place.dir);
    if rustix::process::geteuid().is_root() {
        // Root may list everything.
        for owned in [&place.dir, &run, &data] {
            chown(owned, Some(65534), Some(65534)).unwrap();
        }
        guard.uid(65534).gid(65534);
    }
    place.guard = guard.stderr(Stdio::null()).spawn().unwrap();
    let mut agent = place.agent();
    let weak = agent.ask(place.start("sleep 66", None)).unwrap().weak.unwrap();
    assert!(weak.contains("inotify"), "{weak}");
    fs::remove_file(data.join("standby.signal")).unwrap();
    assert_eq!(agent.news(), News::Killed(Why::Promotion));
    assert!(!place.instance().any_left());
}

#[test]
fn a_promotion_under_the_fence_is_let_be() {
    let place = Place::new();
    let mut agent = place.agent();
    agent.ask(place.start("sleep 67", None)).unwrap();
    agent.ask(Request::Arm { epoch: 5, until: soon(60_000) }).unwrap();
    fs::remove_file(place.dir.join("data/standby.signal")).unwrap();
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!(agent.ask(Request::Look).unwrap().left, Some(true));
}

#[test]
fn a_new_agent_replaces_the_old_one() {
    let place = Place::new();
    let mut old = place.agent();
    old.ask(Request::Arm { epoch: 1, until: soon(30_000) }).unwrap();
    let mut new = place.agent();
    let before = new.ask(Request::Status).unwrap().armed;
    assert!(old.ask(Request::Arm { epoch: 1, until: soon(60_000) }).is_err());
    assert_eq!(new.ask(Request::Status).unwrap().armed, before);
}

#[test]
fn a_second_guard_is_refused() {
    let place = Place::new();
    place.agent().ask(Request::Status).unwrap();
    assert_eq!(spawn(&place.dir).wait().unwrap().code(), Some(7));
    place.agent().ask(Request::Status).unwrap();
}

/// Whoever leads a process group can't get a session of its own, which the guard says.
#[test]
fn a_guard_that_nobody_listens_to_goes_on() {
    let mut place = Place::new();
    place.agent().ask(Request::Status).unwrap();
    place.end_guard();
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let program = std::env::current_exe().unwrap();
    place.guard = command(&program, &place.dir).process_group(0).stderr(writer).spawn().unwrap();
    assert_eq!(place.agent().ask(Request::Status).unwrap().pid, place.guard.id().cast_signed());
}

/// The log is a pipe that takes nothing more, as a file on storage that hangs.
#[test]
fn a_log_that_hangs_keeps_the_guard_from_nothing_and_has_its_last_words_in_the_end() {
    let mut place = Place::new();
    place.agent().ask(Request::Status).unwrap();
    place.end_guard();
    let (mut log, writer) = std::io::pipe().unwrap();
    let same = format!("/proc/self/fd/{}", writer.as_raw_fd());
    let mut filler = OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK).open(same).unwrap();
    let program = std::env::current_exe().unwrap();
    place.guard = command(&program, &place.dir).stderr(writer).spawn().unwrap();
    let mut agent = place.agent();
    agent.ask(place.start("sleep 71", None)).unwrap();
    while filler.write(b".").is_ok() {}
    drop(filler);
    place.limit_descriptors(0);
    assert!(agent.ask(Request::Kill).unwrap_err().contains("no knowing"), "which it says in its log, too");
    place.limit_descriptors(1_024);
    agent.ask(Request::Kill).unwrap();
    kill_process(Pid::from_child(&place.guard), Signal::TERM).unwrap();
    drop(agent);
    // It has nothing else to do any more.
    std::thread::sleep(Duration::from_millis(100));
    let mut told = String::new();
    log.read_to_string(&mut told).unwrap();
    assert!(told.contains("guard: goes on killing"));
}

/// As at the shutdown of a host, where the agent needs it for an orderly stop.
#[test]
fn a_guard_that_is_asked_to_end_watches_to_the_end_and_then_goes() {
    let mut place = Place::new();
    let mut agent = place.agent();
    agent.ask(Request::Arm { epoch: 1, until: soon(60_000) }).unwrap();
    agent.ask(place.start("sleep 63 & wait", Some(1))).unwrap();
    place.wait_for(2);
    kill_process(Pid::from_child(&place.guard), Signal::TERM).unwrap();
    assert!(
        agent.ask(Request::Status).unwrap().armed.is_some(),
        "it is there, and so is what it watches over"
    );
    place.wait_for(2);
    agent.ask(Request::Kill).unwrap();
    drop(agent);
    assert!(place.guard.wait().unwrap().success(), "nothing is left to do");
}

#[test]
fn the_postmaster_dies_with_the_guard_and_the_agent_can_kill_the_rest() {
    let mut place = Place::new();
    let mut agent = place.agent();
    agent.ask(Request::Arm { epoch: 1, until: soon(60_000) }).unwrap();
    let program = place.dir.join("bin/postgres");
    agent.ask(place.start(&format!("{} -c 'sleep 68; :' & wait", program.display()), Some(1))).unwrap();
    place.wait_for(3);
    place.end_guard();
    assert_eq!(agent.hear(), Err("closed".into()));
    place.instance().kill(Duration::from_secs(5)).unwrap();
    assert!(!place.instance().any_left());
    place.guard = spawn(&place.dir);
    place.agent().ask(Request::Status).unwrap();
}

#[test]
fn rubbish_ends_the_connection_and_nothing_else() {
    let place = Place::new();
    let mut agent = place.agent();
    agent.stream.write_all(b"{\"id\": \"no\"}\n").unwrap();
    assert_eq!(agent.hear(), Err("closed".into()));
    place.agent().ask(Request::Status).unwrap();
}

#[test]
fn an_unknown_request_is_answered_as_unsupported() {
    let place = Place::new();
    let mut agent = place.agent();
    agent.stream.write_all(b"{\"id\":7,\"version\":9,\"request\":{\"later\":{\"x\":1}}}\n").unwrap();
    let mut line = String::new();
    agent.reader.read_line(&mut line).unwrap();
    assert_eq!(line, "{\"answer\":[7,{\"unsupported\":{\"version\":2}}]}\n");
    agent.ask(Request::Status).unwrap();
}

#[test]
fn sessions_die_with_the_guard_without_an_agent() {
    let mut place = Place::new();
    let mut agent = place.agent();
    agent.ask(Request::Arm { epoch: 1, until: soon(60_000) }).unwrap();
    let session = format!("{} -c 'while sleep 1; do :; done' &", place.dir.join("bin/postgres").display());
    agent.ask(place.start(&format!("{session} {session} wait"), Some(1))).unwrap();
    place.wait_for(5);
    // The guard registers new processes between two requests.
    agent.ask(Request::Status).and_then(|_| agent.ask(Request::Status)).unwrap();
    place.end_guard();
    place.wait_for(0);
}

#[test]
fn postgresql_inherits_neither_the_priority_nor_the_file_limit_of_the_guard() {
    let place = Place::new();
    let script = "echo $(ulimit -n) $(cut -d' ' -f19,40,41 /proc/self/stat)";
    place.agent().ask(place.start(&format!("{script} > words; mv words told"), None)).unwrap();
    let own = Command::new("sh").args(["-c", script]).output().unwrap().stdout;
    assert_eq!(place.words("told"), String::from_utf8(own).unwrap().trim());
}

#[tokio::test]
async fn a_slow_guard_is_busy_and_a_stopped_one_is_not() {
    use primacy_guard::client::{self, Client, Error};
    let (place, proc) = (Place::new(), Proc::open().unwrap());
    drop(place.agent());
    let address = client::Place { program: PathBuf::new(), options: options(&place.dir) };
    let (client, _events) = Client::attach(&address).await.unwrap();
    let within = |ms| tokio::time::Instant::now() + Duration::from_millis(ms);
    let until = soon(60_000);
    client.ask(Request::Arm { epoch: 1, until }, within(10_000)).await.unwrap();
    // Opening this log blocks the guard until the FIFO has a reader.
    assert!(Command::new("mkfifo").arg(place.dir.join("log")).status().unwrap().success());
    assert!(matches!(client.ask(place.start("sleep 61", Some(1)), within(50)).await, Err(Error::TimedOut)));
    assert!(client.is_busy(&proc));
    assert_eq!(client.armed(), Some((1, until)));
    let _reader = File::open(place.dir.join("log")).unwrap();
    client.fence(within(10_000)).await.unwrap();
    place.wait_for(0);
    let guard = Pid::from_child(&place.guard);
    kill_process(guard, Signal::STOP).unwrap();
    rustix::process::waitpid(Some(guard), rustix::process::WaitOptions::UNTRACED).unwrap();
    assert!(!client.is_busy(&proc));
}

#[test]
fn the_watchdog_and_a_release_need_only_sigkill_but_a_start_needs_the_exit() {
    let (place, mut device) = Place::watched();
    let mut agent = place.agent();
    agent.ask(Request::Arm { epoch: 3, until: soon(60_000) }).unwrap();
    agent.ask(place.start("sleep 61 & echo $! > pid; mv pid told; wait", Some(3))).unwrap();
    let session = place.told("told");
    tried_out(&mut device);
    // A traced process remains until its tracer has waited for it.
    // SAFETY: this request accesses no memory.
    assert_eq!(unsafe { libc::ptrace(libc::PTRACE_SEIZE, session, 0_usize, 0_usize) }, 0);
    agent.stream.write_all(b"{\"id\":0,\"version\":2,\"request\":\"fence\"}\n").unwrap();
    assert!(matches!(agent.hear(), Ok(Say::Answer(0, Reply::Status(Status { left: Some(true), .. })))));
    written(&mut device, b'V');
    assert!(agent.ask(Request::Kill).unwrap_err().contains("not gone"));
    assert!(agent.ask(place.start("sleep 61", None)).unwrap_err().contains("left"));
    rustix::process::waitpid(Pid::from_raw(session), rustix::process::WaitOptions::empty()).unwrap();
    assert_eq!(agent.news(), News::Exited);
    agent.ask(place.start("sleep 61", None)).unwrap();
}

#[tokio::test]
async fn a_guard_of_version_1_receives_only_requests_that_it_knows() {
    use primacy_guard::client::{self, Client};
    let mut place = Place::new();
    drop(place.agent());
    place.end_guard();
    let socket = place.dir.join("run").join(SOCKET);
    fs::remove_file(&socket).unwrap();
    let listener = std::os::unix::net::UnixListener::bind(socket).unwrap();
    let old = std::thread::spawn(move || {
        let (stream, _) = listener.accept().unwrap();
        let exchanges =
            include_str!("fixtures/v1-guard.jsonl").lines().take(2).zip(BufReader::new(&stream).lines());
        let requests = exchanges.map(|(reply, request)| {
            writeln!(&stream, "{reply}").unwrap();
            serde_json::from_str::<Ask>(&request.unwrap()).unwrap().request
        });
        requests.collect::<Vec<_>>()
    });
    let address = client::Place { program: PathBuf::new(), options: options(&place.dir) };
    let (client, _events) = Client::attach(&address).await.unwrap();
    let by = tokio::time::Instant::now() + Duration::from_secs(10);
    client.ask(Request::Status, by).await.unwrap();
    assert!(client.fence(by).await.unwrap());
    assert_eq!(old.join().unwrap(), [Request::Status, Request::Kill]);
}
