//! Shrinks a failing plan to a simpler one that still fails.

use crate::engine::Engine;
use crate::plan::{self, Plan};
use crate::run::Outcome;
use proptest::strategy::ValueTree;

/// The maximum number of simpler plans to try.
const TRIES: usize = 2_000;

/// Returns the simplest plan found that violates the same invariant, and its outcome with a trace.
pub fn shrink(engine: Engine, seed: u64, length_ms: u64) -> (Plan, Outcome) {
    let run = |plan: &Plan, with_trace| engine.run(seed, plan, with_trace);
    shrink_tree(plan::tree(seed, length_ms), engine.run_seed(seed, length_ms, false), run)
}

/// Like [`shrink`], for a plan from `tree`. The flag of `run` asks for a trace.
pub(crate) fn shrink_tree(
    mut tree: Box<dyn ValueTree<Value = Plan>>,
    (mut best, outcome): (Plan, Outcome),
    run: impl Fn(&Plan, bool) -> Outcome,
) -> (Plan, Outcome) {
    let Some(id) = outcome.violation.as_ref().map(|violation| violation.id) else { return (best, outcome) };
    let mut tries = 0;
    // The tree lacks the faults that a biased run has added, and large clusters are too slow for so many tries.
    let mut simpler = best.settings.hosts() <= plan::HOSTS && best == tree.current() && tree.simplify();
    while simpler && tries < TRIES {
        tries += 1;
        let candidate = tree.current();
        let again = run(&candidate, false);
        simpler = if again.violation.as_ref().is_some_and(|violation| violation.id == id) {
            best = candidate;
            tree.simplify()
        } else {
            tree.complicate()
        };
    }
    let fails = |plan: &Plan| run(plan, false).violation.is_some_and(|violation| violation.id == id);
    let best = remove_unneeded_faults(best, fails);
    let outcome = run(&best, true);
    (best, outcome)
}

/// Removes faults one at a time while the plan still fails. This is needed because proptest's own shrinking
/// stops at the first fault that it cannot remove.
fn remove_unneeded_faults(mut plan: Plan, fails: impl Fn(&Plan) -> bool) -> Plan {
    let without = |plan: &Plan, at| {
        let mut fewer = plan.clone();
        fewer.faults.remove(at);
        fewer
    };
    loop {
        let before = plan.faults.len();
        for at in (0..before).rev() {
            let fewer = without(&plan, at);
            if fails(&fewer) {
                plan = fewer;
            }
        }
        if plan.faults.len() == before {
            return plan;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::remove_unneeded_faults;
    use crate::plan::{self, Plan};

    #[test]
    fn keeps_only_needed_faults() {
        let plans = (1..).map(|seed| plan::from_seed(seed, 300_000));
        let plan = plans.take(100).find(|plan| plan.faults.len() > 5).expect("a plan with many faults");
        let needed = [plan.faults[2].clone(), plan.faults[5].clone()];
        let fails = |plan: &Plan| needed.iter().all(|fault| plan.faults.contains(fault));
        assert_eq!(remove_unneeded_faults(plan, fails).faults, needed);
    }
}
