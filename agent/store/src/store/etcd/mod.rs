//! The etcd v3 backend.

mod client;
pub(super) mod health;
mod maintenance;
pub(super) mod metrics;
#[cfg(test)]
mod parity;
pub(super) mod roster;
mod srv;
#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;
mod v2;
mod watch;

pub use client::etcd_health;
pub(super) use client::{EtcdClient, last_used_cluster_id};
pub use health::{EtcdHealth, EtcdMember, EtcdStatus};
pub use maintenance::saved_cluster_id;
pub use metrics::EtcdMetrics;
pub use roster::remembered_hosts;
pub(super) use v2::{BootstrapCheck, read_v2_keys};
pub(super) use watch::entry;
