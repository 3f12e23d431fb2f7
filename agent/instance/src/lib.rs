//! Manages the local PostgreSQL instance: performs the core's operations and reports what probes observe.
//!
//! PostgreSQL is started and killed through the guard; everything else goes through the `primacy-postgres` adapter.
//! Decisions belong to the core. This layer only repeats the checks that must happen at the last moment: an operation
//! does not begin after its deadline, a primary does not start without an armed guard, and the state file is durable
//! before the data directory changes.
//!
//! A module imports only modules in the rows below it:
//!
//! | module | purpose |
//! |---|---|
//! | `manager` | [`InstanceManager`], the driver's entry point; owns the components |
//! | `operations`, `reconfigure` | perform one operation; apply changed settings between operations |
//! | [`other_site`] | the servers of another site, for the promotion and demotion of a cluster |
//! | [`unsent_wal`] | sends the end of a crashed primary's WAL to the standbys |
//! | `former_primary` | ends the client sessions that stale routes have led to this standby |
//! | `monitor` | probes, hang detection, storage checks, progress |
//! | `replication`, [`archive`] | the upstream connection, slots, member addresses; the WAL archive |
//! | [`preflight`], [`adoption`], `parameters` | checks before anything is changed; an instance that is being adopted |
//! | `datadir`, `fencing` | the state file, loss reports, set-aside directories; the guard's client |
//! | `context`, `adapter`, `convert`, `timing` | shared handles, adapter settings, type conversions, timeouts |
//! | [`credential_files`] | the user's password file and decrypted client keys |
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests start their own programs"))]
#![allow(missing_docs, rustdoc::private_intra_doc_links, reason = "only the agent uses this crate")]

mod adapter;
pub mod adoption;
pub mod archive;
mod context;
pub mod convert;
pub mod credential_files;
mod datadir;
mod fencing;
mod fitness;
mod former_primary;
mod freshness;
mod manager;
mod manual_start;
mod monitor;
mod operations;
pub mod other_site;
mod parameters;
#[cfg(test)]
mod parity;
pub mod preflight;
mod reconfigure;
mod replication;
mod timing;
pub mod unsent_wal;

pub use adapter::{
    bin_dir, check_config, check_program_names, desired_config, reload_postgres, try_parameters,
};
pub use context::CloneRequest;
pub use datadir::{losses, offline, previous_cluster, space, state_file};
pub use fencing::{GuardClient, environment};
pub use manager::InstanceManager;
pub use operations::REPLACED_BY_UPGRADE;
pub use parameters::{skipped_by, skipped_parameters};
