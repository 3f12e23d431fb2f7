//! Requests to other members. The core decides when to send them.

pub mod client;
pub mod contact;
mod dns;
pub mod failsafe;
pub mod inquiries;
mod leader_probe;
mod successor;
