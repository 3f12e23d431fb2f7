//! The agent's side of fencing: all starts and kills of PostgreSQL go through the guard.

mod client;
mod runner;
mod takeover;
mod upgrade;

pub use client::GuardClient;
pub(crate) use runner::GuardRunner;
pub use runner::environment;
pub(crate) use takeover::take_over;
