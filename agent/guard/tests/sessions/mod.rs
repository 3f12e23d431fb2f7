//! The guard learns of new sessions through the relation map, without a request from the agent.

use super::{Agent, Fixture, in_ms};
use primacy_guard::wire::Request;
use std::fs;
use std::time::{Duration, Instant};

const MAP: &str = "data/global/pg_filenode.map";

/// An armed guard whose postmaster starts one session, which reads the relation map, once the file `go` exists.
fn with_pending_session() -> (Fixture, Agent) {
    let fixture = Fixture::with_setup(|dir| {
        fs::create_dir(dir.join("data/global")).unwrap();
        fs::write(dir.join(MAP), "").unwrap();
        assert!(std::process::Command::new("mkfifo").arg(dir.join("data/go")).status().unwrap().success());
    });
    let mut agent = fixture.agent();
    agent.request(Request::Arm { epoch: 1, until: in_ms(600_000) }).unwrap();
    let postgres = fixture.dir.join("bin/postgres");
    let session = "echo $$ > pid; mv pid session; : < global/pg_filenode.map; while sleep 1; do :; done";
    let script = format!("read line < go; {} -c '{session}' & wait", postgres.display());
    agent.request(fixture.start(&script, Some(1))).unwrap();
    (fixture, agent)
}

fn descriptors(fixture: &Fixture) -> Vec<String> {
    let entries = fs::read_dir(format!("/proc/{}/fd", fixture.guard.id())).unwrap();
    entries
        .flatten()
        .filter_map(|entry| Some(fs::read_link(entry.path()).ok()?.display().to_string()))
        .collect()
}

fn count(fixture: &Fixture, kind: &str) -> usize {
    descriptors(fixture).iter().filter(|target| target.contains(kind)).count()
}

fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let until = Instant::now() + Duration::from_secs(10);
    while !condition() {
        assert!(Instant::now() < until, "{what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Starts the session, waits until the guard holds its two pipes, and checks that it dies with the guard.
fn session_dies_with_the_guard(mut fixture: Fixture, mut agent: Agent) {
    agent.request(Request::Status).unwrap();
    let before = count(&fixture, "pipe");
    fs::write(fixture.dir.join("data/go"), "\n").unwrap();
    fixture.read_pid("session");
    wait_until("the session was not registered", || count(&fixture, "pipe") >= before + 2);
    agent.request(Request::Arm { epoch: 1, until: in_ms(600_000) }).unwrap();
    fixture.kill_guard();
    fixture.wait_for(0);
}

#[test]
fn session_that_opens_the_relation_map_is_registered() {
    let (fixture, agent) = with_pending_session();
    assert_eq!(count(&fixture, "inotify"), 2, "one watch for promotions and one for sessions");
    session_dies_with_the_guard(fixture, agent);
}

#[test]
fn replaced_relation_map_makes_the_guard_poll() {
    let (fixture, agent) = with_pending_session();
    fs::write(fixture.dir.join("data/global/new"), "").unwrap();
    fs::rename(fixture.dir.join("data/global/new"), fixture.dir.join(MAP)).unwrap();
    wait_until("the watch on the old file was kept", || count(&fixture, "inotify") == 1);
    session_dies_with_the_guard(fixture, agent);
}
