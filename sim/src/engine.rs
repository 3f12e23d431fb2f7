//! Selects the code that drives the nodes in a run.

use crate::plan::Plan;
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
    pub fn run(self, seed: u64, plan: &Plan, with_trace: bool) -> Outcome {
        self.finish(seed, Run::new(seed, plan, self == Engine::Driver, with_trace))
    }

    /// Runs a plan and records it for a picture.
    pub fn record(self, seed: u64, plan: &Plan) -> Recording {
        let mut run = Run::new(seed, plan, self == Engine::Driver, false);
        run.film = Some(Recording::default());
        self.finish(seed, run).film.unwrap_or_default()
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
