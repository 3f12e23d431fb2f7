//! What a seed stands for: the knobs of a run, and its list of troubles. Both are drawn before the run, as proptest
//! value trees, so that shrinking drops troubles and turns knobs back.

pub use crate::world::event::name;
use crate::world::event::{Fault, HostId, Site};
use primacy_core::{Command, Name};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
deprecated_aliases!(plan);
/// How this run differs from others in character.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Knobs {
    /// T in milliseconds.
    pub ttl_ms: u64,
    /// How wrong a clock's rate may be, in parts per million: the bound the nodes are told.
    pub rate_ppm: u64,
    /// How wrong each clock's rate is, within that bound.
    pub clock_ppm: Vec<i64>,
    /// The longest one-way delay of a message, in microseconds; most are far quicker.
    pub delay_us: u64,
    /// Messages lost, per thousand.
    pub loss_permille: u32,
    /// The longest an agent is late with its own deadline, in milliseconds; mostly it isn't.
    pub late_ms: u64,
    /// Orders that fail, per thousand.
    pub failing_permille: u32,
    /// How much slower than usual PostgreSQL works, in tenths.
    pub slowness: u64,
    /// The client's commits per second.
    pub commits_per_s: u64,
    /// The lag bound, in records.
    pub lag_max: u64,
    /// Messages to and from the store, per thousand, with which a silence begins: for a while, nothing passes between
    /// that host and the store; each way for itself.
    pub silence_permille: u32,
    /// So many members must have acknowledged a commit; 0: none.
    #[serde(default)]
    pub acks: usize,
    /// While there are fewer, nothing is acknowledged.
    #[serde(default)]
    pub strict: bool,
    /// Where they have to, a holder that has gone silent may be replaced before its lease lapses.
    #[serde(default)]
    pub early: bool,
    /// Always the same ones acknowledge, the last host if it can.
    #[serde(default)]
    pub chosen: bool,
    /// While the store doesn't answer, a holder may live on promises of others.
    #[serde(default)]
    pub failsafe: bool,
}

impl Knobs {
    /// A quiet run: prompt agents, good clocks, a network that loses nothing.
    pub fn quiet(ttl_ms: u64) -> Knobs {
        Knobs {
            ttl_ms,
            rate_ppm: 1_000,
            clock_ppm: vec![0; usize::from(HOSTS)],
            delay_us: 2_000,
            loss_permille: 0,
            late_ms: 0,
            failing_permille: 0,
            slowness: 10,
            commits_per_s: 4,
            lag_max: 1_000_000,
            silence_permille: 0,
            acks: 0,
            strict: false,
            early: false,
            chosen: false,
            failsafe: false,
        }
    }
}

/// Something that goes wrong for a while.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedFault {
    /// When it begins, in milliseconds.
    pub at_ms: u64,
    /// How long it lasts.
    pub for_ms: u64,
    /// What it is.
    pub what: FaultKind,
}

/// What goes wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the sentences below say what each one means")]
pub enum FaultKind {
    AgentDies(HostId),
    AgentDiesAfterOrder(HostId),
    AgentDiesRewinding(HostId),
    AgentFreezes(HostId),
    AgentFreezesAsking(HostId),
    PostgresDies(HostId),
    PostgresHangs(HostId),
    StorageHangs(HostId),
    /// Its agent is started again with twice the T; a second time, with the old one.
    TtlChanged(HostId),
    /// Its agent is started again, and lets commits wait for nobody; a second time, for others again.
    ModeChanged(HostId),
    ReplayPaused(HostId),
    /// It receives no WAL, though its connection lasts.
    WalStalls(HostId),
    /// Its sessions don't wait for standbys.
    WaitsCancelled(HostId),
    StorageSlow(HostId),
    /// There is no room on its storage.
    StorageFull(HostId),
    /// Its PostgreSQL doesn't start any more, once it ends.
    PostgresRefuses(HostId),
    /// Its PostgreSQL dies soon after each start.
    PostgresKeepsDying(HostId),
    GuardDies(HostId),
    AgentAndGuardDie(HostId),
    HostDies(HostId),
    HostDiesDamaged(HostId),
    /// It has lost the last writes that its storage had confirmed, when it starts again.
    HostDiesForgetting(HostId),
    HostSuspends(HostId),
    HostCutOff(HostId),
    StoreCutOff(HostId),
    LinkCut(Site, Site),
    StoreDown,
    WatchBreaks(HostId),
    LeaderKeyGone,
    StoreWiped,
    StoreRestored,
    WalRecycled,
    Switchover(HostId, Option<HostId>),
    Failover(HostId, bool),
    Reinit(HostId, bool),
    Restart(HostId),
    OperatorImpatient(HostId),
    AgentStops(HostId),
    PromotedByHand(HostId),
    Paused,
    /// In a pause its PostgreSQL is stopped, and started again.
    WorkedOn(HostId),
    /// Its primary keeps working, but the agent's statements time out.
    PrimarySlow(HostId),
    /// Its standby accepts no SQL. This outlasts the fault while there is no primary.
    StandbyWithoutSql(HostId),
    /// A restored backup archives the next timeline, and the leader reserves that number.
    RestoreDrill,
}

