//! Requests to other members.

pub mod failsafe;
pub mod leader_probe;
pub mod successor;
