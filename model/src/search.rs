//! Breadth-first search over all states of a world, so that the first violation found has a shortest trace.
//!
//! To save memory, only each state's fingerprint and that of its parent are kept; full states exist only on
//! the frontier. A trace is rebuilt by walking the fingerprints again. Threads share each slice of the
//! frontier, and their results are merged in slice order, so the counts do not depend on the number of
//! threads.

use crate::canon::fingerprint;
use crate::liveness::{self, End};
use crate::step::{Next, Step, catch_panic, next};
use crate::worlds::WorldSpec;
use primacy_sim::invariants::first_violation;
use primacy_sim::world::World;
use primacy_sim::world::event::Event;
use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::time::Instant;

/// The number of frontier states that are expanded before their successors are deduplicated.
const SLICE: usize = 8_192;

/// The result of exploring a world.
pub struct SearchResult {
    /// The number of distinct states.
    pub states: usize,
    /// The number of transitions.
    pub steps: usize,
    /// The depth of the search: the number of steps from the initial state to the most distant state.
    pub depth: usize,
    /// The duration of the search in seconds.
    pub seconds: f64,
    /// Whether every reachable state was explored.
    pub exhausted: bool,
    /// The first violation, with its trace.
    pub counterexample: Option<Counterexample>,
    /// For each goal of the world, the depth at which it was first reached.
    pub reached: Vec<Option<usize>>,
    /// The liveness results of the sampled states.
    pub ends: Vec<End>,
    /// The roles and kinds of effect that occurred.
    pub coverage: BTreeSet<&'static str>,
}

/// A violation and the trace that leads to it.
pub struct Counterexample {
    /// The invariant's ID, or `assertion` if a node's assertion failed.
    pub id: String,
    /// A description of the violation.
    pub what: String,
    /// The events from the initial state on.
    pub events: Vec<Event>,
}

/// The result of expanding one part of the frontier.
#[derive(Default)]
struct Expansion {
    steps: usize,
    fresh: Vec<(u64, u64, Box<World>)>,
    counterexample: Option<(u64, Event, String, String)>,
    reached: Vec<bool>,
    coverage: BTreeSet<&'static str>,
}

/// Maps each visited state's fingerprint to that of its parent.
type Seen = HashMap<u64, u64, ahash::RandomState>;

/// Explores a world until it is exhausted, an invariant is violated, or it has more than `states_max` states.
/// With `every`, liveness is checked from one in that many states.
pub fn explore(spec: &WorldSpec, states_max: usize, every: Option<u64>) -> SearchResult {
    let started = Instant::now();
    let reached = vec![None; spec.goals.len()];
    let mut result = SearchResult {
        states: 1,
        steps: 0,
        depth: 0,
        seconds: 0.0,
        exhausted: false,
        counterexample: None,
        reached,
        ends: Vec::new(),
        coverage: BTreeSet::new(),
    };
    let first = match catch_panic(|| spec.initial_state()) {
        Ok(first) => first,
        Err(description) => {
            let description = format!("cannot build the initial cluster: {description}");
            result.counterexample =
                Some(Counterexample { id: "assertion".into(), what: description, events: Vec::new() });
            return result;
        }
    };
    let root = fingerprint(&first);
    let mut seen = Seen::with_hasher(ahash::RandomState::with_seeds(1, 2, 3, 4));
    seen.insert(root, root);
    let mut frontier = vec![(root, Box::new(first.clone()))];
    while !frontier.is_empty() && result.counterexample.is_none() && seen.len() <= states_max {
        let mut next_frontier = Vec::new();
        for slice in frontier.chunks(SLICE) {
            let chosen = slice.iter().filter(|(hash, _)| every.is_some_and(|every| hash % every == 0));
            for (hash, end) in check_liveness(spec, &chosen.collect::<Vec<_>>()) {
                match end {
                    Ok(end) => result.ends.push(end),
                    Err(description) if result.counterexample.is_none() => {
                        result.counterexample = Some(Counterexample {
                            id: "I16".into(),
                            what: description,
                            events: path(spec, &first, &seen, hash),
                        });
                    }
                    Err(_) => {}
                }
            }
            for expansion in expand(spec, slice, &seen) {
                merge(spec, expansion, &mut result, &mut seen, &mut next_frontier, &first);
            }
            if result.counterexample.is_some() {
                break;
            }
        }
        result.depth += usize::from(!next_frontier.is_empty());
        frontier = next_frontier;
    }
    result.exhausted = frontier.is_empty() && result.counterexample.is_none();
    result.states = seen.len();
    result.seconds = started.elapsed().as_secs_f64();
    result
}