/// A whole run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// See [`Knobs`].
    pub knobs: Knobs,
    /// In no particular order.
    pub troubles: Vec<PlannedFault>,
    /// How long the troubles may go on, in milliseconds.
    pub length_ms: u64,
    /// When all else is mended, the host of whoever led last is gone until another one leads.
    #[serde(default)]
    pub bereaved: bool,
}

/// How many hosts a run has.
pub const HOSTS: HostId = 3;

/// The seed's plan as a tree that can be made simpler step by step.
pub fn tree(seed: u64, length_ms: u64) -> Box<dyn ValueTree<Value = Plan>> {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    bytes[8..16].copy_from_slice(b"primacy1");
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &bytes);
    let mut runner = TestRunner::new_with_rng(Config::default(), rng);
    let tree = plan(length_ms).new_tree(&mut runner).expect("the strategies reject nothing");
    Box::new(tree)
}

/// The seed's plan.
pub fn from_seed(seed: u64, length_ms: u64) -> Plan {
    tree(seed, length_ms).current()
}

fn plan(length_ms: u64) -> impl Strategy<Value = Plan> {
    let troubles = (length_ms / 15_000) as usize;
    let silence = prop_oneof![2 => Just(0), 1 => 1..60u32];
    let troubles = prop::collection::vec(trouble(length_ms), 0..=troubles);
    let kinds = prop_oneof![3 => Just(usize::MAX), 1 => 1..4usize];
    let acks = prop_oneof![3 => Just((0, false)), 2 => Just((1, false)), 1 => Just((1, true)), 1 => Just((2, false))];
    let early = prop_oneof![3 => Just(true), 1 => Just(false)];
    // Drawn last, so that seeds stay what they were.
    let mode = (5_000..length_ms, 0..HOSTS).prop_map(|(at_ms, host)| PlannedFault {
        at_ms,
        for_ms: 0,
        what: FaultKind::ModeChanged(host),
    });
    let modes = prop_oneof![3 => Just(Vec::new()), 1 => prop::collection::vec(mode, 1..4)];
    let chosen = prop_oneof![2 => Just(false), 1 => Just(true)];
    let failsafe = prop_oneof![2 => Just(true), 1 => Just(false)];
    let waits = (5_000..length_ms, 3_000..60_000u64, 0..HOSTS).prop_map(|(at_ms, for_ms, host)| PlannedFault {
        at_ms,
        for_ms,
        what: FaultKind::WaitsCancelled(host),
    });
    let waits = prop_oneof![2 => Just(Vec::new()), 1 => prop::collection::vec(waits, 1..6)];
    let drill = prop::option::weighted(0.1, 5_000..length_ms);
    let wishes = (waits, pauses(length_ms), restarts(length_ms), sql_faults(length_ms), drill);
    let all = (knobs(), troubles, silence, kinds, acks, early, modes, chosen, failsafe, wishes);
    all.prop_map(
        move |(
            knobs,
            mut troubles,
            silence_permille,
            kinds,
            (acks, strict),
            early,
            modes,
            chosen,
            failsafe,
            (waits, pauses, restarts, sql_faults, drill),
        )| {
            let knobs = Knobs { silence_permille, acks, strict, early, chosen, failsafe, ..knobs };
            repeat(&mut troubles, kinds);
            troubles.extend(modes.into_iter().chain(waits).filter(|_| acks > 0));
            troubles.extend(pauses.into_iter().filter(|trouble| trouble.at_ms < length_ms));
            troubles.extend(restarts);
            troubles.extend(sql_faults);
            troubles.extend(drill.map(|at_ms| PlannedFault { at_ms, for_ms: 0, what: FaultKind::RestoreDrill }));
            Plan { knobs, troubles, length_ms, bereaved: true }
        },
    )
}

