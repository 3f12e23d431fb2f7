//! The result of a run.

use crate::invariants::Violation;
use crate::recording::Recording;
use crate::world::{Transition, World};
use std::collections::BTreeMap;

/// Statistics of a run. A sweep compares them with minimums, so that runs which exercise nothing do not pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Virtual microseconds.
    pub virtual_us: u64,
    /// Events applied.
    pub steps: u64,
    /// Commits acknowledged.
    pub commits: u64,
    /// Acknowledged commits that the last primary lacks.
    pub lost: u64,
    /// The number of core events and notable store writes, by label.
    pub events: BTreeMap<&'static str, u64>,
    /// The number of planned faults, by label.
    pub faults: BTreeMap<&'static str, u64>,
    /// Roles at the end of a run.
    pub roles: BTreeMap<&'static str, u64>,
    /// How often each role handled each kind of input, with the resulting role.
    pub moves: BTreeMap<Transition, u64>,
}

/// The result of a run.
pub struct Outcome {
    /// The run's statistics.
    pub counts: Counts,
    /// The first violated invariant, if any.
    pub violation: Option<Violation>,
    /// The world at the end.
    pub world: World,
    /// A hash of all steps. Identical runs have the same fingerprint.
    pub fingerprint: u64,
    /// The trace; empty unless it was requested.
    pub trace: String,
    /// The recording for a picture, if it was requested.
    pub recording: Option<Recording>,
}
