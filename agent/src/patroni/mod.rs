//! Compatibility with Patroni's tools: the documents that they expect from the REST API and in the store, the metrics,
//! and the command lines.

mod arguments;
pub mod candidacy;
mod cluster;
mod metrics;
mod status;
mod sync_role;

pub use arguments::{arguments, ctl_file, default_ctl_file};
pub use cluster::{cluster, history, leader};
pub use metrics::{escaped, metrics, pgbouncer_metrics, witness_metrics};
pub use status::{member, role, state, status};
pub use sync_role::is_quorum_mode;
