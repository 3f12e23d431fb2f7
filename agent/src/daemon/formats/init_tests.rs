//! Reads the fixtures in `agent/fixtures/v1-init`, which commit `127d6a4e` wrote for a cluster made by
//! `init`, and those of releases 0.2.0 to 0.4.0.

use super::tests::read_all;
use jiff::SignedDuration;
use primacy_core::policy::procedure::{Goal, Procedure, Stage};
use primacy_core::rebuild::LastSeen;
use primacy_features::backup::copy::Description;
use primacy_features::backup::jobs;
use primacy_features::credentials::pki::{Authority, Certificate, MEMBER_CERTIFICATE, Token};
use primacy_features::pooler::protocol::{PoolerAnswer, PoolerReport};
use primacy_member::fixtures::{
    init_fixture, init_path, release_0_3_fixture, release_0_4_fixture, release_fixture, round_trip,
};
use primacy_member::settings::Settings;
use primacy_member::status::elections::Election;
use primacy_postgres::AcceptedCopy;
use primacy_store::paths::{Meaning, Paths};
use primacy_store::records::directory::Contents;
use primacy_store::records::hosts::Claim;
use primacy_store::records::node::{decode, encode};
use primacy_store::records::sites;
use serde::Deserialize;
use serde_json::{Value, json};

#[test]
fn the_generated_configuration_is_read_without_warnings() {
    let tls = init_path("tls");
    let text = init_fixture("primacy.yml").replace("/srv/db2/tls", tls.to_str().expect("a UTF-8 path"));
    let settings = Settings::parse(&text).expect("the configuration");
    assert_eq!(settings.reject_warnings(|_| false), Ok(()));
    assert_eq!(settings.store.managed.expect("managed etcd").data_dir.to_str(), Some("/srv/db2/etcd"));
    assert_eq!(settings.pki.expect("the cluster CA").dir, tls);
}

#[test]
fn the_ca_accepts_its_token() {
    let authority = Authority::load(&init_path("tls")).expect("the CA");
    Certificate::parse(&init_fixture(&format!("tls/{MEMBER_CERTIFICATE}")))
        .expect("the member's certificate");
    let token = Token::parse(&init_fixture("token")).expect("the token");
    assert_eq!(token.expires().to_string(), "2026-12-27T19:04:46Z");
    token.verify(&authority, token.expires() - SignedDuration::from_secs(1)).expect("a valid token");
    assert!(token.pin == authority.pin());
    assert_eq!([1, 2].map(|revocations| token.is_revoked(revocations)), [false, true]);
}

#[test]
fn records_and_notes_are_read_whole() {
    assert_eq!(read_keys("/service/main/", &init_fixture("etcd.tsv")), 19);
    assert_eq!(read_keys("/service/lab/", &release_fixture("etcd.tsv")), 19);
    assert_eq!(read_keys("/service/lab/", &release_0_3_fixture("etcd.tsv")), 25);
    assert_eq!(read_keys("/service/lab/", &release_0_4_fixture("etcd.tsv")), 24);
}

#[test]
fn the_sites_of_stopped_members_are_read_from_their_notes() {
    let mut contents = Contents::default();
    for line in release_0_4_fixture("etcd.tsv").lines() {
        let (path, value) = line.split_once('\t').expect("a key and its value");
        if let Some(name) = path.strip_prefix("/service/lab/primacy/") {
            contents.update_note(name, value.as_bytes());
        }
    }
    assert_eq!(json!(sites::in_store(&contents)), json!({"h1": "east", "h2": "west"}));
    assert_eq!(contents.notes["sites/h1"], sites::note(Some("east")));
}

#[test]
fn the_messages_of_a_pooler_are_read_whole() {
    let report: Value = serde_json::from_str(&release_0_4_fixture("pooler-report.json")).expect("JSON");
    assert_includes(&json!(PoolerReport::deserialize(&report).expect("a report")), &report);
    let answer: Value = serde_json::from_str(&release_0_4_fixture("pooler-answer.json")).expect("JSON");
    assert_includes(&json!(PoolerAnswer::deserialize(&answer).expect("an answer")), &answer);
}

/// Checks that `read` has each field of `stored` with the same value.
fn assert_includes(read: &Value, stored: &Value) {
    match stored.as_object() {
        Some(fields) => fields.iter().for_each(|(name, value)| assert_includes(&read[name], value)),
        None => assert_eq!(read, stored),
    }
}

#[test]
fn each_stage_of_each_procedure_is_read_whole() {
    let lines = release_0_3_fixture("procedures.jsonl") + &release_0_4_fixture("procedures.jsonl");
    let records: Vec<Procedure> = lines.lines().map(round_trip).collect();
    assert_eq!(records.len(), 35);
    assert!(records.iter().all(|it| it.goal != Goal::Unknown && it.stage != Stage::Unknown));
}

#[test]
fn the_files_of_copies_and_upgrades_are_read_whole() {
    let copy: Description = round_trip(&release_0_3_fixture("data.copies/copy.json"));
    assert_eq!(copy.origin.map(|origin| origin.timeline), Some(52));
    let [restored, upgraded] = ["data.copies", "data.upgrade"]
        .map(|dir| round_trip::<AcceptedCopy>(&release_0_3_fixture(&format!("{dir}/accepted.json"))));
    assert!(restored.upgrade.is_none() && upgraded.upgrade.is_some());
    round_trip::<AcceptedCopy>(&release_0_4_fixture("data.upgrade/accepted.json"));
    round_trip::<LastSeen>(&release_0_3_fixture("data/primacy.seen.json"));
}

/// Asserts that the records and notes among `keys` are written back unchanged, and returns their number.
fn read_keys(prefix: &str, keys: &str) -> usize {
    let paths = Paths { prefix: prefix.into() };
    let mut read = 0;
    for (path, value) in keys.lines().filter_map(|line| line.split_once('\t')) {
        match paths.meaning(path.as_bytes()) {
            Meaning::Record(key) => {
                let written = encode(&decode(&key, path.as_bytes(), value.as_bytes()).expect(path));
                assert_eq!(String::from_utf8_lossy(&written), value);
            }
            Meaning::Note(name) if name == "elections/2" || name == "elections/3" => {
                let election: Election = serde_json::from_str(value).expect(path);
                assert_eq!(json!(election), serde_json::from_str::<Value>(value).expect(path));
            }
            _ if value.contains(r#""cause":"upgrade""#) => drop(round_trip::<Election>(value)),
            _ if path.contains("/primacy/hosts/") => drop(round_trip::<Claim>(value)),
            _ if path.contains("/primacy/jobs/") => drop(round_trip::<jobs::Record>(value)),
            _ => continue,
        }
        read += 1;
    }
    read
}

#[test]
fn the_journal_is_read_whole() {
    for journal in [init_fixture, release_fixture, release_0_3_fixture, release_0_4_fixture]
        .map(|read| read("data.run/journal.jsonl"))
    {
        let moment = read_all(&journal);
        assert_eq!(moment.events.len(), journal.matches(",\"event\":").count());
        assert!(!moment.notes.iter().any(|note| note.contains("unreadable")), "{:?}", moment.notes);
    }
}
