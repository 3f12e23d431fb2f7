//! Finds out whether the local server answers correctly, tells the node, and repairs a primary whose collations have changed.

mod mismatches;
mod repair;
mod watch;

pub(crate) use watch::FitnessWatch;
