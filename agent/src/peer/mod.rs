//! Requests to other members.

pub mod failsafe;
pub mod http;
pub mod leader_probe;
pub mod successor;
