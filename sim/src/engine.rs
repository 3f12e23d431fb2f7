//! Who runs the agents' nodes.

use crate::picture::recording::Recording;
use crate::plan::Plan;
use crate::run::{Outcome, Run};
use crate::{driver, run};
use serde::{Deserialize, Serialize};

/// One of two ways to run the same plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Engine {
    /// The world hands the nodes their inputs itself: far faster, and every event has its own moment.
    World,
    /// The agent's async loop does, under madsim.
    Driver,
}

impl Engine {
    /// Runs a plan to its end, or to the first violation.
    pub fn run(self, seed: u64, plan: &Plan, with_story: bool) -> Outcome {
        self.finish(seed, Run::new(seed, plan, self == Engine::Driver, with_story))
    }

    /// Runs a plan once more, to be drawn.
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

    /// The command that runs a seed with such a plan and tells it.
    pub fn replay_command(self, seed: u64, plan: &Plan) -> String {
        let command = if self == Engine::World { "run" } else { "driver" };
        let length = match plan.length_ms {
            300_000 => String::new(),
            length_ms => format!(" --seconds {}", length_ms / 1_000),
        };
        format!("cargo sim {command} --seed {seed}{length} --story")
    }
}
