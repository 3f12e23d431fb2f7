//! Plans whose faults come in bursts: within a few seconds, links fail and return one by one, agents restart and operators intervene.
//!
//! Such faults interrupt elections, failsafe mode and changes of the quorum halfway. They have seeds of their own, so that all other
//! seeds keep their plans.

use super::definition::Plan;
use super::fault::{FaultKind, PlannedFault};
use super::wide::WIDE_SEEDS;
use crate::world::event::{HostId, Site};
use proptest::collection::vec;
use proptest::prelude::*;
use std::ops::Range;

/// The seeds whose faults come in bursts. Three in four of their clusters have three hosts, and the others four.
pub const BURST_SEEDS: Range<u64> = 400_000_000_000..500_000_000_000;

/// The seeds with bursts in which operators also change settings every few seconds, and turn maintenance mode on for a moment.
pub const CHANGE_SEEDS: Range<u64> = 450_000_000_000..DOCUMENT_SEEDS.start;

/// The seeds with bursts whose watches also merge updates, as on Consul and ZooKeeper.
pub const DOCUMENT_SEEDS: Range<u64> = 460_000_000_000..BURST_SEEDS.end;

/// The longest time from the start of a burst to that of its last fault, in milliseconds.
const BURST_MS: u64 = 12_000;

/// The seed with bursts that a sweep runs after `seed`. One in four has one.
pub fn burst_seed(seed: u64) -> Option<u64> {
    (seed < WIDE_SEEDS.start && seed.is_multiple_of(4)).then_some(BURST_SEEDS.start + seed / 4)
}

/// The seed with frequent changes that a sweep runs after `seed`. One in 32 has one.
pub fn change_seed(seed: u64) -> Option<u64> {
    (seed < WIDE_SEEDS.start && seed % 32 == 11).then_some(CHANGE_SEEDS.start + seed / 32)
}

/// The seed with merged updates that a sweep runs after `seed`. One in eight has one.
pub fn document_seed(seed: u64) -> Option<u64> {
    (seed < WIDE_SEEDS.start && seed % 8 == 5).then_some(DOCUMENT_SEEDS.start + seed / 8)
}

/// The number of hosts, if this seed has bursts.
pub(super) fn hosts(seed: u64) -> Option<HostId> {
    BURST_SEEDS.contains(&seed).then_some(if seed % 4 == 2 { 4 } else { 3 })
}

/// Replaces the faults in the plans of `base` by bursts, and makes most of their clusters synchronous.
pub(super) fn with_bursts(
    base: impl Strategy<Value = Plan>,
    length_ms: u64,
    hosts: HostId,
) -> impl Strategy<Value = Plan> {
    let bursts = vec((5_000..length_ms, burst(hosts)), 0..=(length_ms / 15_000) as usize);
    let acks = prop_oneof![2 => Just(0), 2 => Just(1), 1 => Just(2)];
    (base, bursts, acks, prop::bool::weighted(0.15)).prop_map(move |(mut plan, bursts, acks, turned_off)| {
        plan.settings.acks = plan.settings.acks.max(acks);
        plan.settings.strict &= plan.settings.acks + 1 < usize::from(hosts);
        let turn_off = |host| PlannedFault { at_ms: 5_000, for_ms: 0, what: FaultKind::ModeChanged(host) };
        let faults = bursts.into_iter().flat_map(|(start, faults)| delayed(faults, start));
        let faults = (0..hosts).filter(|_| turned_off).map(turn_off).chain(faults);
        plan.faults = faults.filter(|fault| fault.at_ms < length_ms).collect();
        plan
    })
}

/// Adds short periods of maintenance mode to the plans of `base`. Most of them get failsafe mode and early failover, as from `primacy init`.
pub(super) fn with_short_maintenance(
    base: impl Strategy<Value = Plan>,
    length_ms: u64,
    hosts: HostId,
) -> impl Strategy<Value = Plan> {
    let periods = vec((5_000..length_ms, short_maintenance(hosts)), 0..=(length_ms / 10_000) as usize);
    (base, periods, prop::bool::weighted(0.7)).prop_map(move |(mut plan, periods, has_defaults)| {
        plan.settings.failsafe |= has_defaults;
        plan.settings.early |= has_defaults;
        let faults = periods.into_iter().flat_map(|(start, faults)| delayed(faults, start));
        plan.faults.extend(faults.filter(|fault| fault.at_ms < length_ms));
        plan
    })
}

/// The store has been down for a moment. An operator then turns maintenance mode on, restarts agents and turns it off.
fn short_maintenance(hosts: HostId) -> impl Strategy<Value = Vec<PlannedFault>> {
    let restarts = vec((0..hosts, 0..2_000u64, 20..500u64), 1..3);
    (0..4_000u64, 100..4_000u64, restarts).prop_map(|(down_ms, paused_ms, restarts)| {
        let restart = |(host, after_ms, for_ms)| PlannedFault {
            at_ms: down_ms + after_ms,
            for_ms,
            what: FaultKind::AgentDies(host),
        };
        let outage = PlannedFault { at_ms: 0, for_ms: down_ms, what: FaultKind::StoreDown };
        let pause = PlannedFault { at_ms: down_ms, for_ms: paused_ms, what: FaultKind::Paused };
        [outage, pause].into_iter().chain(restarts.into_iter().map(restart)).collect()
    })
}

