//! Generates the fault plan of a chaos run from a seed.
//!
//! A plan is an endless sequence of rounds, each determined by the seed and the round number. A round lists
//! faults with times relative to its start. All of them are undone by its end, and the cluster must then
//! become healthy before the next round. Within a round, bursts of up to three faults alternate with quiet
//! periods, only some of which are long enough for recovery.
//!
//! A fault targets a role instead of a host, because the primary is known only when the fault is injected.

use serde::Serialize;

use crate::faults::kind::{Kind, NetworkFault, PlannedFault, TargetRole, Victim};
use crate::random::Random;

/// The number of faults in a round.
pub(crate) const FAULTS_PER_ROUND: usize = 8;

/// The quiet period before a data directory is deleted, and again afterwards for the re-clone.
const WIPE_QUIET_MILLIS: u64 = 10_000;

/// The resource that a fault affects. The faults of one burst affect different resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Resource {
    Postgres,
    Agent,
    Power,
    Network,
    Etcd,
    Role,
    Data,
    Space,
}

/// A group of faults that are all undone by the end of the round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Round {
    /// The round number, starting at 1.
    pub number: u64,
    /// The faults, sorted by injection time.
    pub faults: Vec<PlannedFault>,
    /// The end of the round, in milliseconds from its start.
    pub end: u64,
}

/// `((kind, minimum duration, exclusive maximum duration), weight)`, with durations in
/// milliseconds.
type Weighted = ((Kind, u64, u64), u64);

const KINDS: &[Weighted] = &[
    ((Kind::Killed(Victim::Postmaster), 0, 0), 4),
    ((Kind::Killed(Victim::Backends), 0, 0), 2),
    ((Kind::Killed(Victim::Checkpointer), 0, 0), 2),
    ((Kind::Killed(Victim::Agent), 0, 0), 3),
    ((Kind::Killed(Victim::Guard), 0, 0), 2),
    ((Kind::Killed(Victim::AgentAndGuard), 0, 0), 2),
    ((Kind::AgentAway, 1_000, 15_000), 3),
    ((Kind::AgentStopped, 500, 15_000), 4),
    ((Kind::AgentFrozen, 500, 15_000), 4),
    ((Kind::PostgresFrozen, 500, 15_000), 4),
    ((Kind::PowerLost, 500, 15_000), 5),
    ((Kind::ShutDown, 3_000, 15_000), 3),
    ((Kind::Network(NetworkFault::CutOff), 500, 15_000), 6),
    ((Kind::Network(NetworkFault::Inbound), 500, 12_000), 2),
    ((Kind::Network(NetworkFault::Outbound), 500, 12_000), 2),
    ((Kind::Network(NetworkFault::Etcd), 500, 15_000), 4),
    ((Kind::Network(NetworkFault::Replication), 500, 15_000), 4),
    ((Kind::Network(NetworkFault::Slow { millis: 0 }), 2_000, 15_000), 4),
    ((Kind::StoreFrozen, 500, 12_000), 3),
    ((Kind::Killed(Victim::Etcd), 0, 0), 3),
    ((Kind::StoreMajorityFrozen, 500, 10_000), 2),
    ((Kind::StoreAway, 500, 10_000), 1),
    ((Kind::Switchover, 0, 0), 4),
    ((Kind::SwitchoverTo, 0, 0), 4),
    ((Kind::Reinit, 0, 0), 2),
    ((Kind::Restart, 0, 0), 4),
    ((Kind::Wiped, 500, 3_000), 3),
];

/// The further kinds of `--storage-faults`.
const STORAGE_KINDS: &[Weighted] = &[
    ((Kind::StoreWiped, 500, 5_000), 8),
    ((Kind::DiskFull, 5_000, 20_000), 6),
    ((Kind::AllDisksFull, 5_000, 20_000), 6),
];

impl Round {
    /// Generates round `number` of the plan for `seed`.
    pub fn draw(seed: u64, number: u64) -> Round {
        Round::draw_from(KINDS, seed, number)
    }

    /// Like [`Round::draw`], with full disks and lost etcd directories.
    pub(crate) fn draw_with_storage_faults(seed: u64, number: u64) -> Round {
        Round::draw_from(&[KINDS, STORAGE_KINDS].concat(), seed, number)
    }

    fn draw_from(kinds: &[Weighted], seed: u64, number: u64) -> Round {
        let mut random = Random::new(seed, number);
        let mut faults: Vec<PlannedFault> = Vec::new();
        let (mut now, mut end) = (random.between(500, 4_000), 0);
        while faults.len() < FAULTS_PER_ROUND {
            let many = *random.weighted(&[(1, 4), (2, 3), (3, 3)]);
            let burst = burst(kinds, &mut random, now, many.min(FAULTS_PER_ROUND - faults.len()));
            end = burst.iter().map(|fault| fault.until).max().unwrap_or(now);
            let wiped = burst.iter().any(|fault| fault.kind == Kind::Wiped);
            now = end + if wiped { WIPE_QUIET_MILLIS } else { quiet(&mut random) };
            faults.extend(burst);
        }
        faults.sort_by_key(|fault| fault.at);
        Round { number, faults, end }
    }
}

/// Draws a quiet period in milliseconds. Half of them are too short for the cluster to recover.
fn quiet(random: &mut Random) -> u64 {
    if random.percent(50) { random.between(100, 3_000) } else { random.between(4_000, 12_000) }
}

