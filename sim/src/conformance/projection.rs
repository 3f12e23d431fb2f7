//! Expresses parts of a world in the terms of the model.

use crate::spec::sets::{Count, Epoch, Member, Members, Time, Wal};
use crate::world::World;
use crate::world::event::HostId;
use crate::world::host::Host;
use crate::world::postgres::{Data, Process};
use primacy_core::Guard;
use primacy_core::instance::Op;
use primacy_core::pause::NEVER;
use primacy_core::quorum::SyncStandbys;
use primacy_core::store::{QuorumRecord, Record, WalSeal};
use primacy_core::{Lsn, Name};

/// The most by which rounding to microseconds can move a deadline against a TTL.
const ROUNDING: Time = 3;

/// The hosts of the cluster, without a second site.
pub(super) fn hosts(world: &World) -> impl Iterator<Item = (Member, &Host)> {
    world.hosts.iter().take(world.setup.remote_site().map_or(usize::MAX, usize::from)).enumerate()
}

pub(super) fn member(world: &World, name: &Name) -> Option<Member> {
    world.setup.host(name).map(Member::from)
}

pub(super) fn listed(world: &World, record: &QuorumRecord) -> Members {
    record.quorum.members.keys().filter_map(|name| member(world, name)).collect()
}

/// The members that have the data directory that `record` names.
pub(crate) fn same_directory(world: &World, record: &QuorumRecord) -> Members {
    let named = record.quorum.members.iter().chain([(&record.leader, &record.leader_copy)]);
    let has = |m: Member, id| {
        let host = &world.hosts[m];
        // An agent may publish the ID of a restored directory before it has saved it.
        let is_assigned = host
            .order
            .as_ref()
            .is_some_and(|(_, operation)| operation.op == Op::Probe && operation.saved.copy == id);
        (host.saved.copy == id || is_assigned) && data(host).is_some()
    };
    named.filter_map(|(name, id)| member(world, name).filter(|m| has(*m, *id))).collect()
}

pub(super) fn setting(world: &World, setting: &SyncStandbys) -> (Members, Count) {
    (setting.members.iter().filter_map(|name| member(world, name)).collect(), setting.needed as Count)
}

pub(super) fn data(host: &Host) -> Option<&Data> {
    host.postgres.data.as_ref().filter(|data| !data.torn)
}

/// The records of a data directory, except those of manual promotions, which the guard ends before any commit.
pub(super) fn wal(host: &Host) -> Wal {
    let Some(data) = data(host) else { return Wal::empty() };
    let mut end = data.end;
    let ends = data.timelines.iter().rev().filter_map(|timeline| {
        let Lsn(last) = end;
        end = end.min(timeline.start);
        (last > end.0 && !timeline.is_by_hand()).then_some(((timeline.epoch.0, timeline.by), last))
    });
    ends.collect()
}

/// The epoch in which a host is writable.
pub(super) fn writes(host: &Host) -> Epoch {
    let timeline = host.postgres.data.as_ref().and_then(Data::timeline);
    timeline.filter(|_| host.postgres.can_acknowledge()).map_or(0, |timeline| timeline.epoch.0)
}

/// The upstream of a host, and the epoch for which it was configured.
pub(super) fn follows(host: &Host) -> (Option<HostId>, Epoch) {
    match host.postgres.process {
        Process::Recovery(Some((upstream, epoch))) => (Some(upstream), epoch.0),
        _ => (None, 0),
    }
}

/// The true time by which a guard that is armed for `epoch` has stopped PostgreSQL; `Time::MAX` in maintenance mode.
pub(super) fn deadline(world: &World, m: Member, epoch: Epoch) -> Option<Time> {
    let host = &world.hosts[m];
    let Guard::Armed { epoch: armed, until } = host.guard.status() else { return None };
    let stopped = || host.clock.when(until + world.setup.configs[m].stop_budget).saturating_sub(ROUNDING);
    (armed.0 == epoch).then(|| if until == NEVER { Time::MAX } else { stopped() })
}

/// The listed members that have a WAL seal for this epoch in the store, or have sent one that the store would apply.
pub(super) fn sealed(world: &World) -> Members {
    let view = &world.store.view;
    let sent = world.pending_writes().flat_map(|(_, txn)| &txn.put).filter_map(|record| match record {
        Record::WalSeal(seal) => Some(seal),
        _ => None,
    });
    let seals = view.wal_seals.values().map(|seal| &*seal.value).chain(sent);
    let held = seals.filter(|seal| seal.held && seal.epoch == view.epoch());
    held.filter_map(|seal| member(world, &seal.member).filter(|m| can_elect(world, *m, seal))).collect()
}

/// Whether a claim can rest on a seal of `m`. In asynchronous mode that claim is its own, and is sent with the sealed data directory.
fn can_elect(world: &World, m: Member, seal: &WalSeal) -> bool {
    let view = &world.store.view;
    let Some(quorum) = view.quorum_record.as_ref().map(|record| &record.quorum) else { return false };
    let is_current = if quorum.acks > 0 {
        view.members.get(&seal.member).is_none_or(|member| member.copy == seal.copy)
    } else {
        let is_claim =
            |record: &Record| matches!(record, Record::Lease(lease) if lease.holder == seal.member);
        world.hosts[m].saved.copy == seal.copy
            || world.pending_writes().any(|(_, txn)| txn.put.iter().any(is_claim))
    };
    is_current && quorum.members.get(&seal.member) == Some(&seal.copy)
}
