//! Runs the agent's real async driver loop under madsim, against the simulated world.
//!
//! In a [`run`](crate::run), the world owns the nodes and calls them. Here [`primacy_driver::run`] does, in
//! one task per agent, and the world keeps clones of the nodes for the invariants. madsim provides the clock
//! and polls the tasks in an order derived from the seed. Its timers have a resolution of one millisecond, so
//! events within the same millisecond happen together.
//!
//! A frozen agent, or one on a suspended host, is not polled. A killed agent is dropped at its current await
//! point.

mod checks;
mod contract;
mod harness;
mod io;
mod process;
mod task;

use crate::plan::Plan;
use crate::run::{Outcome, Run};
use harness::Harness;
use madsim::runtime::Runtime;

/// Runs a plan to its end, or to the first violation. A panic in an agent counts as a violation.
pub fn run(seed: u64, plan: &Plan, with_trace: bool) -> Outcome {
    finish(seed, Run::new(seed, plan, true, with_trace))
}

/// Continues a run with externally driven agents to its end, or to the first violation.
pub fn finish(seed: u64, run: Run) -> Outcome {
    // Use a new thread: hash map order and other thread-local state are reproducible only there.
    let thread = std::thread::spawn(move || {
        let runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
        runtime.block_on(step_world(run))
    });
    thread.join().expect("only agents panic, and their panics are caught")
}

async fn step_world(run: Run) -> Outcome {
    let harness = Harness::new(run);
    while harness.due().await {
        harness.next();
    }
    harness.end()
}

#[cfg(test)]
mod tests {
    use super::run;
    use crate::plan;

    #[test]
    fn driver_run_is_deterministic() {
        for seed in [3, 8] {
            let plan = plan::from_seed(seed, 300_000);
            let (one, two) = (run(seed, &plan, true), run(seed, &plan, true));
            assert!(one.counts.events.contains_key("became primary"), "no primary in: {}", one.trace);
            assert_eq!(one.trace, two.trace);
            assert_eq!(one.fingerprint, two.fingerprint);
            assert_eq!(one.counts, two.counts);
        }
    }

    #[test]
    fn different_seeds_give_different_runs() {
        let plan = plan::from_seed(3, 60_000);
        assert_ne!(run(3, &plan, false).fingerprint, run(4, &plan, false).fingerprint);
    }
}