/// Draws up to `many` faults that start within 4 s of each other. A data directory wipe always forms a burst
/// of its own.
fn burst(kinds: &[Weighted], random: &mut Random, from: u64, many: usize) -> Vec<PlannedFault> {
    let mut faults: Vec<PlannedFault> = Vec::new();
    while faults.len() < many {
        let fault = draw_fault(kinds, random, from);
        if fault.kind == Kind::Wiped {
            if faults.is_empty() {
                let later = |at| at + WIPE_QUIET_MILLIS;
                return vec![PlannedFault { at: later(fault.at), until: later(fault.until), ..fault }];
            }
            continue;
        }
        if faults.iter().all(|other| other.kind.resource() != fault.kind.resource()) {
            faults.push(fault);
        }
    }
    faults
}

fn draw_fault(kinds: &[Weighted], random: &mut Random, from: u64) -> PlannedFault {
    let (kind, least, most) = *random.weighted(kinds);
    let slow = matches!(kind, Kind::Network(NetworkFault::Slow { .. }));
    let kind = if slow { Kind::Network(NetworkFault::Slow { millis: random.between(5, 400) }) } else { kind };
    let standby = if random.percent(50) { TargetRole::OneStandby } else { TargetRole::OtherStandby };
    let never_primary = matches!(kind, Kind::SwitchoverTo | Kind::Reinit | Kind::Wiped);
    let primary = kind == Kind::Switchover || random.percent(60) && !never_primary;
    let target = if primary { TargetRole::Primary } else { standby };
    let at = from + random.between(0, 4_000);
    let until = if most == 0 { at } else { at + random.between(least, most) };
    PlannedFault { at, until, kind, target }
}

impl Kind {
    fn resource(self) -> Resource {
        match self {
            Kind::Killed(Victim::Postmaster | Victim::Backends | Victim::Checkpointer)
            | Kind::PostgresFrozen
            | Kind::Restart => Resource::Postgres,
            Kind::Killed(Victim::Agent | Victim::Guard | Victim::AgentAndGuard)
            | Kind::AgentAway
            | Kind::AgentStopped
            | Kind::AgentFrozen => Resource::Agent,
            Kind::PowerLost | Kind::ShutDown | Kind::StoreWiped => Resource::Power,
            Kind::DiskFull | Kind::AllDisksFull => Resource::Space,
            Kind::Network(_) => Resource::Network,
            Kind::Killed(Victim::Etcd) | Kind::StoreFrozen | Kind::StoreMajorityFrozen | Kind::StoreAway => {
                Resource::Etcd
            }
            Kind::Switchover | Kind::SwitchoverTo => Resource::Role,
            Kind::Reinit | Kind::Wiped => Resource::Data,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn many() -> impl Iterator<Item = Round> {
        (0..40).flat_map(|seed| (1..=25).map(move |number| Round::draw_with_storage_faults(seed, number)))
    }

    #[test]
    fn the_same_seed_draws_the_same_plan() {
        assert_eq!(Round::draw(1, 3), Round::draw(1, 3));
        assert_ne!(Round::draw(1, 3), Round::draw(1, 4));
        assert_ne!(Round::draw(1, 3), Round::draw(2, 3));
    }

    #[test]
    fn all_faults_end_within_their_round() {
        for round in many() {
            assert_eq!(round.faults.len(), FAULTS_PER_ROUND);
            assert!(round.faults.iter().all(|fault| fault.at <= fault.until && fault.until <= round.end));
            assert!(round.faults.is_sorted_by_key(|fault| fault.at));
        }
    }

    #[test]
    fn wipes_spare_the_primary_and_never_overlap() {
        let mut wiped = 0;
        for round in many() {
            for fault in round.faults.iter().filter(|fault| fault.kind == Kind::Wiped) {
                wiped += 1;
                assert_ne!(fault.target, TargetRole::Primary);
                let (from, to) = (fault.at - WIPE_QUIET_MILLIS, fault.until + WIPE_QUIET_MILLIS);
                let near = |other: &&PlannedFault| other.until > from && other.at < to;
                let also = round.faults.iter().filter(|other| *other != fault).find(near);
                assert_eq!(also, None, "round {}: {fault:?}", round.number);
            }
        }
        assert!(wiped > 100, "only {wiped} wipes were drawn, too few for this test");
    }

    #[test]
    fn at_most_three_concurrent_faults_on_distinct_resources() {
        let mut most = 0;
        for round in many() {
            for fault in &round.faults {
                let during = |other: &&PlannedFault| other.at <= fault.at && fault.at < other.until;
                let others: Vec<&PlannedFault> = round.faults.iter().filter(during).collect();
                most = most.max(others.len());
                let same = others.iter().filter(|other| other.kind.resource() == fault.kind.resource());
                assert!(same.count() <= 1);
            }
        }
        assert_eq!(most, 3);
    }

    #[test]
    fn every_kind_is_drawn() {
        let drawn: Vec<Kind> = many().flat_map(|round| round.faults).map(|fault| fault.kind).collect();
        for ((kind, ..), _) in KINDS.iter().chain(STORAGE_KINDS) {
            let slow = |kind: &Kind| matches!(kind, Kind::Network(NetworkFault::Slow { .. }));
            assert!(drawn.iter().any(|other| other == kind || slow(other) && slow(kind)), "{kind:?}");
        }
    }
}
