//! The events that a node reports. Logs, metrics, the journal and simulator traces are built from them.

use super::instance::Foreign;
use super::operation::{Failure, Op};
use super::records::Refusal;
use crate::types::{Epoch, Lsn, Name, Position, Span, SystemId};
use alloc::string::String;
use alloc::vec::Vec;

/// A decision or observation worth reporting. `Display` gives the log message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum Event {
    /// This member won the right to bootstrap the cluster.
    ClaimedBootstrap,
    /// An operator forced a failover to this member, accepting the loss of WAL between `ours` and `published`.
    Consented { ours: Position, published: Position },
    /// The lease of the leader `holder` expired; its last heartbeat was seen `after` ago.
    #[cfg_attr(feature = "serde", serde(rename = "lapsed"))]
    LeaseExpired { holder: Name, after: Span },
    /// The leader `holder` released its lease.
    SawRelease { holder: Name },
    /// The leader `holder` sends no heartbeats and fails a direct probe, so an early failover begins.
    #[cfg_attr(feature = "serde", serde(rename = "holder_is_silent"))]
    LeaderUnresponsive { holder: Name },
    /// This member, whose WAL ends at `position`, claims the lease for `epoch` on the grounds of `right`.
    #[cfg_attr(feature = "serde", serde(rename = "stands"))]
    ClaimsLease { epoch: Epoch, right: Eligibility, position: Position },
    /// This member waits for the better candidate `best`, whose WAL ends at `theirs`.
    NotBest { best: Name, theirs: Position, ours: Position },
    /// This member is not elected because it lags by `behind` bytes, more than the limit `bound`.
    TooFarBehind { behind: u64, bound: u64 },
    /// A lossless election needs WAL seals from `needed` members, and only `have` have published one.
    #[cfg_attr(feature = "serde", serde(rename = "lacks_pledges"))]
    LacksWalSeals { have: usize, needed: usize },
    /// The election is cancelled because the leader `holder` is alive.
    #[cfg_attr(feature = "serde", serde(rename = "holder_is_back"))]
    LeaderAlive { holder: Name },
    /// This member acquired the lease for `epoch`. Without a renewal, PostgreSQL is killed in `fence_in`.
    #[cfg_attr(feature = "serde", serde(rename = "took"))]
    Elected { epoch: Epoch, fence_in: Span },
    /// The member `to` won the election.
    LostElection { to: Name },
    /// A restarted agent resumed its lease for `epoch`.
    Resumed { epoch: Epoch },
    /// This member is the active primary of `epoch`, whose timeline branched at `fork`.
    #[cfg_attr(feature = "serde", serde(rename = "leads"))]
    BecamePrimary { epoch: Epoch, fork: Position },
    /// This member starts streaming from `source`, the leader of `epoch`.
    Follows { source: Name, epoch: Epoch },
    /// A heartbeat timed out. The lease is valid for another `authority_left`.
    #[cfg_attr(feature = "serde", serde(rename = "beat_missed"))]
    HeartbeatMissed { authority_left: Span },
    /// The leader entered failsafe mode.
    #[cfg_attr(feature = "serde", serde(rename = "lives_on_promises"))]
    EnteredFailsafe,
    /// The lease could not be renewed, so the primary stops. The kill deadline is in `fence_in`.
    LeaseEnds { fence_in: Span },
    /// This member lost the lease, to the member `to` if that is known.
    LostLease { to: Option<Name> },
    /// The primary crashed and is restarted; `restart` counts the attempts.
    PrimaryDied { restart: u8 },
    /// The leader releases the lease because PostgreSQL cannot run as the primary.
    PrimaryGivenUp,
    /// The primary's disk is full, so it switches over to the member `to`.
    #[cfg_attr(feature = "serde", serde(rename = "lacks_room"))]
    DiskFull { to: Name },
    /// The primary has shown no sign of working for `unproved`, so the leader kills it and releases the lease.
    PrimaryHangs { unproved: Span },
    /// The guard process is gone, so PostgreSQL is killed.
    GuardLost,
    /// PostgreSQL is writable at `position` without a lease, so it is killed.
    UnorderedPromotion { position: Position },
    /// A promotion ended on timeline `found` instead of `wanted`.
    WrongTimeline { found: Epoch, wanted: Epoch },
    /// A switchover begins, to the member `to` or to any eligible standby.
    HandsOver { to: Option<Name> },
    /// The leader refused a switchover.
    SwitchoverRefused { why: Refusal },
    /// This member released the lease; `clean` tells whether PostgreSQL shut down cleanly.
    Released { clean: bool },
    /// The local WAL, which ends at `position`, diverged from `epoch` at `left` and cannot be rewound. A re-clone follows.
    #[cfg_attr(feature = "serde", serde(rename = "not_contained"))]
    CannotRewind { epoch: Epoch, position: Position, left: Option<Position> },
    /// The local WAL, which ends at `position`, diverged at `left` and is rewound to the member `to`.
    Rewinds { to: Name, left: Position, position: Position },
    /// The rewind finished, and the data directory can follow `epoch`.
    Rewound { epoch: Epoch },
    /// The WAL after `position` is missing on `source` and in the archive. A re-clone follows.
    #[cfg_attr(feature = "serde", serde(rename = "starved"))]
    WalMissing { source: Name, position: Position },
    /// An operator requested a re-clone from `source`.
    Reinitializes { source: Name, position: Position },
    /// An operator requested a restart of PostgreSQL.
    Restarts,
    /// A PostgreSQL operation failed.
    Failed { op: Op, why: Failure },
    /// This member takes no further action until an operator intervenes.
    #[cfg_attr(feature = "serde", serde(rename = "froze"))]
    Halted { why: NeedsOperator },
    /// Maintenance mode is in effect on the leader, and the guard has no kill deadline.
    #[cfg_attr(feature = "serde", serde(rename = "let_go_of_fence"))]
    FencingDisabled,
    /// Maintenance mode has ended on the leader, and fencing is active again.
    #[cfg_attr(feature = "serde", serde(rename = "fenced_again"))]
    FencingEnabled,
    /// The store lost the lease record during maintenance mode. PostgreSQL keeps running.
    #[cfg_attr(feature = "serde", serde(rename = "left_alone"))]
    LeaseLostInMaintenance,
    /// The leader `holder` did not return after maintenance mode, and its PostgreSQL may be running unfenced.
    #[cfg_attr(feature = "serde", serde(rename = "deserted"))]
    LeaderMissing { holder: Name },
    /// The agent exits and leaves PostgreSQL as it is.
    #[cfg_attr(feature = "serde", serde(rename = "went"))]
    Detached,
    /// The agent exits after PostgreSQL has stopped.
    Stopped,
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
    /// The new primary hands over `to` a standby whose server answers correctly.
    PrimaryUnfit { to: Name },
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
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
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

