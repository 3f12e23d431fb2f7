//! Commits that a run follows after a fault or an operator has put them at risk.

use crate::world::World;
use crate::world::event::HostId;
use primacy_core::{Epoch, Lsn};

/// The last acknowledged commit that `host` has of one timeline.
#[derive(Clone, Copy, Debug)]
pub(super) struct Commit {
    pub host: HostId,
    pub epoch: Epoch,
    pub by: HostId,
    pub lsn: Lsn,
}

impl Commit {
    pub(super) fn is_on(&self, world: &World, host: HostId) -> bool {
        let data = world.hosts[usize::from(host)].postgres.data.as_ref();
        data.is_some_and(|data| !data.torn && data.holds(self.epoch, self.by, self.lsn))
    }
}

/// The synchronous commits that storage has lost on some host, until the next promotion or the cluster's recovery.
#[derive(Clone, Default)]
pub(super) struct LostWrites {
    /// The last such commit of each timeline, with the host that has lost it.
    pub commits: Vec<Commit>,
    /// Whether too few listed members have kept one of them for every election to find it.
    pub is_at_risk: bool,
}

/// A data directory that has lost the end of its WAL, and on which an operator has started PostgreSQL.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reverted {
    pub host: HostId,
    pub data_dir: primacy_core::DataDirId,
    /// On a primary, the timeline and the position after which its WAL differs from the original.
    pub rewritten: Option<primacy_core::Position>,
    /// Whether the agent has found the lower generation.
    pub is_reported: bool,
}
