//! Operator actions and their schedules. [`primacy_core::policy::schedule`] decides when a scheduled action is due.

pub mod access;
pub mod failure;
mod handles;
pub(crate) mod patient_switchover;
pub mod pause;
mod pooled_clients;
pub mod preconditions;
pub mod restart;
mod schedule;
pub mod slot_restart;
pub mod stopped_demotion;
pub mod switchover;
pub mod unreplicated;

mod validate;

pub use handles::Handles;
pub use validate::{ignored_in_dynamic, validate_dynamic};
