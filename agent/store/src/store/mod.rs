//! The cluster's state in the distributed configuration store.
//!
//! Only [`etcd`], [`managed`], [`consul`], [`zookeeper`] and [`kubernetes`] know a store's protocol. The other modules are written against [`backend::Backend`], and the
//! rest of the agent uses [`StoreClient`]. The commands and checks that exist only for etcd use the first two directly.

pub mod addresses;
pub mod adoption;
pub mod backend;
pub mod bootstrap_edits;
mod client;
#[cfg(test)]
mod conformance;
mod consul;
pub mod directory;
mod document;
pub mod dynamic_config;
pub mod etcd;
pub mod hosts;
pub mod jobs;
mod kubernetes;
mod latency;
mod lease;
mod lease_watch;
pub mod managed;
pub mod member_key;
mod membership;
mod overtaken;
pub mod paths;
pub mod patroni_keys;
pub mod permits;
pub mod procedure;
mod publisher;
mod record_store;
pub mod records;
pub mod releases;
pub mod restore_intent;
pub mod sites;
pub mod slot_status;
pub mod snapshot;
pub mod split;
mod status_key;
pub mod switchover;
mod transaction;
mod watch;
mod zookeeper;

pub use backend::{StoreError, timeout_limit};
pub use client::StoreClient;
pub use consul::services::{hold_consul_dns, remove_consul_primary};
#[doc(hidden)]
pub use etcd::{saved_cluster_id, testing};
pub use kubernetes::{node, scale, stateful_set};
pub use lease_watch::Sighting;
pub use membership::Membership;
pub use patroni_keys::Published;
pub use record_store::WRITE_LATENCY;
