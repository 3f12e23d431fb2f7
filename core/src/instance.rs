//! The local PostgreSQL instance: what it says of itself, and what it can be ordered to do.

use crate::quorum::SyncStandbys;
use crate::{DataDirId, Epoch, Lsn, Name, Nonce, Position, SystemId, Time};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

/// The local instance as last seen.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Instance {
    /// Not looked at yet, or the last look failed.
    Unknown,
    /// There is no data directory, or an empty one.
    Absent,
    /// A data directory that isn't a complete copy.
    Incomplete,
    /// A data directory that must not be touched.
    Foreign(Foreign),
    /// A complete copy; no process of the instance is left.
    Stopped {
        /// What is on disk.
        data: Data,
        /// PostgreSQL shut down in order; its WAL ends with the shutdown checkpoint.
        clean: bool,
        /// `standby.signal` is there. A promotion removes it: so its absence on a timeline that this node never
        /// ordered tells that somebody promoted by hand, also when nobody saw it.
        signal: bool,
    },
    /// Running in recovery: can't be written.
    Standby {
        /// What is on disk.
        data: Data,
        /// The member and epoch it was last told to follow; none if it has no source of WAL.
        source: Option<(Name, Epoch)>,
        /// A walreceiver streams from that source.
        streaming: bool,
        /// It is consistent, whether or not it accepts SQL connections. Before that it can follow a
        /// source, but neither be promoted nor prove that its sources are closed.
        ready: bool,
        /// Its source has no more the WAL that it needs next, nor has the archive.
        starved: bool,
    },
    /// Running and able to acknowledge commits.
    Primary {
        /// What is on disk.
        data: Data,
        /// Members that stream from it, and how far they have flushed.
        followers: BTreeMap<Name, Lsn>,
        /// Its latest checkpoint lies on the timeline it writes. Before that, its `pg_control` still names the one
        /// before, and `pg_rewind` takes that for its own (hazards C03, C04).
        checkpointed: bool,
        /// What commits wait for, as it says itself.
        #[cfg_attr(feature = "serde", serde(default))]
        acks: SyncStandbys,
    },
}

/// Why a data directory is not ours to touch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Foreign {
    /// Not empty, and not a PostgreSQL data directory.
    NotPostgres,
    /// Of another major version than the binaries.
    OtherVersion,
    /// It was a complete copy once, and nobody can say any more how far it goes: `pg_control` is missing or damaged.
    Damaged,
    /// A PostgreSQL runs on it that wasn't started by the guard.
    RunsElsewhere,
}

/// A complete copy of the data.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Data {
    /// The cluster it belongs to.
    pub system: SystemId,
    /// How far it goes.
    pub position: Position,
    /// Where each timeline of its history left the one before (timeline 1: epoch 0 at 0), that of the position last:
    /// what the timeline's history file says.
    pub forks: Arc<BTreeMap<Epoch, Position>>,
}

impl Instance {
    /// The copy of the data, if there is a complete one.
    pub fn data(&self) -> Option<&Data> {
        match self {
            Instance::Unknown | Instance::Absent | Instance::Incomplete | Instance::Foreign(_) => None,
            Instance::Stopped { data, .. }
            | Instance::Standby { data, .. }
            | Instance::Primary { data, .. } => Some(data),
        }
    }

    /// Whether a postmaster runs.
    pub fn is_running(&self) -> bool {
        matches!(self, Instance::Standby { .. } | Instance::Primary { .. })
    }
}

/// What survives a crash of the agent, kept inside the data directory: it describes this copy of the data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct PersistentState {
    /// This copy; 0 if there is none.
    pub copy: DataDirId,
    /// The reigns whose WAL this copy holds or may hold, oldest first. A reign is added before its first byte can
    /// arrive.
    pub lineage: Vec<(Epoch, Nonce)>,
    /// The highest reign ever seen; WAL of a lower one is never taken again.
    pub highest: Epoch,
    /// The last reign that this copy was ordered to lead; 0 if it never was, or has been started as a standby since.
    #[cfg_attr(feature = "serde", serde(default))]
    pub led: Epoch,
    /// The reign of which this copy may have pledged to take no more WAL; 0 once that is withdrawn.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "is_none"))]
    pub pledged: Epoch,
    /// The copy is being rewound. Whoever finds it so after an interruption has half of each history (hazard C05).
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "core::ops::Not::not"))]
    pub mending: bool,
}