fn delayed(faults: Vec<PlannedFault>, by_ms: u64) -> impl Iterator<Item = PlannedFault> {
    faults.into_iter().map(move |fault| PlannedFault { at_ms: fault.at_ms + by_ms, ..fault })
}

fn burst(hosts: HostId) -> impl Strategy<Value = Vec<PlannedFault>> {
    let incident = prop_oneof![40 => isolation(hosts), 40 => single_fault(hosts), 4 => maintenance(hosts), 4 => reverted_change(hosts), 1 => restore(hosts)];
    vec((0..BURST_MS, incident), 1..12).prop_map(|incidents| {
        incidents.into_iter().flat_map(|(after, faults)| delayed(faults, after)).collect()
    })
}

/// Cuts a host's links to the store and the other hosts, each in one direction and with its own start and duration.
fn isolation(hosts: HostId) -> impl Strategy<Value = Vec<PlannedFault>> {
    let cut = (0..600u64, 200..5_000u64, any::<bool>());
    (0..hosts, vec(prop::option::weighted(0.9, cut), usize::from(hosts))).prop_map(move |(host, cuts)| {
        let others = (0..hosts).filter(|other| *other != host).map(Site::Host).chain([Site::Store]);
        let link = |(other, cut): (Site, Option<(u64, u64, bool)>)| {
            let (at_ms, for_ms, outgoing) = cut?;
            Some(PlannedFault { at_ms, for_ms, what: link_cut(host, other, outgoing) })
        };
        others.zip(cuts).filter_map(link).collect()
    })
}

fn single_fault(hosts: HostId) -> impl Strategy<Value = Vec<PlannedFault>> {
    let host = || 0..hosts;
    let kind = prop_oneof![
        8 => host().prop_map(FaultKind::AgentDies),
        6 => Just(FaultKind::StoreDown),
        4 => host().prop_map(FaultKind::StoreCutOff),
        4 => host().prop_map(FaultKind::WalStalls),
        3 => host().prop_map(FaultKind::PostgresDies),
        2 => host().prop_map(FaultKind::AgentFreezesAsking),
        2 => host().prop_map(FaultKind::AgentStops),
        2 => host().prop_map(FaultKind::StorageFull),
        2 => host().prop_map(FaultKind::HostDies),
        2 => host().prop_map(|host| FaultKind::Switchover(host, None)),
        1 => host().prop_map(FaultKind::TtlChanged),
        1 => host().prop_map(FaultKind::ModeChanged),
        1 => host().prop_map(|host| FaultKind::Failover(host, true)),
        1 => host().prop_map(|host| FaultKind::Reinit(host, false)),
    ];
    (prop_oneof![50..500u64, 500..4_000u64], kind)
        .prop_map(|(for_ms, what)| vec![PlannedFault { at_ms: 0, for_ms, what }])
}

/// An operator changes the replication mode of a host and soon changes it back, perhaps because a standby receives no WAL.
fn reverted_change(hosts: HostId) -> impl Strategy<Value = Vec<PlannedFault>> {
    (0..hosts, 50..2_000u64, prop::option::of(0..hosts)).prop_map(|(host, after_ms, stalled)| {
        let change = |at_ms| PlannedFault { at_ms, for_ms: 0, what: FaultKind::ModeChanged(host) };
        let stall =
            stalled.map(|host| PlannedFault { at_ms: 0, for_ms: 4_000, what: FaultKind::WalStalls(host) });
        [change(0), change(after_ms)].into_iter().chain(stall).collect()
    })
}

/// In maintenance mode, an operator stops a server for a time that may outlast the mode, or forces a failover.
fn maintenance(hosts: HostId) -> impl Strategy<Value = Vec<PlannedFault>> {
    let task = prop_oneof![
        (0..hosts).prop_map(FaultKind::WorkedOn),
        (0..hosts).prop_map(|host| FaultKind::Failover(host, true))
    ];
    (2_000..BURST_MS, 100..2_000u64, 500..BURST_MS, task).prop_map(|(paused_ms, at_ms, for_ms, what)| {
        vec![
            PlannedFault { at_ms: 0, for_ms: paused_ms, what: FaultKind::Paused },
            PlannedFault { at_ms, for_ms, what },
        ]
    })
}

/// The store is down for a moment, and returns with a backup that is only seconds old. Each host may have lost its link to the
/// store in one direction, and regains it at its own time.
fn restore(hosts: HostId) -> impl Strategy<Value = Vec<PlannedFault>> {
    let cuts = vec(prop::option::weighted(0.7, (0..2_000u64, any::<bool>())), usize::from(hosts));
    (0..2_000u64, 50..2_000u64, cuts).prop_map(|(age_ms, down_ms, cuts)| {
        let from_start = |for_ms, what| PlannedFault { at_ms: 0, for_ms: age_ms + down_ms + for_ms, what };
        let cut = |(host, cut): (HostId, Option<(u64, bool)>)| {
            cut.map(|(for_ms, outgoing)| from_start(for_ms, link_cut(host, Site::Store, outgoing)))
        };
        let outage = PlannedFault { at_ms: age_ms, for_ms: down_ms, what: FaultKind::StoreDown };
        [from_start(0, FaultKind::StoreRestored), outage]
            .into_iter()
            .chain((0..).zip(cuts).filter_map(cut))
            .collect()
    })
}

fn link_cut(host: HostId, other: Site, outgoing: bool) -> FaultKind {
    if outgoing {
        FaultKind::LinkCut(Site::Host(host), other)
    } else {
        FaultKind::LinkCut(other, Site::Host(host))
    }
}
