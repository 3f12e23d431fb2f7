//! Fencing by suspension.

use super::{Agent, Fixture, in_ms, read_until, skip_probe};
use primacy_guard::wire::{GuardLine, KillReason, Notification, Reply, Request};
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;
use serde_json::json;
use std::fs;
use std::io::Write;
use std::thread::sleep;
use std::time::{Duration, Instant};

const EPOCH: u32 = 3;

/// A postmaster and a session that both write all the time. The postmaster records SIGUSR1.
const BUSY: &str =
    "trap 'echo > signalled' USR1; (while :; do echo >> work; done) & while :; do echo >> work; done";

/// Sends a request as an agent that may ask for a suspension.
fn send(agent: &mut Agent, request: impl Serialize) -> Result<(), String> {
    writeln!(agent.stream, "{}", json!({"id": 0, "request": request, "suspends": true})).unwrap();
    loop {
        match agent.receive()? {
            GuardLine::Answer(_, Reply::Status(_)) => return Ok(()),
            GuardLine::Answer(_, Reply::Refused(reason)) => return Err(reason),
            GuardLine::News(_) => {}
        }
    }
}

fn suspend_for(agent: &mut Agent, ms: u64) -> Result<(), String> {
    send(agent, json!({"suspend": {"epoch": EPOCH, "until": in_ms(ms)}}))
}

fn start(fixture: &Fixture, lease_ms: u64) -> Agent {
    let mut agent = fixture.agent();
    send(&mut agent, Request::Arm { epoch: EPOCH, until: in_ms(lease_ms) }).unwrap();
    send(&mut agent, fixture.start(BUSY, Some(EPOCH))).unwrap();
    agent
}

/// Starts a primary, and returns when it is suspended for `ms`.
fn suspended(fixture: &Fixture, ms: u64) -> Agent {
    let mut agent = start(fixture, 1_000);
    suspend_for(&mut agent, 1_000 + ms).unwrap();
    sleep(Duration::from_secs(1));
    // The guard handles its deadline before a request.
    send(&mut agent, Request::Status).unwrap();
    fixture.wait_for(2);
    wait_until(|| !works(fixture));
    agent
}

fn works(fixture: &Fixture) -> bool {
    let size = || fs::metadata(fixture.dir.join("data/work")).unwrap().len();
    let before = size();
    sleep(Duration::from_millis(200));
    size() > before
}

fn wait_until(condition: impl Fn() -> bool) {
    let end = Instant::now() + Duration::from_secs(10);
    while !condition() {
        assert!(Instant::now() < end, "the condition has not become true");
    }
}

fn signal_all(fixture: &Fixture, signal: Signal) {
    for pid in fixture.instance().processes() {
        kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
    }
}

#[test]
fn only_a_renewal_for_the_same_epoch_resumes() {
    let fixture = Fixture::new();
    let mut agent = suspended(&fixture, 60_000);
    let processes = fixture.instance().processes();
    signal_all(&fixture, Signal::CONT);
    assert!(!works(&fixture), "SIGCONT has resumed a process");
    send(&mut agent, Request::Arm { epoch: EPOCH, until: in_ms(0) }).unwrap_err();
    send(&mut agent, Request::Arm { epoch: EPOCH + 1, until: in_ms(60_000) }).unwrap_err();
    assert!(!works(&fixture));
    send(&mut agent, Request::Arm { epoch: EPOCH, until: in_ms(60_000) }).unwrap();
    wait_until(|| works(&fixture));
    assert_eq!(fixture.instance().processes(), processes);
    for pid in processes {
        let status = || fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        wait_until(|| status().contains("TracerPid:\t0\n") && !status().contains("stop"));
    }
}

#[test]
fn sigcont_resumes_no_thread() {
    let fixture = Fixture::new();
    let mut agent = fixture.agent();
    let write = "import itertools, threading; file = open('work', 'ab', 0); \
                 threading.Thread(target=lambda: any(file.write(b'.') < 0 for _ in itertools.count())).start()";
    send(&mut agent, Request::Arm { epoch: EPOCH, until: in_ms(2_000) }).unwrap();
    send(&mut agent, fixture.start(&format!("python3 -c \"{write}\"; :"), Some(EPOCH))).unwrap();
    suspend_for(&mut agent, 60_000).unwrap();
    sleep(Duration::from_secs(2));
    send(&mut agent, Request::Status).unwrap();
    signal_all(&fixture, Signal::CONT);
    assert!(!works(&fixture));
    send(&mut agent, Request::Arm { epoch: EPOCH, until: in_ms(60_000) }).unwrap();
    wait_until(|| works(&fixture));
}

#[test]
fn signal_during_a_suspension_arrives_afterwards() {
    let fixture = Fixture::new();
    let mut agent = suspended(&fixture, 60_000);
    signal_all(&fixture, Signal::USR1);
    assert!(!works(&fixture) && !fixture.dir.join("data/signalled").exists());
    send(&mut agent, Request::Arm { epoch: EPOCH, until: in_ms(60_000) }).unwrap();
    fixture.read_file("signalled");
}

#[test]
fn kills_at_the_end_of_the_suspension() {
    let fixture = Fixture::new();
    let mut agent = suspended(&fixture, 2_000);
    assert_eq!(agent.notification(), Notification::Killed(KillReason::Fence));
    fixture.wait_for(0);
    suspend_for(&mut agent, 60_000).unwrap_err();
}

#[test]
fn kills_unless_the_agent_confirms_the_suspension() {
    let fixture = Fixture::new();
    let mut agent = start(&fixture, 1_000);
    assert_eq!(agent.notification(), Notification::Killed(KillReason::Fence));
    fixture.wait_for(0);
}

#[test]
fn kills_when_the_agent_exits() {
    let fixture = Fixture::new();
    drop(suspended(&fixture, 60_000));
    fixture.wait_for(0);
}

#[test]
fn kills_when_another_agent_connects() {
    let fixture = Fixture::new();
    let _first = suspended(&fixture, 60_000);
    let mut second = fixture.agent();
    send(&mut second, Request::Status).unwrap();
    fixture.wait_for(0);
}

#[test]
fn suspended_processes_die_with_the_guard() {
    let mut fixture = Fixture::new();
    let _agent = suspended(&fixture, 60_000);
    fixture.kill_guard();
    fixture.wait_for(0);
}

#[test]
fn watchdog_is_closed_during_a_suspension_and_opened_before_its_end() {
    let (fixture, mut device) = Fixture::with_watchdog();
    let mut agent = start(&fixture, 4_000);
    suspend_for(&mut agent, 60_000).unwrap();
    skip_probe(&mut device);
    read_until(&mut device, b'V');
    wait_until(|| !works(&fixture));
    send(&mut agent, Request::Arm { epoch: EPOCH, until: in_ms(9_900) }).unwrap();
    assert_eq!(read_until(&mut device, b'\n').0, "Ctimeout=10");
    wait_until(|| works(&fixture));
}
