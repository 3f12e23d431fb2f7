//! The `primacy` program: the agent that runs beside each PostgreSQL server, and the command line tool.
//!
//! The agent runs a [`primacy_core::Node`] on one thread and executes its effects on etcd, PostgreSQL and the
//! guard. Started as `primacy guard`, the same executable is the guard process that fences PostgreSQL.
//!
//! Each module imports only modules from the rows below it.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | [`cli`], [`daemon`] | subcommands; startup, reload and shutdown of the agent |
//! | [`proxy`] | routing of clients to the primary and the standbys |
//! | [`api`] | the REST API |
//! | [`setup`] | the files of a new member |
//! | [`doctor`] | health checks of hosts, cluster and etcd |
//! | [`rotation`] | replacing the CA and the passwords |
//! | [`pki`] | the cluster CA, certificate renewal and join tokens |
//! | [`control`] | switchovers, restarts, maintenance mode and their schedules |
//! | [`pgbouncer`] | pausing, repointing and resuming PgBouncer |
//! | [`instance`], [`peer`] | operations on the local PostgreSQL; requests to other members |
//! | [`patroni`] | Patroni's documents, metrics and command lines |
//! | [`store`] | the cluster's records in etcd |
//! | [`http`], [`telemetry`], [`status`] | the HTTP client; log and journal; state shared with the event loop |
//! | [`config`], [`host`] | settings; clocks, directories and systemd |

mod api;
mod cli;
mod config;
mod control;
mod daemon;
mod doctor;
#[cfg(test)]
mod fuzz;
mod host;
mod http;
mod instance;
mod patroni;
mod peer;
mod pgbouncer;
mod pki;
mod proxy;
mod rotation;
mod setup;
mod status;
mod store;
mod telemetry;

use clap::Parser;
use cli::{Cli, Command};
use std::ffi::OsString;
use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    // The guard starts before anything else is initialized, because it must stay small and needs no async
    // runtime.
    if arguments.get(1).is_some_and(|first| first == "guard") {
        return primacy_guard::main(&arguments[2..]);
    }
    let cli = Cli::parse_from(patroni::arguments(arguments.clone()));
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("primacy: could not start the async runtime: {error}");
            return ExitCode::FAILURE;
        }
    };
    let code = match cli.command {
        Command::Agent { .. } if host::init::is_pid_1() => {
            runtime.block_on(host::init::supervise(&arguments))
        }
        Command::Agent { config } => runtime.block_on(daemon::main(config.as_deref())),
        other => ExitCode::from(runtime.block_on(cli::run(other)) as u8),
    };
    // Do not wait for blocking tasks, such as a DNS lookup or a read from hung storage.
    runtime.shutdown_background();
    code
}
