//! A member's state as shown to health checks, callbacks and metrics.

use super::event::NeedsOperator;
use crate::types::{Lsn, Name, Position};
use alloc::vec::Vec;

/// A member's state at one instant, from [`Node::status`](crate::Node::status).
///
/// Leadership ends with time alone, so compute a new status for each answer instead of caching one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The state machine's role, as returned by [`Role::label`](crate::Role::label).
    pub role: &'static str,
    /// The role to show to load balancers and operators.
    pub member_role: MemberRole,
    /// The role to report to callbacks. `None` keeps the previous role, so that a requested restart or an
    /// unanswered heartbeat does not trigger a role change callback.
    pub service_role: Option<ServiceRole>,
    /// The state of the local PostgreSQL server.
    pub postgres: PostgresState,
    /// Clients may be routed here for writes; see [`Node::is_primary`](crate::Node::is_primary).
    pub is_primary: bool,
    /// This member leads, even if PostgreSQL is restarting; see [`Node::is_leader`](crate::Node::is_leader).
    pub is_leader: bool,

    /// This member leads a standby cluster; see [`Node::is_standby_leader`](crate::Node::is_standby_leader).
    pub is_standby_leader: bool,
    /// PostgreSQL is running in recovery.
    pub is_standby: bool,
    /// PostgreSQL is streaming WAL from the leader.
    pub is_streaming: bool,
    /// A restart requested by an operator is in progress.
    pub is_restarting: bool,
    /// Maintenance mode is in effect on this member.
    pub is_paused: bool,
    /// The store is unreachable and this member stays primary in failsafe mode.
    pub is_in_failsafe: bool,
    /// PostgreSQL is suspended, because the lease was not renewed in time.
    pub is_suspended: bool,
    /// The store has no lease record, or the last leader has released the lease.
    pub is_unlocked: bool,
    /// The quorum record names this member as the last leader or as a possible successor.
    pub is_electable: bool,
    /// The leader's heartbeat is recent enough that no other member can have replaced the leader.
    pub is_leader_current: bool,
    /// This primary is configured for a synchronous mode and has standbys, but its commits wait for none of them.
    pub commits_alone: bool,
    /// New lease timings are waiting for the store; see [`Input::Configure`](crate::Input::Configure).
    pub is_config_pending: bool,
    /// The end of the local WAL; `None` without a complete data directory.
    pub position: Option<Position>,
    /// The end of the leader's WAL in its last heartbeat; `None` once its lease has expired.
    pub leader_wal_end: Option<Lsn>,
    /// Bytes between `position` and `leader_wal_end`.
    pub lag_bytes: Option<u64>,
    /// This member's part in synchronous replication; `None` if it has none or the leader may have changed.
    pub sync_role: Option<SyncRole>,
    /// The members whose unexpired grants keep this member primary in failsafe mode.
    pub failsafe_grantors: Vec<Name>,
    /// A condition that only an operator can resolve.
    pub needs_operator: Option<NeedsOperator>,
    /// A wait for other members that may never end. `None` if `needs_operator` is set.
    pub blocked: Option<Blocked>,
    /// WAL that keeps this member from rejoining until an operator accepts its loss.
    pub kept_wal: Option<KeptWal>,
}

/// WAL that the leader lacks, and that may contain acknowledged commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeptWal {
    /// The last position that the leader also has; `None` if it is unknown.
    pub from: Option<Position>,
    /// The end of the local WAL.
    pub end: Position,
    /// Why the leader lacks it.
    pub cause: KeptFor,
}

/// The reason why a leader lacks [`KeptWal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeptFor {
    /// The store was restored, or [rebuilt](crate::rebuild) from another member's data directory.
    Recovery,
    /// The cluster was demoted.
    Demotion,
    /// The leader wrote that WAL itself, and its storage has lost it.
    LostWal,
}

/// A member's role in the terms of Patroni's REST API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberRole {
    /// Holds a valid lease and accepts commits.
    Primary,
    /// PostgreSQL is promoted but does not accept commits yet.
    Promoted,
    /// PostgreSQL is still writable, but this member no longer leads.
    Demoted,
    /// Has a data directory and is not writable.
    Replica,
    /// Has no usable data directory.
    Uninitialized,

    /// Leads a standby cluster, and is not writable.
    StandbyLeader,
}

impl MemberRole {
    /// The name used in REST responses and member keys.
    pub fn as_str(self) -> &'static str {
        match self {
            MemberRole::Primary => "primary",
            MemberRole::Promoted => "promoted",
            MemberRole::Demoted => "demoted",
            MemberRole::Replica => "replica",
            MemberRole::Uninitialized => "uninitialized",
            MemberRole::StandbyLeader => "standby_leader",
        }
    }
}

/// The service that a member offers to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceRole {
    /// Reads and writes.
    Primary,
    /// Reads only.
    Replica,
    /// None: PostgreSQL is down or is being demoted.
    Down,
}

/// The state of the local PostgreSQL server at the last probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PostgresState {
    /// The last probe failed, or none has finished yet.
    Unknown,
    /// No server is running.
    Stopped,
    /// Recovery has not reached a consistent state.
    Starting,
    /// The server is a primary or a consistent standby.
    Running,
}

impl PostgresState {
    /// The name used in REST responses and member keys.
    pub fn as_str(self) -> &'static str {
        match self {
            PostgresState::Unknown => "unknown",
            PostgresState::Stopped => "stopped",
            PostgresState::Starting => "starting",
            PostgresState::Running => "running",
        }
    }
}

/// A standby's part in synchronous replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncRole {
    /// Every acknowledged commit is on this standby.
    Sync,
    /// Every acknowledged commit is on at least one standby with this role.
    Quorum,
}

impl SyncRole {
    /// The name used in REST responses and member keys.
    pub fn as_str(self) -> &'static str {
        match self {
            SyncRole::Sync => "sync_standby",
            SyncRole::Quorum => "quorum_standby",
        }
    }
}

/// The reason why a member cannot continue until other members return or an operator intervenes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Blocked {
    /// Strict synchronous mode blocks commits until enough standbys are streaming.
    SyncStandbysMissing {
        /// The configured number of synchronous standbys.
        required: usize,
        /// The number of streaming standbys that may be synchronous.
        streaming: usize,
    },
    /// There is no leader, and no election is possible because the quorum record is missing from the store.
    QuorumRecordMissing,
    /// The lease has ended and no election has succeeded in time.
    NoLeader {
        /// The last active leader, which may always lead again.
        last_leader: Name,
        /// The candidate with the most WAL, if enough members take part in the election.
        best: Option<Name>,
        /// How many more members must take part.
        more_needed: usize,
        /// The electable members that do not take part.
        absent: Vec<Name>,
    },
    /// There is no leader, and all candidates lack WAL that was replicated, because storage has lost it.
    WalMissing {
        /// The position that the synchronous standbys had flushed.
        replicated: Lsn,
        /// The members that may have that WAL, and do not take part in the election.
        absent: Vec<Name>,
    },
    /// This member has no data directory, and there is no leader to clone from.
    NoCloneSource {
        /// The other members that can be elected automatically.
        electable: Vec<Name>,
        /// The other members that have a data directory.
        with_data: Vec<Name>,
    },
}
