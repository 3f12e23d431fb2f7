//! Plans with 2 to 7 hosts, partitions that may block only one direction, and faults that strike several hosts at once. They have
//! seeds of their own, so that all other seeds keep their plans.

use super::definition::Plan;
use super::fault::{FaultKind, PlannedFault};
use crate::world::event::{HostId, Site};
use crate::world::layout::HOSTS_MAX;
use proptest::prelude::*;
use std::ops::Range;

/// The seeds whose clusters have 2 to 7 hosts.
pub const WIDE_SEEDS: Range<u64> = 200_000_000_000..300_000_000_000;

/// The seeds whose runs add faults right after rare events. Three in four of their clusters have three hosts.
pub const BIASED_SEEDS: Range<u64> = 300_000_000_000..400_000_000_000;

/// The seed with 2 to 7 hosts that a sweep runs after `seed`. One in eight has one.
pub fn wide_seed(seed: u64) -> Option<u64> {
    (seed < WIDE_SEEDS.start && seed % 8 == 1).then_some(WIDE_SEEDS.start + seed / 8)
}

/// The biased seed that a sweep runs after `seed`. One in four has one.
pub fn biased_seed(seed: u64) -> Option<u64> {
    (seed < WIDE_SEEDS.start && seed % 4 == 2).then_some(BIASED_SEEDS.start + seed / 4)
}

/// The number of hosts, if this is a wide or biased seed.
pub(super) fn hosts(seed: u64) -> Option<HostId> {
    // Coprime to 32, so that every size gets each kind of cascade.
    let any_size = |number: u64| [2, 3, 4, 5, 6, HOSTS_MAX, 5][(number % 7) as usize];
    if BIASED_SEEDS.contains(&seed) {
        Some(if seed % 4 == 1 { any_size(seed / 4) } else { 3 })
    } else {
        WIDE_SEEDS.contains(&seed).then(|| any_size(seed))
    }
}

/// Adds partitions and group faults to the plans of `base`, and fits their synchronous settings to the cluster's size.
pub(super) fn widened(
    base: impl Strategy<Value = Plan>,
    length_ms: u64,
    hosts: HostId,
) -> impl Strategy<Value = Plan> {
    let duration = prop_oneof![1 => 50..3_000u64, 2 => 3_000..30_000u64];
    let kinds = prop_oneof![2 => partition(hosts), 1 => group_fault(hosts)];
    let incident = (5_000..length_ms, duration, kinds).prop_map(|(at_ms, for_ms, kinds)| {
        kinds.into_iter().map(|what| PlannedFault { at_ms, for_ms, what }).collect::<Vec<_>>()
    });
    let more_standbys = 0..=usize::from(hosts.saturating_sub(2) / 2);
    (base, prop::collection::vec(incident, 0..5), more_standbys).prop_map(
        move |(mut plan, incidents, more_standbys)| {
            let (settings, standbys) = (&mut plan.settings, usize::from(hosts) - 1);
            if settings.acks > 0 {
                settings.acks = standbys.min(settings.acks + more_standbys);
            }
            // In strict mode, a successor needs standbys of its own.
            settings.strict &= settings.acks < standbys;
            plan.faults.extend(incidents.concat());
            plan
        },
    )
}

/// Splits the hosts and the store into two groups, and cuts the links from the first to the second, and sometimes those back.
fn partition(hosts: HostId) -> impl Strategy<Value = Vec<FaultKind>> {
    (1..(2u32 << hosts) - 1, prop::bool::weighted(0.3)).prop_map(move |(group, both_ways)| {
        let sites = || (0..).zip((0..hosts).map(Site::Host).chain([Site::Store]));
        let side =
            |bit: u32| sites().filter(move |(index, _)| group >> index & 1 == bit).map(|(_, site)| site);
        let links = side(1).flat_map(|from| side(0).map(move |to| (from, to)));
        let links = links.flat_map(|(from, to)| [Some((from, to)), both_ways.then_some((to, from))]);
        links.flatten().map(|(from, to)| FaultKind::LinkCut(from, to)).collect()
    })
}

/// The same fault on a group of hosts, as when they share a rack.
fn group_fault(hosts: HostId) -> impl Strategy<Value = Vec<FaultKind>> {
    const KINDS: [fn(HostId) -> FaultKind; 4] =
        [FaultKind::HostDies, FaultKind::AgentDies, FaultKind::PostgresDies, FaultKind::WalStalls];
    (1..1u32 << hosts, 0..KINDS.len()).prop_map(move |(group, kind)| {
        (0..hosts).filter(|host| group >> host & 1 == 1).map(KINDS[kind]).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{faults_among, from_seed};
    use std::collections::BTreeSet;

    #[test]
    fn an_ordinary_sweep_draws_every_size_and_one_way_partitions() {
        let plans: Vec<_> = (0..200).filter_map(wide_seed).map(|seed| from_seed(seed, 300_000)).collect();
        assert_eq!(
            plans.iter().map(|plan| plan.settings.hosts()).collect::<BTreeSet<_>>(),
            (2..=7).collect()
        );
        let mut one_way = 0;
        for plan in &plans {
            let known = faults_among(plan.settings.hosts());
            assert!(
                plan.settings.acks + usize::from(plan.settings.strict) < usize::from(plan.settings.hosts())
            );
            for fault in &plan.faults {
                let FaultKind::LinkCut(from, to) = fault.what else {
                    assert!(known.contains(&fault.what), "{fault}");
                    continue;
                };
                let back = PlannedFault { what: FaultKind::LinkCut(to, from), ..fault.clone() };
                one_way += usize::from(!plan.faults.contains(&back));
            }
        }
        assert!(one_way > 100, "{one_way} one-way cuts");
    }
}
