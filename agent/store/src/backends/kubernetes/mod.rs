//! The Kubernetes API as a store, and the routing of Services to the members.

mod access;
mod api;
mod entries;
mod keys;
pub mod node;
pub(crate) mod routing;
pub mod scale;
pub mod stateful_set;

pub(crate) use keys::KubernetesKeys;
