//! `cargo model check`: explores worlds and reports the results.

use crate::liveness::{self, End};
use crate::scenario;
use crate::search::{Counterexample, SearchResult, explore};
use crate::step::{Next, next};
use crate::worlds::{WORLDS, WorldSpec};
use primacy_sim::junit::Case;
use primacy_sim::report;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

/// A world with more states than this is assumed to be unbounded.
const STATES_MAX: usize = 20_000_000;

/// Liveness is checked from every state of a world that has at most this many states.
const SMALL: usize = 30_000;

/// In a larger world, liveness is checked from about this many sampled states.
const LIVENESS_SAMPLES: u64 = 1_000;

/// The roles and effects that the default worlds must cover together. The `frozen` role is missing because no
/// world rolls back the store.
const REQUIRED_COVERAGE: [&str; 31] = [
    "starting",
    "vacant",
    "bootstrap",
    "standby",
    "candidate",
    "claiming",
    "promoting",
    "primary",
    "leaving",
    "stopped",
    "read",
    "write",
    "probe",
    "initdb",
    "clone",
    "rewind",
    "quarantine",
    "start standby",
    "start in place",
    "follow",
    "stop WAL sources",
    "promote",
    "finish promotion",
    "set synchronous standbys",
    "checkpoint",
    "stop",
    "kill",
    "arm",
    "reply",
    "emit event",
    "exit",
];

/// A world with more states than this takes about a minute to explore.
const LARGE: usize = 300_000;

/// Orders the worlds with the small ones first. The large ones follow, rotated by `rotation`, so that each commit
/// starts with a different one.
pub fn rotated(worlds: Vec<&'static WorldSpec>, rotation: usize) -> Vec<&'static WorldSpec> {
    let (mut large, mut ordered): (Vec<_>, Vec<_>) =
        worlds.into_iter().partition(|spec| spec.states() > LARGE);
    let first = rotation % large.len().max(1);
    large.rotate_left(first);
    ordered.append(&mut large);
    ordered
}

/// Explores these worlds and returns a result for each. No world is started after `end`. With `write`, state
/// counts are recorded instead of compared.
pub fn all(worlds: &[&WorldSpec], end: Option<Instant>, write: bool) -> Vec<Case> {
    let mut coverage = BTreeSet::new();
    let in_time = |_: &&&WorldSpec| end.is_none_or(|end| Instant::now() < end);
    let mut cases: Vec<Case> =
        worlds.iter().take_while(in_time).map(|spec| one(spec, &mut coverage, write)).collect();
    let (worlds, left) = worlds.split_at(cases.len());
    if !left.is_empty() {
        let names: Vec<_> = left.iter().map(|spec| spec.name).collect();
        println!("skipped for lack of time: {}", names.join(", "));
    }
    if WORLDS.iter().filter(|spec| !spec.long).all(|spec| worlds.iter().any(|one| one.name == spec.name)) {
        let never: Vec<_> = REQUIRED_COVERAGE.into_iter().filter(|what| !coverage.contains(what)).collect();
        let failure = (!never.is_empty()).then(|| format!("not covered by any world: {}", never.join(", ")));
        println!("roles and effects: {}", failure.as_deref().unwrap_or("all covered"));
        cases.push(Case { name: "roles and effects".to_owned(), seconds: None, failure });
    }
    let failed = cases.iter().filter(|case| case.failure.is_some()).count();
    if let Some(most) = memory() {
        println!("peak memory: {most}");
    }
    println!("test result: {} passed; {failed} failed", cases.len() - failed);
    cases
}

/// The peak resident memory of this process, as Linux reports it.
fn memory() -> Option<String> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let most = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    let kibibytes: u64 = most.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(format!("{} MiB", kibibytes / 1_024))
}

/// Explores these worlds up to the first violation, and returns whether there was one.
pub fn first(worlds: &[&WorldSpec]) -> bool {
    // Silence panics: a violation is expected here, and a node's assertion may be the check that finds it.
    std::panic::set_hook(Box::new(|_| {}));
    worlds.iter().any(|spec| {
        let result = explore(spec, STATES_MAX, liveness_interval(spec));
        let counterexample = result.counterexample.as_ref();
        if let Some(counterexample) = counterexample {
            let (states, steps) = (result.states, counterexample.events.len());
            println!(
                "caught by {} after {states} states, {steps} steps in world {}: {}",
                counterexample.id, spec.name, counterexample.what
            );
        }
        counterexample.is_some()
    })
}

