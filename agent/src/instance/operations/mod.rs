//! Performs the core's operations on PostgreSQL and its data directory.

mod bootstrap;
mod clone;
mod executor;
mod hooks;
mod primary;
mod report;
mod rewind;
mod set_aside;

pub use executor::Executor;
