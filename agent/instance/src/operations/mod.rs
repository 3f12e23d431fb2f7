//! Performs the core's operations on PostgreSQL and its data directory.

mod bootstrap;
mod clone;
mod crash;
mod executor;
mod hooks;
mod major;
mod methods;
mod primary;
mod report;
mod restore;
mod rewind;
mod script;
mod set_aside;
mod standby_cluster;
mod stop_lease;

pub(crate) use crash::examine;
pub(crate) use executor::Executor;
pub use set_aside::REPLACED_BY_UPGRADE;
