//! Generates a plan from a seed, with proptest strategies so that a failing plan can be shrunk.

use super::definition::{Plan, PlanSettings};
use super::fault::{FaultKind, HOSTS, PlannedFault};
use super::members::Members;
use super::standby_cluster::{STANDBY_SEEDS, with_remote_site};
use super::{bursts, routine, wide};
use crate::world::event::{HostId, Site};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

fn runner(seed: u64) -> TestRunner {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    bytes[8..16].copy_from_slice(b"primacy1");
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &bytes);
    TestRunner::new_with_rng(Config::default(), rng)
}

/// Like [`tree`], for a default seed that runs on these members.
pub(crate) fn for_members(seed: u64, length_ms: u64, members: &Members) -> Box<dyn ValueTree<Value = Plan>> {
    Box::new(
        routine::plans(members, length_ms)
            .new_tree(&mut runner(seed))
            .expect("the strategies reject nothing"),
    )
}

/// The seed's plan as a proptest value tree. Shrinking the tree removes faults and resets parameters.
pub fn tree(seed: u64, length_ms: u64) -> Box<dyn ValueTree<Value = Plan>> {
    if let Some(hosts) = routine::hosts(seed) {
        return for_members(seed, length_ms, &Members::defaults(hosts));
    }
    let mut runner = runner(seed);
    if seed >= STANDBY_SEEDS {
        let plans = with_remote_site(plan(length_ms, HOSTS), length_ms);
        return Box::new(plans.new_tree(&mut runner).expect("the strategies reject nothing"));
    }
    if let Some(hosts) = bursts::hosts(seed) {
        let plans = bursts::with_bursts(plan(length_ms, hosts), length_ms, hosts);
        if bursts::CHANGE_SEEDS.contains(&seed) {
            let plans = bursts::with_short_maintenance(plans, length_ms, hosts);
            return Box::new(plans.new_tree(&mut runner).expect("the strategies reject nothing"));
        }
        return Box::new(plans.new_tree(&mut runner).expect("the strategies reject nothing"));
    }
    if let Some(hosts) = wide::hosts(seed) {
        let plans = wide::widened(plan(length_ms, hosts), length_ms, hosts);
        return Box::new(plans.new_tree(&mut runner).expect("the strategies reject nothing"));
    }
    let tree = plan(length_ms, HOSTS).new_tree(&mut runner).expect("the strategies reject nothing");
    Box::new(tree)
}

/// Generates the plan of a seed, with a fault phase of `length_ms` milliseconds.
pub fn from_seed(seed: u64, length_ms: u64) -> Plan {
    tree(seed, length_ms).current()
}

fn plan(length_ms: u64, hosts: HostId) -> impl Strategy<Value = Plan> {
    let faults = (length_ms / 15_000) as usize;
    let blackouts = prop_oneof![2 => Just(0), 1 => 1..60u32];
    let faults = prop::collection::vec(planned_fault(length_ms, hosts), 0..=faults);
    let kinds = prop_oneof![3 => Just(usize::MAX), 1 => 1..4usize];
    let acks = prop_oneof![3 => Just((0, false)), 2 => Just((1, false)), 1 => Just((1, true)), 1 => Just((2, false))];
    let early = prop_oneof![3 => Just(true), 1 => Just(false)];
    // New strategies go at the end of the tuple below, so that existing seeds keep their earlier values.
    let mode = (5_000..length_ms, 0..hosts).prop_map(|(at_ms, host)| PlannedFault {
        at_ms,
        for_ms: 0,
        what: FaultKind::ModeChanged(host),
    });
    let modes = prop_oneof![3 => Just(Vec::new()), 1 => prop::collection::vec(mode, 1..4)];
    let chosen = prop_oneof![2 => Just(false), 1 => Just(true)];
    let failsafe = prop_oneof![2 => Just(true), 1 => Just(false)];
    let waits = (5_000..length_ms, 3_000..60_000u64, 0..hosts).prop_map(|(at_ms, for_ms, host)| {
        PlannedFault { at_ms, for_ms, what: FaultKind::WaitsCancelled(host) }
    });
    let waits = prop_oneof![2 => Just(Vec::new()), 1 => prop::collection::vec(waits, 1..6)];
    let drill = prop::option::weighted(0.1, 5_000..length_ms);
    let later_additions = (
        waits,
        maintenance_periods(length_ms, hosts),
        restarts(length_ms, hosts),
        sql_faults(length_ms, hosts),
        drill,
    );
    let all =
        (settings(hosts), faults, blackouts, kinds, acks, early, modes, chosen, failsafe, later_additions);
    all.prop_map(
        move |(
            settings,
            mut faults,
            silence_permille,
            kinds,
            (acks, strict),
            early,
            modes,
            chosen,
            failsafe,
            (waits, pauses, restarts, sql_faults, drill),
        )| {
            let settings =
                PlanSettings { silence_permille, acks, strict, early, chosen, failsafe, ..settings };
            repeat(&mut faults, kinds);
            faults.extend(modes.into_iter().chain(waits).filter(|_| acks > 0));
            faults.extend(pauses.into_iter().filter(|fault| fault.at_ms < length_ms));
            faults.extend(restarts);
            faults.extend(sql_faults);
            faults.extend(drill.map(|at_ms| PlannedFault {
                at_ms,
                for_ms: 0,
                what: FaultKind::RestoreDrill,
            }));
            Plan { settings, faults, length_ms, loses_leader: true }
        },
    )
}

