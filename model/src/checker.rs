//! Runs a search with stateright or with the built-in checker.

use crate::adapter::{Adapter, Stop};
use crate::outcome::{ASSERTION, Counterexample, Outcome, Search};
use crate::search;
use crate::step::catch_panic;
use primacy_sim::world::World;
use serde::Serialize;
use stateright::{Checker as _, HasDiscoveries, Model as _};
use std::sync::atomic::Ordering::Relaxed;

#[cfg(test)]
mod tests;

/// A search algorithm. Both visit the same states and check the same properties.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Checker {
    /// stateright's breadth-first search.
    #[default]
    Stateright,
    /// A search in strict breadth-first order, which reports exact depths with any number of threads.
    Builtin,
}

impl Checker {
    /// Explores a world until it is exhausted, a property fails, or a limit is reached.
    pub(crate) fn explore(self, search: &Search) -> Outcome {
        match (catch_panic(|| search.spec.initial_state()), self) {
            (Ok(first), Checker::Stateright) => with_shortest_trace(search, &first),
            (Ok(first), Checker::Builtin) => search::explore(search, &first),
            (Err(description), _) => {
                let what = format!("cannot build the initial cluster: {description}");
                let counterexample = Some(Counterexample::shortest(ASSERTION, what, Vec::new()));
                Outcome { counterexample, ..Outcome::new(search.spec) }
            }
        }
    }
}

/// Runs stateright. Its search is in breadth-first order only on one thread, so a violation is searched for again that way.
/// If the second search reaches a limit, the first trace is kept.
fn with_shortest_trace(search: &Search, first: &World) -> Outcome {
    let mut outcome = run_stateright(search, first);
    if outcome.counterexample.as_ref().is_some_and(|found| !found.is_shortest) {
        let again = Search { threads: 1, limits: search.limits.for_next_search(), ..*search };
        outcome.counterexample = run_stateright(&again, first).counterexample.or(outcome.counterexample);
    }
    outcome
}

fn run_stateright(search: &Search, first: &World) -> Outcome {
    let builder = Adapter::new(*search, first.clone()).checker().threads(search.threads);
    let checker = builder.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let (model, mut outcome) = (checker.model(), Outcome::new(search.spec));
    // The figures are read first, because stateright runs the model again to rebuild the traces.
    (outcome.states, outcome.transitions) = (checker.unique_state_count(), model.transitions.load(Relaxed));
    outcome.ends = std::mem::take(&mut model.ends.lock().expect("no thread panics with the lock"));
    outcome.coverage.add(&model.coverage);
    model.has_ended.store(true, Relaxed);
    let mut discoveries = checker.discoveries();
    // The trace of a goal ends in the state before the step that reaches it.
    let examples = search.spec.situations().map(|goal| discoveries.remove(goal.name));
    outcome.reached = examples.map(|path| Some(path?.into_actions().len() + 1)).collect();
    match model.stop.get().cloned() {
        Some(Stop::Violation(id, what)) => {
            let path = discoveries.into_values().next().expect("a failed property has a discovery");
            let (events, is_shortest) = (path.into_actions(), search.threads == 1);
            outcome.counterexample = Some(Counterexample { id, what, events, is_shortest });
        }
        Some(Stop::Limit(limit)) => outcome.limit = Some(limit),
        None => {}
    }
    outcome
}