/// In one of five runs SQL is unavailable at times. The fault applies to every host that has the role at that moment.
fn sql_faults(length_ms: u64) -> impl Strategy<Value = Vec<PlannedFault>> {
    let fault = (5_000..length_ms, 2_000..60_000u64, any::<bool>()).prop_map(|(at_ms, for_ms, primary)| {
        let what = if primary { FaultKind::PrimarySlow } else { FaultKind::StandbyWithoutSql };
        (0..HOSTS).map(|host| PlannedFault { at_ms, for_ms, what: what(host) }).collect::<Vec<_>>()
    });
    prop_oneof![4 => Just(Vec::new()), 1 => prop::collection::vec(fault, 1..5).prop_map(|all| all.concat())]
}

/// In one of four runs people want PostgreSQL restarted.
fn restarts(length_ms: u64) -> impl Strategy<Value = Vec<PlannedFault>> {
    let restart = (5_000..length_ms, 0..HOSTS).prop_map(|(at_ms, host)| PlannedFault {
        at_ms,
        for_ms: 0,
        what: FaultKind::Restart(host),
    });
    prop_oneof![3 => Just(Vec::new()), 1 => prop::collection::vec(restart, 1..8)]
}

/// In one of four runs people want pauses, and work on hosts meanwhile.
fn pauses(length_ms: u64) -> impl Strategy<Value = Vec<PlannedFault>> {
    let work = (
        100..30_000u64,
        100..20_000u64,
        prop_oneof![
            2 => (0..HOSTS).prop_map(FaultKind::WorkedOn),
            2 => (0..HOSTS).prop_map(FaultKind::AgentStops),
            1 => Just(FaultKind::StoreDown),
        ],
    );
    let pause = (5_000..length_ms, 500..60_000u64, prop::collection::vec(work, 0..4));
    let pause = pause.prop_map(|(at_ms, for_ms, work)| {
        let work =
            work.into_iter().map(move |(after, for_ms, what)| PlannedFault { at_ms: at_ms + after, for_ms, what });
        [PlannedFault { at_ms, for_ms, what: FaultKind::Paused }].into_iter().chain(work).collect::<Vec<_>>()
    });
    let pauses = prop::collection::vec(pause, 1..4).prop_map(|pauses| pauses.concat());
    prop_oneof![3 => Just(Vec::new()), 1 => pauses]
}

/// Leaves so many kinds of troubles, which then come again and again.
fn repeat(troubles: &mut [PlannedFault], kinds: usize) {
    for at in kinds..troubles.len() {
        troubles[at].what = troubles[at % kinds].what;
    }
}

