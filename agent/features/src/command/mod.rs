//! What the commands share: access to the store, exit codes, and checks before a step that can lose data.

pub mod access;
pub mod failure;
pub mod preconditions;
pub mod request;
