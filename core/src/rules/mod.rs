//! The pure functions that [`Node`](crate::Node) calls. Their public paths are in [`policy`](crate::policy).

pub mod address;
pub(crate) mod adopt;
pub mod copied;
pub mod crash;
pub mod disk_space;
pub mod lineage;
pub(crate) mod offer;
pub mod quorum;
pub mod rebuild;
pub mod rejoin;
pub(crate) mod reservation;
pub mod restore;
pub mod retry;
pub mod signals;
pub mod sites;
pub mod standby_cluster;
mod startup;
pub(crate) mod strict;
