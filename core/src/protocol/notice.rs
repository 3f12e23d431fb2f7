//! The events that [`Event`](super::event::Event) has no variant for.

use crate::types::{Lsn, Name, Position, Span};
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// A decision worth reporting. Unlike [`Event`](crate::Event), this type can gain variants. `Display` gives the log message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum Notice {
    /// The primary has crashed, and a failover replaces the recovery, which would replay `replay_bytes` of WAL.
    CrashFailover { replay_bytes: u64 },
    /// The primary has crashed, and recovers in place although that may take long.
    CrashRecovery { reason: RecoveryReason },
    /// The primary hangs, and is kept because the `live_standbys` cannot elect a successor.
    NoSuccessor { live_standbys: Vec<Name> },
    /// The leader has chosen another synchronous standby, so that this one can restart.
    LeftSync,
    /// The standby restarts to load the copies of logical slots, or does not, because commits depend on it.
    SlotRestart { postponed: bool },
    /// The standby restarts with the primary's limits.
    LimitsRestart,
    /// The standby is stopped, because it has used up its part of the disk reserve.
    StoppedForSpace,
    /// The exiting primary waits up to `timeout` for `standby` to stream.
    AwaitsStandby { standby: Name, timeout: Span },
    /// The leader gives up its lease, because its host has lost the address at which PostgreSQL is reached.
    AddressLost,
    /// The primary is stopped, because it was started manually on an older copy of its data directory.
    RevertedPrimary,
    /// The leader gives up its lease, because a volume is read-only or returns I/O errors.
    StorageFailed,
    /// The primary hands over `to` a standby, because it cannot reach the store while the standbys can.
    CutOff { to: Name },
    /// The `pending` TTL replaces the `current` one only when maintenance mode ends.
    TtlPending { current: Span, pending: Span },
    /// The lease was not renewed in time. PostgreSQL is suspended, and is killed after `timeout`.
    PrimarySuspended { timeout: Span },
    /// The lease was renewed while PostgreSQL was suspended.
    PrimaryResumed,
    /// The leader keeps its role, because the switchover would abort transactions through a pooler.
    SwitchoverPostponed,
    /// Commits no longer wait for a standby outside the primary's `site`, although `synchronous_cross_site` asks for that.
    CommitsStayInSite { site: String },
    /// Each commit reaches another site again.
    CommitsReachOtherSite,
    /// Commits no longer wait for any standby, although a synchronous mode is configured.
    CommitsAlone,
    /// Commits wait for a standby again.
    CommitsReplicated,
    /// The local WAL has this `end`, but a member had `flushed` more. Storage has lost or damaged the rest.
    LacksWal { end: Position, flushed: Lsn },
}

/// The reason why a failover cannot replace crash recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum RecoveryReason {
    /// The primary's WAL, its slots or the standbys' positions could not be examined.
    Unknown,
    /// Too few standbys answer, or one has much WAL to replay.
    Standbys,
    /// The election may follow another quorum than the one that was examined.
    QuorumChanges,
    /// The winner may lack a commit. The WAL does not tell whether it was acknowledged, because any session can lower
    /// `synchronous_commit`.
    Commit,
    /// An electable standby is not known to have a ready copy of a slot.
    Slot {
        /// The slot's name.
        slot: String,
        /// The standby.
        standby: Name,
    },
}

