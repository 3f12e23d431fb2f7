//! What the promotion of a standby cluster, or the demotion of a cluster, would lose.
//!
//! `primacy promote-cluster` and `primacy demote-cluster` collect the facts. The [`Risk`] says whether they
//! need the operator's consent.

mod demotion;
mod promotion;
#[cfg(test)]
mod tests;
mod upstream;

pub use demotion::Demotion;
pub use promotion::Promotion;
pub use upstream::{Risk, Server, Severity, Upstream};
