//! The invariants that the simulator and the model checker check, under any faults.
//!
//! | ID | Module | Statement |
//! |---|---|---|
//! | I1 | [`single_writer`] | At most one instance can acknowledge commits. |
//! | I2 | [`writer_lease`] | An instance that can acknowledge commits holds the store's lease. |
//! | I3 | [`epoch_owner`] | An epoch has only one owner. |
//! | I4 | [`sync_durability`] | A synchronous commit is on every later primary. |
//! | I4 | `readable_wal` | Clients of a synchronous primary read only commits that enough electable members have. |
//! | I5 | [`quorum_intersection`] | Every commit quorum intersects every election quorum. |
//! | I6 | [`loss_bound`] | Every loss is reported, and a switchover loses nothing. |
//! | I7 | [`timeline_unique`] | No timeline ID is used twice. |
//! | I8 | [`data_preservation`] | The last copy of a commit in the elected history is never discarded. |
//! | I9 | [`wal_ancestry`] | A standby receives WAL only from an upstream that contains its history. |
//! | I10 | [`progress`] | After all faults are repaired, there is one primary and all standbys follow it. |
//! | I10 | [`hung_primary`] | A hung primary gives up the lease. |
//! | I10 | [`succession`] | If the leader is lost permanently, an eligible member takes over. |
//! | I11 | [`quiescence`] | A healthy cluster without faults changes no roles. |
//! | I12 | [`health_endpoint`] | A node reports itself as primary only while it holds the lease. |
//! | I14 | [`data_dir_integrity`] | A corrupt data directory is never started, and directory IDs are unique. |
//! | I16 | [`manual_promotion`] | A node reports a manual promotion only if one happened. |
//! | I17 | [`unfenced`] | A primary without a kill deadline has a lease that never expires. |
//! | I18 | `needless_failover` | A primary is given up only if it is not working and has a live successor. |
//! | I19 | `archive` | A default restore of the first backup reaches every archived commit of the elected history. |
//! | I20 | `retention` | WAL and data directories are discarded only if they are not needed. |
//! | I22 to I26 | `policies` | The core's pure policies keep their own guarantees. |
//! | I27 | `reconfiguration` | A new configuration applies in place, changes no role and shortens no held lease. |
//! | I33 | [`standby_cluster`] | A standby cluster is never writable, and is promoted only on request and without loss. |
//! | I34 | `run::restores` | A restored or copied data directory gets a new ID, and is not promoted before it is listed. |
//! | I35 | `topology` | Replication connections form no cycle, and cascades are restored after faults. |
//! | I37 | `failover_settings` | A clean handover follows the priorities, and `retry_timeout` ends failsafe mode. |
//! | I38, I39 | `policies` | A proxy routes no session to a deposed primary, and keeps serving the current one. |
//! | I41 | `crash_failover` | A failover that replaces crash recovery loses nothing, and is shorter. |
//! | I42 | `full_standby` | A standby that has used up its disk reserve is stopped. |
//! | I43 | `run::lost_address` | A leader hands over if a change of its address has made it unreachable, and only then. |
//! | I44 | `adjusted_lease` | A live upgrade extends the lease, and an exit waits for a standby. |
//! | I45 | `run::slow_hosts` | A reachable leader is kept while its requests succeed within a quarter of `ttl`. |
//! | I46 | `protocol` | Each message and operation of an agent is a legal step of the protocol. |
//! | I47 | `policies`, `run::merged_updates` | Transactions and watches on one document behave like those on separate keys. |
//! | I48 | `conformance` | A run is an execution of the proved model. |
//! | I49 | `policies` | No writer stays on a former primary, and a reader is disconnected at most once. |
//! | I50 | `run` | After a restore of the store within one epoch, no commit is discarded without consent. |
//! | I51 | `run` | A reverted data directory neither leads nor is electable, and rewritten WAL never passes for the original. |
//! | I52 | `run` | A primary that alone is cut off from the store, or whose storage fails, hands over without loss. |
//! | I53 | `run` | Routine operation needs no exemption and no consent, and loses no commit in a synchronous mode. |
//! | I54 | `run` | A procedure ends complete or aborted, and replaced data is quarantined and never serves again. |
//! | I55 | `run` | A major upgrade keeps all WAL, and the number of synchronous standbys. |
//! | I56 | `run` | A short disturbance of the whole cluster changes neither the epoch nor the postmaster. |
//! | I57 | `site_change` | `promote-cluster` and `demote-cluster` tell the truth about what they lose. |
//! | I58 | `sites` | The cluster stays able to lose the leader's site while its remote standbys stream. |
//! | I59 | `run` | Without standbys, a primary blocks commits in strict mode, and otherwise reports that it commits alone. |
//! | I60 | `run` | A planned shutdown waits for the drain of the poolers, and an open transaction can postpone a switchover. |
//! | I61 | `run` | An unfit member gets no reads, and leads only if no fit one can. |
//! | I62 | `policies` | A replaced primary stops answering before its successor commits. |
//! | I63 | `run` | A standby that gets reads is at most 10 s behind a serving leader. |

