//! Relates the members' clocks to the true times of the model, for any rate error and any TTL or duration of a grant.
//!
//! The model's TTL is `ttl / (1 + rho)`. A candidate or grantor must wait at least that long, and a primary must stop within it.

use super::query::{Expected, Query};

/// The rate error; durations that the members count on their clocks; and the true durations of the wait and of the primary's run.
const VARIABLES: [&str; 8] = ["rho", "ttl", "budget", "deadline", "waited", "ran", "true_wait", "true_run"];

const CONDITIONS: [(&str, &str); 5] = [
    ("clock-not-too-fast", "(<= waited (* true_wait (+ 1 rho)))"),
    ("clock-not-too-slow", "(>= ran (* true_run (- 1 rho)))"),
    ("candidate-waits-ttl", "(>= waited ttl)"),
    ("deadline-has-margins", "(<= (+ deadline budget) (- ttl (* 2 rho ttl)))"),
    ("kill-within-budget", "(<= ran (+ deadline budget))"),
];

pub(super) fn lemma() -> Query {
    let negation = "(not (<= (* true_run (+ 1 rho)) ttl (* true_wait (+ 1 rho))))";
    Query::theorem("lemma/clocks".into(), vec![script("", negation)])
}

pub(super) fn counterexamples() -> [Query; 5] {
    CONDITIONS.map(|(dropped, _)| Query {
        name: format!("without/{dropped}"),
        scripts: vec![script(dropped, "(and (= rho 0.001) (> true_run true_wait))")],
        symbols: VARIABLES.map(str::to_owned).into(),
        expected: Expected::Values,
    })
}

fn script(dropped: &str, goal: &str) -> String {
    let declarations = VARIABLES.map(|name| format!("(declare-const {name} Real)\n(assert (>= {name} 0))\n"));
    let kept = CONDITIONS.iter().filter(|(name, _)| *name != dropped).map(|(_, term)| *term);
    let terms = Vec::from_iter(kept).join(" ");
    format!(
        "(set-option :pp.decimal true)\n{}(assert (and (< rho 1) {terms} {goal}))\n",
        declarations.concat()
    )
}
