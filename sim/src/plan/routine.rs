//! Plans for a cluster that is operated by the manual: faults that mostly strike the leader, and routine commands.
//!
//! No fault breaks an assumption, and no operator accepts a loss. Hosts are counted from the leader at the time of each fault.

use super::definition::{Plan, PlanSettings};
use super::fault::{FaultKind, PlannedFault};
use super::members::{COMMITS_PER_S, Members};
use crate::world::event::{HostId, Site};
use primacy_core::Span;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::Value;
use std::ops::Range;

/// The seeds whose clusters have the settings of `primacy init`. One in three has five members, and the others three.
pub const DEFAULT_SEEDS: Range<u64> = 7_000_000_000_000..8_000_000_000_000;

/// The default seeds that have the settings of `primacy init --site`. Most have the layout 2+2+1. A witness is part of the store.
pub const DEFAULT_SITE_SEEDS: Range<u64> = 7_500_000_000_000..DEFAULT_SEEDS.end;

type OnHost = fn(HostId) -> FaultKind;

/// The faults after which a member's agent does not answer.
const SILENCING: [OnHost; 5] = [
    FaultKind::HostCutOff,
    FaultKind::HostSuspends,
    FaultKind::AgentDies,
    FaultKind::AgentFreezes,
    FaultKind::AgentAndGuardDie,
];

const OTHER_FAULTS: [OnHost; 20] = [
    FaultKind::AgentDiesAfterOrder,
    FaultKind::AgentDiesRewinding,
    FaultKind::AgentFreezesAsking,
    FaultKind::GuardDies,
    FaultKind::PostgresDies,
    FaultKind::PostgresHangs,
    FaultKind::PostgresRefuses,
    FaultKind::PostgresKeepsDying,
    FaultKind::PrimarySlow,
    FaultKind::StandbyWithoutSql,
    FaultKind::ReplayPaused,
    FaultKind::WalStalls,
    FaultKind::StorageHangs,
    FaultKind::StorageSlow,
    FaultKind::StorageFull,
    FaultKind::StoreCutOff,
    FaultKind::WatchBreaks,
    |_| FaultKind::StoreDown,
    |_| FaultKind::LeaderKeyGone,
    |_| FaultKind::WalRecycled,
];

const COMMANDS: [OnHost; 7] = [
    |host| FaultKind::Switchover(host, None),
    |host| FaultKind::Switchover(0, Some(host)),
    |host| FaultKind::Failover(host, false),
    |host| FaultKind::Reinit(host, false),
    FaultKind::Restart,
    FaultKind::AgentStops,
    |_| FaultKind::Paused,
];

/// The seed of [`DEFAULT_SEEDS`] with this number. A seed of that range is its own.
pub fn default_seed(number: u64) -> u64 {
    DEFAULT_SEEDS.start + number % (DEFAULT_SEEDS.end - DEFAULT_SEEDS.start)
}

/// The number of hosts, if this is a default seed.
pub(super) fn hosts(seed: u64) -> Option<HostId> {
    if DEFAULT_SITE_SEEDS.contains(&seed) {
        return Some([5, 4, 5, 3, 5][(seed % 5) as usize]);
    }
    DEFAULT_SEEDS.contains(&seed).then_some(if seed.is_multiple_of(3) { 5 } else { 3 })
}

pub(super) fn plans(members: &Members, length_ms: u64) -> impl Strategy<Value = Plan> + use<> {
    let (hosts, ttl_ms) = (members.configs.len() as HostId, members.configs[0].ttl.0 / 1_000);
    // One incident for each period, so that most of them meet a cluster that has recovered.
    let periods = (length_ms / (15_000 + 3 * ttl_ms)).max(1);
    let period_ms = (length_ms - 5_000) / periods;
    let incidents =
        vec(prop::option::weighted(0.9, (0..period_ms, incident(hosts, ttl_ms))), periods as usize);
    (settings(members), incidents).prop_map(move |(settings, incidents)| {
        let mut planned = Vec::new();
        for (period, (offset_ms, faults)) in
            (0..).zip(incidents).filter_map(|(period, it)| Some((period, it?)))
        {
            let start_ms = 5_000 + period * period_ms + offset_ms;
            planned.extend(faults.into_iter().map(|it| PlannedFault { at_ms: start_ms + it.at_ms, ..it }));
        }
        planned.retain(|fault| fault.at_ms < length_ms);
        Plan { settings, faults: planned, length_ms, loses_leader: true }
    })
}

