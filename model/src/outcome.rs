//! The parameters and the outcome of one search, for either checker.

use crate::coverage::Coverage;
use crate::limits::{Limit, Limits};
use crate::liveness::End;
use crate::worlds::WorldSpec;
use primacy_sim::world::event::Event;

/// The ID under which a node's failed assertion is reported.
pub(crate) const ASSERTION: &str = "assertion";

/// A search of one world.
#[derive(Clone, Copy)]
pub(crate) struct Search {
    /// The world.
    pub spec: &'static WorldSpec,
    /// The number of threads; at least 1.
    pub threads: usize,
    /// The limits at which the search stops.
    pub limits: Limits,
    /// Liveness is checked from one in this many states.
    pub liveness_interval: Option<u64>,
}

impl Search {
    /// Whether liveness is checked from the state with this fingerprint.
    pub(crate) fn samples(&self, fingerprint: u64) -> bool {
        self.liveness_interval.is_some_and(|interval| fingerprint.is_multiple_of(interval))
    }
}

/// The result of a search. Every reachable state was explored if there is neither a limit nor a counterexample.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// The number of distinct states.
    pub states: usize,
    /// The number of transitions.
    pub transitions: usize,
    /// All states within this many steps of the initial state were checked. Only the built-in checker knows this.
    pub depth: Option<usize>,
    /// The limit that stopped the search.
    pub limit: Option<Limit>,
    /// A violation, with its trace.
    pub counterexample: Option<Counterexample>,
    /// For each goal and query of the world, the number of steps of a trace that reaches it.
    pub reached: Vec<Option<usize>>,
    /// The liveness results of the sampled states.
    pub ends: Vec<End>,
    /// The roles and kinds of effect that occurred.
    pub coverage: Coverage,
}

impl Outcome {
    /// The outcome of a search that has not found anything yet.
    pub(crate) fn new(spec: &WorldSpec) -> Outcome {
        Outcome { states: 1, reached: spec.situations().map(|_| None).collect(), ..Outcome::default() }
    }
}

/// A violation and the trace that leads to it.
#[derive(Debug)]
pub(crate) struct Counterexample {
    /// The invariant's ID, or [`ASSERTION`].
    pub id: &'static str,
    /// A description of the violation.
    pub what: String,
    /// The events from the initial state on.
    pub events: Vec<Event>,
    /// Whether the trace comes from a search in strict breadth-first order.
    pub is_shortest: bool,
}

impl Counterexample {
    /// A violation that no shorter trace reaches.
    pub(crate) fn shortest(id: &'static str, what: String, events: Vec<Event>) -> Counterexample {
        Counterexample { id, what, events, is_shortest: true }
    }
}
