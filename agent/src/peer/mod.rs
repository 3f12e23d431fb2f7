//! Requests to other members. [`primacy_core::policy::retry`] determines their timing.

pub mod client;
pub mod contact;
mod dns;
pub mod failsafe;
pub mod leader_probe;
pub mod successor;
