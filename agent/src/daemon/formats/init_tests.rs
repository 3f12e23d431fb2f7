//! Reads the fixtures in `agent/fixtures/v1-init`, which commit `127d6a4e` wrote for a cluster made by
//! `init`, and those of releases 0.2.0 and 0.3.0.

use super::tests::read_all;
use crate::config::Settings;
use crate::pki::{Authority, Certificate, MEMBER_CERTIFICATE, Token};
use crate::status::elections::Election;
use crate::store::hosts::Claim;
use crate::store::jobs;
use crate::store::paths::{Meaning, Paths};
use crate::store::records::{decode, encode};
use jiff::SignedDuration;
use primacy_base::fixtures::{init_fixture, init_path, release_0_3_fixture, release_fixture, round_trip};
use primacy_core::policy::procedure::{Goal, Procedure, Stage};
use primacy_core::rebuild::LastSeen;
use primacy_postgres::AcceptedCopy;
use primacy_service::backup::copy::Description;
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
}

#[test]
fn each_stage_of_each_procedure_is_read_whole() {
    let records: Vec<Procedure> = release_0_3_fixture("procedures.jsonl").lines().map(round_trip).collect();
    assert_eq!(records.len(), 21);
    assert!(records.iter().all(|it| it.goal != Goal::Unknown && it.stage != Stage::Unknown));
}

#[test]
fn the_files_of_copies_and_upgrades_are_read_whole() {
    let copy: Description = round_trip(&release_0_3_fixture("data.copies/copy.json"));
    assert_eq!(copy.origin.map(|origin| origin.timeline), Some(52));
    let [restored, upgraded] = ["data.copies", "data.upgrade"]
        .map(|dir| round_trip::<AcceptedCopy>(&release_0_3_fixture(&format!("{dir}/accepted.json"))));
    assert!(restored.upgrade.is_none() && upgraded.upgrade.is_some());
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
    for journal in
        [init_fixture, release_fixture, release_0_3_fixture].map(|read| read("data.run/journal.jsonl"))
    {
        let moment = read_all(&journal);
        assert_eq!(moment.events.len(), journal.matches(",\"event\":").count());
        assert!(!moment.notes.iter().any(|note| note.contains("unreadable")), "{:?}", moment.notes);
    }
}
