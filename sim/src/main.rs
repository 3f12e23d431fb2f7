//! `cargo sim`: seeded simulations of Primacy clusters.

mod cli;

use anyhow::Result;
use clap::Parser;
use cli::args::{Cli, Command};
use cli::{bench, single, sweep};
use primacy_sim::engine::Engine;
use primacy_sim::subject::Subject;
use primacy_sim::{bugs, checkout, exhaust, journal, plan, scenario, states};
use std::process::ExitCode;

/// A run makes many small, short-lived allocations, for which mimalloc is faster than the system allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How `cargo sim bugs` runs the simulator against an injected bug.
const CHECKER: bugs::Checker = bugs::Checker {
    name: "sim",
    package: "primacy-sim",
    arguments: Some(&["sweep", "--first", "--seeds", "0..10000"]),
};

fn main() -> Result<ExitCode> {
    exit_on_closed_stdout();
    let command = Cli::parse().command;
    or_usage_error(command.prepare_files());
    match command {
        Command::Run { seed, trace, seconds, output, reconfigure: true, .. } => {
            return Ok(single::run_with_config_changes(seed, trace, seconds * 1_000, &output).print());
        }
        Command::Run { seed, trace, seconds, picture, output, settings, reconfigure: false } => {
            let subject = or_usage_error(Subject::load(&settings.cluster, seconds * 1_000));
            let seed = if settings.uses_default_seeds() { plan::default_seed(seed) } else { seed };
            return Ok(single::run_seed(&subject, seed, trace, picture.as_deref(), &output)?.print());
        }
        Command::Replay { file: Some(file), first: true, .. } => single::report_first(&file),
        Command::Replay { file: Some(file), picture, .. } => single::replay_saved(&file, picture.as_deref()),
        Command::Replay { file: None, .. } => single::replay_embedded(),
        Command::Sweep { selection, settings, seconds, first: true, unbiased, .. } => sweep::find_first(
            selection.resolve("sweep", settings.uses_default_seeds()),
            seconds * 1_000,
            !unbiased,
        ),
        Command::Sweep { selection, settings, seconds, coverage, junit, output, .. } => {
            let subject = or_usage_error(Subject::load(&settings.cluster, seconds * 1_000));
            let seeds =
                selection.resolve(&format!("sweep{}", subject.arguments), settings.uses_default_seeds());
            return Ok(sweep::run(&subject, &seeds, coverage, junit.as_deref(), &output)?.print());
        }
        Command::Driver { seed, trace, selection, seconds, coverage, picture, junit, output } => {
            let subject = Subject::new(Engine::Driver.require()?, seconds * 1_000);
            let verdict = match seed {
                Some(seed) => single::run_seed(&subject, seed, trace, picture.as_deref(), &output),
                None => sweep::run(
                    &subject,
                    &selection.resolve("driver", false),
                    coverage,
                    junit.as_deref(),
                    &output,
                ),
            };
            return Ok(verdict?.print());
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
    }?;
    Ok(ExitCode::SUCCESS)
}

fn or_usage_error<T>(result: Result<T>) -> T {
    result.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        std::process::exit(2)
    })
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
