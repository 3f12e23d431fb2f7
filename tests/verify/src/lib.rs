//! `cargo verify`, and the access to the machine that it shares with the lab.
//!
//! This crate depends on no other crate of the workspace, so that `cargo verify` starts at once after any edit.

pub mod runner;
pub mod system;
