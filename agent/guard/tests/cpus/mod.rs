//! The CPU that a guard without real-time priority keeps free while many killed processes exit.

use super::Fixture;
use primacy_guard::wire::Request;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use rustix::thread::sched_getaffinity;
use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

enum End {
    Kill,
    Crash,
}

/// The number of the guard's CPUs on which one of `sessions` processes may not exit.
fn free_cpus(sessions: usize, end: End) -> u32 {
    let fixture = Fixture::new();
    let mut agent = fixture.agent();
    let script = format!(
        "for i in $(seq {sessions}); do sleep 61 & done; echo $$ > postmaster; echo $! > pid; mv pid session; wait"
    );
    agent.request(fixture.start(&script, None)).unwrap();
    let session = fixture.read_pid("session");
    let guard = fixture.guard.id().to_string();
    let normal = Command::new("chrt").args(["--all-tasks", "--other", "--pid", "0", &guard]).status();
    assert!(normal.unwrap().success());
    // A traced process remains until its tracer has waited for it.
    // SAFETY: this request accesses no memory.
    assert_eq!(unsafe { libc::ptrace(libc::PTRACE_SEIZE, session, 0_usize, 0_usize) }, 0);
    match end {
        End::Kill => assert!(agent.request(Request::Kill).unwrap_err().contains("not exited")),
        End::Crash => {
            kill_process(Pid::from_raw(fixture.read_pid("postmaster")).unwrap(), Signal::KILL).unwrap();
        }
    }
    let until = Instant::now() + Duration::from_secs(30);
    while !fs::read_to_string(format!("/proc/{session}/stat")).unwrap().contains(") Z ") {
        assert!(Instant::now() < until, "the session was not killed");
        std::thread::sleep(Duration::from_millis(5));
    }
    let cpus = sched_getaffinity(Pid::from_raw(session)).unwrap();
    waitpid(Pid::from_raw(session), WaitOptions::empty()).unwrap();
    own_cpus() - cpus.count()
}

fn own_cpus() -> u32 {
    sched_getaffinity(None).unwrap().count()
}

#[test]
fn many_killed_processes_leave_one_cpu_unless_it_is_the_only_one() {
    assert_eq!(free_cpus(120, End::Kill), u32::from(own_cpus() > 1));
}

#[test]
fn few_killed_processes_exit_on_all_cpus() {
    assert_eq!(free_cpus(20, End::Kill), 0);
}

#[test]
fn the_processes_of_a_crashed_postmaster_exit_on_all_cpus() {
    assert_eq!(free_cpus(120, End::Crash), 0);
}
