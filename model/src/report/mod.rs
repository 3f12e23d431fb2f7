//! The results of `check`, as text and as JSON.

mod outage;
mod summary;
mod text;
mod verdict;
mod world;

pub(crate) use outage::{Answer, Finding, OutageReport, Requirement};
pub(crate) use summary::{InvariantName, Report};
pub(crate) use verdict::Verdict;
pub(crate) use world::WorldReport;
