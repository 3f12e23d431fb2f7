//! The subcommands and their options.

use super::seeds::Selection;
use anyhow::{Context, Result};
use clap::{ArgGroup, Parser, Subcommand};
use primacy_sim::run::Counts;
use primacy_sim::{bugs, exhaust, junit, report, scenario};
use std::path::PathBuf;

/// Run deterministic, seeded simulations of Primacy clusters.
#[derive(Parser)]
#[command(name = "primacy-sim", version)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Run one seed. If it fails, shrink its plan, save it and print the command that replays it.
    Run {
        /// The seed, which determines the settings, the faults and all timing.
        #[arg(long)]
        seed: u64,
        /// Run with configuration changes and with nodes that are polled for their peer requests. Without this option, about one
        /// seed in four has such changes.
        #[arg(long, conflicts_with_all = ["picture", "defaults", "cluster"])]
        reconfigure: bool,
        #[command(flatten)]
        settings: Settings,
        /// Print every fault and node event.
        #[arg(long)]
        trace: bool,
        /// The length of the fault phase, in virtual seconds.
        #[arg(long, default_value_t = 300, value_parser = seconds())]
        seconds: u64,
        /// Draw the run into this HTML file. A failing run is shrunk first.
        #[arg(long, value_name = "FILE")]
        picture: Option<PathBuf>,
        #[command(flatten)]
        output: Output,
    },
    /// Replay a saved plan and print its trace, or replay all built-in plans.
    Replay {
        /// The plan's file, or the name of a built-in plan such as seed-832.
        file: Option<PathBuf>,
        /// Draw the run into this HTML file.
        #[arg(long, value_name = "FILE", requires = "file")]
        picture: Option<PathBuf>,
        /// Print only a one-line summary of a violation; used to check injected bugs.
        #[arg(long, requires = "file", conflicts_with = "picture")]
        first: bool,
    },
    /// Run many seeds. Fails if one of them violates an invariant.
    #[command(group = ArgGroup::new("range").args(["seeds", "commit_seeds"]).required(true))]
    Sweep {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        output: Output,
        #[command(flatten)]
        settings: Settings,
        /// Also fail if the runs cover too few events. This tests the generator of plans.
        #[arg(long, conflicts_with_all = ["first", "seconds", "defaults", "cluster"])]
        coverage: bool,
        /// With --first, leave out the seeds that are biased toward rare transitions, to measure their effect.
        #[arg(long, requires = "first")]
        unbiased: bool,
        /// The length of each seed's fault phase, in virtual seconds.
        #[arg(long, default_value_t = 300, value_parser = seconds())]
        seconds: u64,
        /// Print only a one-line summary of the first violation; used to check injected bugs.
        #[arg(long, conflicts_with = "cluster")]
        first: bool,
        /// Also write the results to this file as JUnit XML.
        #[arg(long, value_name = "FILE", conflicts_with = "first")]
        junit: Option<PathBuf>,
    },
    /// Run one seed or many with the agent's real async loop, under madsim. The default is --seeds 0..200.
    Driver {
        /// Run only this seed. If it fails, shrink its plan, save it and print the command that replays it.
        #[arg(long, conflicts_with_all = ["seeds", "commit_seeds", "shard"])]
        seed: Option<u64>,
        /// Also fail if the runs cover too few events. This tests the generator of plans.
        #[arg(long, conflicts_with_all = ["seed", "seconds"])]
        coverage: bool,
        /// Print every fault and node event of --seed.
        #[arg(long, requires = "seed")]
        trace: bool,
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        output: Output,
        /// The length of each seed's fault phase, in virtual seconds.
        #[arg(long, default_value_t = 300, value_parser = seconds())]
        seconds: u64,
        /// Also write the results to this file as JUnit XML.
        #[arg(long, value_name = "FILE", conflicts_with = "seed")]
        junit: Option<PathBuf>,
        /// Draw the run of --seed into this HTML file. A failing run is shrunk first.
        #[arg(long, value_name = "FILE", requires = "seed")]
        picture: Option<PathBuf>,
    },
    /// Run scenarios and compare their traces with the files.
    Scenario {
        /// Scenario names or files; all built-in ones if omitted. With a single name, the trace is printed.
        #[arg(value_parser = scenario::parse_name)]
        names: Vec<String>,
        /// Write the traces into the files instead of comparing them.
        #[arg(long)]
        write: bool,
    },
    /// Predict the outage and data loss of each kind of fault in your own cluster, from its configuration files.
    Predict(super::predict::Options),
    /// Run a scenario many times, injecting every kind of fault before every step.
    Exhaust(exhaust::Options),
    /// Print the role transitions that seeded runs perform.
    States {
        /// Write them to docs/internals/state-machine.md instead.
        #[arg(long)]
        write: bool,
    },
    /// Replay a real agent's journal through the core and check that it emits the same events.
    ///
    /// Also lists the journal's role transitions that no seeded run performs.
    Journal {
        /// The journal files, oldest first for each agent.
        #[arg(required = true)]
        files: Vec<PathBuf>,
        /// Print every event.
        #[arg(long)]
        trace: bool,
    },
    /// Inject known bugs into a copy of the core and check that the simulator or the core's tests catch them.
    Bugs(bugs::Options),
    /// Measure the simulator's speed on one core.
    Bench {
        /// The number of seeds to run.
        #[arg(long, default_value_t = 20)]
        seeds: u64,
    },
}

impl Command {
    /// Creates the places for the results, so that a mistake shows before a long run.
    pub(crate) fn prepare_files(&self) -> Result<()> {
        let (output, report) = match self {
            Command::Run { output, .. } => (output, None),
            Command::Sweep { output, junit, .. } | Command::Driver { output, junit, .. } => {
                (output, junit.as_deref())
            }
            _ => return Ok(()),
        };
        if let Some(out) = &output.out {
            std::fs::create_dir_all(out).with_context(|| {
                format!("--out: could not create {}; name a writable directory", out.display())
            })?;
        }
        report.map_or(Ok(()), junit::prepare)
    }
}

#[derive(clap::Args)]
pub(crate) struct Output {
    /// Save the plan and the picture of a failing seed in this directory. Default: target/sim in a checkout, else nowhere.
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Also print the number of each kind of event and fault.
    #[arg(long)]
    pub counters: bool,
}

impl Output {
    pub(crate) fn print_counts(&self, counts: &Counts) {
        print!("{}", if self.counters { report::counts(counts) } else { report::summary(counts) });
    }
}

/// Without these options, each seed draws the cluster's settings.
#[derive(clap::Args)]
pub(crate) struct Settings {
    /// Simulate the cluster of `primacy init`, with faults that mostly strike the leader and with routine commands.
    #[arg(long, conflicts_with = "cluster")]
    defaults: bool,
    /// Like --defaults, for your own cluster: one topology file, or each member's configuration file.
    #[arg(long, value_name = "FILE", num_args = 1..)]
    pub cluster: Vec<PathBuf>,
}

impl Settings {
    pub(crate) fn uses_default_seeds(&self) -> bool {
        self.defaults || !self.cluster.is_empty()
    }
}

/// Faults begin after 5 s.
fn seconds() -> clap::builder::RangedU64ValueParser {
    clap::value_parser!(u64).range(6..1_000_000)
}
