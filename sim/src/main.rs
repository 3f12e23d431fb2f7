//! `cargo sim`: seeded simulations of Primacy clusters.

mod cli;

use anyhow::Result;
use clap::Parser;
use cli::args::{Cli, Command};
use cli::{bench, single, sweep};
use primacy_sim::engine::Engine;
use primacy_sim::{bugs, checkout, exhaust, journal, scenario, states};

/// A run makes many small, short-lived allocations, for which mimalloc is faster than the system allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How `cargo sim bugs` runs the simulator against an injected bug.
const CHECKER: bugs::Checker = bugs::Checker {
    name: "sim",
    package: "primacy-sim",
    arguments: Some(&["sweep", "--first", "--seeds", "0..10000"]),
};

fn main() -> Result<()> {
    exit_on_closed_stdout();
    let command = Cli::parse().command;
    if let Err(error) = command.prepare_files() {
        eprintln!("error: {error:#}");
        std::process::exit(2);
    }
    match command {
        Command::Run { seed, trace, seconds, reconfigure: true, .. } => {
            single::run_with_config_changes(seed, trace, seconds * 1_000)
        }
        Command::Run { seed, trace, seconds, picture, output, reconfigure: false } => {
            single::run_seed(Engine::World, seed, trace, seconds * 1_000, picture.as_deref(), &output)
        }
        Command::Replay { file: Some(file), first: true, .. } => single::report_first(&file),
        Command::Replay { file: Some(file), picture, .. } => single::replay_saved(&file, picture.as_deref()),
        Command::Replay { file: None, .. } => single::replay_embedded(),
        Command::Sweep { selection, seconds, first: true, unbiased, .. } => {
            sweep::find_first(selection.resolve("sweep"), seconds * 1_000, !unbiased)
        }
        Command::Sweep { selection, seconds, junit, output, .. } => {
            sweep::run(Engine::World, &selection, seconds * 1_000, junit.as_deref(), &output)
        }
        Command::Driver { seed: Some(seed), trace, seconds, picture, output, .. } => single::run_seed(
            Engine::Driver.require()?,
            seed,
            trace,
            seconds * 1_000,
            picture.as_deref(),
            &output,
        ),
        Command::Driver { selection, seconds, junit, output, .. } => {
            sweep::run(Engine::Driver.require()?, &selection, seconds * 1_000, junit.as_deref(), &output)
        }
        Command::Scenario { names, write } => scenario::command(&names, write),
        Command::Predict(options) => std::process::exit(cli::predict::command(&options)),
        Command::Exhaust(options) => exhaust::command(&options),
        Command::States { write: false } => {
            print!("{}", states::document());
            Ok(())
        }
        Command::States { write: true } => {
            checkout::require("states --write")?;
            Ok(std::fs::write(states::path(), states::document())?)
        }
        Command::Journal { files, trace } => journal::command(&files, trace),
        Command::Bugs(options) => bugs::command(&[CHECKER, bugs::RULES], &options),
        Command::Bench { seeds } => {
            bench::run(seeds);
            Ok(())
        }
    }
}

/// `println!` panics once a reader such as `head` has closed the pipe. Exit like a process that SIGPIPE has ended instead.
fn exit_on_closed_stdout() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let message = panic.payload().downcast_ref::<String>();
        if message.is_some_and(|message| message.starts_with("failed printing to stdout: Broken pipe")) {
            std::process::exit(141);
        }
        report(panic);
    }));
}