fn knobs() -> impl Strategy<Value = Knobs> {
    let ttl = prop_oneof![3 => Just(5_000), 1 => Just(3_000), 1 => Just(10_000)];
    // Coarse clocks show whether the bound is kept: that of good ones is lost in the time an election takes.
    let rate = prop_oneof![Just(1_000u64), Just(50_000)];
    let wrong = prop_oneof![1 => Just(0i64), 2 => -900..=900i64, 2 => Just(-900), 2 => Just(900)];
    let wrong = prop::collection::vec(wrong, usize::from(HOSTS));
    let delay = prop_oneof![4 => Just(2_000), 2 => 500..30_000u64, 1 => 30_000..150_000u64];
    let loss = prop_oneof![3 => Just(0), 2 => 1..30u32, 1 => 30..200u32];
    let late = prop_oneof![3 => Just(0), 2 => 1..50u64, 1 => 50..800u64];
    let failing = prop_oneof![3 => Just(0), 1 => 1..200u32];
    let slowness = prop_oneof![3 => Just(10), 2 => 5..60u64];
    let lag = prop_oneof![3 => Just(1_000_000), 1 => 5..100u64];
    (ttl, rate, wrong, delay, loss, late, failing, slowness, lag).prop_map(
        |(ttl_ms, rate_ppm, wrong, delay_us, loss_permille, late_ms, failing_permille, slowness, lag_max)| {
            Knobs {
                ttl_ms,
                rate_ppm,
                clock_ppm: wrong.into_iter().map(|permille| permille * rate_ppm as i64 / 1_000).collect(),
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

fn trouble(length_ms: u64) -> impl Strategy<Value = PlannedFault> {
    let lasts = prop_oneof![2 => 50..3_000u64, 3 => 3_000..20_000u64, 1 => 20_000..60_000u64];
    (5_000..length_ms, lasts, what()).prop_map(|(at_ms, for_ms, what)| PlannedFault { at_ms, for_ms, what })
}

fn what() -> impl Strategy<Value = FaultKind> {
    let host = || 0..HOSTS;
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

impl FaultKind {
    /// The faults it begins with.
    pub fn start_faults(self) -> Vec<Fault> {
        match self {
            FaultKind::AgentDies(h) => vec![Fault::AgentDies(h)],
            FaultKind::AgentDiesAfterOrder(h) => vec![Fault::AgentDiesAfterOrder(h), Fault::AgentDies(h)],
            FaultKind::AgentDiesRewinding(h) => vec![Fault::AgentDiesRewinding(h)],
            FaultKind::AgentFreezes(h) => vec![Fault::AgentFreezes(h)],
            FaultKind::AgentFreezesAsking(h) => vec![Fault::AgentFreezesAsking(h)],
            FaultKind::PostgresDies(h) => vec![Fault::PostgresDies(h)],
            FaultKind::PostgresHangs(h) => vec![Fault::PostgresHangs(h)],
            FaultKind::StorageHangs(h) => vec![Fault::StorageHangs(h)],
            FaultKind::TtlChanged(h) => vec![Fault::TtlChanged(h), Fault::AgentDies(h), Fault::AgentStarts(h)],
            FaultKind::ModeChanged(h) => vec![Fault::ModeChanged(h), Fault::AgentDies(h), Fault::AgentStarts(h)],
            FaultKind::ReplayPaused(h) => vec![Fault::ReplayPaused(h)],
            FaultKind::WalStalls(h) => vec![Fault::WalStalls(h)],
            FaultKind::WaitsCancelled(h) => vec![Fault::WaitsCancelled(h)],
            FaultKind::PrimarySlow(h) => vec![Fault::PrimarySlows(h)],
            FaultKind::StandbyWithoutSql(h) => vec![Fault::StandbyLosesSql(h)],
            FaultKind::StorageSlow(h) => vec![Fault::StorageSlow(h)],
            FaultKind::StorageFull(h) => vec![Fault::StorageFull(h)],
            FaultKind::PostgresRefuses(h) => vec![Fault::PostgresRefuses(h)],
            FaultKind::PostgresKeepsDying(h) => vec![Fault::PostgresKeepsDying(h)],
            FaultKind::GuardDies(h) => vec![Fault::GuardDies(h)],
            FaultKind::AgentAndGuardDie(h) => vec![Fault::AgentDies(h), Fault::GuardDies(h)],
            FaultKind::HostDies(h) => vec![Fault::HostDies(h)],
            FaultKind::HostDiesDamaged(h) => vec![Fault::HostDies(h), Fault::ControlLost(h), Fault::HostStarts(h)],
            FaultKind::HostDiesForgetting(h) => vec![Fault::HostDies(h), Fault::WritesLost(h)],
            FaultKind::HostSuspends(h) => vec![Fault::HostSuspends(h)],
            FaultKind::HostCutOff(h) => links(h).into_iter().map(|(from, to)| Fault::Cut(from, to)).collect(),
            FaultKind::StoreCutOff(h) => {
                vec![Fault::Cut(Site::Host(h), Site::Store), Fault::Cut(Site::Store, Site::Host(h))]
            }
            FaultKind::LinkCut(from, to) => vec![Fault::Cut(from, to)],
            FaultKind::StoreDown => vec![Fault::StoreDown],
            FaultKind::WatchBreaks(h) => vec![Fault::WatchBreaks(h)],
            FaultKind::RestoreDrill => vec![Fault::RestoreDrill],
            FaultKind::LeaderKeyGone => vec![Fault::LeaderKeyGone],
            FaultKind::StoreWiped => vec![Fault::StoreWiped],
            FaultKind::StoreRestored => vec![Fault::StoreBackedUp],
            FaultKind::WalRecycled => vec![Fault::WalRecycled],
            FaultKind::OperatorImpatient(h) => vec![Fault::OperatorImpatient(h)],
            FaultKind::Switchover(..)
            | FaultKind::Failover(..)
            | FaultKind::Reinit(..)
            | FaultKind::Restart(_)
            | FaultKind::AgentStops(_) => vec![],
            FaultKind::PromotedByHand(h) => vec![Fault::PromotedByHand(h)],
            FaultKind::Paused => vec![Fault::Paused],
            FaultKind::WorkedOn(h) => vec![Fault::StoppedByHand(h)],
        }
    }

    /// What an operator asks of a host's agent, if that is what it is.
    pub fn command(self) -> Option<(HostId, Command)> {
        match self {
            FaultKind::Switchover(at, to) => {
                let to = to.map(|to| Name::from(name(to).to_string().as_str()));
                Some((at, Command::Switchover { to }))
            }
            FaultKind::Failover(host, consent) => Some((host, Command::Failover { consent })),
            FaultKind::Reinit(host, consent) => Some((host, Command::Reinit { consent })),
            FaultKind::Restart(host) => Some((host, Command::Restart)),
            FaultKind::AgentStops(host) => Some((host, Command::Shutdown)),
            _ => None,
        }
    }

    /// The faults that mend it.
    pub fn end_faults(self) -> Vec<Fault> {
        match self {
            FaultKind::AgentDies(h)
            | FaultKind::AgentDiesAfterOrder(h)
            | FaultKind::AgentAndGuardDie(h)
            | FaultKind::AgentStops(h) => {
                vec![Fault::AgentStarts(h)]
            }
            FaultKind::AgentFreezes(h) | FaultKind::AgentFreezesAsking(h) => vec![Fault::AgentThaws(h)],
            FaultKind::PostgresHangs(h) => vec![Fault::PostgresGoesOn(h)],
            FaultKind::StorageHangs(h) => vec![Fault::StorageGoesOn(h)],
            FaultKind::ReplayPaused(h) => vec![Fault::ReplayResumed(h)],
            FaultKind::WalStalls(h) => vec![Fault::WalFlows(h)],
            FaultKind::WaitsCancelled(h) => vec![Fault::WaitsKept(h)],
            FaultKind::PrimarySlow(h) | FaultKind::StandbyWithoutSql(h) => vec![Fault::SqlReturns(h)],
            FaultKind::StorageSlow(h) => vec![Fault::StorageQuick(h)],
            FaultKind::StorageFull(h) => vec![Fault::StorageFreed(h)],
            FaultKind::PostgresRefuses(h) | FaultKind::PostgresKeepsDying(h) => vec![Fault::PostgresMended(h)],
            FaultKind::HostDies(h) | FaultKind::HostDiesForgetting(h) => vec![Fault::HostStarts(h)],
            FaultKind::HostDiesDamaged(h) => vec![Fault::ControlPutBack(h)],
            FaultKind::HostSuspends(h) => vec![Fault::HostWakes(h)],
            FaultKind::HostCutOff(h) => links(h).into_iter().map(|(from, to)| Fault::Heal(from, to)).collect(),
            FaultKind::StoreCutOff(h) => {
                vec![Fault::Heal(Site::Host(h), Site::Store), Fault::Heal(Site::Store, Site::Host(h))]
            }
            FaultKind::LinkCut(from, to) => vec![Fault::Heal(from, to)],
            FaultKind::StoreDown => vec![Fault::StoreUp],
            FaultKind::Paused => vec![Fault::Resumed],
            FaultKind::WorkedOn(h) => vec![Fault::StartedByHand(h)],
            FaultKind::StoreRestored => vec![Fault::StoreRestored],
            FaultKind::AgentDiesRewinding(_)
            | FaultKind::PostgresDies(_)
            | FaultKind::GuardDies(_)
            | FaultKind::WatchBreaks(_)
            | FaultKind::TtlChanged(_)
            | FaultKind::ModeChanged(_)
            | FaultKind::LeaderKeyGone
            | FaultKind::RestoreDrill
            | FaultKind::StoreWiped
            | FaultKind::WalRecycled
            | FaultKind::Switchover(..)
            | FaultKind::Failover(..)
            | FaultKind::Reinit(..)
            | FaultKind::Restart(_)
            | FaultKind::OperatorImpatient(_)
            | FaultKind::PromotedByHand(_) => vec![],
        }
    }

    /// Its kind in one word, for counting.
    pub fn label(self) -> &'static str {
        match self {
            FaultKind::AgentDies(_) => "agent dies",
            FaultKind::AgentDiesAfterOrder(_) => "agent dies after an order",
            FaultKind::AgentDiesRewinding(_) => "agent dies in a rewind",
            FaultKind::AgentFreezes(_) => "agent freezes",
            FaultKind::AgentFreezesAsking(_) => "agent freezes while it asks",
            FaultKind::PostgresDies(_) => "postgres dies",
            FaultKind::PostgresHangs(_) => "postgres hangs",
            FaultKind::StorageHangs(_) => "storage hangs",
            FaultKind::TtlChanged(_) => "ttl changed",
            FaultKind::ModeChanged(_) => "synchronous mode changed",
            FaultKind::ReplayPaused(_) => "replay paused",
            FaultKind::WalStalls(_) => "replication stalls",
            FaultKind::WaitsCancelled(_) => "waits cancelled",
            FaultKind::PrimarySlow(_) => "primary slow",
            FaultKind::StandbyWithoutSql(_) => "standby without SQL",
            FaultKind::StorageSlow(_) => "storage slow",
            FaultKind::StorageFull(_) => "storage full",
            FaultKind::PostgresRefuses(_) => "postgres won't start",
            FaultKind::PostgresKeepsDying(_) => "postgres keeps dying",
            FaultKind::GuardDies(_) => "guard dies",
            FaultKind::AgentAndGuardDie(_) => "agent and guard die",
            FaultKind::HostDies(_) => "host dies",
            FaultKind::HostDiesDamaged(_) => "host dies and loses pg_control",
            FaultKind::HostDiesForgetting(_) => "host dies and loses writes",
            FaultKind::HostSuspends(_) => "host suspends",
            FaultKind::HostCutOff(_) => "host cut off",
            FaultKind::StoreCutOff(_) => "cut off from the store",
            FaultKind::LinkCut(..) => "link cut",
            FaultKind::StoreDown => "store down",
            FaultKind::WatchBreaks(_) => "watch breaks",
            FaultKind::RestoreDrill => "restore drill",
            FaultKind::LeaderKeyGone => "leader key gone",
            FaultKind::StoreWiped => "store wiped",
            FaultKind::StoreRestored => "store restored",
            FaultKind::WalRecycled => "WAL recycled",
            FaultKind::Switchover(..) => "switchover",
            FaultKind::Failover(_, false) => "failover asked",
            FaultKind::Failover(_, true) => "failover by consent",
            FaultKind::Reinit(_, false) => "new copy asked",
            FaultKind::OperatorImpatient(_) => "new copy asked if a rewind fails",
            FaultKind::Reinit(_, true) => "new copy by consent",
            FaultKind::Restart(_) => "restart asked",
            FaultKind::AgentStops(_) => "agent stops in order",
            FaultKind::PromotedByHand(_) => "promoted by hand",
            FaultKind::Paused => "paused",
            FaultKind::WorkedOn(_) => "postgres worked on in a pause",
        }
    }
}

/// Everything that can go wrong, for every host and every link.
pub fn all_faults() -> Vec<FaultKind> {
    let sites: Vec<Site> = (0..HOSTS).map(Site::Host).chain([Site::Store]).collect();
    let links = sites.iter().flat_map(|from| sites.iter().map(|to| FaultKind::LinkCut(*from, *to)));
    let links = links.filter(|link| !matches!(link, FaultKind::LinkCut(from, to) if from == to));
    let of_a_host = |host: HostId| {
        let to = [None].into_iter().chain((0..HOSTS).map(Some));
        let switchovers = to.map(move |to| FaultKind::Switchover(host, to));
        let kinds = [
            FaultKind::AgentDies,
            FaultKind::AgentDiesAfterOrder,
            FaultKind::AgentDiesRewinding,
            FaultKind::AgentFreezes,
            FaultKind::AgentFreezesAsking,
            FaultKind::PostgresDies,
            FaultKind::PostgresHangs,
            FaultKind::StorageHangs,
            FaultKind::TtlChanged,
            FaultKind::ModeChanged,
            FaultKind::ReplayPaused,
            FaultKind::WalStalls,
            FaultKind::WaitsCancelled,
            FaultKind::StorageSlow,
            FaultKind::StorageFull,
            FaultKind::PostgresRefuses,
            FaultKind::PostgresKeepsDying,
            FaultKind::GuardDies,
            FaultKind::AgentAndGuardDie,
            FaultKind::HostDies,
            FaultKind::HostDiesDamaged,
            FaultKind::HostDiesForgetting,
            FaultKind::HostSuspends,
            FaultKind::HostCutOff,
            FaultKind::StoreCutOff,
            FaultKind::WatchBreaks,
            |host| FaultKind::Failover(host, false),
            |host| FaultKind::Failover(host, true),
            FaultKind::OperatorImpatient,
            |host| FaultKind::Reinit(host, false),
            |host| FaultKind::Reinit(host, true),
            FaultKind::Restart,
            FaultKind::AgentStops,
            FaultKind::PromotedByHand,
            FaultKind::WorkedOn,
            FaultKind::PrimarySlow,
            FaultKind::StandbyWithoutSql,
        ];
        kinds.into_iter().map(move |kind| kind(host)).chain(switchovers)
    };
    let of_all = [
        FaultKind::StoreDown,
        FaultKind::LeaderKeyGone,
        FaultKind::RestoreDrill,
        FaultKind::StoreWiped,
        FaultKind::StoreRestored,
        FaultKind::WalRecycled,
        FaultKind::Paused,
    ];
    (0..HOSTS).flat_map(of_a_host).chain(links).chain(of_all).collect()
}

impl std::str::FromStr for FaultKind {
    type Err = String;

    /// Reads what [`Display`](fmt::Display) writes.
    fn from_str(text: &str) -> Result<FaultKind, String> {
        let known = all_faults();
        known.iter().copied().find(|what| what.to_string() == text).ok_or_else(|| {
            let words: BTreeSet<_> = known.iter().map(|what| what.label()).collect();
            let words: Vec<_> = words.into_iter().collect();
            format!("{text:?} is no trouble; there are: {}", words.join(", "))
        })
    }
}

/// All links of a host, both ways.
pub fn links(host: HostId) -> Vec<(Site, Site)> {
    let others = (0..HOSTS).filter(|other| *other != host).map(Site::Host).chain([Site::Store]);
    others.flat_map(|site| [(Site::Host(host), site), (site, Site::Host(host))]).collect()
}

impl fmt::Display for PlannedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:8.3}s {}", self.at_ms as f64 / 1e3, self.what)?;
        if self.what.end_faults().is_empty() { Ok(()) } else { write!(f, " for {:.3}s", self.for_ms as f64 / 1e3) }
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.label())?;
        match *self {
            FaultKind::LinkCut(from, to) => write!(f, " {from} -> {to}"),
            FaultKind::Switchover(at, to) => {
                write!(f, " asked of {}", name(at))?;
                to.map_or(Ok(()), |to| write!(f, ", to {}", name(to)))
            }
            FaultKind::StoreDown
            | FaultKind::LeaderKeyGone
            | FaultKind::RestoreDrill
            | FaultKind::StoreWiped
            | FaultKind::StoreRestored
            | FaultKind::WalRecycled
            | FaultKind::Paused => Ok(()),
            FaultKind::AgentDies(h)
            | FaultKind::AgentDiesAfterOrder(h)
            | FaultKind::AgentDiesRewinding(h)
            | FaultKind::AgentFreezes(h)
            | FaultKind::AgentFreezesAsking(h)
            | FaultKind::PostgresDies(h)
            | FaultKind::PostgresHangs(h)
            | FaultKind::StorageHangs(h)
            | FaultKind::TtlChanged(h)
            | FaultKind::ModeChanged(h)
            | FaultKind::ReplayPaused(h)
            | FaultKind::WalStalls(h)
            | FaultKind::WaitsCancelled(h)
            | FaultKind::PrimarySlow(h)
            | FaultKind::StandbyWithoutSql(h)
            | FaultKind::StorageSlow(h)
            | FaultKind::StorageFull(h)
            | FaultKind::PostgresRefuses(h)
            | FaultKind::PostgresKeepsDying(h)
            | FaultKind::GuardDies(h)
            | FaultKind::AgentAndGuardDie(h)
            | FaultKind::HostDies(h)
            | FaultKind::HostDiesDamaged(h)
            | FaultKind::HostDiesForgetting(h)
            | FaultKind::HostSuspends(h)
            | FaultKind::HostCutOff(h)
            | FaultKind::StoreCutOff(h)
            | FaultKind::WatchBreaks(h)
            | FaultKind::AgentStops(h)
            | FaultKind::Failover(h, _)
            | FaultKind::Reinit(h, _)
            | FaultKind::Restart(h)
            | FaultKind::OperatorImpatient(h)
            | FaultKind::WorkedOn(h)
            | FaultKind::PromotedByHand(h) => write!(f, " {}", name(h)),
        }
    }
}