/// In one of five runs SQL is unavailable at times. The fault applies to every host that has the role at that moment.
fn sql_faults(length_ms: u64, hosts: HostId) -> impl Strategy<Value = Vec<PlannedFault>> {
    let fault =
        (5_000..length_ms, 2_000..60_000u64, any::<bool>()).prop_map(move |(at_ms, for_ms, primary)| {
            let kind = if primary { FaultKind::PrimarySlow } else { FaultKind::StandbyWithoutSql };
            (0..hosts).map(|host| PlannedFault { at_ms, for_ms, what: kind(host) }).collect::<Vec<_>>()
        });
    prop_oneof![4 => Just(Vec::new()), 1 => prop::collection::vec(fault, 1..5).prop_map(|all| all.concat())]
}

/// In one of four runs, operators request PostgreSQL restarts.
fn restarts(length_ms: u64, hosts: HostId) -> impl Strategy<Value = Vec<PlannedFault>> {
    let restart = (5_000..length_ms, 0..hosts).prop_map(|(at_ms, host)| PlannedFault {
        at_ms,
        for_ms: 0,
        what: FaultKind::Restart(host),
    });
    prop_oneof![3 => Just(Vec::new()), 1 => prop::collection::vec(restart, 1..8)]
}

/// In one of four runs, operators turn on maintenance mode and work on hosts meanwhile.
fn maintenance_periods(length_ms: u64, hosts: HostId) -> impl Strategy<Value = Vec<PlannedFault>> {
    let tasks = (
        100..30_000u64,
        100..20_000u64,
        prop_oneof![
            2 => (0..hosts).prop_map(FaultKind::WorkedOn),
            2 => (0..hosts).prop_map(FaultKind::AgentStops),
            1 => Just(FaultKind::StoreDown),
        ],
    );
    let pause = (5_000..length_ms, 500..60_000u64, prop::collection::vec(tasks, 0..4));
    let pause = pause.prop_map(|(at_ms, for_ms, tasks)| {
        let tasks = tasks.into_iter().map(move |(after, for_ms, kind)| PlannedFault {
            at_ms: at_ms + after,
            for_ms,
            what: kind,
        });
        [PlannedFault { at_ms, for_ms, what: FaultKind::Paused }].into_iter().chain(tasks).collect::<Vec<_>>()
    });
    let pauses = prop::collection::vec(pause, 1..4).prop_map(|pauses| pauses.concat());
    prop_oneof![3 => Just(Vec::new()), 1 => pauses]
}

/// Keeps only the first `kinds` kinds of fault and repeats them, so that the same fault strikes many times.
fn repeat(faults: &mut [PlannedFault], kinds: usize) {
    for at in kinds..faults.len() {
        faults[at].what = faults[at % kinds].what;
    }
}

fn settings(hosts: HostId) -> impl Strategy<Value = PlanSettings> {
    let ttl = prop_oneof![3 => Just(5_000), 1 => Just(3_000), 1 => Just(10_000)];
    // Only a large clock error tests the drift margin: the error of good clocks is shorter than an election.
    let rate = prop_oneof![Just(1_000u64), Just(50_000)];
    let clock_error = prop_oneof![1 => Just(0i64), 2 => -900..=900i64, 2 => Just(-900), 2 => Just(900)];
    let clock_error = prop::collection::vec(clock_error, usize::from(hosts));
    let delay = prop_oneof![4 => Just(2_000), 2 => 500..30_000u64, 1 => 30_000..150_000u64];
    let loss = prop_oneof![3 => Just(0), 2 => 1..30u32, 1 => 30..200u32];
    let late = prop_oneof![3 => Just(0), 2 => 1..50u64, 1 => 50..800u64];
    let failing = prop_oneof![3 => Just(0), 1 => 1..200u32];
    let slowness = prop_oneof![3 => Just(10), 2 => 5..60u64];
    let lag = prop_oneof![3 => Just(1_000_000), 1 => 5..100u64];
    (ttl, rate, clock_error, delay, loss, late, failing, slowness, lag).prop_map(
        |(
            ttl_ms,
            rate_ppm,
            clock_error,
            delay_us,
            loss_permille,
            late_ms,
            failing_permille,
            slowness,
            lag_max,
        )| {
            PlanSettings {
                ttl_ms,
                rate_ppm,
                clock_ppm: clock_error
                    .into_iter()
                    .map(|permille| permille * rate_ppm as i64 / 1_000)
                    .collect(),
                delay_us,
                loss_permille,
                late_ms,
                failing_permille,
                slowness,
                commits_per_s: 10,
                lag_max,
                silence_permille: 0,
                acks: 0,
                strict: false,
                early: false,
                chosen: false,
                failsafe: false,
            }
        },
    )
}

