//! What a person reads: a failing run with its plan and the command that replays it; a sweep with its counts.

use crate::engine::Engine;
use crate::plan::{Plan, name};
use crate::run::{Counts, Outcome};
use crate::world::World;
use crate::world::host::{Agent, SimGuard};
use primacy_core::Time;
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// So much of the story is shown: its end.
const STORY_LINES: usize = 40;

/// A failing run: what, in which plan, how the hosts stood, and how to see it again.
pub fn failure(engine: Engine, seed: u64, plan: &Plan, shrunk: Option<&Plan>, outcome: &Outcome) -> String {
    let mut text = String::new();
    let what = outcome.violation.as_ref().map_or(String::from("nothing"), ToString::to_string);
    let at = outcome.world.now as f64 / 1e6;
    let mut line = |line: String| writeln!(text, "{line}").expect("writing to a string");
    line(format!("FAILED  seed {seed}  {what}  at {at:.3}s, step {}", outcome.counts.steps));
    let shown = shrunk.unwrap_or(plan);
    line(format!("plan    {}", shown.knobs));
    line(match shrunk {
        Some(shrunk) => {
            format!("        {} troubles; these {} are enough:", plan.troubles.len(), shrunk.troubles.len())
        }
        None => format!("        {} troubles:", plan.troubles.len()),
    });
    let mut troubles: Vec<_> = shown.troubles.iter().collect();
    troubles.sort_by_key(|trouble| trouble.at_ms);
    for trouble in troubles {
        line(format!("        {trouble}"));
    }
    if shrunk.is_some() {
        let story: Vec<_> = outcome.story.lines().collect();
        for told in &story[story.len().saturating_sub(STORY_LINES)..] {
            line(format!("   {told}"));
        }
    }
    for row in hosts(&outcome.world) {
        line(format!("last    {row}"));
    }
    line(format!("replay  {}", engine.replay_command(seed, plan)));
    text
}

/// One line for each host.
pub fn hosts(world: &World) -> Vec<String> {
    let row = |host: u8| {
        let one = &world.hosts[usize::from(host)];
        let agent = match &one.agent {
            Agent::Down => "agent down".to_owned(),
            Agent::Up(node) => node.role().label().to_owned(),
            Agent::Frozen(node) => format!("{} (frozen)", node.role().label()),
        };
        let local = world.local(host);
        let left = |end: Time| match i128::from(end.0) - i128::from(local.0) {
            // Models count in ticks.
            ticks if world.setup.instant => format!("{ticks} ticks left"),
            us => format!("{:.3}s left", us as f64 / 1e6),
        };
        let authority = one.node().and_then(|node| node.lease_deadline()).map_or("none".to_owned(), left);
        let guard = match one.guard {
            SimGuard::Dead => "dead".to_owned(),
            SimGuard::Idle => "idle".to_owned(),
            SimGuard::Armed { epoch, until } => {
                format!("armed t{epoch} {}", left(until))
            }
        };
        let data =
            one.postgres.data.as_ref().map_or("no data".to_owned(), |data| data.position().to_string());
        let power = if one.up { "" } else { "  no power" };
        let process = one.postgres.process;
        format!("{} {agent:22} {process:?}  {data}  authority {authority}  guard {guard}{power}", name(host))
    };
    (0u8..).zip(&world.hosts).map(|(host, _)| row(host)).collect()
}

/// Adds one run's counts to a sweep's.
pub fn add(total: &mut Counts, one: &Counts) {
    fn sum(total: &mut BTreeMap<&'static str, u64>, one: &BTreeMap<&'static str, u64>) {
        for (word, count) in one {
            *total.entry(word).or_default() += count;
        }
    }
    total.virtual_us += one.virtual_us;
    total.steps += one.steps;
    total.commits += one.commits;
    total.lost += one.lost;
    sum(&mut total.told, &one.told);
    sum(&mut total.troubles, &one.troubles);
    sum(&mut total.roles, &one.roles);
    for (step, count) in &one.moves {
        *total.moves.entry(*step).or_default() += count;
    }
}

/// A sweep in a few lines.
pub fn counts(counts: &Counts) -> String {
    let list = |map: &BTreeMap<&'static str, u64>| {
        map.iter().map(|(word, count)| format!("{word} {count}")).collect::<Vec<_>>().join(", ")
    };
    format!(
        "virtual   {:.0} s, {} steps\ncommits   {} acknowledged, {} of them lost (asynchronous)\nevents    {}\n\
         troubles  {}\nroles     {} (at the end of a run)\n",
        counts.virtual_us as f64 / 1e6,
        counts.steps,
        counts.commits,
        counts.lost,
        list(&counts.told),
        list(&counts.troubles),
        list(&counts.roles)
    )
}

/// What a sweep of so many seeds must have reached, or it says nothing: (count, per thousand seeds).
pub const FLOORS: [(&str, u64); 31] = [
    ("takeover", 4_000),
    ("fast takeover", 220),
    ("pledge withdrawn", 25),
    ("rule changed", 4_000),
    ("led", 3_500),
    ("lapse seen", 2_800),
    ("release seen", 250),
    ("yielded", 550),
    ("holder came back", 480),
    ("lived on promises", 5_000),
    ("election lost", 1_800),
    ("resumed", 120),
    ("restart in place", 180),
    ("primary hung", 60),
    ("primary given up", 100),
    ("orderly demotion", 1_700),
    ("lease lost", 2_300),
    ("handed over", 230),
    ("rewind begun", 380),
    ("rewound", 250),
    ("rewind failed", 100),
    ("moved aside", 60),
    ("WAL gone", 35),
    ("new copy wanted", 35),
    ("restart wanted", 700),
    ("froze", 480),
    ("guard lost", 430),
    ("stopped", 150),
    ("left without a fence", 300),
    ("agent went", 130),
    ("deserted", 80),
];

/// The floors that a sweep hasn't reached. Few seeds say little about rare things, so what chance alone explains is let
/// pass: three times the spread of a count that has the floor for its mean.
pub fn below_floor(counts: &Counts, seeds: u64) -> Vec<String> {
    let missed = FLOORS.iter().filter_map(|(word, per_thousand)| {
        let (reached, mean) = (counts.told.get(word).copied().unwrap_or(0), per_thousand * seeds / 1_000);
        let floor = mean.saturating_sub(3 * mean.isqrt());
        (reached < floor).then(|| format!("{word}: {reached}, at least {floor} expected"))
    });
    let mut missed: Vec<_> = missed.collect();
    let flagged = counts.roles.get("(needs an operator)").copied().unwrap_or(0);
    // 38 of 50,000, all of them after a promotion by hand of the only copy that could lead; but two of the first 200.
    if flagged > seeds / 500 + 2 {
        missed.push(format!("{flagged} runs ended with a call for an operator, more than one in 500"));
    }
    missed
}
