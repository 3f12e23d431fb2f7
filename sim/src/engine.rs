//! Selects the code that drives the nodes in a run.

use crate::plan::{self, DEFAULT_SEEDS, Members, Plan};
use crate::reconfiguration::Reconfiguration;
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

    /// Runs a plan to its end, or to the first violation, with the settings and the further faults that the seed selects.
    pub fn run(self, seed: u64, plan: &Plan, with_trace: bool) -> Outcome {
        self.finish(seed, self.seeded_run(seed, plan, with_trace))
    }

    /// Runs a seed. One seed in four has configuration changes for the running nodes,
    /// and one in eight has cascading standbys.
    ///
    /// Also returns the plan, which for a [biased](plan::BIASED_SEEDS) or [burst](plan::BURST_SEEDS) seed includes the faults that the run added.
    /// [`Engine::run`] repeats the run from that plan.
    pub fn run_seed(self, seed: u64, length_ms: u64, with_trace: bool) -> (Plan, Outcome) {
        let mut plan = plan::from_seed(seed, length_ms);
        if !(plan::BIASED_SEEDS.start..plan::BURST_SEEDS.end).contains(&seed) {
            let outcome = self.run(seed, &plan, with_trace);
            return (plan, outcome);
        }
        let (run, added) = self.seeded_run(seed, &plan, with_trace).with_bias(seed);
        let outcome = self.finish(seed, run);
        plan.faults.append(&mut added.lock().expect("no holder of the lock panics"));
        (plan, outcome)
    }

    /// Runs a plan and records it for a picture.
    pub fn record(self, seed: u64, plan: &Plan) -> Recording {
        let mut run = self.seeded_run(seed, plan, false);
        run.recording = Some(Recording::default());
        self.finish(seed, run).recording.unwrap_or_default()
    }

    /// Runs a plan with configuration changes, for any seed.
    pub fn run_with_config_changes(self, seed: u64, plan: &Plan, with_trace: bool) -> Outcome {
        self.finish(seed, self.new_run(seed, plan, with_trace).with_config_changes(seed))
    }

    fn new_run(self, seed: u64, plan: &Plan, with_trace: bool) -> Run {
        if DEFAULT_SEEDS.contains(&seed) {
            let mut members = Members::defaults(plan.settings.hosts());
            if self == Engine::World {
                members.layout = plan::layout(seed, &plan.settings);
            }
            return Run::routine(seed, plan, &members, self == Engine::Driver, with_trace);
        }
        Run::new(seed, plan, self == Engine::Driver, with_trace).with_sites(seed)
    }

    fn seeded_run(self, seed: u64, plan: &Plan, with_trace: bool) -> Run {
        let run = self.new_run(seed, plan, with_trace);
        if DEFAULT_SEEDS.contains(&seed) {
            return run;
        }
        with_settings(seed, run).with_added_faults(seed)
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
    pub(crate) fn replay_command(self, seed: u64, plan: &Plan) -> String {
        let command = if self == Engine::World { "run" } else { "driver" };
        let length = match plan.length_ms {
            300_000 => String::new(),
            length_ms => format!(" --seconds {}", length_ms / 1_000),
        };
        format!("{} {command} --seed {seed}{length} --trace", checkout::program())
    }
}

/// Adds the seed's cascade or its configuration changes, if it has either, to a run that has not started yet.
fn with_settings(seed: u64, run: Run) -> Run {
    match run.with_cascade(seed) {
        Some(cascade) => cascade,
        None if Reconfiguration::applies_to(seed) => run.with_config_changes(seed),
        None => run,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::first_violation;
    use crate::plan::PlanSettings;
    use crate::reconfiguration;

    #[test]
    fn plan_of_a_biased_seed_repeats_its_run() {
        let mut added = 0;
        for seed in plan::BIASED_SEEDS.take(12) {
            let (plan, biased) = Engine::World.run_seed(seed, 300_000, true);
            added += plan.faults.len() - plan::from_seed(seed, 300_000).faults.len();
            let again = Engine::World.run(seed, &plan, true);
            assert_eq!((again.fingerprint, again.trace), (biased.fingerprint, biased.trace), "seed {seed}");
        }
        assert!(added > 50, "only {added} faults were added");
    }

    /// Clocks that are far too slow make leases overlap, and some exemptions end between two inputs.
    #[test]
    fn steady_steps_hide_no_violation() {
        let mut violations = 0;
        for seed in 0..60 {
            let mut plan = plan::from_seed(seed, 300_000);
            plan.settings.clock_ppm = vec![-300_000, 0, -150_000];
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
        let plan = Plan {
            settings: PlanSettings::quiet(5_000),
            faults: Vec::new(),
            length_ms: 200_000,
            loses_leader: false,
        };
        for (engine, seeds) in [(Engine::World, 0..20), (Engine::Driver, 20..25)] {
            for seed in seeds {
                let Outcome { counts, violation, trace, .. } =
                    engine.run_with_config_changes(seed, &plan, true);
                assert_eq!(violation, None, "seed {seed}: {trace}");
                assert!(counts.events[reconfiguration::LABEL] > 9, "seed {seed}: {trace}");
                assert_eq!((counts.events["became primary"], counts.lost), (1, 0), "seed {seed}: {trace}");
            }
        }
    }
}
