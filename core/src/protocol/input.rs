//! The inputs of a node.

use super::instance::Observation;
use super::operation::OperationResult;
use super::transaction::{Response, WatchEvent};
use crate::types::{Epoch, Lsn, Name, Nonce, OpId, RequestId, Span, Time};

/// Information from the outside world, passed to a node as a [`Message`](crate::Message).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Input {
    /// The time returned by [`Node::deadline`](crate::Node::deadline) has come. Late and spurious wake-ups
    /// are harmless.
    Wake,
    /// An event from the watch on the store.
    News(WatchEvent),
    /// A store request was answered or timed out.
    Answered(OpId, Response),
    /// A PostgreSQL operation finished or failed.
    Performed(OpId, OperationResult),
    /// The result of a periodic probe, or a report that PostgreSQL exited.
    Instance(Observation),
    /// The guard's state.
    Guard(Guard),
    /// A command from an operator or from another member.
    Operator(RequestId, Command),
}

/// The state that the guard has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Guard {
    /// The guard has no deadline and only allows PostgreSQL to run in recovery.
    Idle,
    /// The guard will kill all PostgreSQL processes at `until`.
    Armed {
        /// The epoch of the lease.
        epoch: Epoch,
        /// The kill deadline.
        until: Time,
    },
    /// The guard died or did not answer in time. PostgreSQL must not run without it.
    Lost,
}

/// A command that any member accepts.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Command {
    /// Move the primary to another member without data loss.
    Switchover {
        /// The new primary; the best standby if `None`.
        to: Option<Name>,
    },
    /// Promote this member even if it lacks commits, for use when no member can be elected automatically. The
    /// member still waits until the lease has expired or was released.
    Failover {
        /// The operator accepts the possible data loss and confirms that the old primary is stopped. If
        /// false, the reply only states the possible loss.
        consent: bool,
    },
    /// Quarantine this member's data directory and re-clone it from the primary.
    Reinit {
        /// The operator accepts the loss of WAL that only this member has. If false and such WAL may exist,
        /// the reply only states the possible loss.
        consent: bool,
    },
    /// Restart this member's PostgreSQL in the same role.
    Restart,
    /// A leader that cannot reach the store asks this member not to take part in an election (failsafe mode).
    Promise {
        /// The leader's epoch.
        epoch: Epoch,
        /// The nonce of that epoch.
        nonce: Nonce,
        /// The duration of the requested grant.
        ttl: Span,
        /// The end of the leader's WAL. A later election measures lag against it.
        end: Lsn,
    },
    /// Turn maintenance mode on or off, following the cluster's configuration. There is no reply.
    Pause(bool),
    /// Stop PostgreSQL, release the lease if this member holds it, and exit.
    Shutdown,
}
