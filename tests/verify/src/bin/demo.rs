//! `cargo demo`: installs the packages, builds the agent and the lab, and runs `lab-demo`.
//!
//! This program is small so that one cargo command can compile the agent and the lab side by side.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};
use clap::Parser;
use primacy_verify::system::{build, packages, paths, postgres};

/// Runs a cluster of three real nodes through a bootstrap, a failover and a switchover. Installs the packages it needs.
#[derive(Parser)]
#[command(name = "cargo demo")]
struct Arguments {
    /// The PostgreSQL to run: a major version from 14 to 19, or its bin directory [env: PRIMACY_TEST_PG].
    #[arg(long, value_name = "MAJOR|BIN_DIR")]
    postgres: Option<postgres::Choice>,
}

fn main() -> ExitCode {
    if let Err(error) = demo(Arguments::parse()) {
        eprintln!("demo: {error:#}");
    }
    ExitCode::FAILURE
}

/// Replaces this process by the lab, and so returns only on failure.
fn demo(arguments: Arguments) -> Result<()> {
    if !packages::install()?.is_empty() {
        println!("Packages installed; their system services are disabled.\n");
    }
    // SAFETY: no thread has been started yet.
    unsafe { postgres::select(arguments.postgres) }?;
    if build::is_run_by_cargo() {
        println!("Building the agent and the lab. The first build takes a few minutes.");
        let has_agent = std::env::var_os("PRIMACY_LAB_AGENT").is_some();
        build::update_minimal(if has_agent { &["lab-demo"] } else { &["primacy", "lab-demo"] })?;
    }
    let lab = paths::executable("lab-demo");
    let error = Command::new(&lab).env_remove(build::RUN_BY_CARGO).exec();
    Err(error).with_context(|| format!("run {}", lab.display()))
}