/// A fault of the leader or a command, and often further ones on any host shortly before or during the failover.
fn incident(hosts: HostId, ttl_ms: u64) -> impl Strategy<Value = Vec<PlannedFault>> {
    let on = |kinds: &'static [OnHost], among| (select(kinds), 0..among).prop_map(|(kind, host)| kind(host));
    let site = || prop_oneof![3 => (0..hosts).prop_map(Site::Host), 1 => Just(Site::Store)];
    let first = prop_oneof![
        12 => Just(FaultKind::HostDies(0)),
        3 => Just(FaultKind::HostCutOff(0)),
        7 => on(&SILENCING, 1),
        1 => Just(FaultKind::PostgresDies(0)),
        3 => on(&OTHER_FAULTS, 1),
        2 => on(&COMMANDS, hosts),
    ];
    let further = prop_oneof![
        1 => (0..hosts).prop_map(FaultKind::HostDies),
        2 => on(&SILENCING, hosts),
        1 => Just(FaultKind::StoreDown),
        2 => (site(), site()).prop_map(|(from, to)| FaultKind::LinkCut(from, to)),
        5 => on(&OTHER_FAULTS, hosts),
        3 => on(&COMMANDS, hosts),
    ];
    let duration = || prop_oneof![2 => 50..3_000u64, 8 => 3_000..=3 * ttl_ms, 1 => 3 * ttl_ms..10 * ttl_ms];
    let fault = |(at_ms, for_ms, what)| PlannedFault { at_ms, for_ms, what };
    let further = (prop_oneof![0..3_000u64, 0..2 * ttl_ms], duration(), further).prop_map(fault);
    let further = prop_oneof![3 => Just(Vec::new()), 2 => vec(further, 1..4)];
    ((Just(500), duration(), first).prop_map(fault), further)
        .prop_map(|(first, further)| [vec![first], further].concat())
}

fn settings(members: &Members) -> impl Strategy<Value = PlanSettings> + use<> {
    let config = &members.configs[0];
    let settings = PlanSettings {
        commits_per_s: COMMITS_PER_S,
        lag_max: config.lag_bytes_max,
        acks: config.acks,
        strict: config.strict == primacy_core::Strict::On,
        early: config.suspect_after > Span::ZERO,
        chosen: config.chosen,
        failsafe: config.failsafe,
        ..PlanSettings::quiet(config.ttl.0 / 1_000)
    };
    let clocks = vec(-900..=900i64, members.configs.len());
    let delay = prop_oneof![2 => Just(2_000), 1 => 500..60_000u64];
    let late = prop_oneof![2 => Just(0), 1 => 1..300u64];
    let slowness = prop_oneof![2 => Just(10), 1 => 5..40u64];
    let rarely = |most: u32| prop_oneof![3 => Just(0), 1 => 1..most];
    (clocks, delay, late, slowness, rarely(50), rarely(50), rarely(10)).prop_map(
        move |(clock_ppm, delay_us, late_ms, slowness, loss_permille, failing_permille, silence_permille)| {
            PlanSettings {
                clock_ppm,
                delay_us,
                late_ms,
                slowness,
                loss_permille,
                failing_permille,
                silence_permille,
                ..settings
            }
        },
    )
}

impl FaultKind {
    /// The same fault, with its hosts counted from `leader`.
    pub(crate) fn counted_from(self, leader: HostId, hosts: HostId) -> FaultKind {
        // Every number in a fault is a host.
        fn rotate(value: &mut Value, by: u64, hosts: u64) {
            match value {
                Value::Array(items) => items.iter_mut().for_each(|item| rotate(item, by, hosts)),
                Value::Object(fields) => fields.values_mut().for_each(|field| rotate(field, by, hosts)),
                Value::Number(host) => *value = host.as_u64().map(|host| (host + by) % hosts).into(),
                _ => {}
            }
        }
        let mut value = serde_json::json!(self);
        rotate(&mut value, leader.into(), hosts.into());
        serde_json::from_value(value).expect("only the hosts have changed")
    }
}

/// The explanation of the host names in the plan of this seed, if they need one.
pub(crate) fn host_legend(seed: u64) -> Option<&'static str> {
    hosts(seed).map(|_| "in this list, a is the leader at that time, and the other hosts are counted from it")
}
