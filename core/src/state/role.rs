//! The node's role, and the data that only exists in one role.

use super::version::LeaseVersion;
use crate::protocol::event::{Eligibility, NeedsOperator};
use crate::protocol::records::{Key, Record, Switchover};
use crate::protocol::view::View;
use crate::protocol::visitor::{StateVisitor, visit_record};
use crate::types::{Config, DataDirId, Epoch, Lsn, Name, Nonce, Revision, Span, Time};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// How long a leader's server must run before earlier crashes stop counting towards `restarts_max`.
pub(crate) const CRASH_WINDOW: Span = Span::secs(600);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct RoleState {
    role: Role,
    /// A condition that stops this node until its agent is restarted.
    #[cfg_attr(feature = "serde", serde(rename = "frozen"))]
    halted: Option<NeedsOperator>,
}

/// The state of a node's state machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Role {
    /// Waits for the first read of the store and the first probe of PostgreSQL.
    Starting,
    /// Has no data directory, and waits to bootstrap the cluster or to clone the primary.
    Vacant,
    /// Creates the first data directory of the cluster.
    Bootstrap,
    /// Follows the primary, or waits for one.
    Standby,
    /// Has stopped receiving WAL and compares its position with the other members.
    Candidate(Candidate),
    /// Has requested the lease from the store.
    Claiming(Claim),
    /// Holds the lease, but does not accept clients yet.
    Promoting,
    /// Holds the lease and serves clients. In a standby cluster, PostgreSQL stays in recovery.
    Primary(PrimaryState),
    /// Stops PostgreSQL, then releases the lease.
    Leaving(Demoting),
    /// Takes no action until an operator intervenes.
    Frozen(NeedsOperator),
    /// Has shut down; the agent is about to exit.
    Stopped,
}

impl Role {
    /// The role's name in logs and metrics. Names never change between releases.
    pub fn label(&self) -> &'static str {
        match self {
            Role::Starting => "starting",
            Role::Vacant => "vacant",
            Role::Bootstrap => "bootstrap",
            Role::Standby => "standby",
            Role::Candidate(_) => "candidate",
            Role::Claiming(_) => "claiming",
            Role::Promoting => "promoting",
            Role::Primary(_) => "primary",
            Role::Leaving(_) => "leaving",
            Role::Frozen(_) => "frozen",
            Role::Stopped => "stopped",
        }
    }
}

/// The progress of a candidate in an election.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Candidate {
    /// The lease when the candidacy began. A change means that the leader is alive or another candidate has won.
    base: LeaseVersion,
    since: Time,
    /// Streaming and archive restore have stopped, and the WAL position was read afterwards.
    #[cfg_attr(feature = "serde", serde(rename = "closed"))]
    wal_closed: bool,
    /// The reason for waiting has been logged.
    #[cfg_attr(feature = "serde", serde(rename = "yields"))]
    wait_reported: bool,
}

impl Candidate {
    pub(crate) fn new(view: &View, now: Time) -> Candidate {
        Candidate { base: LeaseVersion::of(view), since: now, wal_closed: false, wait_reported: false }
    }

    pub(crate) fn base(&self) -> &LeaseVersion {
        &self.base
    }

    pub(crate) fn since(&self) -> Time {
        self.since
    }

    pub(crate) fn is_wal_closed(&self) -> bool {
        self.wal_closed
    }
}

/// A request for the lease whose outcome is not known yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Claim {
    /// The kind of lease requested.
    pub kind: ClaimKind,
    /// The epoch requested.
    pub epoch: Epoch,
    /// The nonce of that epoch.
    pub nonce: Nonce,
    /// When the claim was first sent.
    pub(crate) sent: Time,
    /// The lease that the claim replaces.
    pub(crate) base: LeaseVersion,
    /// The revisions of the WAL seals and member records on which the claim depends.
    pub(crate) electors: Vec<(Key, Revision)>,

    #[cfg_attr(feature = "serde", serde(default))]
    pub(crate) lease: LeaseKind,
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    pub(crate) reset: Option<Box<HistoryReset>>,
}

