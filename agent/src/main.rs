//! The agent beside each PostgreSQL instance.
//!
//! One process, one thread for everything that matters. It owns the node of `primacy-core` and carries its effects to
//! etcd, to PostgreSQL and to the guard; the same file, started as `primacy guard`, is the guard.
//!
//! | what | module |
//! |---|---|
//! | start and end of an agent | [`agent`], [`anew`] |
//! | the configuration file | [`config`] |
//! | the data directory's name and its lock | [`place`] |
//! | checks before anything is changed | [`preflight`] |
//! | the members' addresses for `pg_hba.conf` | [`member_addresses`] |
//! | where this agent runs | [`machine`] |
//! | the records in etcd, and Patroni's keys beside them | [`store`] |
//! | the core's orders to PostgreSQL | [`instance`] |
//! | REST and command line | [`api`], [`cli`] |
//! | Patroni's words | [`patroni`] |
//! | switchovers at a time to come | [`planned`] |
//! | pauses that end by themselves | [`pause`] |
//! | what can change while the agent runs | [`reload`] |
//! | commands that people have called | [`callbacks`] |
//! | what is logged and journalled, and told to who listens | [`telemetry`], [`journal`], [`drain`], [`events`] |

mod api;
mod cli;
mod config;
mod control;
mod daemon;
#[cfg(test)]
mod fuzz;
mod host;
mod http;
mod instance;
mod patroni;
mod peer;
mod status;
mod store;
mod telemetry;

use clap::Parser;
use cli::{Cli, Command};
use std::ffi::OsString;
use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    // Before anything else: the guard is to stay small, and has no runtime.
    if arguments.get(1).is_some_and(|first| first == "guard") {
        return primacy_guard::main(&arguments[2..]);
    }
    let cli = Cli::parse_from(patroni::arguments(arguments));
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        eprintln!("primacy: the operating system gives no event queue");
        return ExitCode::FAILURE;
    };
    let code = match cli.command {
        Command::Agent { config } => runtime.block_on(daemon::main(config.as_deref())),
        other => runtime.block_on(cli::run(other)),
    };
    // Whatever a library still does on a thread of its own isn't waited for.
    runtime.shutdown_background();
    ExitCode::from(code as u8)
}
