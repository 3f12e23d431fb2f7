//! The agent's log and journal.

mod events;
mod format;
pub mod journal;
mod log;
pub mod log_rotation;
mod python_format;
pub mod rate_limit;
mod rotation;
pub mod standing;
mod target;
mod writer;

pub use events::log_event;
pub use log::{flush, init, reconfigure};
