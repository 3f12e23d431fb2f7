//! Replication slots and disk space for seeded runs, and invariant I20: WAL and data directories are
//! discarded only if they are not needed.
//!
//! This module only observes the world, so it adds no states to the model checker. Its faults are
//! restartpoints at arbitrary times, and volumes that other files fill.

use crate::rng::Rng;
use crate::world::World;
use crate::world::host::Host;
use crate::world::postgres::{Data, Process, Timeline};
use primacy_core::rejoin::{WalVolume, is_redundant};
use primacy_core::{DataDirId, Lsn};
use std::collections::BTreeMap;

/// Virtual time between two rounds of slot maintenance, in microseconds.
const INTERVAL_US: u64 = 1_000_000;

/// WAL records in a segment.
const SEGMENT: u64 = 4;

/// The slots of all hosts.
#[derive(Clone, Debug)]
pub(crate) struct Retention {
    servers: Vec<Server>,
    rng: Rng,
    next_round: u64,
}

#[derive(Clone, Debug, Default)]
struct Server {
    data_dir: DataDirId,
    redo: Lsn,
    /// The position of the slot for each other host.
    slots: BTreeMap<usize, Lsn>,
}

impl Retention {
    /// No slots yet; the faults are drawn from `seed`.
    pub(crate) fn new(seed: u64, hosts: usize) -> Retention {
        Retention {
            servers: vec![Server::default(); hosts],
            rng: Rng::new(seed.rotate_left(32)),
            next_round: 0,
        }
    }

    /// Runs a round of slot maintenance if one is due.
    ///
    /// # Errors
    /// The invariant is violated.
    #[inline]
    pub(crate) fn advance(&mut self, world: &World) -> Result<(), String> {
        if world.now < self.next_round { Ok(()) } else { self.run_due_round(world) }
    }

    #[inline(never)]
    fn run_due_round(&mut self, world: &World) -> Result<(), String> {
        self.next_round = world.now + INTERVAL_US;
        for (at, host) in world.hosts.iter().enumerate() {
            let Some(data) = &host.postgres.data else { continue };
            check_deletion(world, host, data)?;
            if host.running().is_some() && host.postgres.process != Process::Down {
                self.upkeep(world, at, data.end)?;
            }
        }
        Ok(())
    }

    fn upkeep(&mut self, world: &World, at: usize, end: Lsn) -> Result<(), String> {
        let host = &world.hosts[at];
        let on_leader = source(host).map(|leader| self.servers[leader].slots.clone());
        let server = &mut self.servers[at];
        if server.data_dir != host.saved.copy || server.redo > end {
            *server = Server { data_dir: host.saved.copy, redo: end, slots: BTreeMap::new() };
        } else if self.rng.permille(100) {
            server.redo = end;
        }
        let (redo, capacity) =
            (server.redo, if self.rng.permille(20) { self.rng.between(1, 100) } else { 1 << 20 });
        let used = end.0 - server.slots.values().copied().fold(redo, Lsn::min).0;
        let wal = WalVolume { redo, end, segment: SEGMENT, free: capacity.saturating_sub(used) };
        for (other, member) in world.hosts.iter().enumerate().filter(|(other, _)| *other != at) {
            let slot = server.slots.entry(other).or_insert(redo);
            if let Some(on_leader) = &on_leader {
                let confirmed = on_leader.get(&other).copied();
                let target = wal.standby_target(confirmed);
                if target > *slot && (target > redo || confirmed.is_some_and(|confirmed| target > confirmed))
                {
                    return Err(format!(
                        "host {at} discards WAL that host {other} would need after a failover"
                    ));
                }
                *slot = target.max(*slot);
            } else if let Some(data) = member.postgres.data.as_ref().filter(|_| source(member) == Some(at)) {
                *slot = data.end.min(end).max(*slot);
            }
            if wal.must_release(*slot) {
                if used * 2 <= capacity {
                    return Err(format!("host {at} drops a slot although half of its WAL volume is free"));
                }
                *slot = redo;
            } else if slot.0 + SEGMENT <= redo.0 && (end.0 - slot.0) * 2 > capacity {
                return Err(format!("a slot on host {at} takes more than half of the WAL volume"));
            }
        }
        Ok(())
    }
}

fn source(host: &Host) -> Option<usize> {
    match host.postgres.process {
        Process::Recovery(source) => source.map(|(leader, _)| usize::from(leader)),
        Process::Down | Process::Primary => None,
    }
}

/// Checks that this data directory, if it were quarantined on a full volume, would be deleted only if the
/// leader has all of its WAL.
fn check_deletion(world: &World, host: &Host, data: &Data) -> Result<(), String> {
    let (view, end) = (&world.store.view, data.position());
    // After a rewind or a manual promotion, the saved lineage is stale until the agent examines the
    // directory.
    let is_unexamined = host.saved.rewinding || data.timelines.iter().any(Timeline::is_by_hand);
    if is_unexamined || end.epoch >= view.epoch() {
        return Ok(());
    }
    let elected = world.record.promotions.get(&view.epoch());
    let primaries = world.hosts.iter().filter(|host| host.postgres.process == Process::Primary);
    let leader =
        primaries.filter_map(|host| host.postgres.data.as_ref()).find(|data| data.timeline() == elected);
    let holds = |leader: &Data| {
        data.timelines.iter().any(|it| it.epoch == end.epoch && leader.holds(it.epoch, it.by, end.lsn))
    };
    if leader.is_some_and(|leader| !holds(leader)) && is_redundant(view, &host.saved, end) {
        return Err(format!(
            "a data directory that ends at {end} would be deleted, but the leader lacks its WAL"
        ));
    }
    Ok(())
}
