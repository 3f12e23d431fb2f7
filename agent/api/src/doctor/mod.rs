//! The checks of `primacy doctor`.
//!
//! [`collect`] does all I/O, within fixed time limits, and returns [`facts`]. [`rules`] is pure: it turns the facts into
//! [`outcome`]s. A fact that could not be obtained carries the reason, so that its checks are reported as unknown.

pub mod collect;
pub(crate) mod crash;
pub mod facts;
pub mod outcome;
pub mod routes;
pub mod rules;
mod sites;
mod software;
