//! The guard replaces its own program while PostgreSQL runs.

use super::{Agent, Fixture, copy_program, in_ms, read_until, skip_probe};
use primacy_guard::exec::{Executable, FileId};
use primacy_guard::wire::{GuardLine, KillReason, Notification, Reply, Request, Status};
use serde_json::json;
use std::fs;
use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;

/// Installs a copy of `source`.
fn install(fixture: &Fixture, source: &Path) -> Executable {
    let path = fixture.dir.join("bin/new");
    copy_program(source, &path);
    Executable::at(path).unwrap()
}

fn install_guard(fixture: &Fixture) -> Executable {
    install(fixture, &std::env::current_exe().unwrap())
}

fn install_script(fixture: &Fixture, text: &str) -> Executable {
    let source = fixture.dir.join("script");
    fs::write(&source, text).unwrap();
    assert!(Command::new("chmod").arg("+x").arg(&source).status().unwrap().success());
    install(fixture, &source)
}

fn upgrade(agent: &mut Agent, new: &Executable, format: u32) -> Result<Status, String> {
    let request =
        json!({"id": 99, "version": 3, "request": {"upgrade": {"executable": new, "formats": [format]}}});
    writeln!(agent.stream, "{request}").unwrap();
    match agent.receive()? {
        GuardLine::Answer(99, Reply::Status(status)) => Ok(status),
        GuardLine::Answer(99, Reply::Refused(reason)) => Err(reason),
        other => panic!("{other:?}"),
    }
}

/// Starts a primary with one session, and returns once the guard has registered both.
fn start_primary(fixture: &Fixture, lease_ms: u64) -> (Agent, Status) {
    let mut agent = fixture.agent();
    agent.request(Request::Arm { epoch: 3, until: in_ms(lease_ms) }).unwrap();
    let session = format!("{} -c 'while :; do :; done' & wait", fixture.dir.join("bin/postgres").display());
    agent.request(fixture.start(&session, Some(3))).unwrap();
    fixture.wait_for(2);
    agent.request(Request::Status).unwrap();
    let status = agent.request(Request::Status).unwrap();
    (agent, status)
}

#[test]
fn the_new_program_keeps_the_deadline_and_the_watchdog() {
    let (fixture, mut device) = Fixture::with_watchdog();
    let new = install_guard(&fixture);
    let (mut agent, before) = start_primary(&fixture, 6_000);
    skip_probe(&mut device);
    // The device gets its timeout before the upgrade, and only pings afterwards.
    read_until(&mut device, b'\n');
    assert_eq!(upgrade(&mut agent, &new, 1), Ok(before));
    assert_eq!(FileId::of_process(fixture.guard.id()).unwrap(), new.id);
    assert_eq!(fixture.instance().processes().len(), 2);
    let (pings, _) = read_until(&mut device, b'V');
    assert!(pings.chars().all(|byte| byte == '1'), "{pings}");
    assert_eq!(agent.notification(), Notification::Killed(KillReason::Fence));
    assert!(!fixture.instance().any_left());
}

#[test]
fn the_new_program_kills_a_manual_promotion() {
    let fixture = Fixture::new();
    let mut agent = fixture.agent();
    agent.request(fixture.start("sleep 66", None)).unwrap();
    upgrade(&mut agent, &install_guard(&fixture), 1).unwrap();
    fs::remove_file(fixture.dir.join("data/standby.signal")).unwrap();
    assert_eq!(agent.notification(), Notification::Killed(KillReason::Promotion));
}

#[test]
fn a_new_program_that_hangs_is_killed_with_postgres() {
    let mut fixture = Fixture::new();
    let new = install_script(&fixture, "#!/bin/sh\nexec sleep 600\n");
    let (mut agent, _) = start_primary(&fixture, 5_000);
    assert_eq!(upgrade(&mut agent, &new, 1).unwrap_err(), "closed");
    assert_eq!(fixture.guard.wait().unwrap().signal(), Some(libc::SIGALRM));
    fixture.wait_for(0);
}

#[test]
fn a_new_program_that_fails_takes_postgres_with_it() {
    let fixture = Fixture::new();
    let (mut agent, _) = start_primary(&fixture, 600_000);
    assert_eq!(upgrade(&mut agent, &install(&fixture, "/bin/false".as_ref()), 1).unwrap_err(), "closed");
    fixture.wait_for(0);
}

#[test]
fn a_refused_upgrade_changes_nothing() {
    let mut fixture = Fixture::new();
    let new = install_script(&fixture, "#!/missing\n");
    let (mut agent, before) = start_primary(&fixture, 6_000);
    assert!(upgrade(&mut agent, &new, 2).unwrap_err().contains("cannot take over"));
    assert!(upgrade(&mut agent, &new, 1).unwrap_err().contains("could not execute"));
    fs::rename(fixture.dir.join("script"), &new.path).unwrap();
    assert!(upgrade(&mut agent, &new, 1).unwrap_err().contains("replaced again"));
    assert_eq!(agent.request(Request::Status), Ok(before));
    // The guard outlives its deadline, so the handover's timer was cancelled.
    assert_eq!(agent.notification(), Notification::Killed(KillReason::Fence));
    agent.request(Request::Arm { epoch: 4, until: in_ms(2_900) }).unwrap();
    assert!(upgrade(&mut agent, &new, 1).unwrap_err().contains("kill deadline"));
    assert_eq!(fixture.guard.try_wait().unwrap(), None);
}

#[test]
fn a_released_guard_frees_its_lock_and_waits_for_its_postmaster() {
    let mut fixture = Fixture::new();
    let (mut agent, _) = start_primary(&fixture, 600_000);
    let release = |agent: &mut Agent| {
        writeln!(agent.stream, r#"{{"id":99,"version":3,"request":"release"}}"#).unwrap();
        matches!(agent.receive().unwrap(), GuardLine::Answer(99, Reply::Status(_)))
    };
    assert!(!release(&mut agent), "a guard with a kill deadline must refuse");
    agent.request(Request::Arm { epoch: 3, until: primacy_guard::server::NEVER }).unwrap();
    assert!(release(&mut agent));
    assert_eq!(agent.receive().unwrap_err(), "closed");
    fs::File::open(fixture.dir.join("run/guard.lock")).unwrap().try_lock().unwrap();
    assert_eq!((fixture.guard.try_wait().unwrap(), fixture.instance().processes().len()), (None, 2));
    fixture.instance().kill(std::time::Duration::from_secs(20)).unwrap();
    assert!(fixture.guard.wait().unwrap().success());
}
