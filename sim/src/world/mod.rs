//! The nodes' environment as a plain value: a store, hosts with clocks, guards and PostgreSQL instances, the
//! messages between them, and clients.
//!
//! [`World::apply`] is the only transition relation. The simulator applies randomly timed events, and the
//! model checker applies each of [`World::events`]. An event that is not enabled changes nothing, so a list
//! of events stays valid when some are removed.

mod acks;
mod address;
pub mod agent;
mod apply;
mod audit;
mod bounds;
mod cascade;
mod claims;
mod copies;
pub mod enumerate;
pub mod event;
pub mod faults;
#[cfg(test)]
pub(crate) mod fixtures;
mod ghost;
mod guard;
pub mod host;
mod inquiries;
pub mod layout;
mod leases;
mod messages;
mod model_inquiries;
mod operations;
mod output;
mod pause;
mod peers;
pub mod postgres;
mod postgres_faults;
mod rebuild;
mod remote_site;
mod replication;
mod restored_copy;
mod settle;
mod sites;
mod sql;
mod state;
pub mod store;

pub(crate) use acks::{CHECKED_PROMOTION, EXCUSED_PROMOTION, FORCED_PROMOTION};
pub use ghost::{DataViolation, GhostState};
pub use output::{StepOutput, Transition};
pub use state::{Setup, World};
