//! `cargo model`: the world of Primacy explored exhaustively.

mod canon;
mod check;
mod counts;
mod explore;
mod live;
mod search;
mod step;
mod story;
mod worlds;

use anyhow::{Result, bail};
use clap::{Parser, Subcommand};
use primacy_sim::{junit, mistakes};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use worlds::{Named, WORLDS};

/// As for the simulator: a world is many small values that are made anew all the time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Every state of small Primacy clusters.
#[derive(Parser)]
#[command(name = "cargo model", version)]
struct Cli {
    #[command(subcommand)]
    command: Sub,
}

#[derive(Subcommand)]
enum Sub {
    /// List the worlds: what each asks, and what is fixed in it.
    Worlds,
    /// Explore worlds; all that aren't long if none is named.
    Check {
        /// The worlds.
        #[arg(value_parser = world)]
        worlds: Vec<&'static Named>,
        /// The long ones, too.
        #[arg(long)]
        full: bool,
        /// Begin with the small ones, go on with one chosen by the commit, and begin no other after this many seconds.
        #[arg(long, value_name = "SECONDS", conflicts_with_all = ["worlds", "full", "first"])]
        within: Option<u64>,
        /// Stop at the first violation and say what was broken, in how many steps; for the planted mistakes.
        #[arg(long)]
        first: bool,
        /// Write what came of it into this file, too, as JUnit's XML.
        #[arg(long, value_name = "FILE", conflicts_with = "first")]
        junit: Option<PathBuf>,
        /// Record the state counts of the worlds that pass in model/states.txt instead of comparing them.
        #[arg(long, conflicts_with = "first")]
        write: bool,
    },
    /// Plant mistakes in copies of the core, and see that the model checker catches them.
    #[command(alias = "mistakes")] Bugs(mistakes::Choice),
    /// Walk through a world in a browser, with stateright's Explorer.
    Explore {
        /// The world.
        #[arg(value_parser = world)]
        world: &'static Named,
        /// The port on the loopback interface.
        #[arg(long, default_value_t = 3_000)]
        port: u16,
    },
}

/// The model checker as a net for planted mistakes.
const NET: mistakes::Net =
    mistakes::Net { name: "model", package: "primacy-model", arguments: Some(&["check", "--first"]) };

fn main() -> Result<ExitCode> {
    match Cli::parse().command {
        Sub::Worlds => {
            for named in WORLDS {
                let long = if named.long { " (long: only with --full)" } else { "" };
                println!("{:10} {}{long}\n           fixed: {}", named.name, named.asks, named.fixes);
            }
            Ok(ExitCode::SUCCESS)
        }
        Sub::Check { worlds, full, within, first, junit, write } => {
            let quick = || WORLDS.iter().filter(|named| full || !named.long).collect();
            let chosen = if worlds.is_empty() { quick() } else { worlds };
            if first {
                Ok(if check::first(&chosen) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
            } else {
                let chosen = if within.is_some() { check::rotated(chosen, mistakes::lot()) } else { chosen };
                let end = within.map(|seconds| Instant::now() + Duration::from_secs(seconds));
                let cases = check::all(&chosen, end, write);
                if let Some(path) = junit {
                    junit::write(&path, "model check", &cases)?;
                }
                let failed = cases.iter().filter(|case| case.failure.is_some()).count();
                if failed > 0 { bail!("{failed} worlds failed") } else { Ok(ExitCode::SUCCESS) }
            }
        }
        Sub::Bugs(choice) => mistakes::command(&[NET], &choice).map(|()| ExitCode::SUCCESS),
        Sub::Explore { world, port } => explore::serve(world, port).map(|()| ExitCode::SUCCESS),
    }
}

/// A world by its name, as an argument.
fn world(name: &str) -> Result<&'static Named, String> {
    let known: Vec<_> = WORLDS.iter().map(|named| named.name).collect();
    Named::find(name).ok_or_else(|| format!("there are: {}", known.join(", ")))
}
