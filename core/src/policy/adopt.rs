//! Imports a data directory that Patroni managed, or a standalone one, into a cluster. [`running`] takes over a cluster whose servers
//! keep running.

pub mod running;

pub use crate::rules::adopt::*;
