//! What must hold in every state of the world, whatever has gone wrong. Used by the simulator and the model checker
//! alike; one file each, with unit tests on worlds made by hand.
//!
//! | id | name | says |
//! |---|---|---|
//! | I1 | [`single_writer`] | at most one instance can acknowledge commits |
//! | I2 | [`writer_lease`] | an instance that can acknowledge has the store's reign behind it |
//! | I3 | [`epoch_owner`] | an epoch has one owner, for ever |
//! | I4 | [`sync_durability`] | what other members had to acknowledge is on every later primary |
//! | I5 | [`quorum_intersection`] | who acknowledges commits meets who elects |
//! | I6 | [`loss_bound`] | what is lost is said, and a reign that is handed over in order loses nothing |
//! | I7 | [`timeline_unique`] | no timeline number is written twice |
//! | I8 | [`data_preservation`] | no commit of the elected history is discarded without another copy of it |
//! | I9 | [`wal_ancestry`] | WAL is taken only from a source that contains what one has |
//! | I10 | [`progress`] | when all is well again, there is one writable primary, and everybody follows it |
//! | I10 | [`hung_primary`] | whoever does nothing any more doesn't keep the lease |
//! | I10 | [`succession`] | if whoever led last is gone for good, another member leads |
//! | I11 | [`quiescence`] | then nothing changes any more |
//! | I12 | [`health_endpoint`] | at most one node calls itself the primary, and only while it is |
//! | I14 | [`data_dir_integrity`] | nothing half-made is ever started, and no copy passes for another |
//! | I16 | [`manual_promotion`] | nobody waits for a person for a promotion that was in order |
//! | I17 | [`unfenced`] | what nothing ends has a reign that never lapses |
//! | I18 | `needless_failover` | a primary is given up only if it is not working and has a live successor |
//! | I19 | `archive` | a default restore of the first backup reaches every archived commit of the elected history |
//! | I20 | `retention` | only WAL and data that can be spared are discarded |

pub mod manual_promotion;
pub mod wal_ancestry;
pub mod epoch_owner;
pub mod hung_primary;
pub mod sync_durability;
pub mod writer_lease;
pub mod loss_bound;
pub(crate) mod needless_failover;
pub mod data_preservation;
pub mod progress;
pub mod quiescence;
pub mod quorum_intersection;
pub mod single_writer;
pub mod succession;
pub mod timeline_unique;
pub mod health_endpoint;
pub mod unfenced;
pub mod data_dir_integrity;

use crate::world::World;
use std::fmt;
deprecated_aliases!(invariants);
/// A safety invariant.
#[derive(Clone, Copy)]
pub struct Invariant {
    /// Its number, as in `docs/internals/invariants.md`.
    pub id: &'static str,
    /// What it protects.
    pub name: &'static str,
    /// Says what is wrong, if anything is.
    pub check: fn(&World) -> Option<String>,
}

/// All that can be judged on a single state.
pub const SAFETY: [Invariant; 14] = [
    Invariant { id: "I1", name: "single writer", check: single_writer::check },
    Invariant { id: "I2", name: "lease guard", check: writer_lease::check },
    Invariant { id: "I3", name: "epoch fence", check: epoch_owner::check },
    Invariant { id: "I4", name: "kept promise", check: sync_durability::check },
    Invariant { id: "I5", name: "quorum met", check: quorum_intersection::check },
    Invariant { id: "I6", name: "loss bound", check: loss_bound::check },
    Invariant { id: "I7", name: "timeline unique", check: timeline_unique::check },
    Invariant { id: "I8", name: "no destroy", check: data_preservation::check },
    Invariant { id: "I9", name: "ancestor join", check: wal_ancestry::check },
    Invariant { id: "I10", name: "hung primary", check: hung_primary::check },
    Invariant { id: "I12", name: "truthful endpoint", check: health_endpoint::check },
    Invariant { id: "I14", name: "whole copy", check: data_dir_integrity::check },
    Invariant { id: "I16", name: "accusation", check: manual_promotion::check },
    Invariant { id: "I17", name: "unfenced", check: unfenced::check },
];

/// An invariant that doesn't hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Its number.
    pub id: &'static str,
    /// What is wrong, in words.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.id, self.what)
    }
}

/// The first invariant that doesn't hold in this world.
pub fn first_violation(world: &World) -> Option<Violation> {
    SAFETY.iter().find_map(|invariant| {
        let what = (invariant.check)(world)?;
        Some(Violation { id: invariant.id, what: format!("{}: {what}", invariant.name) })
    })
}

#[cfg(test)]
pub(crate) mod by_hand {
    //! Worlds made by hand.
    use crate::world::postgres::{Data, Process, Timeline};
    use crate::world::{Setup, World, enumerate::Bounds};
    use primacy_core::quorum::Quorum;
    use primacy_core::store::{EpochRecord, Heartbeat, LeaseRecord, QuorumRecord, Record};
    use primacy_core::{
        Config, DataDirId, Epoch, Incarnation, Lsn, MachineId, Name, Nonce, Position, Revision, Span,
    };
    use std::sync::Arc;

    /// Three hosts, nothing running.
    pub fn empty() -> World {
        let configs = ["a", "b", "c"].map(|name| Arc::new(Config::new(name.into(), Span::secs(5))));
        let bounds = Bounds::default();
        World::new(Arc::new(Setup { configs: configs.to_vec(), instant: true, outside: false, bounds }))
    }

    /// Host 0 is primary of epoch 1, and the store says so.
    pub fn led() -> World {
        let mut world = empty();
        writable(&mut world, 0, 1);
        lease_record(&mut world, 1, "a");
        world
    }

    /// Makes a host writable on this timeline.
    pub fn writable(world: &mut World, host: u8, epoch: u32) {
        let timelines = vec![Timeline { epoch: Epoch(epoch), by: host, start: Lsn(0) }];
        let one = world.host(host);
        one.postgres.data = Some(Data { timelines, ..Data::new(host) });
        one.postgres.process = Process::Primary;
    }

    /// Lets the store know of a timeline of host 0, admitted and verified, as the last one.
    pub fn epoch(world: &mut World, number: u32, fork: Option<Position>) {
        let (epoch, holder) = (Epoch(number), Name::from("a"));
        let fork = Some(fork.unwrap_or_default());
        let start = fork.map_or(Lsn(0), |fork| fork.lsn);
        world.record.promotions.insert(epoch, Timeline { epoch, by: 0, start });
        let nonce = Nonce(u64::from(number));
        let record = EpochRecord { epoch, holder: holder.clone(), nonce, fork, checkpointed: true };
        let rule =
            QuorumRecord { epoch, leader: holder, leader_copy: DataDirId(1), quorum: Quorum::default() };
        let view = Arc::make_mut(&mut world.store.view);
        let next = Revision(view.as_of.0 + 1);
        view.put(Record::Epoch(record), next);
        view.put(Record::Rule(rule), next);
    }

    /// Lets the store name a reign.
    pub fn lease_record(world: &mut World, epoch: u32, holder: &str) {
        let epoch = Epoch(epoch);
        let reign = LeaseRecord {
            machine: MachineId(0),
            epoch,
            holder: holder.into(),
            boot: Incarnation(1),
            nonce: Nonce(1),
            ttl: Span::secs(5),
            suspect_after: Span::ZERO,
            released: None,
        };
        let view = Arc::make_mut(&mut world.store.view);
        let next = Revision(view.as_of.0 + 1);
        view.put(Record::Reign(reign), next);
        view.put(Record::Beat(Heartbeat { epoch, end: Lsn(0), mark: Nonce(0) }), next);
    }
}
