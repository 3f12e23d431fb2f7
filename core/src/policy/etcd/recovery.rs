//! Which of two etcd clusters gives way when they meet after `primacy etcd recover`.
//!
//! A recovery assumes that the old cluster has lost its quorum for good, which no host can verify. If the assumption was wrong, the
//! old cluster may have a primary with commits that the recovered one lacks. A cluster with such a primary therefore stays, and the
//! recovered one stops. A quorum that has only just formed again, as when the lost hosts boot, gives way to the recovery.

#[cfg(test)]
mod model;

use crate::types::{Span, Time};

/// How long a cluster counts as working after it was last seen with a quorum. An election must not look like the loss of the quorum.
pub(crate) const QUORUM_GRACE: Span = Span::secs(15);

/// For how long a rival must have had a primary before the recovered cluster gives way. Its members have seen the recovery by then,
/// unless they refuse it, so the two clusters do not both give way.
const RIVAL_SETTLES: Span = Span::secs(2);

/// What a member has observed of its own cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    has_observed: bool,
    quorum_seen_at: Option<Time>,
    /// The revision of the heartbeat when the quorum was last seen.
    heartbeat: Option<u64>,
    /// The cluster has had a primary since its quorum formed.
    has_led: bool,
    is_renewed: bool,
}

impl Activity {
    /// The state for a cluster that was running before its observation began.
    pub fn working(now: Time) -> Activity {
        Activity { has_observed: true, quorum_seen_at: Some(now), has_led: true, ..Activity::default() }
    }

    /// Records the revision of the primary's heartbeat, or `None` if the cluster has no quorum.
    pub fn observe(&mut self, now: Time, heartbeat: Option<u64>) {
        let is_first = !core::mem::replace(&mut self.has_observed, true);
        let Some(revision) = heartbeat else { return };
        if self.quorum_seen_at.is_none_or(|at| now.since(at) >= QUORUM_GRACE) {
            self.heartbeat = None;
            self.has_led = is_first;
        }
        self.is_renewed = self.heartbeat.is_some_and(|before| before != revision);
        self.has_led |= self.is_renewed;
        self.quorum_seen_at = Some(now);
        self.heartbeat = heartbeat;
    }

    /// Whether a primary has sent a heartbeat between the last two observations.
    pub fn has_primary(&self) -> bool {
        self.is_renewed
    }

    /// The argument for [`meet`]: the time since a quorum that has had a primary was last seen.
    pub fn since_quorum(&self, now: Time) -> Option<Span> {
        if self.has_led { Some(now.since(self.quorum_seen_at?)) } else { None }
    }
}

/// The heartbeats that a recovered cluster has read from a [rival](Relation::Rival).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RivalHeartbeats {
    last: Option<u64>,
    first_change: Option<Time>,
}

impl RivalHeartbeats {
    /// Records the revision of the heartbeat. Returns whether the rival has a primary, to which a used cluster must give way.
    pub fn observe(&mut self, now: Time, revision: u64) -> bool {
        let has_changed = self.last.replace(revision).is_some_and(|before| before != revision);
        has_changed && now.since(*self.first_change.get_or_insert(now)) >= RIVAL_SETTLES
    }

    /// Whether any new heartbeat has been seen.
    pub fn has_changed(&self) -> bool {
        self.first_change.is_some()
    }
}

/// The origin of another etcd cluster that has a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// It was recovered from the local cluster.
    Successor,
    /// The local cluster was recovered from it, or both from the same one.
    Rival,
}

/// What the local member does about the other cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Stay in the local cluster.
    Refuse,
    /// Set the local etcd data aside, and join the other cluster.
    Join,
    /// Stop the local etcd, and with it the primary, until an operator chooses a cluster.
    Suspend,
}

/// Decides for a member whose cluster was last [working](Activity::since_quorum) `since_quorum` ago, if ever. `is_unused` says that the
/// local cluster was recovered and has never been started, so that it cannot have had a primary. Any other recovered cluster meets a
/// rival only once that [has a primary](RivalHeartbeats).
pub fn meet(other: Relation, since_quorum: Option<Span>, is_unused: bool) -> Verdict {
    match other {
        Relation::Successor if since_quorum.is_some_and(|since| since < QUORUM_GRACE) => Verdict::Refuse,
        Relation::Successor => Verdict::Join,
        Relation::Rival if is_unused => Verdict::Join,
        Relation::Rival => Verdict::Suspend,
    }
}