/// What the claim of a manual failover adds, so that the claimant's history is the only one that can be elected. It describes the data
/// directory whose loss the operator has accepted, even if the claim is resent after that has changed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct HistoryReset {
    /// The end of the claimant's WAL.
    pub end: Lsn,
    /// A quorum record without standbys, and the switch points that the store lacks.
    pub records: Vec<Record>,
    /// The leader of the replaced quorum record with its data directory, if the claimant was its synchronous standby in strict mode.
    pub former_leader: Option<(Name, DataDirId)>,
}

/// The purpose of a claimed lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) enum LeaseKind {
    /// Leading a primary cluster.
    #[default]
    Primary,

    /// Leading a standby cluster. In a primary cluster, the claim demotes the cluster.
    Standby,

    /// Promoting a standby cluster whose WAL ends on this timeline.
    EndsStandby(Epoch),
}

/// The kind of lease that a [`Claim`] requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum ClaimKind {
    /// The first epoch of a new cluster.
    First,
    /// A new epoch, after a failover or switchover.
    Takeover(Eligibility),
    /// This member's current epoch, after a restart of its agent.
    Resume,
}

/// The state that only an active primary has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct PrimaryState {
    /// The number of recent restarts after a crash.
    restarts: u8,
    /// The target of a switchover whose checkpoint or drain is in progress.
    #[cfg_attr(feature = "serde", serde(rename = "handing"))]
    switching_to: Option<Name>,
    /// A refused switchover request that still has to be written back to the store.
    refused: Option<Switchover>,
    /// WAL archiving was enabled and a checkpoint started.
    #[cfg_attr(feature = "serde", serde(rename = "settled"))]
    promotion_finished: bool,
    /// A switchover waits for a lagging target: the end of the WAL at the request, and the deadline for reaching it.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    catch_up: Option<(Lsn, Time)>,

    /// Until when the exit waits for a successor to stream.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    exit_wait: Option<Time>,

    /// The end of the WAL at the exit's first checkpoint, which that successor has to receive.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    exit_end: Option<Lsn>,

    /// A primary has begun the checkpoint before the demotion of its cluster, or a standby leader has stopped receiving WAL.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "core::ops::Not::not"))]
    prepared: bool,

    /// The running checkpoint follows a long drain, so the shutdown needs no other drain.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "core::ops::Not::not"))]
    drained: bool,

    /// An operator has asked a standby leader to re-clone from its upstream.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "core::ops::Not::not"))]
    replaces_data: bool,

    /// A standby leader is being stopped for a rewind to its upstream.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "core::ops::Not::not"))]
    rewinds: bool,
}

/// The progress of a demotion.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Demoting {
    #[cfg_attr(feature = "serde", serde(rename = "why"))]
    reason: DemotionReason,
    /// Processes may have survived a kill, so the lease is left to expire instead of being renewed.
    #[cfg_attr(feature = "serde", serde(rename = "unsure"))]
    kill_failed: bool,
    /// The primary's recent restarts after a crash, if it recovers in place should its shutdown end uncleanly.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    restarts: Option<u8>,
}

impl Demoting {
    /// Why the leader stops its server.
    pub fn reason(&self) -> &DemotionReason {
        &self.reason
    }
}

/// The reason why a leader stops its PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum DemotionReason {
    /// The lease could not be renewed, and the kill deadline is near.
    LeaseEnds,
    /// The lease is lost.
    Lost,
    /// A switchover to this member, or to any standby.
    HandOver(Option<Name>),
    /// The agent is shutting down.
    Exit,
    /// PostgreSQL cannot run as the primary.
    GivenUp,
}

impl RoleState {
    pub(crate) fn new() -> RoleState {
        RoleState { role: Role::Starting, halted: None }
    }

    pub(crate) fn get(&self) -> &Role {
        &self.role
    }

    pub(crate) fn halted(&self) -> Option<NeedsOperator> {
        self.halted
    }

