//! The parser of a member's configuration file, and the settings of the failover protocol that follow from it.
//!
//! The agent builds its other settings on this crate. The simulator and the model checker read the same files with it,
//! so nothing here depends on the member's host, certificates or PostgreSQL.

pub mod core_config;
mod declaration;
pub mod errors;
pub mod files;
pub mod keys;
pub mod known;
pub mod parsed;
pub mod section;
mod shape;
pub mod sites;
pub mod tags;
pub mod time;
pub mod timing;
pub mod unknown;
pub mod yaml;
