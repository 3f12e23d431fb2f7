//! `cargo lab bench`: the benchmarks behind the published figures.

use anyhow::{Context, Result};

use crate::lab::Options;

/// The command-line arguments of `cargo lab bench`.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(subcommand)]
    benchmark: Option<Benchmark>,
}

#[derive(Debug, clap::Subcommand)]
enum Benchmark {}

/// Runs the selected benchmark, and returns whether its checks passed.
pub fn run(arguments: &Arguments, options: &Options) -> Result<bool> {
    let _ = options;
    match *arguments.benchmark.as_ref().context("name a benchmark")? {}
}