    pub(crate) fn is_primary(&self) -> bool {
        matches!(self.role, Role::Primary(_))
    }

    pub(crate) fn is_promoting(&self) -> bool {
        matches!(self.role, Role::Promoting)
    }

    pub(crate) fn is_candidate(&self) -> bool {
        matches!(self.role, Role::Candidate(_))
    }

    pub(crate) fn is_claiming(&self) -> bool {
        matches!(self.role, Role::Claiming(_))
    }

    pub(crate) fn is_standby(&self) -> bool {
        matches!(self.role, Role::Standby)
    }

    pub(crate) fn is_demoting(&self) -> bool {
        matches!(self.role, Role::Leaving(_))
    }

    pub(crate) fn demotion_reason(&self) -> Option<&DemotionReason> {
        if let Role::Leaving(demoting) = &self.role { Some(&demoting.reason) } else { None }
    }

    pub(crate) fn has_kill_failed(&self) -> bool {
        matches!(&self.role, Role::Leaving(demoting) if demoting.kill_failed)
    }

    pub(crate) fn crash_restarts(&self) -> u8 {
        self.primary().map_or(0, |primary| primary.restarts)
    }

    pub(crate) fn switching_to(&self) -> Option<&Name> {
        self.primary()?.switching_to.as_ref()
    }

    pub(crate) fn refused_switchover(&self) -> Option<&Switchover> {
        self.primary()?.refused.as_ref()
    }

    pub(crate) fn catch_up(&self) -> Option<(Lsn, Time)> {
        self.primary()?.catch_up
    }

    pub(crate) fn must_finish_promotion(&self) -> bool {
        self.primary().is_some_and(|primary| !primary.promotion_finished)
    }

    pub(crate) fn enter(&mut self, role: Role) {
        self.role = role;
    }

    pub(crate) fn halt(&mut self, reason: NeedsOperator) {
        self.halted = Some(reason);
    }

    pub(crate) fn begin_demotion(&mut self, reason: DemotionReason, is_optional: bool) {
        let restarts = if is_optional { self.primary().map(|primary| primary.restarts) } else { None };
        self.role = Role::Leaving(Demoting { reason, kill_failed: false, restarts });
    }

    /// Returns to the primary's role if the demotion is optional.
    pub(crate) fn cancel_demotion(&mut self) {
        if let Role::Leaving(Demoting { restarts: Some(restarts), .. }) = self.role {
            self.role = Role::Primary(PrimaryState { restarts, ..PrimaryState::default() });
        }
    }

    pub(crate) fn make_demotion_final(&mut self) {
        if let Role::Leaving(demoting) = &mut self.role {
            demoting.restarts = None;
        }
    }

    pub(crate) fn note_kill_failed(&mut self) {
        if let Role::Leaving(demoting) = &mut self.role {
            demoting.kill_failed = true;
        }
    }

    pub(crate) fn note_wal_closed(&mut self) {
        if let Role::Candidate(candidate) = &mut self.role {
            candidate.wal_closed = true;
        }
        self.set_prepared(true);
    }

    pub(crate) fn is_prepared(&self) -> bool {
        self.primary().is_some_and(|primary| primary.prepared)
    }

    pub(crate) fn set_prepared(&mut self, prepared: bool) {
        self.update_primary(|primary| primary.prepared = prepared);
    }

    pub(crate) fn replaces_data(&self) -> bool {
        self.primary().is_some_and(|primary| primary.replaces_data)
    }

    pub(crate) fn rewinds(&self) -> bool {
        self.primary().is_some_and(|primary| primary.rewinds)
    }

    pub(crate) fn set_rewinds(&mut self, rewinds: bool) {
        self.update_primary(|primary| primary.rewinds = rewinds);
    }

    pub(crate) fn set_replaces_data(&mut self, replaces: bool) {
        self.update_primary(|primary| primary.replaces_data = replaces);
    }

