//! The faults that a plan can contain, and the world events that start and end each.

use crate::world::event::{Fault, HostId, Site, name};
use primacy_core::{Command, Name};
use serde::{Deserialize, Serialize};

/// The number of hosts in a scenario, and in a seeded run unless its seed draws another.
pub const HOSTS: HostId = 3;

/// A fault with its start time and duration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedFault {
    /// The start time in milliseconds.
    pub at_ms: u64,
    /// The duration in milliseconds.
    pub for_ms: u64,
    /// The kind of fault, with the hosts it affects.
    pub what: FaultKind,
}

/// A kind of fault or operator action in a plan. The variant names are the format of saved plans.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "`FaultKind::label` describes each variant")]
pub enum FaultKind {
    AgentDies(HostId),
    AgentDiesAfterOrder(HostId),
    AgentDiesRewinding(HostId),
    AgentFreezes(HostId),
    AgentFreezesAsking(HostId),
    PostgresDies(HostId),
    PostgresHangs(HostId),
    StorageHangs(HostId),
    /// The agent restarts with twice the TTL. A second occurrence restores the TTL.
    TtlChanged(HostId),
    /// The agent restarts in asynchronous mode. A second occurrence restores synchronous mode.
    ModeChanged(HostId),
    ReplayPaused(HostId),
    /// The standby stays connected but receives no WAL.
    WalStalls(HostId),
    /// Sessions on the host do not wait for synchronous standbys.
    WaitsCancelled(HostId),
    StorageSlow(HostId),
    /// The host's disk is full.
    StorageFull(HostId),
    /// Every later start of PostgreSQL fails.
    PostgresRefuses(HostId),
    /// PostgreSQL crashes soon after each start.
    PostgresKeepsDying(HostId),
    GuardDies(HostId),
    AgentAndGuardDie(HostId),
    HostDies(HostId),
    HostDiesDamaged(HostId),
    /// The host loses power, and its storage loses the last writes that it had confirmed.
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
    /// In maintenance mode, an operator stops PostgreSQL and later starts it again.
    WorkedOn(HostId),
    /// The primary on this host keeps working, but the agent's SQL statements time out.
    PrimarySlow(HostId),
    /// The standby on this host accepts no SQL connections. It recovers only when it streams from a primary,
    /// which can be after the fault's planned end.
    StandbyWithoutSql(HostId),
    /// A server restored from a backup archives the next timeline number. The leader reserves that number, so
    /// that elections skip it.
    RestoreDrill,
}

impl FaultKind {
    /// The world faults that repair it when its duration ends, in a cluster of three.
    pub(crate) fn end_faults(self) -> Vec<Fault> {
        self.end_faults_among(HOSTS)
    }

    /// The world faults that are applied at its start.
    pub(crate) fn start_faults_among(self, hosts: HostId) -> Vec<Fault> {
        match self {
            FaultKind::AgentDies(h) => vec![Fault::AgentDies(h)],
            FaultKind::AgentDiesAfterOrder(h) => vec![Fault::AgentDiesAfterOrder(h), Fault::AgentDies(h)],
            FaultKind::AgentDiesRewinding(h) => vec![Fault::AgentDiesRewinding(h)],
            FaultKind::AgentFreezes(h) => vec![Fault::AgentFreezes(h)],
            FaultKind::AgentFreezesAsking(h) => vec![Fault::AgentFreezesAsking(h)],
            FaultKind::PostgresDies(h) => vec![Fault::PostgresDies(h)],
            FaultKind::PostgresHangs(h) => vec![Fault::PostgresHangs(h)],
            FaultKind::StorageHangs(h) => vec![Fault::StorageHangs(h)],
            FaultKind::TtlChanged(h) => {
                vec![Fault::TtlChanged(h), Fault::AgentDies(h), Fault::AgentStarts(h)]
            }
            FaultKind::ModeChanged(h) => {
                vec![Fault::ModeChanged(h), Fault::AgentDies(h), Fault::AgentStarts(h)]
            }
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
            FaultKind::HostDiesDamaged(h) => {
                vec![Fault::HostDies(h), Fault::ControlLost(h), Fault::HostStarts(h)]
            }
            FaultKind::HostDiesForgetting(h) => vec![Fault::HostDies(h), Fault::WritesLost(h)],
            FaultKind::HostSuspends(h) => vec![Fault::HostSuspends(h)],
            FaultKind::HostCutOff(h) => {
                links_among(h, hosts).into_iter().map(|(from, to)| Fault::Cut(from, to)).collect()
            }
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

    /// The host and the command, if this is an operator's request.
    pub fn command(self) -> Option<(HostId, Command)> {
        match self {
            FaultKind::Switchover(at, to) => {
                let to = to.map(|to| Name::from(name(to).to_string().as_str()));
                Some((at, Command::switchover(to)))
            }
            FaultKind::Failover(host, consent) => Some((host, Command::Failover { consent })),
            FaultKind::Reinit(host, consent) => Some((host, Command::Reinit { consent })),
            FaultKind::Restart(host) => Some((host, Command::Restart)),
            FaultKind::AgentStops(host) => Some((host, Command::Shutdown)),
            _ => None,
        }
    }

    /// The world faults that repair it when its duration ends.
    pub(crate) fn end_faults_among(self, hosts: HostId) -> Vec<Fault> {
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
            FaultKind::PostgresRefuses(h) | FaultKind::PostgresKeepsDying(h) => {
                vec![Fault::PostgresMended(h)]
            }
            FaultKind::HostDies(h) | FaultKind::HostDiesForgetting(h) => vec![Fault::HostStarts(h)],
            FaultKind::HostDiesDamaged(h) => vec![Fault::ControlPutBack(h)],
            FaultKind::HostSuspends(h) => vec![Fault::HostWakes(h)],
            FaultKind::HostCutOff(h) => {
                links_among(h, hosts).into_iter().map(|(from, to)| Fault::Heal(from, to)).collect()
            }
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
}

/// Every kind of fault, for every host and link of a cluster of three.
pub fn all_faults() -> Vec<FaultKind> {
    faults_among(HOSTS)
}

/// Every kind of fault, for every host and link.
pub(crate) fn faults_among(hosts: HostId) -> Vec<FaultKind> {
    let sites: Vec<Site> = (0..hosts).map(Site::Host).chain([Site::Store]).collect();
    let links = sites.iter().flat_map(|from| sites.iter().map(|to| FaultKind::LinkCut(*from, *to)));
    let links = links.filter(|link| !matches!(link, FaultKind::LinkCut(from, to) if from == to));
    let for_host = |host: HostId| {
        let to = [None].into_iter().chain((0..hosts).map(Some));
        let switchovers = to.map(move |to| FaultKind::Switchover(host, to));
        let constructors = [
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
        constructors.into_iter().map(move |kind| kind(host)).chain(switchovers)
    };
    let global = [
        FaultKind::StoreDown,
        FaultKind::LeaderKeyGone,
        FaultKind::RestoreDrill,
        FaultKind::StoreWiped,
        FaultKind::StoreRestored,
        FaultKind::WalRecycled,
        FaultKind::Paused,
    ];
    (0..hosts).flat_map(for_host).chain(links).chain(global).collect()
}

/// All links to and from a host in a cluster of three.
pub fn links(host: HostId) -> Vec<(Site, Site)> {
    links_among(host, HOSTS)
}

fn links_among(host: HostId, hosts: HostId) -> Vec<(Site, Site)> {
    let others = (0..hosts).filter(|other| *other != host).map(Site::Host).chain([Site::Store]);
    others.flat_map(|site| [(Site::Host(host), site), (site, Site::Host(host))]).collect()
}
