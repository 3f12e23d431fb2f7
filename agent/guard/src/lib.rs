//! The guard: a small process that fences PostgreSQL at a deadline, even if the agent has failed.
//!
//! A primary must not accept writes after its leader lease has expired. The agent cannot guarantee that,
//! because it may crash, freeze or be starved of CPU. PostgreSQL therefore runs as a child of the guard,
//! which only waits for its *kill deadline*, on a clock that also counts suspended time. The agent extends
//! the deadline whenever the store, or enough other members in failsafe mode, confirm the lease. If the
//! deadline passes, the guard kills every PostgreSQL process, or suspends them while the agent finds out
//! whether another member has taken over.
//!
//! - [`server`] is the guard process: one event loop around [`primacy_core::guard::Fence`], which makes the decisions.
//! - [`kill`] finds and kills the processes of an instance. The agent uses it too, if the guard has died.
//! - `broadcast` makes the kernel kill all sessions if the guard dies.
//! - `tracer` keeps suspended processes stopped where no cgroup freezes them, and `silence` lets their clients notice.
//! - [`proc`](mod@proc) reads `/proc`, even when no file descriptors are free.
//! - [`watchdog`] drives the optional watchdog device, which resets the host if the guard fails.
//! - [`client`] is the agent's side of the connection.
//! - [`wire`] defines the messages, one line of JSON each; [`protocol`] adds versioning.
//! - [`exec`] replaces the program of a running guard or agent, and [`socket`] addresses their sockets.
//! - [`kernel`] checks the required kernel features.
//!
//! [`primacy_core::guard`] lists the guard's rules. This crate adds two:
//!
//! - A process that cannot be inspected counts as running.
//! - Only one agent is connected at a time. A new connection closes the old one, so an agent that resumes after a freeze cannot
//!   interfere.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests start their own programs"))]

mod broadcast;
pub mod cgroup;
pub mod client;
mod clock;
pub mod exec;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod kernel;
pub mod kill;
mod load;
mod log;
pub mod permissions;
pub mod priority;
pub mod proc;
pub mod protocol;
pub mod server;
mod silence;
pub mod socket;
mod tracer;
pub mod watchdog;
pub mod wire;

pub use clock::now_us;

/// The entry point of `primacy guard`. Must be called before any async runtime is started.
///
/// If the first argument is `--launch`, this only starts the guard as a separate process and returns. With
/// `--handover-formats`, it prints the forms of a running guard's state that this program can take over.
pub fn main(arguments: &[std::ffi::OsString]) -> std::process::ExitCode {
    if arguments == [protocol::FORMATS_OPTION] {
        println!("[{}]", protocol::HANDOVER_FORMAT);
        return std::process::ExitCode::SUCCESS;
    }
    let launch = arguments.first().is_some_and(|first| first == "--launch");
    let ended = match server::Options::read(arguments) {
        None => Err(std::io::Error::other(
            "--run-dir and --data-dir are required; this command is meant to be started by the agent",
        )),
        Some(options) if launch => client::launch(&options),
        Some(options) => server::run(&options),
    };
    match ended {
        Ok(()) => std::process::ExitCode::SUCCESS,
        Err(reason) => {
            log::emit(&reason.to_string());
            std::process::ExitCode::FAILURE
        }
    }
}
