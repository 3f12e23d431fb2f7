//! Compatibility with Patroni's tools: the documents that they expect from the REST API and in the store, and the metrics.

mod cluster;
mod fields;
mod metrics;
mod status;
mod sync_role;

pub use cluster::{cluster, history, leader};
pub use metrics::{metrics, witness_metrics};
pub use status::{member, member_status, role, state, status};
pub use sync_role::is_quorum_mode;
