//! Operator actions and their schedules.

pub mod pause;
pub mod restart;
pub mod switchover;
mod validate;

pub use validate::validate_dynamic;
