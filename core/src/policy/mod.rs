//! Decisions as pure functions of their arguments.
//!
//! The agent calls the modules that are defined here; [`Node`](crate::Node) does not. The re-exported ones are the node's own rules.

pub mod adopt;
pub mod archive;
pub mod clone_source;
pub mod document;
pub mod etcd;
pub mod former_primary;
pub mod freshness;
pub mod pooler;
pub mod procedure;
pub mod quarantine;
pub mod reclone_space;
pub mod rename;
pub mod rolling_restart;
pub mod routing;
pub mod schedule;
pub mod site_change;
pub mod slots;
pub mod supervision;
pub mod topology;

pub use crate::rules::{
    address, copied, crash, disk_space, lineage, quorum, rebuild, rejoin, restore, retry, signals, sites,
    standby_cluster,
};
