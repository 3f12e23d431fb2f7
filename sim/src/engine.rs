//! Selects the code that drives the nodes in a run.

use crate::plan::{self, Plan};
use crate::reconfiguration::{self, Reconfiguration};
use crate::recording::Recording;
use crate::run::{Outcome, Run};
use crate::{checkout, run};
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

const NO_MADSIM: &str = "this build of primacy-sim lacks the madsim engine, which runs the agent's event loop. Use the one in \
    Primacy's packages, or install it with: RUSTFLAGS='--cfg madsim' cargo install --force --locked --git URL primacy-sim. In a \
    checkout, unset RUSTFLAGS and use `cargo sim`";

impl Engine {
    /// Checks that this build has the engine. Running a missing one panics.
    ///
    /// # Errors
    /// The message says how to get the engine.
    pub fn require(self) -> anyhow::Result<Engine> {
        anyhow::ensure!(self == Engine::World || cfg!(madsim), NO_MADSIM);
        Ok(self)
    }

    /// Runs a plan to its end, or to the first violation.
    ///
    /// One seed in four is then run a second time, with configuration changes for the running nodes, one in eight
    /// with cascading standbys, and some with inquiries. If only such a run fails, its outcome is returned.
    pub fn run(self, seed: u64, plan: &Plan, with_trace: bool) -> Outcome {
        self.run_both(seed, Run::new(seed, plan, self == Engine::Driver, with_trace))
    }

    /// The same as [`Engine::run`].
    #[doc(hidden)]
    pub fn run_cluster(self, seed: u64, plan: &Plan, with_trace: bool) -> Outcome {
        self.run(seed, plan, with_trace)
    }

    /// Runs a seed. Also returns its plan, which for a [biased](plan::BIASED_SEEDS) seed includes the faults that the run added.
    /// [`Engine::run`] repeats the run from that plan.
    pub fn run_seed(self, seed: u64, length_ms: u64, with_trace: bool) -> (Plan, Outcome) {
        let mut plan = plan::from_seed(seed, length_ms);
        if !plan::BIASED_SEEDS.contains(&seed) {
            let outcome = self.run(seed, &plan, with_trace);
            return (plan, outcome);
        }
        let new_run = |plan: &Plan| Run::new(seed, plan, self == Engine::Driver, with_trace);
        let (run, added) = new_run(&plan).with_bias(seed);
        let first = self.finish(seed, run);
        plan.troubles.append(&mut added.lock().expect("no holder of the lock panics"));
        let outcome = self.run_variants(seed, variants(seed, &new_run(&plan)), first);
        (plan, outcome)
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
        let variants = variants(seed, &run);
        self.run_variants(seed, variants, self.finish(seed, run))
    }

    /// Performs the further runs of a seed, given the outcome of its first.
    fn run_variants(self, seed: u64, variants: Vec<Run>, mut outcome: Outcome) -> Outcome {
        for second in variants {
            if outcome.violation.is_some() {
                break;
            }
            let second = self.finish(seed, second);
            if second.violation.is_some() {
                return second;
            }
            // Of the second run's events, count only those that the first cannot have. A sweep's minimum event counts
            // assume one run per seed.
            let counts = &mut outcome.counts;
            counts.told.extend(second.counts.told.get_key_value(reconfiguration::LABEL));
            counts.told.extend(second.counts.told.get_key_value(run::CRASH_FAILOVER));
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
            #[cfg(madsim)]
            Engine::Driver => crate::driver::finish(seed, run),
            #[cfg(not(madsim))]
            Engine::Driver => panic!("seed {seed}: {NO_MADSIM}"),
        }
    }

    /// The command that runs this seed again and prints its trace.
    pub fn replay_command(self, seed: u64, plan: &Plan) -> String {
        let command = if self == Engine::World { "run" } else { "driver" };
        let length = match plan.length_ms {
            300_000 => String::new(),
            length_ms => format!(" --seconds {}", length_ms / 1_000),
        };
        format!("{} {command} --seed {seed}{length} --trace", checkout::program())
    }
}

/// The further runs of a seed, given its first one before the start.
fn variants(seed: u64, run: &Run) -> Vec<Run> {
    let reconfigured = Reconfiguration::applies_to(seed).then(|| run.clone().with_config_changes(seed));
    let asking = reconfigured.as_ref().unwrap_or(run).with_inquiries(seed);
    reconfigured.into_iter().chain(run.with_cascade(seed)).chain(asking).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::first_violation;
    use crate::plan::Knobs;

    #[test]
    fn plan_of_a_biased_seed_repeats_its_run() {
        let mut added = 0;
        for seed in plan::BIASED_SEEDS.take(12) {
            let (plan, biased) = Engine::World.run_seed(seed, 300_000, true);
            added += plan.troubles.len() - plan::from_seed(seed, 300_000).troubles.len();
            let again = Engine::World.run(seed, &plan, true);
            assert_eq!((again.fingerprint, again.story), (biased.fingerprint, biased.story), "seed {seed}");
        }
        assert!(added > 50, "only {added} faults were added");
    }

    /// Clocks that are far too slow make leases overlap, and some exemptions end between two inputs.
    #[test]
    fn steady_steps_hide_no_violation() {
        let mut violations = 0;
        for seed in 0..60 {
            let mut plan = plan::from_seed(seed, 300_000);
            plan.knobs.clock_ppm = vec![-300_000, 0, -150_000];
            let mut run = Run::new(seed, &plan, false, false);
            while run.due().is_some() {
                let steps = run.steps();
                run.next();
                if run.steps() > steps && first_violation(&run.world).is_some() {
                    assert_eq!(run.due(), None, "seed {seed} continues after a violation");
                    violations += 1;
                }
            }
        }
        assert!(violations > 5, "only {violations} runs have a violation");
    }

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