/// The grounds on which a member may be elected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Eligibility {
    /// It was the last active leader and still has the same data directory.
    Leader,
    /// In asynchronous mode, the quorum record lists it.
    Listed,
    /// It has WAL of a later epoch whose leader held all acknowledged commits.
    Complete,
    /// In synchronous mode, it has the most WAL among enough members that have sealed their WAL.
    #[cfg_attr(feature = "serde", serde(rename = "pledged"))]
    Sealed,
    /// The leader shut down cleanly, and this member has received all of its WAL.
    HandedOver,
    /// An operator chose this member and accepted the possible data loss.
    Consented,
}

/// A condition that a node cannot resolve without an operator. `Display` gives the cause and the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum NeedsOperator {
    /// The store was wiped or restored from a backup, and lacks an epoch that this node has seen.
    StoreWentBack {
        /// The highest epoch that this node knows of.
        seen: Epoch,
        /// The epoch now in the store; 0 if there is none.
        found: Epoch,
    },
    /// The data directory belongs to another cluster.
    OtherSystem {
        /// The system identifier of the data directory.
        ours: SystemId,
        /// The system identifier recorded when the cluster was bootstrapped.
        clusters: SystemId,
    },
    /// The data directory must not be modified.
    ForeignData(Foreign),
    /// Primacy did not create the data directory, and the store has no cluster that it could belong to.
    UnknownData,
    /// Another cluster manager has initialized this scope.
    ForeignCluster,
    /// The server was promoted outside Primacy and may hold commits that no other member has.
    PromotedByHand,
    /// The leader did not return after maintenance mode. Its PostgreSQL is unfenced and may still accept writes.
    Deserted,
}

/// The value of a structured log field, from [`Event::fields`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FieldValue {
    /// A count, or a quantity in the unit that ends the field's name.
    Number(u64),
    /// A yes-or-no value.
    Flag(bool),
    /// A name or an LSN.
    Text(String),
}
