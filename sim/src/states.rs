//! Generates the state machine page from the role transitions that seeded runs perform.

use crate::engine::Engine;
use crate::run::Counts;
use crate::world::Transition;
use crate::{plan, report};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
/// The page is generated from the seeds `0..SEEDS`.
const SEEDS: u64 = 600;

/// The transitions that those seeds perform.
pub(crate) fn observed_transitions() -> BTreeSet<Transition> {
    let mut counts = Counts::default();
    for seed in 0..SEEDS {
        report::add(&mut counts, &Engine::World.run(seed, &plan::from_seed(seed, 300_000), false).counts);
    }
    counts.moves.into_keys().collect()
}

/// Generates the text of `docs/internals/state-machine.md`.
pub fn document() -> String {
    let mut text = String::from(
        "# The state machine\n\n`cargo sim states --write` generates this page from the role transitions of 600 seeded \
             simulations, and a test fails\nif it is out of date. The roles are defined in `core/src/state/role.rs`. Each arrow \
             lists the inputs that caused the\ntransition.\n\n## Roles\n\n```mermaid\nstateDiagram-v2\n    [*] --> starting\n",
    );
    let mut edges: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    let mut handled: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for (before, input, after) in &observed_transitions() {
        if before != after {
            edges.entry((*before, *after)).or_default().insert(*input);
        }
        handled.entry(*before).or_default().insert(*input);
    }
    for ((before, after), inputs) in &edges {
        let inputs: Vec<_> = inputs.iter().copied().collect();
        writeln!(text, "    {before} --> {after}: {}", inputs.join(", ")).expect("writing to a string");
    }
    text.push_str("```\n\n## Inputs handled in each role\n\n| Role | Inputs |\n|---|---|\n");
    for (role, inputs) in &handled {
        let inputs: Vec<_> = inputs.iter().copied().collect();
        writeln!(text, "| {role} | {} |", inputs.join(", ")).expect("writing to a string");
    }
    text
}

/// The path of the generated page.
pub fn path() -> std::path::PathBuf {
    crate::checkout::path("docs/internals/state-machine.md")
}

#[cfg(test)]
mod tests {
    #[test]
    fn state_machine_page_is_current() {
        let written = std::fs::read_to_string(super::path()).expect("read docs/internals/state-machine.md");
        assert!(written == super::document(), "run: cargo sim states --write");
    }
}