fn one(spec: &WorldSpec, coverage: &mut BTreeSet<&'static str>, write: bool) -> Case {
    let mut result = explore(spec, STATES_MAX, liveness_interval(spec));
    coverage.append(&mut result.coverage);
    println!(
        "{}: {} states, {} transitions, depth {}, {:.1} s, {}",
        spec.name,
        result.states,
        result.steps,
        result.depth,
        result.seconds,
        if result.exhausted { "fully explored" } else { "not fully explored" }
    );
    if let Some(counterexample) = &result.counterexample {
        print_counterexample(spec, counterexample);
    }
    for (goals, depth) in spec.goals.iter().zip(&result.reached) {
        match depth {
            Some(depth) => println!("           reached after {depth} steps: {}", goals.name),
            None => println!("           NOT REACHED: {}", goals.name),
        }
    }
    if spec.checks_liveness {
        print_liveness(&result.ends);
    }
    let failures = failures(spec, &result, write);
    let failure = (!failures.is_empty()).then(|| failures.join("\n"));
    Case { name: spec.name.to_owned(), seconds: Some(result.seconds), failure }
}

/// The sampling interval of the liveness check, or `None` if the world has no such check.
fn liveness_interval(spec: &WorldSpec) -> Option<u64> {
    let every = if spec.states() <= SMALL { 1 } else { spec.states() as u64 / LIVENESS_SAMPLES };
    spec.checks_liveness.then_some(every)
}

/// Prints the results of the liveness check.
fn print_liveness(ends: &[End]) {
    let mut operators: BTreeMap<&str, usize> = BTreeMap::new();
    let mut steps = Vec::new();
    for end in ends {
        match end {
            End::Healthy(after) => steps.push(*after),
            End::NeedsOperator(why) => *operators.entry(why).or_default() += 1,
        }
    }
    let most = steps.iter().max().copied().unwrap_or_default();
    println!(
        "           liveness: of {} sampled states, {} become healthy within {most} steps",
        ends.len(),
        steps.len()
    );
    for (why, count) in operators {
        println!("           {count} need an operator: {why}");
    }
}

/// Lists the reasons why the world fails: a violation, an unreached goal, or an incomplete or changed state
/// count.
fn failures(spec: &WorldSpec, result: &SearchResult, write: bool) -> Vec<String> {
    let counterexample = result.counterexample.iter();
    let mut failures: Vec<String> = counterexample
        .map(|counterexample| {
            format!("{} {} in {} steps", counterexample.id, counterexample.what, counterexample.events.len())
        })
        .collect();
    let reached = spec.goals.iter().zip(&result.reached);
    failures.extend(
        reached.filter(|(_, depth)| depth.is_none()).map(|(goals, _)| format!("not reached: {}", goals.name)),
    );
    if !result.exhausted {
        failures.push("not fully explored".to_owned());
    }
    if write && failures.is_empty() {
        failures.extend(spec.write_states(result.states).err().map(|error| format!("{error:#}")));
    } else if result.states != spec.states() {
        let expected = spec.states();
        println!("           expected {expected} states; if the change is intended, run again with --write");
        failures.push(format!("{} states instead of {expected}", result.states));
    }
    failures
}

/// Prints a counterexample: each event with the nodes' reactions, the final state of the hosts, and an
/// equivalent scenario.
fn print_counterexample(spec: &WorldSpec, counterexample: &Counterexample) {
    println!(
        "           VIOLATED {} {} in {} steps:",
        counterexample.id,
        counterexample.what,
        counterexample.events.len()
    );
    if counterexample.events.is_empty() {
        return;
    }
    let mut world = spec.initial_state();
    for event in &counterexample.events {
        println!("             {event}");
        let Next::World(after, output) = next(&world, event) else { break };
        for (host, emitted) in &output.told {
            println!("               {}: {emitted}", spec.name_of(*host));
        }
        world = *after;
    }
    if counterexample.id == "I16" {
        for line in liveness::trace(spec, &world) {
            println!("             {line}");
        }
    }
    for row in report::hosts(&world) {
        println!("           {row}");
    }
    println!("           as a simulator scenario, for tests/scenarios/{}.txt:", spec.name);
    for line in scenario::of(spec, &counterexample.what, &counterexample.events).lines() {
        println!("             {line}");
    }
}

#[cfg(test)]
mod tests {
    use super::{LARGE, rotated};
    use crate::worlds::WORLDS;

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
}
