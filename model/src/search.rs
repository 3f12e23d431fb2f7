//! The built-in checker: a parallel search that finishes each breadth-first level before it starts the next.
//!
//! stateright's threads each work through a queue of their own, so with more than one thread its depths are neither
//! minimal nor repeatable. Here threads share each slice of the frontier, and their results are merged in slice order,
//! so every figure is exact and independent of the number of threads.
//!
//! To save memory, only each state's fingerprint and that of its parent are kept; full states exist only on
//! the frontier. A trace is rebuilt by walking the fingerprints again.

use crate::canon::fingerprint;
use crate::coverage::Coverage;
use crate::liveness::{self, End};
use crate::outcome::{ASSERTION, Counterexample, Outcome, Search};
use crate::step::{Next, Step};
use crate::worlds::WorldSpec;
use primacy_sim::invariants::first_violation;
use primacy_sim::world::World;
use primacy_sim::world::event::Event;
use std::collections::HashMap;
use std::collections::hash_map::Entry;

/// The number of frontier states that are expanded before their successors are deduplicated.
const SLICE: usize = 8_192;

/// The result of expanding one part of the frontier.
#[derive(Default)]
struct Expansion {
    steps: usize,
    fresh: Vec<(u64, u64, Box<World>)>,
    counterexample: Option<(u64, Event, &'static str, String)>,
    reached: u32,
    coverage: Coverage,
}

/// Maps each visited state's fingerprint to that of its parent.
type Seen = HashMap<u64, u64, ahash::RandomState>;

/// Explores a world from `first` until it is exhausted, an invariant is violated, or a limit is reached.
pub(crate) fn explore(search: &Search, first: &World) -> Outcome {
    let (spec, root) = (search.spec, fingerprint(first));
    let (mut result, mut depth) = (Outcome::new(spec), 0);
    let mut seen = Seen::with_hasher(ahash::RandomState::with_seeds(1, 2, 3, 4));
    seen.insert(root, root);
    let mut frontier = vec![(root, Box::new(first.clone()))];
    'levels: while !frontier.is_empty() {
        result.depth = Some(depth);
        let mut next_frontier = Vec::new();
        for slice in frontier.chunks(SLICE) {
            result.limit = search.limits.reached(seen.len());
            if result.limit.is_some() {
                break 'levels;
            }
            let chosen = slice.iter().filter(|(hash, _)| search.samples(*hash));
            for (hash, end) in check_liveness(search, &chosen.collect::<Vec<_>>()) {
                match end {
                    Ok(end) => result.ends.push(end),
                    Err(what) if result.counterexample.is_none() => {
                        let events = path(spec, first, &seen, hash);
                        result.counterexample = Some(Counterexample::shortest(liveness::ID, what, events));
                    }
                    Err(_) => {}
                }
            }
            for expansion in expand(search, slice, &seen) {
                merge(spec, expansion, &mut result, &mut seen, &mut next_frontier, first);
            }
            if result.counterexample.is_some() {
                break 'levels;
            }
        }
        (frontier, depth) = (next_frontier, depth + 1);
    }
    result.states = seen.len();
    result
}

/// Checks liveness from these states, in parallel.
fn check_liveness(search: &Search, chosen: &[&(u64, Box<World>)]) -> Vec<(u64, Result<End, String>)> {
    let (spec, threads) = (search.spec, search.threads);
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
    result: &mut Outcome,
    seen: &mut Seen,
    next_frontier: &mut Vec<(u64, Box<World>)>,
    first: &World,
) {
    result.transitions += expansion.steps;
    result.coverage.add(&expansion.coverage);
    for (at, steps) in result.reached.iter_mut().enumerate() {
        if expansion.reached & 1 << at != 0 {
            *steps = steps.or(result.depth.map(|depth| depth + 1));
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
        result.counterexample = Some(Counterexample::shortest(id, description, events));
    }
}

/// Computes all successors of these states, in parallel.
fn expand(search: &Search, slice: &[(u64, Box<World>)], seen: &Seen) -> Vec<Expansion> {
    let (spec, threads) = (search.spec, search.threads.min(slice.len()));
    std::thread::scope(|scope| {
        let parts = slice.chunks(slice.len().div_ceil(threads));
        let workers: Vec<_> = parts.map(|part| scope.spawn(move || expand_part(spec, part, seen))).collect();
        workers.into_iter().map(|worker| worker.join().expect("a search thread panicked")).collect()
    })
}

fn expand_part(spec: &WorldSpec, part: &[(u64, Box<World>)], seen: &Seen) -> Expansion {
    let mut expansion = Expansion::default();
    for (hash, world) in part {
        for event in spec.events(world) {
            expansion.steps += 1;
            let (after, output) = match spec.next(world, &event) {
                Next::World(after, output) => (after, output),
                Next::Nothing => continue,
                Next::Assertion(description) => {
                    expansion.counterexample.get_or_insert((*hash, event, ASSERTION, description));
                    continue;
                }
            };
            let step = Step { before: world, event: &event, after: &after, output: &output };
            expansion.coverage.record(&output);
            expansion.reached |= spec.reached_by(&step);
            let to = fingerprint(&after);
            if seen.contains_key(&to) {
                continue;
            }
            if let Some(violation) = first_violation(&after) {
                expansion.counterexample.get_or_insert((*hash, event, violation.id, violation.what));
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
        let step = spec.events(&world).into_iter().find_map(|event| match spec.next(&world, &event) {
            Next::World(after, _) if fingerprint(&after) == *hash => Some((event, after)),
            Next::World(..) | Next::Nothing | Next::Assertion(_) => None,
        });
        let (event, after) = step.expect("a recorded path must be repeatable");
        events.push(event);
        world = *after;
    }
    events
}
