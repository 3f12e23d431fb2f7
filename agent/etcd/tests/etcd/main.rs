//! The client against real etcd members. Needs `etcd` (Debian package etcd-server).
#![allow(clippy::disallowed_methods, reason = "tests start their own programs")]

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
