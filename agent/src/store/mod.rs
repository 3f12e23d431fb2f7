//! The cluster's state in the distributed configuration store.
//!
//! Only [`etcd`] and [`managed`] know the store's protocol. The other modules are written against [`backend::Backend`], and the
//! rest of the agent uses the store-neutral names exported here.

pub mod addresses;
pub mod adoption;
pub mod backend;
pub mod bootstrap_edits;
pub mod directory;
pub mod dynamic_config;
mod etcd;
pub mod hosts;
mod lease;
pub mod managed;
pub mod paths;
pub mod patroni_keys;
mod publisher;
pub mod records;
pub mod restore_intent;
pub mod slot_status;
pub mod snapshot;
mod status_key;
pub mod switchover;
mod transaction;

pub use backend::StoreError;
pub use etcd::health::{EtcdHealth, EtcdMember, EtcdStatus, etcd_health};
pub use etcd::lease_watch::Sighting;
pub use etcd::metrics::EtcdMetrics;
pub use etcd::roster::remembered_hosts;
pub use etcd::{EtcdClient as StoreClient, Membership, timeout_limit};
#[cfg(test)]
pub use etcd::{saved_cluster_id, testing};
pub use patroni_keys::Published;
