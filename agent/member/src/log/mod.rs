//! The agent's log.

mod events;
mod format;
pub mod log_rotation;
mod python_format;
pub mod rate_limit;
mod rotation;
pub mod standing;
mod subscriber;
mod target;
pub(crate) mod writer;

pub use events::log_event;
pub use subscriber::{flush, init, reconfigure};
