//! The outputs of a node.

use super::event::Event;
use super::inquiry::Inquiry;
use super::operation::{Failure, Operation};
use super::records::Refusal;
use super::transaction::Request;
use crate::types::{Epoch, Name, OpId, Position, RequestId, Time};
use alloc::collections::BTreeSet;

/// Anything that a node asks of its caller: the result of [`Node::step`](crate::Node::step). Outputs must be started in order. One with
/// an [`OpId`] must be answered with an input by its `until` time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send a request to the store.
    Store {
        /// Identifies the response.
        id: OpId,
        /// The time after which the outcome counts as unknown.
        until: Time,
        /// The request.
        request: Request,
    },
    /// Run an operation on PostgreSQL. This cancels the previous operation, whose result is no longer needed.
    Postgres(OpId, Operation),
    /// Tell the guard to kill PostgreSQL at `until`, starting a guard if none runs. Within an epoch the guard
    /// only moves its deadline forward. Answered by a [`Guard`](crate::Guard) input, which is `Lost` if the
    /// guard does not acknowledge in time.
    Arm {
        /// The epoch of the lease.
        epoch: Epoch,
        /// The kill deadline.
        until: Time,
    },
    /// Tell the guard, whose kill deadline has passed, to keep PostgreSQL suspended. An [`Output::Arm`] for the same epoch resumes it.
    /// Answered like that output, and by [`Guard::Idle`](crate::Guard::Idle) if the guard kills PostgreSQL instead.
    Suspend {
        /// The epoch of the lease.
        epoch: Epoch,
        /// When the guard kills PostgreSQL.
        until: Time,
    },
    /// Tell the guard to stop PostgreSQL before the kill deadline, because an early failover may have replaced it, or to let it run
    /// again. An [`Output::Arm`] does not end this. There is no answer.
    SuspendEarly(bool),
    /// Find something out. The work can be cancelled once [`Node::inquiries`](crate::Node::inquiries) no longer lists it.
    Ask(Inquiry),
    /// Reply to a command.
    Reply(RequestId, Reply),
    /// Report an event to logs, metrics and the journal. No decision depends on it.
    Event(Event),
    /// The shutdown is complete and the agent may exit.
    Exit,
}

/// The reply to a [`Command`](crate::Command).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Reply {
    /// The named member is now the primary.
    SwitchedTo(Name),
    /// The command was refused and nothing has changed.
    Refused(Refusal),
    /// The switchover was refused, because it would abort the transactions of these server processes.
    Postponed(BTreeSet<u32>),
    /// The cluster has no active primary.
    NoPrimary,
    /// The named member is already the primary.
    AlreadyPrimary,
    /// Another command is in progress, or PostgreSQL is not in a suitable state.
    Busy,
    /// Nothing was done, because the command needs the store and the store is unreachable.
    NoStore,
    /// The outcome is not known yet.
    Unknown,
    /// Nothing was done, because commits between these two positions could be lost and the operator has not
    /// accepted that.
    MayLose {
        /// The end of this member's WAL.
        ours: Position,
        /// The end of the leader's WAL as last published.
        published: Position,
    },
    /// PostgreSQL was restarted, or started if it was down.
    Restarted,
    /// PostgreSQL is stopped and failed to start.
    NotStarted(Failure),
    /// This member is being re-cloned from the primary.
    Reinitializes,
    /// Nothing was done, because the leader is alive. A switchover can move the primary without data loss.
    #[cfg_attr(feature = "serde", serde(rename = "holder_lives"))]
    LeaderAlive,
    /// Whether this member granted the leader's failsafe request.
    #[cfg_attr(feature = "serde", serde(rename = "promises"))]
    Granted(bool),
}
