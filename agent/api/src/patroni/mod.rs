//! Compatibility with Patroni's tools: the documents that they expect from the REST API and in the store.

mod cluster;
mod fields;
pub(crate) mod status;
mod sync_role;

pub use cluster::{cluster, history, leader};
pub use status::{member, member_status, role, state, status};
pub use sync_role::is_quorum_mode;