impl Notice {
    /// The name in logs, journals and `/events`. Names never change between releases.
    pub fn name(&self) -> &'static str {
        match self {
            Notice::CrashFailover { .. } => "crash_failover",
            Notice::CrashRecovery { .. } => "crash_recovery",
            Notice::NoSuccessor { .. } => "no_successor",
            Notice::LeftSync => "left_sync",
            Notice::SlotRestart { .. } => "slot_restart",
            Notice::LimitsRestart => "limits_restart",
            Notice::StoppedForSpace => "stopped_for_space",
            Notice::AwaitsStandby { .. } => "awaits_standby",
            Notice::AddressLost => "address_lost",
            Notice::RevertedPrimary => "reverted_primary",
            Notice::StorageFailed => "storage_failed",
            Notice::CutOff { .. } => "cut_off",
            Notice::TtlPending { .. } => "ttl_pending",
            Notice::PrimarySuspended { .. } => "primary_suspended",
            Notice::PrimaryResumed => "primary_resumed",
            Notice::SwitchoverPostponed => "switchover_postponed",
            Notice::CommitsStayInSite { .. } => "commits_stay_in_site",
            Notice::CommitsReachOtherSite => "commits_reach_other_site",
            Notice::CommitsAlone => "commits_alone",
            Notice::CommitsReplicated => "commits_replicated",
            Notice::LacksWal { .. } => "lacks_wal",
        }
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Notice::CrashFailover { replay_bytes } => write!(
                f,
                "crash recovery would replay {} MB of WAL; failing over to a synchronous standby, which has every commit \
                 and slot. Set primary_start_timeout to wait for the recovery",
                replay_bytes >> 20
            ),
            Notice::NoSuccessor { .. } => f.write_str(
                "PostgreSQL is not responding, but no other member could be elected; keeping it running. Check its \
                 storage and its address, or start the missing standbys. If neither helps, `primacy failover \
                 --accept-loss` promotes a standby that may lack commits",
            ),
            Notice::AwaitsStandby { standby, timeout } => write!(
                f,
                "waiting up to {timeout} for {standby} to receive the WAL before shutting down; after that, it can lack \
                 the last commits"
            ),
            Notice::SwitchoverPostponed => {
                f.write_str("postponed the switchover, because it would abort transactions through PgBouncer")
            }
            Notice::CommitsStayInSite { site } => write!(
                f,
                "commits do not reach another site, because no standby outside {site} is streaming and has caught up; the \
                 loss of {site} would need an operator. `primacy doctor` shows the state of each site"
            ),
            Notice::CommitsReachOtherSite => f.write_str("each commit reaches another site again"),
            Notice::CommitsAlone => f.write_str(
                "no standby is streaming, so this primary commits alone: the loss of its disk would lose commits, and there \
                 is no automatic failover. `primacy doctor` shows the state of the standbys",
            ),
            Notice::CommitsReplicated => f.write_str("each commit waits for a standby again"),
            Notice::LacksWal { end, flushed } => write!(
                f,
                "the WAL of this member ends at {end}, but the cluster had flushed it up to {flushed}; a member that has more \
                 leads instead, if there is one. Storage has lost or damaged WAL; see \"Storage has lost WAL\" in \
                 /usr/share/primacy/docs/operations/runbook.md"
            ),
            Notice::LimitsRestart => f.write_str(
                "WAL replay is paused because a limit such as max_connections is lower than on the primary; restarting \
                 PostgreSQL with the primary's values",
            ),
            Notice::StoppedForSpace => {
                f.write_str("the disk is full; stopping this standby until there is space or an election needs it")
            }
            Notice::AddressLost => f.write_str(
                "PostgreSQL cannot be reached at postgresql.connect_address; stopping it and releasing the leader lease for \
                 a failover",
            ),
            Notice::RevertedPrimary => f.write_str(
                "PostgreSQL was started manually on an older copy of the data directory, such as a restored snapshot; \
                 stopping it, because it overwrites WAL that the standbys and the archive have. After `primacy resume`, a \
                 standby takes over; see \"Data directory is an older copy\" in /usr/share/primacy/docs/operations/runbook.md",
            ),
            Notice::StorageFailed => f.write_str(
                "a volume of PostgreSQL is read-only or returns I/O errors; stopping PostgreSQL and releasing the leader \
                 lease for a failover",
            ),
            Notice::CutOff { to } => write!(
                f,
                "this member cannot reach the store, but the standbys can; switching over to {to}. This member rejoins when \
                 its access to the store is restored"
            ),
            Notice::TtlPending { current, pending } => write!(
                f,
                "ttl stays {current} in maintenance mode; the new value of {pending} takes effect after `primacy resume`"
            ),
            Notice::PrimarySuspended { timeout } => write!(
                f,
                "fencing: the leader lease was not renewed in time; asking the guard to suspend PostgreSQL for up to \
                 {timeout}, so that it can resume unless another member takes over"
            ),
            Notice::PrimaryResumed => {
                f.write_str("the leader lease is renewed, and no other member has taken over; resuming PostgreSQL")
            }
            Notice::LeftSync => f.write_str("handed the synchronous role over for the restart"),
            Notice::SlotRestart { postponed: false } => {
                f.write_str("restarting PostgreSQL to load the copies of logical slots")
            }
            Notice::SlotRestart { postponed: true } => f.write_str(
                "not restarting PostgreSQL to load the copy of a logical slot, because the leader has not chosen another \
                 synchronous standby; retrying later",
            ),
            Notice::CrashRecovery { reason } => {
                write!(f, "starting crash recovery instead of a failover, because {reason}")
            }
        }
    }
}

impl fmt::Display for RecoveryReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown => f.write_str("the WAL and the slots could not be compared with the standbys"),
            Self::Standbys => f.write_str("too few standbys answer or one has much WAL to replay"),
            Self::QuorumChanges => f.write_str("the set of electable standbys is changing"),
            Self::Commit => f.write_str("the standbys may lack a commit"),
            Self::Slot { slot, standby } => write!(f, "{standby} has no ready copy of slot {slot}"),
        }
    }
}
