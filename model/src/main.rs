//! `primacy-model`: explores every state of small, bounded Primacy clusters, and proves the protocol without bounds.

mod adapter;
mod canon;
mod check;
mod checker;
mod cli;
mod cluster;
mod counts;
mod coverage;
mod explore;
mod gate;
mod limits;
mod liveness;
mod outcome;
mod proof;
mod report;
mod scenario;
mod search;
mod step;
mod trace;
mod worlds;

use anyhow::Result;
use check::Check;
use clap::Parser;
use cli::{Cli, Command};
use primacy_sim::bugs;
use proof::Proof;
use std::io::Write;
use std::process::ExitCode;

/// Each step clones a world of many small allocations, for which mimalloc is faster than the system
/// allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How `cargo model bugs` runs the model checker against an injected bug.
const CHECKER: bugs::Checker =
    bugs::Checker { name: "model", package: "primacy-model", arguments: Some(&["check", "--first"]) };

fn main() -> Result<ExitCode> {
    let mut stdout = std::io::stdout();
    match Cli::parse().command {
        Command::Worlds(source) => {
            for spec in or_usage_error(source.load()).all {
                let long = if spec.long { " (long: only with --full)" } else { "" };
                let (name, question, limits) = (spec.name, spec.question, spec.limits);
                writeln!(stdout, "{name}{long}\n    checks: {question}\n    limits: {limits}")?;
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Check(options) => {
            Ok(or_usage_error(Check::new(options)).run(&mut stdout)?.exit_code().into())
        }
        Command::Prove(options) => {
            Ok(or_usage_error(Proof::new(options)).run(&mut stdout)?.exit_code().into())
        }
        Command::Bugs(options) => bugs::command(&[CHECKER], &options).map(|()| ExitCode::SUCCESS),
        Command::Explore { world, source, port } => {
            let spec = or_usage_error(source.load().and_then(|worlds| worlds.find(&world)));
            explore::serve(spec, port).map(|()| ExitCode::SUCCESS)
        }
    }
}

/// Exits after bad input with the status that clap uses, which differs from that of a violation.
fn or_usage_error<T>(result: Result<T>) -> T {
    result.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        std::process::exit(2)
    })
}
