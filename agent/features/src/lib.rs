//! What the agent and its commands do besides failover. Each feature's folder has its state, its loop, its messages and its metrics.
//!
//! A module imports only modules from the rows below it.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | [`setup`], [`offline`] | the files of a new member or proxy; adoption, removal and rebuild while the agents are stopped |
//! | [`procedure`] | rolling restarts, restores and major upgrades of the whole cluster |
//! | [`switchover`], [`restart`], [`pause`], [`stopped_demotion`], [`config_change`] | an operator's requests, and their schedules |
//! | [`proxy`] | `primacy proxy`, and the proxy inside an agent |
//! | [`pooler`] | everything about PgBouncer |
//! | [`routing`] | the servers to which a proxy sends its clients |
//! | [`backup`] | managed backups, and restores beside the cluster |
//! | [`credentials`] | the cluster CA, join tokens, and the rotation of keys and passwords |
//! | [`managed_etcd`] | the etcd member that the agent runs |
//! | [`warming`] | loading the primary's most used pages on standbys |
//! | [`command`], [`handles`], `schedule` | what commands, tasks and schedulers share |
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests start their own programs"))]
#![allow(missing_docs, rustdoc::private_intra_doc_links, reason = "only the agent uses this crate")]

pub mod backup;
pub mod command;
pub mod config_change;
pub mod credentials;
#[cfg(any(test, fuzzing))]
pub mod fuzz_targets;
pub mod handles;
pub mod managed_etcd;
pub mod offline;
pub mod pause;
pub mod pooler;
pub mod procedure;
pub mod proxy;
pub mod restart;
pub mod routing;
mod schedule;
pub mod setup;
pub mod stopped_demotion;
pub mod switchover;
pub mod warming;
