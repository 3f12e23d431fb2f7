//! The etcd v3 backend.

mod client;
mod latency;
mod lease;
mod maintenance;
mod membership;
#[cfg(test)]
mod parity;
mod publisher;
mod record_store;
#[cfg(test)]
pub mod testing;
#[cfg(test)]
mod tests;
mod v2;
mod watch;

pub use client::EtcdClient;
#[cfg(test)]
pub use maintenance::saved_cluster_id;
pub use membership::Membership;
pub use v2::read_v2_keys;
