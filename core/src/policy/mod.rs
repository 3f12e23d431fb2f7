//! Decisions as pure functions of their arguments.

pub mod address;
pub mod adopt;
pub mod archive;
pub mod clone_source;
pub mod copied;
pub mod crash;
pub mod disk_space;
pub mod etcd;
pub mod lineage;
pub mod pooler;
pub mod quorum;
pub mod rebuild;
pub mod reclone_space;
pub mod rejoin;
pub mod rename;
pub mod retry;
pub mod rolling_restart;
pub mod routing;
pub mod schedule;
pub mod signals;
pub mod slots;
pub mod standby_cluster;
pub mod supervision;
pub mod topology;
