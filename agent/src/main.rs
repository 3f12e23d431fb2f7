//! The `primacy` program: the agent that runs beside each PostgreSQL server, and the command line tool.
//!
//! The agent runs a [`primacy_core::Node`] on one thread and executes its effects on etcd, PostgreSQL and the
//! guard. Started as `primacy guard`, the same executable is the guard process that fences PostgreSQL.
//!
//! This crate has the subcommands in [`cli`], and the agent's startup, reload and shutdown in [`daemon`]. The crates below are,
//! from the top: [`primacy_api`], [`primacy_features`], [`primacy_instance`], [`primacy_store`] and [`primacy_member`].
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests start their own programs"))]

mod cli;
mod daemon;

use clap::{CommandFactory as _, FromArgMatches as _};
use cli::{Cli, Command};
use primacy_member::host;
use std::ffi::OsString;
use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    // The guard starts before anything else is initialized, because it must stay small and needs no async
    // runtime.
    if arguments.get(1).is_some_and(|first| first == "guard") {
        return primacy_guard::main(&arguments[2..]);
    }
    primacy_os::confine_root();
    primacy_os::allocator::release_large_buffers();
    let definition = cli::help::with_groups(Cli::command());
    let matches = definition.get_matches_from(cli::arguments::arguments(arguments.clone()));
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let run = async {
        match cli.command {
            Command::Agent { .. } if host::init::is_pid_1() => host::init::supervise(&arguments).await,
            Command::Agent { config } => daemon::main(config.as_deref()).await,
            other => ExitCode::from(cli::run(other).await as u8),
        }
    };
    primacy_os::runtime::block_on(run).unwrap_or_else(|error| {
        eprintln!("primacy: could not start the async runtime: {error}");
        ExitCode::FAILURE
    })
}
