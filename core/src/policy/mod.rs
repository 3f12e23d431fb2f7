//! Decisions as pure functions of their arguments.

pub mod adopt;
pub mod clone_source;
pub mod retry;
pub mod schedule;
pub mod slots;
pub mod supervision;
