//! The results of `check`, as text and as JSON.

mod outage;
mod summary;
mod text;
mod verdict;
mod world;

pub use outage::{Answer, Finding, OutageReport, Requirement};
pub use summary::{InvariantName, Report};
pub use verdict::Verdict;
pub use world::WorldReport;
