//! Small worlds for the invariants' unit tests.

use super::bounds::Bounds;
use super::layout::Layout;
use super::postgres::{Data, Process, Timeline};
use super::state::{Setup, World};
use primacy_core::quorum::Quorum;
use primacy_core::store::{EpochRecord, Heartbeat, LeaseRecord, QuorumRecord, Record};
use primacy_core::{
    Config, DataDirId, Epoch, Incarnation, Lsn, MachineId, Name, Nonce, Position, Revision, Span,
};
use std::sync::Arc;

/// Three hosts, nothing running.
pub(crate) fn empty() -> World {
    let configs = ["a", "b", "c"].map(|name| Arc::new(Config::new(name.into(), Span::secs(5))));
    let bounds = Bounds::default();
    World::new(Arc::new(Setup {
        configs: configs.to_vec(),
        layout: Layout::FLAT,
        instant: true,
        outside: false,
        bounds,
    }))
}

/// A world in which host 0 is the primary of epoch 1 and holds the lease.
pub(crate) fn with_primary() -> World {
    let mut world = empty();
    writable(&mut world, 0, 1);
    lease_record(&mut world, 1, "a");
    world
}

/// Makes a host writable on this timeline.
pub(crate) fn writable(world: &mut World, host: u8, epoch: u32) {
    let timelines = vec![Timeline { epoch: Epoch(epoch), by: host, start: Lsn(0) }];
    let machine = world.host(host);
    machine.postgres.data = Some(Data { timelines, ..Data::new(host) });
    machine.postgres.process = Process::Primary;
}

/// Records an activated, checkpointed timeline of host 0 as the latest one.
pub(crate) fn epoch(world: &mut World, number: u32, fork: Option<Position>) {
    let (epoch, leader) = (Epoch(number), Name::from("a"));
    let fork = Some(fork.unwrap_or_default());
    let start = fork.map_or(Lsn(0), |fork| fork.lsn);
    world.record.promotions.insert(epoch, Timeline { epoch, by: 0, start });
    let nonce = Nonce(u64::from(number));
    let record = EpochRecord { epoch, holder: leader.clone(), nonce, fork, checkpointed: true };
    let quorum_record = QuorumRecord { epoch, leader, leader_copy: DataDirId(1), quorum: Quorum::default() };
    let view = Arc::make_mut(&mut world.store.view);
    let next = Revision(view.as_of.0 + 1);
    view.put(Record::Epoch(record), next);
    view.put(Record::Quorum(quorum_record), next);
}

/// Writes a lease record and a heartbeat to the store.
pub(crate) fn lease_record(world: &mut World, epoch: u32, leader: &str) {
    let epoch = Epoch(epoch);
    let lease = LeaseRecord {
        machine: MachineId(0),
        epoch,
        holder: leader.into(),
        boot: Incarnation(1),
        nonce: Nonce(1),
        ttl: Span::secs(5),
        suspect_after: Span::ZERO,
        released: None,
    };
    let view = Arc::make_mut(&mut world.store.view);
    let next = Revision(view.as_of.0 + 1);
    view.put(Record::Lease(lease), next);
    view.put(Record::Heartbeat(Heartbeat::new(epoch, Lsn(0), Nonce(0))), next);
}