pub(crate) mod adjusted_lease;
pub(crate) mod crash_failover;
pub mod data_dir_integrity;
pub mod data_preservation;
pub mod epoch_owner;
pub(crate) mod failover_settings;
pub(crate) mod full_standby;
pub mod health_endpoint;
pub mod hung_primary;
pub mod loss_bound;
pub mod manual_promotion;
pub(crate) mod needless_failover;
pub mod progress;
pub(crate) mod protocol;
pub mod quiescence;
pub mod quorum_intersection;
mod readable_wal;
pub mod single_writer;
pub(crate) mod site_change;
pub(crate) mod sites;
pub mod standby_cluster;
pub(crate) mod steady;
pub mod succession;
pub mod sync_durability;
pub mod timeline_unique;
mod topology;
pub mod unfenced;
pub mod wal_ancestry;
pub mod writer_lease;

use crate::world::World;
use std::fmt;
/// A safety invariant.
#[derive(Clone, Copy)]
pub struct Invariant {
    /// The ID used in `docs/internals/invariants.md`.
    pub id: &'static str,
    /// A short name for reports.
    pub name: &'static str,
    /// Returns a description of the violation, if there is one.
    pub check: fn(&World) -> Option<String>,
}

/// The invariants that can be checked on a single state.
pub const SAFETY: [Invariant; 14] = [
    Invariant { id: "I1", name: "single writer", check: single_writer::check },
    Invariant { id: "I2", name: "writer holds lease", check: writer_lease::check },
    Invariant { id: "I3", name: "unique epoch owner", check: epoch_owner::check },
    Invariant { id: "I4", name: "synchronous durability", check: sync_durability::check },
    Invariant { id: "I5", name: "quorum intersection", check: quorum_intersection::check },
    Invariant { id: "I6", name: "loss bound", check: loss_bound::check },
    Invariant { id: "I7", name: "unique timelines", check: timeline_unique::check },
    Invariant { id: "I8", name: "data preservation", check: data_preservation::check },
    Invariant { id: "I9", name: "WAL ancestry", check: wal_ancestry::check },
    Invariant { id: "I10", name: "hung primary", check: hung_primary::check },
    Invariant { id: "I12", name: "health endpoint", check: health_endpoint::check },
    Invariant { id: "I14", name: "data directory integrity", check: data_dir_integrity::check },
    Invariant { id: "I16", name: "manual promotion detection", check: manual_promotion::check },
    Invariant { id: "I17", name: "unfenced primary", check: unfenced::check },
];

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant's ID.
    pub id: &'static str,
    /// A description of the violation.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.id, self.what)
    }
}

/// All invariants that [`first_violation`] checks, in its order.
pub fn state_invariants() -> impl Iterator<Item = &'static Invariant> {
    const STANDBY: Invariant =
        Invariant { id: "I33", name: "standby cluster", check: standby_cluster::check };
    const TOPOLOGY: Invariant = Invariant { id: "I35", name: "topology", check: topology::check };
    const SITES: Invariant = Invariant { id: "I58", name: "sites", check: sites::check };
    [&STANDBY].into_iter().chain(&SAFETY).chain([&TOPOLOGY, &SITES])
}

/// The invariants that are not promised while [an assumption is broken](crate::world::GhostState::is_assumption_broken).
const ASSUME_ONE_LEADER: [&str; 11] =
    ["I1", "I2", "I3", "I4", "I5", "I12", "I17", "I20", "I22", "I38", "I46"];

/// Whether the invariant with this ID must hold now.
pub(crate) fn applies(world: &World, id: &str) -> bool {
    !(world.record.is_assumption_broken() && ASSUME_ONE_LEADER.contains(&id))
}

/// The first safety invariant that this state violates.
pub fn first_violation(world: &World) -> Option<Violation> {
    state_invariants().find_map(|invariant| {
        let description = (invariant.check)(world).filter(|_| applies(world, invariant.id))?;
        Some(Violation { id: invariant.id, what: format!("{}: {description}", invariant.name) })
    })
}
