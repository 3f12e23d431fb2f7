use super::{Check, LARGE, rotated};
use crate::cli::{Cli, Command};
use crate::report::Verdict;
use crate::worlds::{WORLDS, WorldSpec};
use anyhow::Result;
use clap::Parser;
use serde_json::{Value, json};
use std::fs::read_to_string;

fn prepare(arguments: &[&str]) -> Result<Check> {
    let Command::Check(options) = Cli::try_parse_from([&["model", "check"], arguments].concat())?.command
    else {
        unreachable!("the subcommand is check")
    };
    Check::new(options)
}

fn run(check: Check) -> (u8, String) {
    let mut stdout = Vec::new();
    let verdict: Verdict = check.run(&mut stdout).unwrap();
    (verdict.exit_code(), String::from_utf8(stdout).unwrap())
}

fn run_json(arguments: &[&str]) -> (u8, Value) {
    let (code, text) = run(prepare(&[&["--json"], arguments].concat()).unwrap());
    (code, serde_json::from_str(&text).unwrap())
}

#[test]
fn rotation_covers_every_large_world() {
    let all = || WORLDS.iter().collect::<Vec<_>>();
    let small = WORLDS.iter().filter(|spec| spec.states() <= LARGE).count();
    let mut firsts: Vec<_> =
        (0..WORLDS.len() - small).map(|rotation| rotated(all(), rotation)[small].name).collect();
    assert!(rotated(all(), 7)[..small].iter().all(|spec| spec.states() <= LARGE));
    firsts.sort_unstable();
    firsts.dedup();
    assert_eq!(firsts.len(), WORLDS.len() - small);
}

#[test]
fn stateright_is_the_default() {
    let (code, report) = run_json(&["leader-key-loss"]);
    assert_eq!((code, &report["result"], &report["checker"]), (0, &json!("proved"), &json!("stateright")));
    assert_eq!(report["worlds"][0]["states"], WORLDS[0].states());
}

#[test]
fn reached_limit_is_incomplete_and_records_nothing() {
    let out = tempfile::tempdir().unwrap();
    let (path, junit) = (out.path().to_str().unwrap(), out.path().join("junit.xml"));
    let arguments =
        ["leader-key-loss", "--time-limit=0", "--write", "--out", path, "--junit", junit.to_str().unwrap()];
    let (code, report) = run_json(&arguments);
    assert_eq!(
        (code, &report["result"], &report["worlds"][0]["limit"]),
        (3, &json!("incomplete"), &json!("time"))
    );
    let text = read_to_string(out.path().join("model.txt")).unwrap();
    assert!(text.contains("raise --time-limit") && !text.contains("proved"), "{text}");
    assert!(read_to_string(junit).unwrap().contains("<failure message=\"incomplete"));
    assert!(!out.path().join("states.txt").exists());
}

#[test]
fn skipped_worlds_are_not_reported_as_proved() {
    let (code, report) = run_json(&["--within=0"]);
    assert_eq!(
        (code, &report["result"], &report["skipped"][0]),
        (0, &json!("partial"), &json!(WORLDS[0].name))
    );
}

#[test]
fn violation_is_explained_and_saved() {
    let out = tempfile::tempdir().unwrap();
    let check = prepare(&["--out", out.path().to_str().unwrap()]).unwrap();
    let (code, text) = run(Check { worlds: vec![WorldSpec::without_margin()], ..check });
    assert_eq!(code, 1);
    for part in ["VIOLATED I", "one tick passes", "a store write by b (lease", "failed: 0 of 1 worlds"] {
        assert!(text.contains(part), "{part}\n{text}");
    }
    let scenario = primacy_scenarios::read(&out.path().join("without-margin.txt")).unwrap();
    assert_eq!(scenario.steps[0].what, "agent freezes a");
}

#[test]
fn unreachable_goal_and_changed_count_fail() {
    let spec = WorldSpec { name: "bootstrap", goals: WorldSpec::find("cascade").unwrap().goals, ..WORLDS[0] };
    let spec = WorldSpec {
        hosts: 3,
        goals: &spec.goals[2..],
        checks_liveness: false,
        bounds: || Default::default(),
        ..spec
    };
    let (code, text) = run(Check { worlds: vec![Box::leak(Box::new(spec))], ..prepare(&[]).unwrap() });
    assert_eq!(code, 1);
    assert!(
        text.contains("not reached: a cascaded standby is promoted") && text.contains("--write"),
        "{text}"
    );
}

#[test]
fn bad_input_names_the_place_and_the_remedy() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    std::fs::write(path, "sites: {}\nprimry: a\n").unwrap();
    let cases: [(&[&str], _, _); 4] = [
        (&["leader-key-loss", "no\u{1b}pe"], "unknown world \"no\\u{1b}pe\"", "use one of: leader-key-loss"),
        (&[path], path, "with --cluster"),
        (&["--out", path], path, "name a writable directory"),
        (&["--cluster", path], "line 2", "primary"),
    ];
    for (arguments, place, remedy) in cases {
        let error = format!("{:#}", prepare(arguments).err().expect("an error"));
        assert!(error.contains(place) && error.contains(remedy), "{error}");
    }
}
