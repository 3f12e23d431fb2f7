//! The inputs and the decisions of a [`Fence`](super::Fence).

use crate::types::{Epoch, Span, Time};
use core::fmt;

/// How long the guard waits for the agent to confirm a suspension. After a pause of the host, the agent has had no chance to ask
/// before. A frozen agent must not keep clients waiting for a server that will be replaced.
pub const CONFIRMATION_TIMEOUT: Span = Span::secs(1);

/// A request of the agent, or something that the guard has observed or done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// Time has passed, or the agent's connection has changed. Spurious wake-ups are harmless.
    Wake,
    /// A measurement of a guard without real-time priority.
    Load {
        /// For how long the CPU load may keep the guard from running.
        delay: Span,
    },
    /// The agent sets or extends the kill deadline.
    Arm {
        /// The epoch of the lease.
        epoch: Epoch,
        /// The kill deadline.
        until: Time,
        /// Whether any PostgreSQL process exists. It matters only if the guard is armed for another epoch.
        processes_remain: bool,
    },
    /// The agent asks to keep PostgreSQL suspended from the kill deadline on.
    Suspend {
        /// The epoch of the lease.
        epoch: Epoch,
        /// The end of the suspension.
        until: Time,
    },
    /// The agent begins or ends an [early suspension](crate::Output::SuspendEarly).
    SuspendEarly(bool),
    /// The agent asks to start PostgreSQL as the primary of this epoch.
    StartPrimary(Epoch),
    /// PostgreSQL has left recovery.
    Promoted,
    /// The caller has carried out [`Decision::Suspend`].
    Suspended,
    /// The caller could not carry out [`Decision::Suspend`].
    SuspensionFailed,
    /// The caller begins to kill PostgreSQL.
    KillBegins,
    /// Every process has received SIGKILL.
    Signalled,
    /// The postmaster has exited, and no process remains. The guard stays armed, because the leader may restart its primary.
    Exited,
    /// No process remains after a kill, or before a start in recovery.
    Disarm,
}

/// What the guard knows about its surroundings at an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Situation {
    /// The postmaster that it supervises.
    pub postmaster: Postmaster,
    /// An agent is connected, and may ask for a suspension.
    pub has_suspending_agent: bool,
    /// A kill has begun, and some processes have not exited yet.
    pub is_killing: bool,
    /// [`CONFIRMATION_TIMEOUT`], except in a model with other units of time.
    pub confirmation_timeout: Span,
}

impl Situation {
    pub(super) fn permits_suspension(&self) -> bool {
        self.postmaster == Postmaster::Own && self.has_suspending_agent && !self.is_killing
    }
}

/// The origin of the running postmaster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Postmaster {
    /// None is running.
    None,
    /// The guard has started it.
    Own,
    /// An operator has started it. It would survive the guard, so it is never left suspended.
    Manual,
}

/// What the caller must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Decision {
    /// Nothing, or carry out the request.
    Continue,
    /// Reject the request.
    Refuse(Refusal),
    /// Stop every process ahead of the deadline.
    Stop,
    /// Freeze every process, and report the result as [`Input::Suspended`] or [`Input::SuspensionFailed`].
    Suspend,
    /// Let the processes run again.
    Resume,
    /// Kill every process, and report [`Input::Disarm`] once all have exited.
    Kill(KillCause),
}

/// Why the guard kills PostgreSQL without a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KillCause {
    /// The lease was not renewed in time.
    Deadline,
    /// PostgreSQL was promoted while the guard was idle.
    Promotion,
}

/// Why the guard rejects a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The guard is armed for this other epoch, whose processes remain.
    OtherEpochRuns(Epoch),
    /// The deadline is not in the future.
    DeadlinePassed,
    /// The guard has no future deadline for this epoch.
    NotArmed(Epoch),
    /// PostgreSQL can no longer be suspended.
    AlreadyKilled,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::OtherEpochRuns(Epoch(known)) => {
                write!(f, "still armed for epoch {known}, whose PostgreSQL processes have not exited")
            }
            Refusal::DeadlinePassed => f.write_str("the requested kill deadline has already passed"),
            Refusal::NotArmed(Epoch(epoch)) => {
                write!(f, "cannot start a primary: the guard is not armed for epoch {epoch}")
            }
            Refusal::AlreadyKilled => {
                f.write_str("it has already killed PostgreSQL; guard.log has the reason")
            }
        }
    }
}