    /// Returns true only for the first call in a candidacy, so that the reason for waiting is logged once.
    pub(crate) fn report_wait_once(&mut self) -> bool {
        let Role::Candidate(candidate) = &mut self.role else { return false };
        !core::mem::replace(&mut candidate.wait_reported, true)
    }

    pub(crate) fn set_crash_restarts(&mut self, restarts: u8) {
        self.update_primary(|primary| primary.restarts = restarts);
    }

    pub(crate) fn set_promotion_finished(&mut self, finished: bool) {
        self.update_primary(|primary| primary.promotion_finished = finished);
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.primary().is_some_and(|primary| primary.drained)
    }

    pub(crate) fn set_drained(&mut self, drained: bool) {
        self.update_primary(|primary| primary.drained = drained);
    }

    pub(crate) fn set_switching_to(&mut self, target: Option<Name>) {
        self.update_primary(|primary| primary.switching_to = target);
    }

    pub(crate) fn refuse_switchover(&mut self, refused: Switchover) {
        self.update_primary(|primary| primary.refused = Some(refused));
    }

    /// Starts the wait for a lagging switchover target, unless it has started already.
    pub(crate) fn begin_catch_up(&mut self, end: Lsn, until: Time) {
        self.update_primary(|primary| primary.catch_up = primary.catch_up.or(Some((end, until))));
    }

    pub(crate) fn exit_wait(&self) -> Option<Time> {
        self.primary()?.exit_wait
    }

    pub(crate) fn begin_exit_wait(&mut self, until: Time) {
        self.update_primary(|primary| primary.exit_wait = Some(until));
    }

    pub(crate) fn exit_end(&self) -> Option<Lsn> {
        self.primary()?.exit_end
    }

    pub(crate) fn note_exit_end(&mut self, end: Lsn) {
        self.update_primary(|primary| primary.exit_end = primary.exit_end.or(Some(end)));
    }

    pub(crate) fn reset_exit_wait(&mut self) {
        self.update_primary(|primary| (primary.exit_wait, primary.exit_end) = (None, None));
    }

    pub(crate) fn clear_switchover(&mut self) {
        self.update_primary(|primary| (primary.refused, primary.catch_up) = (None, None));
    }

    fn primary(&self) -> Option<&PrimaryState> {
        if let Role::Primary(primary) = &self.role { Some(primary) } else { None }
    }

    fn update_primary(&mut self, update: impl FnOnce(&mut PrimaryState)) {
        if let Role::Primary(primary) = &mut self.role {
            update(primary);
        }
    }

    /// Passes the role's times, revisions and identifiers to `visitor`. `useful` is the age beyond which a
    /// successful claim leaves no time to promote.
    pub(crate) fn visit(&mut self, visitor: &mut dyn StateVisitor, config: &Config, useful: Span) {
        match &mut self.role {
            Role::Candidate(candidate) => {
                candidate.base.visit(visitor);
                visitor.past(&mut candidate.since, config.election_window + config.handover_timeout.times(4));
                // If the report stayed due, a model's clock could not advance while the candidate waits.
                candidate.wait_reported = true;
            }
            Role::Claiming(claim) => {
                visitor.nonce(&mut claim.nonce);
                visitor.past(&mut claim.sent, useful);
                claim.base.visit(visitor);
                if let Some(reset) = &mut claim.reset {
                    for record in &mut reset.records {
                        visit_record(record, visitor);
                    }
                    if let Some((_, data_dir)) = &mut reset.former_leader {
                        visitor.copy(data_dir);
                    }
                }
                for (key, revision) in &mut claim.electors {
                    visitor.revision(key, revision);
                }
            }
            Role::Primary(primary) => {
                if let Some((_, until)) = &mut primary.catch_up {
                    visitor.due(until);
                }
                if let Some(until) = &mut primary.exit_wait {
                    visitor.due(until);
                }
            }
            Role::Starting
            | Role::Vacant
            | Role::Bootstrap
            | Role::Standby
            | Role::Promoting
            | Role::Leaving(_)
            | Role::Frozen(_)
            | Role::Stopped => {}
        }
    }
}
