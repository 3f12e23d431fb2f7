//! Operator actions and their schedules. [`primacy_core::policy::schedule`] decides when a scheduled action is due.

pub mod pause;
pub mod restart;
mod schedule;
pub mod switchover;
mod validate;

pub use validate::validate_dynamic;
