//! Explores worlds and says what was found.

use crate::live::{self, End};
use crate::search::{Broken, Found, explore};
use crate::step::{Next, next};
use crate::story;
use crate::worlds::{Named, WORLDS};
use primacy_sim::junit::Case;
use primacy_sim::report;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

/// A world with more states than this is taken for one that grows without end.
const STATES_MAX: usize = 20_000_000;

/// It is looked how it goes on if nothing more goes wrong: from every state of a world that has no more than these ...
const SMALL: usize = 30_000;

/// ... and from about so many of a larger one.
const LOOKED_AT: u64 = 1_000;

/// What the quick worlds must show together: every role, and every kind of effect. Only nobody freezes there: the store
/// never goes back.
const SHOWN: [&str; 31] = [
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
    "look",
    "initdb",
    "clone",
    "rewind",
    "set aside",
    "start standby",
    "start in place",
    "follow",
    "close sources",
    "promote",
    "settle",
    "require",
    "checkpoint",
    "stop",
    "kill",
    "arm",
    "reply",
    "tell",
    "exit",
];

/// A world with more states than this takes about a minute.
const LARGE: usize = 300_000;

/// The small ones first, then the large ones, from another one on for each lot.
pub fn rotated(worlds: Vec<&'static Named>, lot: usize) -> Vec<&'static Named> {
    let (mut large, mut order): (Vec<_>, Vec<_>) =
        worlds.into_iter().partition(|named| named.states() > LARGE);
    let first = lot % large.len().max(1);
    large.rotate_left(first);
    order.append(&mut large);
    order
}

/// Explores these worlds, and says what came of each. None is begun after `end`. With `write`, state counts are
/// recorded instead of compared.
pub fn all(worlds: &[&Named], end: Option<Instant>, write: bool) -> Vec<Case> {
    let mut shown = BTreeSet::new();
    let in_time = |_: &&&Named| end.is_none_or(|end| Instant::now() < end);
    let mut cases: Vec<Case> =
        worlds.iter().take_while(in_time).map(|named| one(named, &mut shown, write)).collect();
    let (worlds, left) = worlds.split_at(cases.len());
    if !left.is_empty() {
        let names: Vec<_> = left.iter().map(|named| named.name).collect();
        println!("left for other commits: {}", names.join(", "));
    }
    if WORLDS.iter().filter(|named| !named.long).all(|named| worlds.iter().any(|one| one.name == named.name))
    {
        let never: Vec<_> = SHOWN.into_iter().filter(|what| !shown.contains(what)).collect();
        let failure = (!never.is_empty()).then(|| format!("never in any world: {}", never.join(", ")));
        println!("roles and effects: {}", failure.as_deref().unwrap_or("each seen somewhere"));
        cases.push(Case { name: "roles and effects".to_owned(), seconds: None, failure });
    }
    let failed = cases.iter().filter(|case| case.failure.is_some()).count();
    if let Some(most) = memory() {
        println!("at most {most} of memory");
    }
    println!("test result: {} passed; {failed} failed", cases.len() - failed);
    cases
}

/// The most memory that this process has had so far, as Linux tells it.
fn memory() -> Option<String> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let most = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    let kibibytes: u64 = most.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(format!("{} MiB", kibibytes / 1_024))
}

/// Explores these worlds up to the first violation, and says whether there was one.
pub fn first(worlds: &[&Named]) -> bool {
    // A violation is expected here, and a node's own check may be what finds it.
    std::panic::set_hook(Box::new(|_| {}));
    worlds.iter().any(|named| {
        let found = explore(named, STATES_MAX, looked_at(named));
        let broken = found.broken.as_ref();
        if let Some(broken) = broken {
            let (states, steps) = (found.states, broken.events.len());
            println!(
                "caught by {} after {states} states, {steps} steps in world {}: {}",
                broken.id, named.name, broken.what
            );
        }
        broken.is_some()
    })
}

