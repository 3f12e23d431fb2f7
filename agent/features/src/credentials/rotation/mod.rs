//! Replaces the cluster CA and the generated passwords while the cluster runs.
//!
//! `primacy rotate` takes all hosts through the same [stages](plan::Stage) over their REST ports, and each agent records its
//! stage in `primacy.tls.dir`. New secrets never pass through etcd, whose snapshots would keep them, and cannot be derived from
//! the old ones.

mod executor;
mod files;
pub mod plan;
pub mod protocol;
pub mod state;

pub use executor::Rotator;