#[cfg(feature = "serde")]
fn is_none(epoch: &Epoch) -> bool {
    *epoch == Epoch(0)
}

/// Stands in a lineage for a timeline that nobody was elected to write. No reign has this mark.
pub(crate) const UNORDERED: Nonce = Nonce(0);

impl PersistentState {
    /// Marks a timeline that somebody began by hand, before the traces go: its history file may well be the same as that of
    /// an elected reign (hazard C01), also of one that the copy was about to follow. The store has no say in it, as it may
    /// have been wiped since.
    pub fn detect_manual_promotion(&mut self, instance: &Instance) {
        let epoch = match instance {
            Instance::Primary { data, .. } | Instance::Stopped { data, signal: false, .. } => {
                data.position.epoch
            }
            _ => return,
        };
        match self.lineage.binary_search_by_key(&epoch, |(epoch, _)| *epoch) {
            // A promotion that was ordered may have ended half-way.
            Ok(at) if self.led < epoch => self.lineage[at].1 = UNORDERED,
            Err(at) if at > 0 => self.lineage.insert(at, (epoch, UNORDERED)),
            Ok(_) | Err(_) => {}
        }
    }

    /// Whether somebody promoted this copy without an order.
    pub(crate) fn is_promoted_by_hand(&self) -> bool {
        self.lineage.iter().any(|(_, nonce)| *nonce == UNORDERED)
    }
}

/// Something PostgreSQL is told to do.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Op {
    /// Look at the data directory and the processes, and read the position.
    Look,
    /// Make the first data directory of a cluster.
    Initdb,
    /// Copy the data directory from this member.
    Clone(Name),
    /// Bring the copy back to where it left the history of this member, and take what the member has from there on;
    /// a copy that was not shut down in order recovers first.
    Rewind(Name),
    /// Move the data directory aside; nothing is deleted. All processes of the instance are gone before.
    SetAside,
    /// Start in recovery, without a source of WAL.
    StartStandby,
    /// Start as primary on the timeline it has: the first start after initdb, or the restart of a crashed primary.
    StartInPlace,
    /// Take WAL from this member.
    Follow(Name),
    /// Close all sources of WAL, prove it, and read the position.
    CloseSources,
    /// Promote; the new timeline is the order's epoch.
    Promote,
    /// What a new primary does once its place in the history is known to all: let its WAL be archived, and begin a
    /// checkpoint, which may still be under way when this is done.
    Settle,
    /// Let commits wait for this, prove that no session goes by anything else any more, and read the position after that.
    Require(SyncStandbys),
    /// Write a checkpoint, so that the following stop is short.
    Checkpoint,
    /// Shut down in order; when the order's time is over, kill.
    Stop,
    /// Kill every process of the instance.
    Kill,
}

impl Op {
    /// Whether the op puts another copy, or none, in the place of the one that is there.
    pub fn replaces_data(&self) -> bool {
        matches!(self, Op::Initdb | Op::Clone(_) | Op::Rewind(_) | Op::SetAside)
    }

    /// Whether nothing else has to wait for the op if it fails again and again.
    pub fn is_deferrable(&self) -> bool {
        match self {
            Op::Initdb
            | Op::Clone(_)
            | Op::Rewind(_)
            | Op::SetAside
            | Op::StartStandby
            | Op::Follow(_)
            | Op::Settle
            | Op::Require(_) => true,
            Op::Look
            | Op::StartInPlace
            | Op::CloseSources
            | Op::Promote
            | Op::Checkpoint
            | Op::Stop
            | Op::Kill => false,
        }
    }

