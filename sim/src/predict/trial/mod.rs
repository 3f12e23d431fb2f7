//! One seeded run of a user's cluster with one fault.
//!
//! A trial uses the world and the invariants of every seeded run. It replaces their deliberately adverse timing with that of
//! the cluster's network, its etcd, and the agent's own polling.
//!
//! WAL positions count milliseconds of the workload, so the cost of a trial does not depend on the commit rate.

mod client;
mod etcd;
mod experiment;
mod injection;
mod network;
mod peers;
mod queue;
mod state;
mod store;
mod timing;
mod wal;

pub use experiment::{Intervention, Sample};
pub(super) use state::Trial;
