//! The lab: runs Primacy, etcd and PostgreSQL on simulated hosts, injects faults and checks the results. This crate
//! implements `cargo lab` and `cargo demo`.
//!
//! Each module imports only modules from the rows below it.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`bench`](mod@bench) | Benchmarks: failover against Patroni, overload, the proxy and etcd sizing |
//! | [`demo`] | The bootstrap, failover and switchover that `cargo demo` shows |
//! | [`deploy`] | Checks of the packages and the Ansible role on Debian hosts with real systemd |
//! | [`kubernetes`] | Checks of the Helm chart on a real Kubernetes |
//! | [`tools`] | Checks with HAProxy, PgBouncer, keepalived, patronictl and other third-party tools |
//! | [`watchdog`] | The watchdog against the kernel's `softdog` in a QEMU guest |
//! | [`patroni`] | Checks with Patroni-style configuration files, and migration from and to Patroni |
//! | [`cases`] | Regression cases for the whole agent, each on its own cluster |
//! | [`chaos`] | Random, overlapping faults generated from a seed |
//! | [`faults`] | The catalogue of named faults, and the code that runs and reports them |
//! | [`application`] | Real drivers and pools, connected directly or through a proxy |
//! | [`cluster`] | The fixture of cases, faults, benchmarks and Patroni checks: a cluster and its nodes |
//! | [`analysis`] | Pure functions that find outages, data loss and split brain in the clients' history |
//! | [`client`] | Continuous writers and readers, a health check poller, and HTTP and etcd clients |
//! | [`lab`] | The handle to a running lab, commands on its hosts, a WAL archive and the agents' logs |
//! | [`supervisor`] | The background process that owns a lab's network and hosts |
//! | [`host`] | A simulated host: its init process, services and files |
//! | [`network`] | Network namespaces and the user-space switch that drops or delays packets |
//! | [`system`], [`tally`], `random` | The real machine's clock, paths, processes and packages; counting of results; seeded numbers |
#![cfg_attr(
    not(feature = "full"),
    allow(dead_code, unused_imports, reason = "the omitted modules use these")
)]

pub mod analysis;
pub mod application;
#[cfg(feature = "full")]
pub mod bench;
#[cfg(feature = "full")]
pub mod cases;
#[cfg(feature = "full")]
pub mod chaos;
pub mod client;
pub mod cluster;
pub mod demo;
#[cfg(feature = "full")]
pub mod deploy;
pub mod faults;
pub mod host;
#[cfg(feature = "full")]
pub mod kubernetes;
pub mod lab;
pub mod network;
#[cfg(feature = "full")]
pub mod patroni;
#[cfg(feature = "full")]
mod random;
#[cfg(feature = "full")]
mod s3;
pub mod supervisor;
pub mod tally;
#[cfg(feature = "full")]
pub mod tools;
#[cfg(feature = "full")]
pub mod watchdog;

pub use primacy_verify::system;
