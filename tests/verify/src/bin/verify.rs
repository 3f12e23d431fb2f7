//! `cargo verify`: runs all checks of this repository.

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;
use primacy_verify::runner;
use primacy_verify::system::{packages, postgres};

/// Runs the checks of this repository. Each step's output is in target/verify/STEP.log.
#[derive(Parser)]
#[command(name = "cargo verify")]
struct Arguments {
    /// Run the checks of continuous integration, instead of the quick selection.
    #[arg(long)]
    ci: bool,
    /// Run those of --ci, the long checks and the other PostgreSQL versions. Takes hours. Implies --serial.
    #[arg(long)]
    full: bool,
    /// Skip the steps that have passed on this commit with the same uncommitted changes, according to
    /// target/verify/results.jsonl.
    #[arg(long)]
    resume: bool,
    /// Run one step at a time, instead of running the CPU-bound steps in the background at low priority.
    #[arg(long)]
    serial: bool,
    /// The PostgreSQL to test with: a major version from 14 to 19, or its bin directory [env: PRIMACY_TEST_PG].
    #[arg(long, value_name = "MAJOR|BIN_DIR")]
    postgres: Option<postgres::Choice>,
    /// The steps to run. Default: a quick selection.
    #[arg(value_name = "STEP")]
    names: Vec<String>,
}

fn main() -> ExitCode {
    match run(Arguments::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("cargo verify: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Returns whether all steps passed.
fn run(Arguments { ci, full, resume, serial, postgres, mut names }: Arguments) -> Result<bool> {
    if names.is_empty() && !ci && !full {
        names = runner::QUICK_STEPS.iter().map(ToString::to_string).collect();
    }
    let steps = runner::with_build(runner::select(full, &names)?);
    // Install Debian's packages first, because they may provide the requested version.
    if postgres.is_some() {
        packages::install()?;
    }
    // SAFETY: no other thread has been started yet.
    unsafe { postgres::select(postgres) }?;
    let overlap = !full && !serial;
    Ok(if resume { runner::resume(&steps, overlap) } else { runner::run(&steps, overlap) })
}
