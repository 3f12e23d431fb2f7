//! What the commands `run`, `sweep` and `driver` simulate: the cluster that each seed draws, or a user's.

use crate::cluster;
use crate::engine::Engine;
use crate::plan::{self, Members, Plan, name};
use crate::recording::Recording;
use crate::run::{self, Outcome, Run};
use crate::{picture, report, shrink};
use anyhow::Result;
use std::path::{Path, PathBuf};

/// The cluster to simulate, and how.
pub struct Subject {
    /// The engine that runs the nodes.
    pub engine: Engine,
    length_ms: u64,
    members: Option<Members>,
    /// The options that select the user's cluster, with a leading space.
    pub arguments: String,
    /// The lines that introduce that cluster in a report.
    pub heading: String,
}

impl Subject {
    /// The cluster that each seed draws, with a fault phase of this length.
    pub fn new(engine: Engine, length_ms: u64) -> Subject {
        Subject { engine, length_ms, members: None, arguments: String::new(), heading: String::new() }
    }

    /// The cluster in these files, if there are any.
    ///
    /// # Errors
    /// As for [`cluster::load`].
    pub fn load(files: &[PathBuf], length_ms: u64) -> Result<Subject> {
        let drawn = Subject::new(Engine::World, length_ms);
        if files.is_empty() {
            return Ok(drawn);
        }
        let cluster = cluster::load(files)?;
        let names: Vec<_> = (0..)
            .zip(&cluster.members)
            .map(|(host, it)| format!("{} is {}", name(host), it.name()))
            .collect();
        let notes: String = cluster.notes.iter().map(|note| format!("note      {note}\n")).collect();
        let paths: Vec<_> = files.iter().map(|file| file.to_string_lossy()).collect();
        Ok(Subject {
            members: Some(Members::of(&cluster)),
            arguments: format!(" --cluster {}", shlex::try_join(paths.iter().map(|path| &**path))?),
            heading: format!("members   {}\n{notes}", names.join(", ")),
            ..drawn
        })
    }

    /// Whether a seed and a plan determine a run, so that the plan can be saved.
    pub fn is_self_contained(&self) -> bool {
        self.members.is_none()
    }

    /// Generates the plan of a seed, and runs it.
    pub fn run_seed(&self, seed: u64, with_trace: bool) -> (Plan, Outcome) {
        let Some(members) = &self.members else {
            return self.engine.run_seed(seed, self.length_ms, with_trace);
        };
        let plan = plan::for_members(seed, self.length_ms, members).current();
        let outcome = run::finish(Run::routine(seed, &plan, members, false, with_trace));
        (plan, outcome)
    }

    /// The shrunk plan of a failing seed, its outcome and its report.
    pub fn shrink(&self, seed: u64) -> (Plan, Outcome, String) {
        let (plan, outcome) = self.run_seed(seed, false);
        let (shrunk, outcome) = match &self.members {
            None => shrink::shrink(self.engine, seed, self.length_ms),
            Some(members) => {
                let run = |plan: &Plan, with_trace| {
                    run::finish(Run::routine(seed, plan, members, false, with_trace))
                };
                shrink::shrink_tree(
                    plan::for_members(seed, self.length_ms, members),
                    (plan.clone(), outcome),
                    run,
                )
            }
        };
        let text = report::failure_with_replay(
            &self.replay_command(seed, &plan),
            seed,
            &plan,
            Some(&shrunk),
            &outcome,
        );
        (shrunk, outcome, text)
    }

    /// # Errors
    /// The file cannot be written.
    pub fn draw(&self, path: &Path, seed: u64, plan: &Plan) -> Result<()> {
        let replay = self.replay_command(seed, plan);
        let Some(members) = &self.members else {
            return picture::write(path, self.engine, seed, plan, &replay);
        };
        let mut run = Run::routine(seed, plan, members, false, false);
        run.recording = Some(Recording::default());
        picture::write_recording(path, &run::finish(run).recording.unwrap_or_default(), seed, plan, &replay)
    }

    fn replay_command(&self, seed: u64, plan: &Plan) -> String {
        self.engine.replay_command(seed, plan) + &self.arguments
    }
}