/// Checks liveness from these states, on all cores.
fn check_liveness(spec: &WorldSpec, chosen: &[&(u64, Box<World>)]) -> Vec<(u64, Result<End, String>)> {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        let parts = chosen.chunks(chosen.len().div_ceil(threads).max(1));
        let workers: Vec<_> = parts
            .map(|part| {
                let ends = part.iter().map(|(hash, world)| (*hash, liveness::recovers(spec, world)));
                scope.spawn(move || ends.collect::<Vec<_>>())
            })
            .collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("a search thread panicked")).collect()
    })
}

/// Adds the successors of one part of the frontier to the search.
fn merge(
    spec: &WorldSpec,
    expansion: Expansion,
    result: &mut SearchResult,
    seen: &mut Seen,
    next_frontier: &mut Vec<(u64, Box<World>)>,
    first: &World,
) {
    result.steps += expansion.steps;
    result.coverage.extend(expansion.coverage);
    for (now, before) in result.reached.iter_mut().zip(expansion.reached) {
        if before {
            now.get_or_insert(result.depth + 1);
        }
    }
    for (hash, parent, world) in expansion.fresh {
        if let Entry::Vacant(entry) = seen.entry(hash) {
            entry.insert(parent);
            next_frontier.push((hash, world));
        }
    }
    if let (None, Some((parent, event, id, description))) = (&result.counterexample, expansion.counterexample)
    {
        let mut events = path(spec, first, seen, parent);
        events.push(event);
        result.counterexample = Some(Counterexample { id, what: description, events });
    }
}

/// Computes all successors of these states, on all cores.
fn expand(spec: &WorldSpec, slice: &[(u64, Box<World>)], seen: &Seen) -> Vec<Expansion> {
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(slice.len());
    std::thread::scope(|scope| {
        let parts = slice.chunks(slice.len().div_ceil(threads));
        let workers: Vec<_> = parts.map(|part| scope.spawn(move || expand_part(spec, part, seen))).collect();
        workers.into_iter().map(|worker| worker.join().expect("a search thread panicked")).collect()
    })
}

fn expand_part(spec: &WorldSpec, part: &[(u64, Box<World>)], seen: &Seen) -> Expansion {
    let mut expansion = Expansion { reached: vec![false; spec.goals.len()], ..Expansion::default() };
    for (hash, world) in part {
        for event in spec.events(world) {
            expansion.steps += 1;
            let (after, output) = match next(world, &event) {
                Next::World(after, output) => (after, output),
                Next::Nothing => continue,
                Next::Assertion(description) => {
                    expansion.counterexample.get_or_insert((*hash, event, "assertion".into(), description));
                    continue;
                }
            };
            let step = Step { before: world, event: &event, after: &after, output: &output };
            expansion.coverage.extend(step.output.moves.iter().map(|(_, _, role)| *role));
            expansion.coverage.extend(&step.output.effects);
            for (reached, goals) in expansion.reached.iter_mut().zip(spec.goals) {
                *reached = *reached || (goals.is_reached)(&step);
            }
            let to = fingerprint(&after);
            if seen.contains_key(&to) {
                continue;
            }
            if let Some(violation) = first_violation(&after) {
                expansion.counterexample.get_or_insert((*hash, event, violation.id.into(), violation.what));
            } else {
                expansion.fresh.push((to, *hash, after));
            }
        }
    }
    expansion
}

/// The events by which the state `to` was first reached.
fn path(spec: &WorldSpec, first: &World, seen: &Seen, to: u64) -> Vec<Event> {
    let mut hashes = vec![to];
    while let Some(parent) = seen.get(&hashes[hashes.len() - 1]).filter(|p| **p != hashes[hashes.len() - 1]) {
        hashes.push(*parent);
    }
    hashes.reverse();
    let (mut world, mut events) = (first.clone(), Vec::new());
    for hash in &hashes[1..] {
        let step = spec.events(&world).into_iter().find_map(|event| match next(&world, &event) {
            Next::World(after, _) if fingerprint(&after) == *hash => Some((event, after)),
            Next::World(..) | Next::Nothing | Next::Assertion(_) => None,
        });
        let (event, after) = step.expect("a recorded path must be repeatable");
        events.push(event);
        world = *after;
    }
    events
}
