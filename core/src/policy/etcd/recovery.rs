//! Which of two etcd clusters gives way when they meet after `primacy etcd recover`.
//!
//! A recovery assumes that the old cluster has lost its quorum for good, which no host can verify. If the assumption was wrong, the
//! old cluster may have a primary with commits that the recovered one lacks. The cluster with the working quorum therefore stays,
//! and the recovered one stops.

#[cfg(test)]
mod model;

use crate::types::Span;

/// How long a cluster counts as working after it was last seen with a quorum. An election must not look like the loss of the quorum.
pub const QUORUM_GRACE: Span = Span::secs(15);

/// The origin of another etcd cluster that has a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Relation {
    /// It was recovered from the local cluster.
    Successor,
    /// The local cluster was recovered from it, or both from the same one.
    Rival,
}

/// What the local member does about the other cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// Stay in the local cluster.
    Refuse,
    /// Set the local etcd data aside, and join the other cluster.
    Join,
    /// Stop the local etcd, and with it the primary, until an operator chooses a cluster.
    Suspend,
}

/// Decides for a member whose cluster was last seen with a quorum `since_quorum` ago, if ever. `is_unused` says that the local
/// cluster was recovered and has never been started, so that it cannot have had a primary.
pub fn meet(other: Relation, since_quorum: Option<Span>, is_unused: bool) -> Verdict {
    match other {
        Relation::Successor if since_quorum.is_some_and(|since| since < QUORUM_GRACE) => Verdict::Refuse,
        Relation::Successor => Verdict::Join,
        Relation::Rival if is_unused => Verdict::Join,
        Relation::Rival => Verdict::Suspend,
    }
}
