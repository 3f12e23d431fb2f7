//! Reads the fixtures in `agent/fixtures/v1`, which the first release wrote.

use super::*;
use jiff::{SignedDuration, Timestamp};
use primacy_core::instance::PersistentState;
use primacy_core::store::Key;
use primacy_member::fixtures::{json, round_trip, with_version};
use primacy_member::journal::reader::{Moment, moment};
use primacy_store::paths::{Meaning, Paths};
use primacy_store::records::node::{decode, encode};
use serde_json::Value;
use std::collections::HashSet;
use std::fs;
use std::path::PathBuf;

const PREFIX: &str = "/service/case/";

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/v1").join(name)
}

fn fixture(name: &str) -> String {
    fs::read_to_string(path(name)).expect(name)
}

/// The last value of a key that starts with `name`.
pub(super) fn etcd_value(name: &str) -> String {
    let all = fixture("etcd.tsv");
    let key = format!("{PREFIX}{name}");
    let line = all.lines().rfind(|line| line.starts_with(&key)).expect(name);
    line.split_once('\t').expect("a value").1.to_owned()
}

#[test]
fn records_round_trip_and_newer_versions_stop_decisions() {
    let paths = Paths { prefix: PREFIX.into() };
    let mut kinds = HashSet::new();
    for (path, value) in fixture("etcd.tsv").lines().filter_map(|line| line.split_once('\t')) {
        let meaning = paths.meaning(path.as_bytes());
        assert!(meaning != Meaning::Other || !path.contains("/primacy/"), "{path}");
        let Meaning::Record(key) = meaning else { continue };
        assert_eq!(paths.of(&key), path);
        kinds.insert(std::mem::discriminant(&key));
        let written = encode(&decode(&key, path.as_bytes(), value.as_bytes()).expect(path));
        if key == Key::Leader {
            assert_eq!(written, value.as_bytes());
            continue;
        }
        assert_eq!(String::from_utf8_lossy(&written), with_version(value, 1));
        let refusal = decode(&key, path.as_bytes(), with_version(value, 2).as_bytes()).expect_err(path);
        assert!(refusal.essential && refusal.reason.contains("format version 2"), "{refusal}");
    }
    assert_eq!(kinds.len(), 9);
}

#[test]
fn the_keys_shared_with_patroni_are_read_whole() {
    let mut contents = primacy_store::records::directory::Contents::default();
    contents.update_member("n1", etcd_value("members/n1").as_bytes());
    assert_eq!(serde_json::json!(contents.members["n1"]), json(&etcd_value("members/n1")));
    assert_eq!(contents.members["n1"].address().expect("an address").to_string(), "127.0.0.1:5432");
    contents.update_history(etcd_value("history").as_bytes());
    assert_eq!(Value::Array(contents.history), json(&etcd_value("history")));
}

#[test]
fn files_are_found_by_their_names_and_read_whole() {
    let data = path("primary/data");
    let run = path("primary/data.run");
    check_files(&data, &run).expect("version 1");
    let inside: PersistentState = round_trip(&fixture("primary/data/primacy.json"));
    assert_eq!(state_file::load(&data, &run).expect("the state"), inside);
    assert_eq!(
        state_file::read(&run).expect("the state"),
        Some(round_trip(&fixture("primary/data.run/primacy.json")))
    );
    let marker: PersistentState = round_trip(&fixture("rewinding/data.mending"));
    assert!(marker.rewinding);
    assert_eq!(
        state_file::load(&path("rewinding/data"), &path("rewinding/data.run")).expect("the marker"),
        marker
    );

    let (status, _commands) = primacy_member::status::StatusHandle::new();
    restart::RestartScheduler::load(status.clone(), &run);
    assert_eq!(*status.scheduled_restart.get(), Some(round_trip(&fixture("primary/data.run/restart.json"))));
    let cluster = primacy_store::saved_cluster_id(&run).expect("the etcd cluster");
    assert_eq!(format!("{cluster:x}\n"), fixture("primary/data.run/etcd-cluster"));

    round_trip::<primacy_postgres::Manifest>(&fixture("primary/data.aside-1798199387.json"));
    round_trip::<primacy_instance::losses::LossReport>(&fixture(
        "primary/data.losses/1-0000000005022EC0.json",
    ));
    round_trip::<primacy_instance::losses::LossReport>(&etcd_value("primacy/losses/"));
}

#[test]
fn messages_between_agents_are_unchanged() {
    let request: primacy_store::peer::failsafe::Request = round_trip(&fixture("failsafe/request.json"));
    assert_eq!(request.accepted(), fixture("failsafe/reply.txt"));
}

/// Reads the whole journal: its final state and all its events.
pub(super) fn read_all(journal: &str) -> Moment {
    let first: Timestamp =
        json(journal.lines().next().expect("a line"))["at"].as_str().expect("at").parse().expect("a time");
    moment(&[("j", journal)], first + SignedDuration::from_hours(1), SignedDuration::from_hours(2))
}

#[test]
fn journals_are_read_whole() {
    for journal in ["journal.jsonl", "journal-snapshot.jsonl"].map(fixture) {
        let moment = read_all(&journal);
        assert_eq!(moment.events.len(), journal.matches(",\"event\":").count());
        assert!(matches!(&moment.notes[..], [note] if note.contains("core version 1")), "{:?}", moment.notes);
    }
    let (node, _) = read_all(&fixture("journal-snapshot.jsonl")).state.expect("the state");
    assert_eq!(node.role().label(), "primary");
}

#[test]
fn events_survive_unreadable_lines_which_are_reported() {
    let snapshot = fixture("journal-snapshot.jsonl").replace("\"role\":", "\"renamed\":");
    let t = json(snapshot.lines().last().expect("a line"))["t"].take();
    let moment = read_all(&format!(
        "{snapshot}{{\"t\":\n{{\"t\":{t},\"event\":\"stopped\"}}\n{{\"t\":{t},\"event\":\"novel\"}}"
    ));
    assert!(moment.covered && moment.state.is_none());
    let events: Vec<&str> = moment.events.iter().map(|(_, event)| event.as_str()).collect();
    assert_eq!(events, [&primacy_core::Event::Stopped.to_string(), "\"novel\""]);
    assert!(moment.notes[1].starts_with("unreadable lines: 3; the first is j:1: "), "{:?}", moment.notes);
}

#[test]
fn events_survive_an_input_that_fails_an_assertion() {
    let journal = fixture("journal.jsonl");
    let contradictory = journal.replace("\"until\":1690035064", "\"until\":9690035064");
    assert_ne!(contradictory, journal);
    assert_eq!(read_all(&contradictory).events, read_all(&journal).events);
}

#[test]
fn no_state_is_shown_for_a_newer_or_irreproducible_journal() {
    let journal = fixture("journal-snapshot.jsonl");
    let t = json(journal.lines().last().expect("a line"))["t"].take();
    assert!(read_all(&format!("{journal}{{\"t\":{t},\"event\":\"stopped\"}}")).state.is_none());
    let newer = read_all(&journal.replacen("\"t\":", "\"version\":2,\"t\":", 1));
    assert!(newer.state.is_none() && newer.notes[1].contains("format version 2"), "{:?}", newer.notes);
}
