//! Requests that members send directly to each other, and their results.

use super::records::Released;
use crate::types::{DataDirId, Epoch, Lsn, Name, Nonce, Position, Revision, Span, Time};
use alloc::vec::Vec;

/// A leader to probe directly because its heartbeats are missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeTarget {
    /// The leader's epoch.
    pub epoch: Epoch,
    /// The leader's name.
    pub holder: Name,
}

/// The result of probing the leader.
#[derive(Clone, Copy)]
pub(crate) struct ProbeResult {
    /// The leader's epoch.
    pub epoch: Epoch,
    /// When the probe began.
    pub asked: Time,
    /// The leader answered.
    pub answered: bool,
}

/// A leader's request that other members hold no election while it cannot reach the store.
pub(crate) struct FailsafeRequest {
    /// The leader's epoch.
    pub epoch: Epoch,
    /// The nonce of that epoch.
    pub nonce: Nonce,
    /// The end of the leader's WAL.
    pub end: Lsn,
    /// The members to ask. Grants from a subset may suffice.
    pub members: Vec<Name>,
}

/// A member's agreement to a failsafe request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FailsafeGrant {
    /// The member that agreed.
    pub member: Name,
    /// The leader's epoch.
    pub epoch: Epoch,
    /// When the leader made the request.
    pub asked: Time,
}

/// The status of a running standby that can take part in an election now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Candidacy {
    /// The end of its WAL.
    pub end: Lsn,
    /// Bytes of WAL that it has received but not replayed.
    pub backlog: u64,
    /// An operator has requested a failover to it and accepted data loss.
    pub loss_accepted: bool,
}

impl Candidacy {
    /// A standby whose WAL ends at `end` and is fully replayed.
    pub fn new(end: Lsn) -> Candidacy {
        Candidacy { end, backlog: 0, loss_accepted: false }
    }
}

/// How much of the active history a member has, whether or not its server runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct WalEnd {
    /// Its data directory.
    pub data_dir: DataDirId,
    /// The end of the last record that is known to be complete; zero without data of that history.
    pub position: Position,
    /// Its server was streaming at the last probe, and may have received more since.
    pub is_streaming: bool,
}

/// The status of a running standby that can write to the store while the leader cannot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct StoreAccess {
    /// For how long its test writes have succeeded since the last heartbeat.
    pub duration: Span,
    /// It can take part in an election.
    pub votes: bool,
    /// It can be promoted.
    pub may_lead: bool,
    /// The store has a request for a switchover to this member, or to any.
    pub is_requested: bool,
}

/// The release of a lease, which a standby writes for a leader that cannot reach the store. That leader's PostgreSQL has stopped.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Release {
    /// The leader's epoch.
    pub epoch: Epoch,
    /// The nonce of that epoch.
    pub nonce: Nonce,
    /// The revision of the lease record. It changes if the leader resumes the epoch.
    pub revision: Revision,
    /// The value to write.
    pub released: Released,
}

/// How long a leader relies on a successor's answer, counted from the query.
pub const ANSWER_LIFETIME: Span = Span::secs(2);

/// A smaller difference in replay backlog, in bytes, does not justify delaying an election.
pub const BACKLOG_MARGIN: u64 = 64 << 20;
