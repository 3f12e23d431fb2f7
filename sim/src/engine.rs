//! Selects the code that drives the nodes in a run.

use crate::plan::Plan;
use crate::reconfiguration::{self, Reconfiguration};
use crate::recording::Recording;
use crate::run::{Outcome, Run};
use crate::{driver, run};
use serde::{Deserialize, Serialize};

/// A way to run a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Engine {
    /// The world calls the nodes directly. This is much faster, and every event has its own timestamp.
    World,
    /// The agent's async driver loop calls the nodes, under madsim.
    Driver,
}

impl Engine {
    /// Runs a plan to its end, or to the first violation.
    ///
    /// One seed in four is then run a second time, with configuration changes for the running nodes, and one in eight
    /// with cascading standbys. If only such a run fails, its outcome is returned.
    pub fn run(self, seed: u64, plan: &Plan, with_trace: bool) -> Outcome {
        self.run_both(seed, Run::new(seed, plan, self == Engine::Driver, with_trace))
    }

    /// Runs a plan and records it for a picture.
    pub fn record(self, seed: u64, plan: &Plan) -> Recording {
        let mut run = Run::new(seed, plan, self == Engine::Driver, false);
        run.film = Some(Recording::default());
        self.run_both(seed, run).film.unwrap_or_default()
    }

    /// Performs only the run with configuration changes, for any seed.
    pub fn run_with_config_changes(self, seed: u64, plan: &Plan, with_trace: bool) -> Outcome {
        self.finish(seed, Run::new(seed, plan, self == Engine::Driver, with_trace).with_config_changes(seed))
    }

    fn run_both(self, seed: u64, run: Run) -> Outcome {
        let second = Reconfiguration::applies_to(seed).then(|| run.clone().with_config_changes(seed));
        let cascade = run.with_cascade(seed);
        let mut outcome = self.finish(seed, run);
        for second in second.into_iter().chain(cascade) {
            if outcome.violation.is_some() {
                break;
            }
            let second = self.finish(seed, second);
            if second.violation.is_some() {
                return second;
            }
            // Of the second run's events, count only the configuration changes. A sweep's minimum event counts
            // assume one run per seed.
            let counts = &mut outcome.counts;
            counts.told.extend(second.counts.told.get_key_value(reconfiguration::LABEL));
            counts.virtual_us += second.counts.virtual_us;
            counts.steps += second.counts.steps;
            for (transition, count) in second.counts.moves {
                *counts.moves.entry(transition).or_default() += count;
            }
        }
        outcome
    }

    fn finish(self, seed: u64, run: Run) -> Outcome {
        match self {
            Engine::World => run::finish(run),
            Engine::Driver => driver::finish(seed, run),
        }
    }

    /// The command that runs this seed again and prints its trace.
    pub fn replay_command(self, seed: u64, plan: &Plan) -> String {
        let command = if self == Engine::World { "run" } else { "driver" };
        let length = match plan.length_ms {
            300_000 => String::new(),
            length_ms => format!(" --seconds {}", length_ms / 1_000),
        };
        format!("cargo sim {command} --seed {seed}{length} --trace")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{self, Knobs};

    #[test]
    fn config_changes_alone_cause_no_failover() {
        let plan =
            Plan { knobs: Knobs::quiet(5_000), troubles: Vec::new(), length_ms: 200_000, bereaved: false };
        for (engine, seeds) in [(Engine::World, 0..20), (Engine::Driver, 20..25)] {
            for seed in seeds {
                let Outcome { counts, violation, story: trace, .. } =
                    engine.run_with_config_changes(seed, &plan, true);
                assert_eq!(violation, None, "seed {seed}: {trace}");
                assert!(counts.told[reconfiguration::LABEL] > 9, "seed {seed}: {trace}");
                assert_eq!((counts.told["became primary"], counts.lost), (1, 0), "seed {seed}: {trace}");
            }
        }
    }

    #[test]
    fn second_run_leaves_the_first_unchanged() {
        let seed = (0..).find(|seed| Reconfiguration::applies_to(*seed)).unwrap();
        let plan = plan::from_seed(seed, 60_000);
        let (both, first) = (Engine::World.run(seed, &plan, true), run::run(seed, &plan, true));
        assert_eq!((both.fingerprint, &both.story), (first.fingerprint, &first.story));
        assert!(both.counts.told.contains_key(reconfiguration::LABEL));
        assert!(!first.counts.told.contains_key(reconfiguration::LABEL));
    }
}
