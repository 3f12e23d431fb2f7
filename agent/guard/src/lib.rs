//! The guard: the process that stops PostgreSQL when its deadline passes, whatever the agent does.
//!
//! PostgreSQL must not be writable for a moment longer than its node's authority lasts. The agent can't see to that: it
//! may crash, freeze or be starved. So PostgreSQL is the child of this process, which does nothing but wait for its
//! deadline: the fence F, on a clock that counts suspended time. The agent moves F forward each time the store, or
//! enough other members, have confirmed its lease; if it doesn't, the guard kills every process of the instance at F.
//!
//! - [`server`] is the guard: one loop, states `idle` and `armed(epoch, F)`.
//! - [`kill`] finds and kills the processes of an instance, and never a stranger. The agent uses it, too, when the
//!   guard itself has died.
//! - `broadcast` has the kernel kill the sessions if the guard dies.
//! - [`proc`](mod@proc) is what it sees of processes, also where nothing more can be opened.
//! - [`watchdog`] is the device that stands behind it, if there is one.
//! - [`client`] is the agent's end.
//! - [`wire`] is what they say to each other, a line of JSON each; [`protocol`] adds versions to it.
//! - [`kernel`] checks the required kernel features.
//!
//! Rules, in the order of their weight:
//!
//! 1. Armed ends only when no process of the instance is left, and that is known. What can't be seen may be there.
//! 2. F only moves forward, and only for the epoch the guard is armed for. One that [never](server::NEVER) falls may be
//!    followed by any.
//! 3. PostgreSQL is started as primary only while armed for just that epoch; else only in recovery; and if it leaves
//!    recovery while the guard isn't armed, it is killed.
//! 4. One agent speaks at a time. A new connection replaces the old one: an agent that thaws finds its own closed.

mod broadcast;
pub mod cgroup;
pub mod client;
pub mod kernel;
pub mod kill;
mod load;
mod log;
mod priority;
pub mod proc;
pub mod protocol;
pub mod server;
pub mod watchdog;
pub mod wire;

/// Microseconds since boot, suspended time included: the clock on which F is given.
pub fn now_us() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    now.tv_sec.unsigned_abs() * 1_000_000 + now.tv_nsec.unsigned_abs() / 1_000
}

/// `primacy guard`, as the agent calls it; to be called before any runtime is started. With `--launch` first it only starts the
/// guard proper and leaves.
pub fn main(arguments: &[std::ffi::OsString]) -> std::process::ExitCode {
    let launch = arguments.first().is_some_and(|first| first == "--launch");
    let ended = match server::Options::read(arguments) {
        None => Err(std::io::Error::other("is started by the agent, with --run-dir and --data-dir")),
        Some(options) if launch => client::launch(&options),
        Some(options) => server::run(&options),
    };
    match ended {
        Ok(()) => std::process::ExitCode::SUCCESS,
        Err(why) => {
            log::tell(&why.to_string());
            std::process::ExitCode::FAILURE
        }
    }
}
