//! `cargo model`: explores every state of small, bounded Primacy clusters.

mod canon;
mod check;
mod counts;
mod explore;
mod liveness;
mod scenario;
mod search;
mod step;
mod worlds;

use anyhow::{Result, bail};
use clap::{Parser, Subcommand};
use primacy_sim::{bugs, junit};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use worlds::{WORLDS, WorldSpec};

/// Each step clones a world of many small allocations, for which mimalloc is faster than the system
/// allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Check every reachable state of small Primacy clusters.
#[derive(Parser)]
#[command(name = "cargo model", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// List the worlds, with the question that each one checks and its limits.
    Worlds,
    /// Explore worlds and check the invariants in every state.
    Check {
        /// World names; all except the long ones if omitted.
        #[arg(value_parser = world)]
        worlds: Vec<&'static WorldSpec>,
        /// Include the long worlds.
        #[arg(long)]
        full: bool,
        /// Start no world after this many seconds. Small worlds go first, then large ones in an order that
        /// depends on the commit.
        #[arg(long, value_name = "SECONDS", conflicts_with_all = ["worlds", "full", "first"])]
        within: Option<u64>,
        /// Stop at the first violation and print a one-line summary; used to check injected bugs.
        #[arg(long)]
        first: bool,
        /// Also write the results to this file as JUnit XML.
        #[arg(long, value_name = "FILE", conflicts_with = "first")]
        junit: Option<PathBuf>,
        /// Record the state counts of the worlds that pass in model/states.txt instead of comparing them.
        #[arg(long, conflicts_with = "first")]
        write: bool,
    },
    /// Inject known bugs into a copy of the core and check that the model checker catches them.
    #[command(alias = "mistakes")]
    Bugs(bugs::Options),
    /// Step through a world in a browser, with stateright's Explorer.
    Explore {
        /// The world's name.
        #[arg(value_parser = world)]
        world: &'static WorldSpec,
        /// The port on the loopback interface.
        #[arg(long, default_value_t = 3_000)]
        port: u16,
    },
}

/// How `cargo model bugs` runs the model checker against an injected bug.
const CHECKER: bugs::Checker =
    bugs::Checker { name: "model", package: "primacy-model", arguments: Some(&["check", "--first"]) };

fn main() -> Result<ExitCode> {
    match Cli::parse().command {
        Command::Worlds => {
            for spec in WORLDS {
                let long = if spec.long { " (long: only with --full)" } else { "" };
                let alias = spec.alias.map(|alias| format!(" (alias: {alias})")).unwrap_or_default();
                println!(
                    "{}{alias}{long}\n    checks: {}\n    limits: {}",
                    spec.name, spec.question, spec.limits
                );
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Check { worlds, full, within, first, junit, write } => {
            let quick = || WORLDS.iter().filter(|spec| full || !spec.long).collect();
            let chosen = if worlds.is_empty() { quick() } else { worlds };
            if first {
                Ok(if check::first(&chosen) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
            } else {
                let chosen = if within.is_some() { check::rotated(chosen, bugs::rotation()) } else { chosen };
                let end = within.map(|seconds| Instant::now() + Duration::from_secs(seconds));
                let cases = check::all(&chosen, end, write);
                if let Some(path) = junit {
                    junit::write(&path, "model check", &cases)?;
                }
                let failed = cases.iter().filter(|case| case.failure.is_some()).count();
                if failed > 0 { bail!("{failed} worlds failed") } else { Ok(ExitCode::SUCCESS) }
            }
        }
        Command::Bugs(options) => bugs::command(&[CHECKER], &options).map(|()| ExitCode::SUCCESS),
        Command::Explore { world, port } => explore::serve(world, port).map(|()| ExitCode::SUCCESS),
    }
}

/// Parses a world's name or alias on the command line.
fn world(name: &str) -> Result<&'static WorldSpec, String> {
    let known: Vec<_> = WORLDS.iter().map(|spec| spec.name).collect();
    WorldSpec::find(name).ok_or_else(|| format!("unknown world; use one of: {}", known.join(", ")))
}
