//! The agent's REST API, and the services behind it and behind the commands.
//!
//! This crate is a layer of the `primacy` program. Each module imports only modules from the rows below it.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | [`proxy`] | routing of clients to the primary and the standbys |
//! | [`api`] | the REST API |
//! | [`offline`] | adoption, removal and rebuild of a cluster whose agents are stopped |
//! | [`setup`] | the files of a new member |
//! | [`doctor`] | health checks of hosts, cluster and etcd |
//! | [`procedure`] | rolling restarts, restores and major upgrades of the whole cluster |
//! | [`backup`] | managed backups, and restores beside the cluster |
//! | [`poolers`] | keys and roles for the proxies' poolers |
//! | [`rotation`] | replacing the CA and the passwords |
//! | [`pki`] | the cluster CA, certificate renewal and join tokens |
//! | [`control`] | switchovers, restarts, maintenance mode and their schedules |
//! | [`pgbouncer`] | pausing, repointing and resuming PgBouncer |
//! | `memory` | the host's memory, and PostgreSQL's use of it |
//! | [`warming`] | loading the primary's most used pages on standbys |
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests start their own programs"))]
#![allow(missing_docs, rustdoc::private_intra_doc_links, reason = "only the agent uses this crate")]

pub mod api;
pub mod backup;
pub mod control;
pub mod doctor;
#[cfg(test)]
mod fuzz;
#[cfg(any(test, fuzzing))]
pub mod fuzz_targets;
mod memory;
pub mod offline;
pub mod pgbouncer;
pub mod pki;
pub mod poolers;
pub mod procedure;
pub mod proxy;
pub mod rotation;
pub mod setup;
pub mod warming;

use primacy_base::{config, host, http, status, telemetry};
use primacy_instance::instance;
use primacy_store::{patroni, peer, store};
