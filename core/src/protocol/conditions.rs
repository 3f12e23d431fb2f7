//! What the agent measures on its host, apart from PostgreSQL.

use crate::types::{Epoch, Fitness, Name, Position};
use alloc::collections::BTreeMap;

/// The free space of all members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(default))]
pub struct Conditions {
    /// The level of this member's fullest volume.
    pub space: Level,
    /// The agent keeps a reserve, which a standby must not use up.
    pub has_reserve: bool,
    /// The levels that the other running members have published.
    pub others: BTreeMap<Name, Level>,
}

/// The state of a volume, or of a member's fullest one, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Level {
    /// There is enough space to take over from a full primary.
    #[default]
    Ample,
    /// A switchover to this member would soon have to be repeated.
    Tight,
    /// The space runs out within seconds at the present rate.
    Filling,
    /// Little more than the reserve is left.
    Low,
    /// A quarter of the reserve has been used.
    Critical,
    /// PostgreSQL has used its part of the reserve. Without a reserve, no WAL segment fits.
    Exhausted,
}

/// What has become of the local address behind `postgresql.connect_address`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum LocalAddress {
    /// The host still has it, or it is unknown.
    Present,
    /// It is gone, but NAT or DNS may lead to another address of the host.
    Changed,
    /// It is gone, it was the published address itself, and nothing answers there.
    Lost,
}

/// What the standbys that could replace this member report in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Standbys {
    /// None runs, or this member does not lead.
    Absent,
    /// At least one streams from this member.
    Streaming,
    /// None streams from this member.
    Disconnected,
}

/// The subject of a [`Input::Found`](crate::Input::Found). It holds until the next one of its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Finding {
    /// A range of [kept WAL](crate::rebuild::KeptWal) that the caller has read completely without finding a committed or prepared
    /// transaction. The node discards it without an operator's consent. If the node does not know where the range begins, the caller
    /// must have verified that the leader has all earlier WAL.
    CommitFreeWal(Position, Position),
    /// The highest timeline that this member has found in the archive. An election that it wins begins a higher one.
    ArchivedTimeline(Epoch),
    /// Whether a request for the demotion of the cluster is still to be stored. The node then stays out of elections.
    DemotionPending(bool),
    /// Whether another site was promoted while this one was down. The node then stays out of elections until its cluster is demoted.
    OtherSitePromoted(bool),
    /// Whether the local server answers correctly. The caller reports it before the result of a promotion or a start as primary.
    Fitness(Fitness),
    /// Whether the caller keeps clients off this unfit primary, until it has handed over or its indexes are safe to use.
    HoldsClients(bool),
}
