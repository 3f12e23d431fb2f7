//! The result of one world.

use super::verdict::Verdict;
use crate::limits::Limit;
use crate::liveness::End;
use crate::outcome::{Counterexample, Outcome};
use crate::worlds::WorldSpec;
use crate::{scenario, trace};
use serde::Serialize;
use std::collections::BTreeMap;

/// The result of one world.
#[derive(Serialize)]
pub(crate) struct WorldReport {
    pub name: &'static str,
    pub question: &'static str,
    pub bounds: &'static str,
    pub result: Verdict,
    /// The reasons why the world is not proved.
    pub failures: Vec<String>,
    pub limit: Option<Limit>,
    pub states: usize,
    pub transitions: usize,
    pub depth: Option<usize>,
    pub seconds: f64,
    pub goals: Vec<Reachability>,
    pub liveness: Option<Liveness>,
    pub counterexample: Option<Violation>,
}

/// Whether a goal or query of the world is reachable.
#[derive(Serialize)]
pub(crate) struct Reachability {
    pub name: &'static str,
    /// Whether the world fails if it is not reachable.
    pub required: bool,
    /// `None` if the search stopped before it could tell.
    pub reachable: Option<bool>,
    /// The length of a trace that reaches it.
    pub steps: Option<usize>,
}

/// The ends of the sampled states after all faults were repaired.
#[derive(Default, Serialize)]
pub(crate) struct Liveness {
    pub sampled: usize,
    pub healthy: usize,
    /// The most steps until the cluster was healthy.
    pub steps_max: usize,
    /// The number of states for each reason why a node needs an operator.
    pub needs_operator: BTreeMap<String, usize>,
}

/// A counterexample in words.
#[derive(Serialize)]
pub(crate) struct Violation {
    pub invariant: &'static str,
    pub description: String,
    pub steps: usize,
    pub shortest: bool,
    pub trace: Vec<String>,
    /// The text of an approximately equivalent scenario, if the simulator's scenarios can express the world.
    pub scenario: Option<String>,
}

impl WorldReport {
    /// Evaluates a search. `expected` is the number of states that the world must have.
    pub(crate) fn new(
        spec: &WorldSpec,
        outcome: &Outcome,
        seconds: f64,
        expected: Option<usize>,
    ) -> WorldReport {
        let is_exhausted = outcome.limit.is_none() && outcome.counterexample.is_none();
        let goals =
            spec.situations().zip(&outcome.reached).enumerate().map(|(at, (goal, steps))| Reachability {
                name: goal.name,
                required: at < spec.goals.len(),
                reachable: (steps.is_some() || is_exhausted).then_some(steps.is_some()),
                steps: *steps,
            });
        let goals: Vec<_> = goals.collect();
        let (result, failures) = match (&outcome.counterexample, outcome.limit) {
            (Some(Counterexample { id, what, events, .. }), _) => {
                (Verdict::Failed, vec![format!("{id} {what} in {} steps", events.len())])
            }
            (None, Some(limit)) => (Verdict::Incomplete, vec![format!("incomplete: {limit}")]),
            (None, None) => {
                let failures = unmet_expectations(&goals, outcome.states, expected);
                (if failures.is_empty() { Verdict::Proved } else { Verdict::Failed }, failures)
            }
        };
        WorldReport {
            name: spec.name,
            question: spec.question,
            bounds: spec.limits,
            result,
            failures,
            limit: outcome.limit,
            states: outcome.states,
            transitions: outcome.transitions,
            depth: outcome.depth,
            seconds,
            goals,
            liveness: spec.checks_liveness.then(|| Liveness::of(&outcome.ends)),
            counterexample: outcome.counterexample.as_ref().map(|found| Violation::of(spec, found)),
        }
    }
}

/// The reasons why an exhausted world fails: an unreachable goal, or a changed number of states.
fn unmet_expectations(goals: &[Reachability], states: usize, expected: Option<usize>) -> Vec<String> {
    let unreached = goals.iter().filter(|goal| goal.required && goal.steps.is_none());
    let changed = expected.filter(|expected| *expected != states).map(|expected| {
        format!("{states} states instead of {expected}; if the change is intended, run again with --write")
    });
    unreached.map(|goal| format!("not reached: {}", goal.name)).chain(changed).collect()
}

impl Liveness {
    fn of(ends: &[End]) -> Liveness {
        let mut liveness = Liveness { sampled: ends.len(), ..Liveness::default() };
        for end in ends {
            match end {
                End::Healthy(steps) => {
                    liveness.healthy += 1;
                    liveness.steps_max = liveness.steps_max.max(*steps);
                }
                End::NeedsOperator(why) => *liveness.needs_operator.entry(why.clone()).or_default() += 1,
            }
        }
        liveness
    }
}

impl Violation {
    fn of(spec: &WorldSpec, found: &Counterexample) -> Violation {
        // Without events, building the initial state may be the step that failed.
        let can_replay = !found.events.is_empty();
        Violation {
            invariant: found.id,
            description: found.what.clone(),
            steps: found.events.len(),
            shortest: found.is_shortest,
            trace: if can_replay { trace::lines(spec, found) } else { Vec::new() },
            scenario: (can_replay && scenario::can_express(spec))
                .then(|| scenario::of(spec, &found.what, &found.events)),
        }
    }
}
