//! The cluster's state in the distributed configuration store, and requests to other members.
//!
//! Only [`backends`] knows a store's protocol. The other modules are written against [`backend::Backend`], and the rest of the agent
//! uses [`StoreClient`]. Each module imports only modules from the rows below it.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | [`peer`] | requests to other members |
//! | `membership` | the tasks of a member: the node's transactions, the watch, and the keys that it publishes |
//! | [`adoption`], `lease_watch` | the store's part of an adoption; the leader, for a client that is not a member |
//! | `client` | chooses the backend |
//! | [`backends`] | etcd, Consul, ZooKeeper and Kubernetes |
//! | [`records`] | the names, contents and rules of the keys |
//! | [`backend`], [`paths`] | the operations that a store must provide; the layout of a cluster's keys |
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests start their own programs"))]
#![allow(missing_docs, rustdoc::private_intra_doc_links, reason = "only the agent uses this crate")]

pub mod adoption;
pub mod backend;
pub mod backends;
mod client;
mod lease_watch;
mod membership;
pub mod paths;
pub mod peer;
pub mod records;

pub use backend::{StoreError, timeout_limit};
pub use backends::consul::services::{hold_consul_dns, remove_consul_primary};
#[doc(hidden)]
pub use backends::etcd::{saved_cluster_id, testing};
pub use backends::kubernetes::{node, scale, stateful_set};
pub use client::StoreClient;
pub use lease_watch::Sighting;
pub use membership::{Membership, WRITE_LATENCY};
pub use records::patroni_keys::Published;