fn planned_fault(length_ms: u64, hosts: HostId) -> impl Strategy<Value = PlannedFault> {
    let duration = prop_oneof![2 => 50..3_000u64, 3 => 3_000..20_000u64, 1 => 20_000..60_000u64];
    (5_000..length_ms, duration, kind(hosts)).prop_map(|(at_ms, for_ms, kind)| PlannedFault {
        at_ms,
        for_ms,
        what: kind,
    })
}

fn kind(hosts: HostId) -> impl Strategy<Value = FaultKind> {
    let host = || 0..hosts;
    let site = || prop_oneof![3 => host().prop_map(Site::Host), 1 => Just(Site::Store)];
    prop_oneof![
        4 => host().prop_map(FaultKind::AgentDies),
        2 => host().prop_map(FaultKind::AgentDiesAfterOrder),
        2 => host().prop_map(FaultKind::AgentDiesRewinding),
        3 => host().prop_map(FaultKind::AgentFreezes),
        2 => host().prop_map(FaultKind::AgentFreezesAsking),
        4 => host().prop_map(FaultKind::PostgresDies),
        3 => host().prop_map(FaultKind::PostgresHangs),
        2 => host().prop_map(FaultKind::StorageHangs),
        3 => host().prop_map(FaultKind::TtlChanged),
        3 => host().prop_map(FaultKind::ReplayPaused),
        4 => host().prop_map(FaultKind::WalStalls),
        2 => host().prop_map(FaultKind::StorageSlow),
        3 => host().prop_map(FaultKind::StorageFull),
        3 => host().prop_map(FaultKind::PostgresRefuses),
        3 => host().prop_map(FaultKind::PostgresKeepsDying),
        3 => host().prop_map(FaultKind::GuardDies),
        2 => host().prop_map(FaultKind::AgentAndGuardDie),
        4 => host().prop_map(FaultKind::HostDies),
        1 => host().prop_map(FaultKind::HostDiesDamaged),
        2 => host().prop_map(FaultKind::HostDiesForgetting),
        2 => host().prop_map(FaultKind::HostSuspends),
        4 => host().prop_map(FaultKind::HostCutOff),
        3 => host().prop_map(FaultKind::StoreCutOff),
        4 => (site(), site()).prop_map(|(from, to)| FaultKind::LinkCut(from, to)),
        3 => Just(FaultKind::StoreDown),
        2 => host().prop_map(FaultKind::WatchBreaks),
        3 => Just(FaultKind::LeaderKeyGone),
        1 => Just(FaultKind::StoreWiped),
        1 => Just(FaultKind::StoreRestored),
        3 => Just(FaultKind::WalRecycled),
        5 => (host(), prop::option::of(host())).prop_map(|(at, to)| FaultKind::Switchover(at, to)),
        1 => (host(), any::<bool>()).prop_map(|(at, consent)| FaultKind::Failover(at, consent)),
        1 => (host(), any::<bool>()).prop_map(|(at, consent)| FaultKind::Reinit(at, consent)),
        4 => host().prop_map(FaultKind::OperatorImpatient),
        2 => host().prop_map(FaultKind::AgentStops),
        1 => host().prop_map(FaultKind::PromotedByHand),
    ]
}

#[cfg(test)]
mod tests {
    use super::{FaultKind, from_seed};
    use crate::plan::fault::all_faults;

    #[test]
    fn generated_faults_are_listed() {
        let all = all_faults();
        for seed in 0..200 {
            for fault in from_seed(seed, 300_000).faults {
                let itself = matches!(fault.what, FaultKind::LinkCut(from, to) if from == to);
                assert!(itself || all.contains(&fault.what), "{fault}");
            }
        }
    }
}
