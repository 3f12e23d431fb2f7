//! These tests need Z3.

use super::command::{Options, Proof};
use super::encode::{Domain, Encoder};
use super::induction;
use super::solver::Solver;
use super::source::{self, Source};
use crate::report::Verdict;
use clap::Parser;
use std::collections::BTreeMap;

#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    options: Options,
}

/// Runs the command on the model with one replacement.
fn prove(arguments: &str, [find, replace]: [&str; 2]) -> Result<(Verdict, String), String> {
    let Arguments { options } = Arguments::parse_from(format!("prove {arguments}").split_whitespace());
    assert!(source::text().contains(find), "{find}");
    let proof =
        Proof::of(&source::text().replacen(find, replace, 1), options).map_err(|it| format!("{it:#}"))?;
    let mut output = Vec::new();
    Ok((proof.run(&mut output).unwrap(), String::from_utf8(output).unwrap()))
}

const UNCHANGED: [&str; 2] = ["", ""];

#[test]
fn missing_solver_names_its_package() {
    for program in ["/nonexistent/z3", "true"] {
        let error = prove(&format!("--solver {program}"), UNCHANGED).unwrap_err();
        assert!(error.contains("install the package z3"), "{error}");
    }
}

#[test]
fn exhausted_resource_limit_proves_nothing() {
    for query in ["lease/claim", "without/enough-seals"] {
        let (verdict, output) = prove(&format!("{query} --resource-limit 10"), UNCHANGED).unwrap();
        assert_eq!(verdict, Verdict::Incomplete, "{output}");
        assert!(output.contains("UNKNOWN") && !output.contains("proved"), "{output}");
    }
}

/// Contradictory axioms or invariants would prove anything. The counterexamples cannot show that, because they use neither.
#[test]
fn induction_fails_without_any_one_condition() {
    let source = Source::parse(&source::text()).unwrap();
    let solver = Solver { program: "z3".into(), resource_limit: 1_000_000.try_into().unwrap() };
    let mut steps = BTreeMap::new();
    for step in source.steps() {
        let mut encoder = Encoder::new(&source, Domain::Unbounded);
        encoder.step(step).unwrap();
        for (condition, _) in encoder.conditions {
            let invariant = if primacy_sim::spec::is_about_wal(&condition) { "wal" } else { "lease" };
            steps.entry(condition).or_insert_with(Vec::new).push(format!("{invariant}/{}", step.name));
        }
    }
    assert!(!steps.is_empty());
    for (dropped, names) in steps {
        let queries = induction::queries(&source, &|condition| condition != dropped).unwrap();
        let mut affected = queries.iter().filter(|query| names.contains(&query.name));
        assert!(affected.any(|query| query.run(&solver).0 != Verdict::Proved), "{dropped}");
    }
}

#[test]
fn one_seal_too_few_is_not_proved() {
    let weaker = ["seals + self.acks[m] >", "seals + self.acks[m] >="];
    let verdict = |edit| prove("one_writer --resource-limit 1000000", edit).unwrap().0;
    assert_eq!(verdict(UNCHANGED), Verdict::Proved);
    assert_ne!(verdict(weaker), Verdict::Proved);
}

#[test]
fn model_without_failovers_fails() {
    let (verdict, output) = prove("reachable/", ["epoch > self.epoch", "self.epoch == 0"]).unwrap();
    assert_eq!(verdict, Verdict::Failed);
    let mut reached = output.lines().filter(|line| line.contains("found: reached"));
    assert!(reached.all(|line| line.starts_with("reachable/resumption")), "{output}");
}

#[test]
fn example_must_repeat_on_the_compiled_model() {
    let (verdict, output) = prove("switchover", ["epoch > self.epoch", "epoch == 1"]).unwrap();
    assert_eq!(verdict, Verdict::Failed);
    assert!(output.contains("the compiled model disagrees"), "{output}");
}

#[test]
fn untranslatable_model_is_refused() {
    for (statement, message) in [
        ("self.now = self.now - duration;", "wait: unsupported operator"),
        ("if duration == 0 { return; }", "wait: unsupported statement"),
        ("self.rule(\"new\", true);", "the condition new has no counterexample"),
    ] {
        let error = prove("", ["self.now += duration;", statement]).unwrap_err();
        assert!(error.contains(message), "{error}");
    }
}
