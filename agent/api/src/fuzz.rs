//! Fuzzes the parsers for configuration files, store values and request bodies. No input may cause a panic,
//! and every error must have a message.

#[path = "../../fuzz/mutate.rs"]
mod mutate;

use mutate::fuzz;
use primacy_core::store::View;
use primacy_member::settings::Settings;
use primacy_store::paths::{Meaning, Paths};
use primacy_store::records::directory::Contents;
use primacy_store::records::node::{decode, encode};

const FILE: &str = "
scope: batman
name: postgresql0
restapi: {listen: 127.0.0.1:8008, authentication: {username: u, password: p}}
etcd3: {hosts: '127.0.0.1:2379,127.0.0.1:22379'}
bootstrap:
  dcs: {ttl: 30, loop_wait: 2, maximum_lag_on_failover: 1048576}
  initdb: [{encoding: UTF8}, data-checksums]
postgresql:
  listen: 127.0.0.1,localhost:5433
  data_dir: /data/pg0
  parameters: {log_file_mode: 0640, max_connections: 200}
tags: {failover_priority: 3, clonefrom: false}
primacy: {aside: {keep: 3, max_age: 7d}}
";

const RECORDS: [(&str, &str); 8] = [
    (
        "reign",
        r#"{"epoch":2,"holder":"a","boot":7,"machine":9,"nonce":18446744073709551615,"ttl":5000000,"released":{"end":9,"to":"b"}}"#,
    ),
    ("beat", r#"{"epoch":4294967295,"end":117440728}"#),
    ("rule", r#"{"epoch":2,"leader":"a","leader_copy":1,"electable":{"b":2}}"#),
    ("initialize", r#"{"by":"a","boot":1,"system":7400000000000000000,"foreign":false}"#),
    ("switchover", r#"{"epoch":2,"to":"b","refused":null}"#),
    ("epochs/2", r#"{"epoch":2,"holder":"a","nonce":1,"fork":{"epoch":1,"lsn":5},"checkpointed":true}"#),
    ("pledge/a", r#"{"member":"a","epoch":2,"held":true,"position":{"epoch":1,"lsn":5},"copy":3}"#),
    ("members/a", r#"{"name":"a","copy":3,"priority":1}"#),
];

const PATRONI_VALUES: [&str; 3] = [
    r#"{"conn_url":"postgres://u:p@[::1]:5432/postgres?x=y","api_url":"http://127.0.0.1:8008/patroni","state":"running","role":"replica","timeline":2}"#,
    r#"[[1,117440672,"no recovery target specified","2026-11-25T00:00:00+00:00","a"]]"#,
    "7400000000000000000",
];

#[test]
fn config_parser_reports_errors() {
    fuzz(&[FILE], |bytes| {
        if let Err(errors) = Settings::parse(&String::from_utf8_lossy(bytes)) {
            assert!(!errors.0.is_empty() && errors.0.iter().all(|error| !error.is_empty()));
        }
    });
}

#[test]
fn records_round_trip_or_name_their_key() {
    let paths = Paths { prefix: "/s/c/".to_owned() };
    let values = RECORDS.map(|(_, value)| value);
    for (name, value) in RECORDS {
        let path = paths.note(name);
        let Meaning::Record(key) = paths.meaning(path.as_bytes()) else {
            panic!("{path} is not a record key")
        };
        decode(&key, path.as_bytes(), value.as_bytes()).expect("a record of the corpus");
        fuzz(&values, |bytes| match decode(&key, path.as_bytes(), bytes) {
            Ok(record) => assert_eq!(decode(&key, path.as_bytes(), &encode(&record)), Ok(record)),
            Err(invalid) => assert!(invalid.key == path && !invalid.reason.is_empty()),
        });
    }
}

#[test]
fn rejects_highest_epoch() {
    let paths = Paths { prefix: "/s/c/".to_owned() };
    for (name, value) in [("reign", RECORDS[0].1), ("epochs/4294967295", RECORDS[5].1)] {
        let path = paths.note(name);
        let Meaning::Record(key) = paths.meaning(path.as_bytes()) else {
            panic!("{path} is not a record key")
        };
        let value = value.replacen("\"epoch\":2", "\"epoch\":4294967295", 1);
        let invalid = decode(&key, path.as_bytes(), value.as_bytes()).expect_err("invalid");
        assert!(invalid.essential && invalid.reason.ends_with("no epoch can follow it"), "{invalid}");
    }
}

#[test]
fn patroni_values_are_parsed_or_ignored() {
    fuzz(&PATRONI_VALUES, |bytes| {
        let mut contents = Contents::default();
        contents.update_member("a", bytes);
        contents.update_history(bytes);
        contents.update_note("losses/1", bytes);
        for member in contents.members.values() {
            let _ = (member.address(), member.api_endpoint(), member.number("timeline"));
        }
        let shown = crate::patroni::cluster("c", &contents, &View::default(), Some("a"), None);
        assert_eq!(shown["members"].as_array().map(Vec::len), Some(contents.members.len()));
    });
}

#[test]
fn invalid_request_bodies_are_rejected() {
    let bodies = [
        r#"{"leader":"a","candidate":"b","scheduled_at":null}"#,
        r#"{"candidate":"b","consent":true}"#,
        "[]",
        "\"x\"",
    ];
    fuzz(&bodies, |bytes| {
        assert!(crate::endpoints::refusals(bytes).all(|code| matches!(code, 400 | 422)));
    });
}
