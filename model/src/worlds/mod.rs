//! The worlds that the model checker explores. Each checks one question and rules out the faults that do not
//! bear on it.

mod cascade;
mod catalogue;
mod goals;
mod initial;
mod restore;
mod spec;

pub use catalogue::WORLDS;
pub use spec::WorldSpec;