    /// Whether the op is done by a server that runs already.
    pub fn needs_running_server(&self) -> bool {
        match self {
            Op::Follow(_)
            | Op::CloseSources
            | Op::Promote
            | Op::Settle
            | Op::Require(_)
            | Op::Checkpoint
            | Op::Stop => true,
            Op::Look
            | Op::Initdb
            | Op::Clone(_)
            | Op::Rewind(_)
            | Op::SetAside
            | Op::StartStandby
            | Op::StartInPlace
            | Op::Kill => false,
        }
    }

    /// Whether the op lets PostgreSQL acknowledge commits, and so may only begin under a fence armed for its epoch.
    pub fn enables_writes(&self) -> bool {
        matches!(self, Op::StartInPlace | Op::Promote)
    }
}

/// An order to PostgreSQL. Only one is carried out at a time; a new one ends the one before.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Operation {
    /// What to do.
    pub op: Op,
    /// The reign it belongs to. An order that [opens](Op::opens) must find the guard armed for just this epoch.
    pub epoch: Epoch,
    /// Not to begin at or after this time (hazard L01).
    pub start_by: Time,
    /// To be answered by this time, done or not.
    pub until: Time,
    /// Made durable before anything else happens; if that fails, so does the order, unless it only looks or stops. An
    /// order that [replaces](Op::replaces) the copy does it with the new one. Never written to another copy than it
    /// describes.
    pub saved: PersistentState,
    /// Where the copy leaves the elected history, if it does: what it has beyond that is lost with an order that
    /// [replaces](Op::replaces) it, and is worth a report.
    pub left: Option<Position>,
}

/// What came of an [`Order`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct OperationResult {
    /// Done as ordered, or why not. A failed order may have been carried out in part.
    pub failure: Option<Failure>,
    /// How it was afterwards.
    pub found: Observation,
}

/// What a look at the local instance finds.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Observation {
    /// The instance.
    pub instance: Instance,
    /// What is durable beside it; none if that couldn't be read, as when nothing was looked at.
    pub saved: Option<PersistentState>,
    /// There is no room for more WAL or data.
    #[cfg_attr(feature = "serde", serde(default))]
    pub full: bool,
}

impl Observation {
    /// Nothing could be looked at.
    pub const NOTHING: Observation = Observation { instance: Instance::Unknown, saved: None, full: false };
}

/// Why an order was not carried out.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Failure {
    /// It came too late, or the guard wasn't armed for its epoch: nothing was done.
    TooLate,
    /// It took longer than it may.
    TimedOut,
    /// The promotion ended on another timeline than ordered.
    WrongTimeline,
    /// It can't be done with this copy, now or later: nothing has changed.
    Hopeless,
    /// Something else, in words for the log. The core decides nothing from them.
    Other(Box<str>),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::TooLate => f.write_str("it came too late"),
            Failure::TimedOut => f.write_str("it took too long"),
            Failure::WrongTimeline => f.write_str("it ended on the wrong timeline"),
            Failure::Hopeless => f.write_str("this copy isn't fit for it"),
            Failure::Other(why) => f.write_str(why),
        }
    }
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Op::Look => f.write_str("look at the instance"),
            Op::Initdb => f.write_str("initialise the data directory"),
            Op::Clone(from) => write!(f, "copy the data from {from}"),
            Op::Rewind(from) => write!(f, "rewind to the history of {from}"),
            Op::SetAside => f.write_str("move the data directory aside"),
            Op::StartStandby => f.write_str("start in recovery"),
            Op::StartInPlace => f.write_str("start as primary in place"),
            Op::Follow(source) => write!(f, "follow {source}"),
            Op::CloseSources => f.write_str("close the WAL sources"),
            Op::Promote => f.write_str("promote"),
            Op::Settle => f.write_str("open the archive and begin a checkpoint"),
            Op::Require(acks) => write!(f, "let commits wait for {acks}"),
            Op::Checkpoint => f.write_str("checkpoint"),
            Op::Stop => f.write_str("stop"),
            Op::Kill => f.write_str("kill the instance"),
        }
    }
}