fn one(named: &Named, shown: &mut BTreeSet<&'static str>, write: bool) -> Case {
    let mut found = explore(named, STATES_MAX, looked_at(named));
    shown.append(&mut found.shown);
    println!(
        "{:10} {} states, {} steps, depth {}, {:.1} s, {}",
        named.name,
        found.states,
        found.steps,
        found.depth,
        found.seconds,
        if found.exhausted { "exhausted" } else { "not exhausted" }
    );
    if let Some(broken) = &found.broken {
        tell(named, broken);
    }
    for (sometimes, depth) in named.sometimes.iter().zip(&found.reached) {
        match depth {
            Some(depth) => println!("           {}: after {depth} steps", sometimes.name),
            None => println!("           {}: NEVER", sometimes.name),
        }
    }
    if named.heals {
        tell_ends(&found.ends);
    }
    let wrong = wrong(named, &found, write);
    let failure = (!wrong.is_empty()).then(|| wrong.join("\n"));
    Case { name: named.name.to_owned(), seconds: Some(found.seconds), failure }
}

/// One in so many of its states.
fn looked_at(named: &Named) -> Option<u64> {
    let every = if named.states() <= SMALL { 1 } else { named.states() as u64 / LOOKED_AT };
    named.heals.then_some(every)
}

/// How it goes on if nothing more goes wrong.
fn tell_ends(ends: &[End]) {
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
        "           of {} states {} become healthy, after at most {most} steps",
        ends.len(),
        steps.len()
    );
    for (why, count) in operators {
        println!("           {count} need an operator: {why}");
    }
}

/// What isn't as it must be, besides what was told.
fn wrong(named: &Named, found: &Found, write: bool) -> Vec<String> {
    let broken = found.broken.iter();
    let mut wrong: Vec<String> = broken
        .map(|broken| format!("{} {} in {} steps", broken.id, broken.what, broken.events.len()))
        .collect();
    let reached = named.sometimes.iter().zip(&found.reached);
    wrong.extend(
        reached
            .filter(|(_, depth)| depth.is_none())
            .map(|(sometimes, _)| format!("never: {}", sometimes.name)),
    );
    if !found.exhausted {
        wrong.push("not exhausted".to_owned());
    }
    if write && wrong.is_empty() {
        wrong.extend(named.write_states(found.states).err().map(|error| format!("{error:#}")));
    } else if found.states != named.states() {
        let expected = named.states();
        println!(
            "           {expected} states were expected: if the change is meant, run again with --write"
        );
        wrong.push(format!("{} states instead of {expected}", found.states));
    }
    wrong
}

/// What happened, event by event, with what was told, and how the hosts stood after the last one but one.
fn tell(named: &Named, broken: &Broken) {
    println!("           BROKEN {} {} in {} steps:", broken.id, broken.what, broken.events.len());
    if broken.events.is_empty() {
        return;
    }
    let mut world = named.begin();
    for event in &broken.events {
        println!("             {event}");
        let Next::World(after, trail) = next(&world, event) else { break };
        for (host, told) in &trail.told {
            println!("               {}: {told}", named.name_of(*host));
        }
        world = *after;
    }
    if broken.id == "I16" {
        for line in live::told(named, &world) {
            println!("             {line}");
        }
    }
    for row in report::hosts(&world) {
        println!("           {row}");
    }
    println!("           as a story for the simulator, tests/scenarios/{}.txt:", named.name);
    for line in story::of(named, &broken.what, &broken.events).lines() {
        println!("             {line}");
    }
}

#[cfg(test)]
mod tests {
    use super::{LARGE, rotated};
    use crate::worlds::WORLDS;

    #[test]
    fn each_large_world_has_its_turn_and_the_small_ones_always() {
        let all = || WORLDS.iter().collect::<Vec<_>>();
        let small = WORLDS.iter().filter(|named| named.states() <= LARGE).count();
        let mut firsts: Vec<_> =
            (0..WORLDS.len() - small).map(|lot| rotated(all(), lot)[small].name).collect();
        assert!(rotated(all(), 7)[..small].iter().all(|named| named.states() <= LARGE));
        firsts.sort_unstable();
        firsts.dedup();
        assert_eq!(firsts.len(), WORLDS.len() - small);
    }
}
