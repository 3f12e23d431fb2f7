//! The keys of a cluster. [`node`] has the records on which the core decides, and [`directory`] caches the others.

pub mod addresses;
pub mod bootstrap_edits;
pub mod directory;
pub mod dynamic_config;
pub mod hosts;
pub mod member_key;
pub mod node;
pub mod patroni_keys;
pub mod permits;
pub mod procedure;
pub mod releases;
pub mod restore_intent;
pub mod sites;
pub mod slot_status;
pub mod snapshot;
pub mod split;
pub mod switchover;
pub(crate) mod transaction;