impl fmt::Display for Knobs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} nodes, ttl {} s, clocks {:?} of {} ppm, delay up to {} us, loss {}/1000, silences {}/1000, \
             late up to {} ms, failing orders {}/1000, slowness {}/10, lag bound {}, acknowledged by {}{}{}{}",
            HOSTS,
            self.ttl_ms / 1_000,
            self.clock_ppm,
            self.rate_ppm,
            self.delay_us,
            self.loss_permille,
            self.silence_permille,
            self.late_ms,
            self.failing_permille,
            self.slowness,
            self.lag_max,
            self.acks,
            if self.chosen && self.acks > 0 { " chosen" } else { "" },
            if self.strict { " (strict)" } else { "" },
            if self.early && self.acks > 0 { ", silence counts" } else { "" }
        )
    }
}

#[cfg(test)]
mod tests {
    use super::{FaultKind, all_faults, from_seed};

    #[test]
    fn what_a_seed_draws_is_in_the_alphabet() {
        let all = all_faults();
        for seed in 0..200 {
            for trouble in from_seed(seed, 300_000).troubles {
                let itself = matches!(trouble.what, FaultKind::LinkCut(from, to) if from == to);
                assert!(itself || all.contains(&trouble.what), "{trouble}");
            }
        }
    }

    #[test]
    fn what_is_written_is_read() {
        for what in all_faults() {
            assert_eq!(what.to_string().parse(), Ok(what));
        }
        let unknown = "host explodes a".parse::<FaultKind>().unwrap_err();
        assert!(unknown.contains("host dies"), "{unknown}");
    }
}
