//! The results of `check`, as text and as JSON.

mod summary;
mod text;
mod verdict;
mod world;

pub use summary::{InvariantName, Report};
pub use verdict::Verdict;
pub use world::WorldReport;
