//! The abstract model of the protocol. The simulator executes it, and `primacy-model prove` translates its source for a solver.

mod conditions;
pub(crate) mod model;
mod properties;
mod replay;
pub(crate) mod sets;

pub use conditions::is_about_wal;
pub use replay::{Replay, replay};

/// The source files of the model and its properties.
pub const SOURCES: [&str; 2] = [include_str!("model.rs"), include_str!("properties.rs")];
