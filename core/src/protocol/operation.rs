//! Operations on the local PostgreSQL instance, and their results.

use super::instance::{Observation, PersistentState};
use super::quorum::SyncStandbys;
use crate::types::{Epoch, Lsn, Name, Position, Time};
use alloc::boxed::Box;
use core::fmt;

/// The name under which the leader of a standby cluster follows and clones its upstream. No member can have it.
pub const REMOTE: &str = "@remote";

/// The source in the [`Op::Clone`] that installs the copy of a [restore](crate::policy::restore). No member can have this name.
pub const RESTORED: &str = "@restore";

/// The kind of an [`Operation`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Op {
    /// Probe the data directory and the processes, and read the WAL position.
    #[cfg_attr(feature = "serde", serde(rename = "look"))]
    Probe,
    /// Create the first data directory of a cluster.
    Initdb,
    /// Clone the data directory from this member. An empty name asks for a restore from a backup, without a leader.
    Clone(Name),
    /// Run `pg_rewind` against this member, after crash recovery if the last shutdown was not clean.
    Rewind(Name),
    /// Stop all processes and quarantine the data directory by renaming it. Nothing is deleted.
    #[cfg_attr(feature = "serde", serde(rename = "set_aside"))]
    Quarantine,
    /// Start in recovery, without a source of WAL.
    StartStandby,
    /// Start as primary on the current timeline: after initdb, or to restart the leader's server.
    StartInPlace,
    /// Stream WAL from this member.
    Follow(Name),
    /// Stop streaming and archive restore, verify that both have stopped, then read the WAL position.
    CloseSources,
    /// Promote to the timeline given by the operation's epoch.
    Promote,
    /// Finish a promotion once the new timeline is published: enable WAL archiving and start a checkpoint
    /// without waiting for it.
    #[cfg_attr(feature = "serde", serde(rename = "settle"))]
    FinishPromotion,
    /// Set the synchronous standbys, verify that no session uses the old setting, then read the WAL position.
    Require(SyncStandbys),
    /// Write a checkpoint to shorten the following shutdown.
    Checkpoint,
    /// Shut down cleanly, and kill the server if the operation times out.
    Stop,
    /// Kill all PostgreSQL processes.
    Kill,
}

impl Op {
    /// Whether the operation replaces or removes the data directory.
    pub fn replaces_data(&self) -> bool {
        matches!(self, Op::Initdb | Op::Clone(_) | Op::Rewind(_) | Op::Quarantine)
    }

    /// Whether retries of the operation can back off without delaying a failover or fencing.
    pub fn is_deferrable(&self) -> bool {
        match self {
            Op::Initdb
            | Op::Clone(_)
            | Op::Rewind(_)
            | Op::Quarantine
            | Op::StartStandby
            | Op::Follow(_)
            | Op::FinishPromotion
            | Op::Require(_) => true,
            Op::Probe
            | Op::StartInPlace
            | Op::CloseSources
            | Op::Promote
            | Op::Checkpoint
            | Op::Stop
            | Op::Kill => false,
        }
    }

    /// Whether the operation needs a running server.
    pub fn needs_running_server(&self) -> bool {
        match self {
            Op::Follow(_)
            | Op::CloseSources
            | Op::Promote
            | Op::FinishPromotion
            | Op::Require(_)
            | Op::Checkpoint
            | Op::Stop => true,
            Op::Probe
            | Op::Initdb
            | Op::Clone(_)
            | Op::Rewind(_)
            | Op::Quarantine
            | Op::StartStandby
            | Op::StartInPlace
            | Op::Kill => false,
        }
    }

    /// Whether the operation makes PostgreSQL writable, and so requires a guard that is armed for its epoch.
    pub fn enables_writes(&self) -> bool {
        matches!(self, Op::StartInPlace | Op::Promote)
    }

    /// Whether the operation starts a stopped server.
    pub(crate) fn starts_server(&self) -> bool {
        matches!(self, Op::StartStandby | Op::StartInPlace)
    }

    /// Whether PostgreSQL is down before or after the operation.
    pub(crate) fn involves_downtime(&self) -> bool {
        self.replaces_data() || self.starts_server() || matches!(self, Op::Stop | Op::Kill)
    }
}

/// An operation on PostgreSQL. Only one runs at a time; a new one cancels the previous one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Operation {
    /// The kind of operation.
    pub op: Op,
    /// The epoch it belongs to. An operation that [enables writes](Op::enables_writes) must find the guard
    /// armed for exactly this epoch.
    pub epoch: Epoch,
    /// The operation must not start at or after this time, because the lease may have ended.
    pub start_by: Time,
    /// The result must be reported by this time, even if the operation has not finished.
    pub until: Time,
    /// The state to persist before the operation starts. If that fails, so does the operation, unless it only
    /// probes or stops the server. An operation that [replaces the data directory](Op::replaces_data) writes
    /// it to the new directory only.
    pub saved: PersistentState,
    /// The position at which the data directory diverges from the elected history, if it does. Replacing the
    /// directory discards the WAL after it, which must be reported as a loss.
    pub left: Option<Position>,
}

/// The result of an [`Operation`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct OperationResult {
    /// The reason for a failure; `None` on success. A failed operation may have been partly performed.
    pub failure: Option<Failure>,
    /// The state of the instance afterwards.
    pub found: Observation,
    /// After [`Op::StartInPlace`] on a server that had crashed: the position at which its recovery has ended.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    pub recovered_to: Option<Lsn>,
}

/// The reason why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Failure {
    /// Its start time had passed or the guard was not armed for its epoch. Nothing was done.
    TooLate,
    /// It exceeded its timeout.
    TimedOut,
    /// The promotion ended on an unexpected timeline.
    WrongTimeline,
    /// It can never succeed with this data directory. Nothing was changed.
    Hopeless,
    /// Any other error, as text for the log. The core does not interpret it.
    Other(Box<str>),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::TooLate => f.write_str("the lease was not renewed in time to start it"),
            Failure::TimedOut => f.write_str("timed out"),
            Failure::WrongTimeline => f.write_str("PostgreSQL switched to an unexpected timeline"),
            Failure::Hopeless => f.write_str("not possible with this data directory"),
            Failure::Other(why) => f.write_str(why),
        }
    }
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Op::Probe => f.write_str("probe PostgreSQL"),
            Op::Initdb => f.write_str("initialize the data directory"),
            Op::Clone(from) if from.as_str().is_empty() => f.write_str("create a replica without a leader"),
            Op::Clone(from) if from.as_str() == RESTORED => f.write_str("install the restored copy"),
            Op::Clone(from) => write!(f, "clone the data directory from {from}"),
            Op::Rewind(from) => write!(f, "rewind the data directory to {from}"),
            Op::Quarantine => f.write_str("quarantine the data directory"),
            Op::StartStandby => f.write_str("start PostgreSQL as a standby"),
            Op::StartInPlace => f.write_str("start PostgreSQL as the primary"),
            Op::Follow(source) => write!(f, "start streaming from {source}"),
            Op::CloseSources => f.write_str("stop streaming and archive restore"),
            Op::Promote => f.write_str("promote PostgreSQL"),
            Op::FinishPromotion => f.write_str("enable WAL archiving and start a checkpoint"),
            Op::Require(standbys) => write!(f, "set the synchronous standbys to {standbys}"),
            Op::Checkpoint => f.write_str("write a checkpoint"),
            Op::Stop => f.write_str("stop PostgreSQL"),
            Op::Kill => f.write_str("kill PostgreSQL"),
        }
    }
}
