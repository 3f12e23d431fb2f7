//! The etcd v3 backend.

mod client;
pub mod health;
mod maintenance;
pub mod metrics;
#[cfg(test)]
mod parity;
pub mod roster;
mod srv;
#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;
mod v2;
mod watch;

pub use client::EtcdClient;
pub use client::{etcd_health, last_used_cluster_id};
pub use health::{EtcdHealth, EtcdMember, EtcdStatus};
pub use maintenance::saved_cluster_id;
pub use metrics::EtcdMetrics;
pub use roster::remembered_hosts;
pub(crate) use v2::{BootstrapCheck, read_v2_keys};
pub use watch::entry;
