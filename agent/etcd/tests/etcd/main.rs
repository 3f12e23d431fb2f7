//! The client against real etcd members. Needs `etcd` (Debian package etcd-server).

mod cluster;
mod failures;
mod foreign_clusters;
mod late_responses;
mod leases;
#[path = "../../../testing/ports.rs"]
mod ports;
mod security;
mod transactions;
mod unresponsive;
mod watches;
