//! Requests to other members.

pub mod failsafe;
pub use crate::http; // TEMP-ALIAS
pub mod leader_probe;
pub mod successor;
