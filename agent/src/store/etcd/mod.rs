//! The etcd v3 backend.

mod client;
mod dns;
pub(super) mod health;
mod latency;
pub(super) mod lease_watch;
mod maintenance;
mod membership;
pub(super) mod metrics;
#[cfg(test)]
mod parity;
mod record_store;
pub(super) mod roster;
mod srv;
#[cfg(test)]
pub mod testing;
#[cfg(test)]
mod tests;
mod v2;
mod watch;

pub(super) use client::last_used_cluster_id;
pub use client::{EtcdClient, timeout_limit};
#[cfg(test)]
pub use maintenance::saved_cluster_id;
pub use membership::Membership;
pub use v2::read_v2_keys;
