//! The text form of faults, as scenario files and reports write them.

use super::fault::{FaultKind, PlannedFault, all_faults};
use crate::world::event::name;
use std::collections::BTreeSet;
use std::fmt;

impl FaultKind {
    /// The name used in scenario files, reports and counts.
    pub fn label(self) -> &'static str {
        match self {
            FaultKind::AgentDies(_) => "agent dies",
            FaultKind::AgentDiesAfterOrder(_) => "agent dies after an operation",
            FaultKind::AgentDiesRewinding(_) => "agent dies during pg_rewind",
            FaultKind::AgentFreezes(_) => "agent freezes",
            FaultKind::AgentFreezesAsking(_) => "agent freezes after a store request",
            FaultKind::PostgresDies(_) => "postgres dies",
            FaultKind::PostgresHangs(_) => "postgres hangs",
            FaultKind::StorageHangs(_) => "storage hangs",
            FaultKind::TtlChanged(_) => "agent restarts with another ttl",
            FaultKind::ModeChanged(_) => "agent restarts in another replication mode",
            FaultKind::ReplayPaused(_) => "replay paused",
            FaultKind::WalStalls(_) => "replication stalls",
            FaultKind::WaitsCancelled(_) => "synchronous waits cancelled",
            FaultKind::PrimarySlow(_) => "SQL times out",
            FaultKind::StandbyWithoutSql(_) => "read-only SQL refused",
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
            FaultKind::HostCutOff(_) => "host isolated",
            FaultKind::StoreCutOff(_) => "store unreachable from",
            FaultKind::LinkCut(..) => "link cut",
            FaultKind::StoreDown => "store down",
            FaultKind::WatchBreaks(_) => "watch breaks",
            FaultKind::RestoreDrill => "restore drill",
            FaultKind::LeaderKeyGone => "leader key deleted",
            FaultKind::StoreWiped => "store wiped",
            FaultKind::StoreRestored => "store restored",
            FaultKind::WalRecycled => "WAL recycled",
            FaultKind::Switchover(..) => "switchover",
            FaultKind::Failover(_, false) => "failover requested",
            FaultKind::Failover(_, true) => "forced failover requested",
            FaultKind::Reinit(_, false) => "reinit requested",
            FaultKind::OperatorImpatient(_) => "reinit requested after a failed rewind",
            FaultKind::Reinit(_, true) => "forced reinit requested",
            FaultKind::Restart(_) => "restart requested",
            FaultKind::AgentStops(_) => "agent shuts down",
            FaultKind::PromotedByHand(_) => "manual promotion",
            FaultKind::Paused => "maintenance mode",
            FaultKind::WorkedOn(_) => "postgres stopped during maintenance",
        }
    }
}

impl fmt::Display for PlannedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:8.3}s {}", self.at_ms as f64 / 1e3, self.what)?;
        if self.what.end_faults().is_empty() {
            Ok(())
        } else {
            write!(f, " for {:.3}s", self.for_ms as f64 / 1e3)
        }
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.label())?;
        match *self {
            FaultKind::LinkCut(from, to) => write!(f, " {from} -> {to}"),
            FaultKind::Switchover(at, to) => {
                write!(f, " requested at {}", name(at))?;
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

impl std::str::FromStr for FaultKind {
    type Err = String;

    /// Parses the output of [`Display`](fmt::Display). Older fault names are accepted too.
    fn from_str(text: &str) -> Result<FaultKind, String> {
        let (known, current) = (all_faults(), primacy_scenarios::with_current_name(text));
        known.iter().copied().find(|kind| kind.to_string() == current).ok_or_else(|| {
            let labels: BTreeSet<_> = known.iter().map(|kind| kind.label()).collect();
            let is_named = |label: &&&str| current.strip_prefix(**label).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '));
            let named = labels.iter().filter(is_named).max_by_key(|label| label.len());
            if let Some(example) = named.and_then(|label| known.iter().find(|kind| kind.label() == *label)) {
                return format!("unknown fault {text:?}; write it like \"{example}\", where a host is a, b, c, primary, standby or other");
            }
            let labels: Vec<_> = labels.into_iter().collect();
            format!("unknown fault {text:?}; use one of these, followed by its host (a, b, c, primary, standby or other): {}", labels.join(", "))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{FaultKind, all_faults};

    #[test]
    fn fault_names_round_trip() {
        for kind in all_faults() {
            assert_eq!(kind.to_string().parse(), Ok(kind));
        }
        let unknown = "host explodes a".parse::<FaultKind>().unwrap_err();
        assert!(unknown.contains("host dies"), "{unknown}");
        let wrong_host = "host dies pg1".parse::<FaultKind>().unwrap_err();
        assert!(wrong_host.contains("like \"host dies a\"") && !wrong_host.contains("agent"), "{wrong_host}");
    }

    #[test]
    fn older_fault_names_still_parse() {
        use FaultKind as K;
        for (text, kind) in [
            ("agent dies after an order a", K::AgentDiesAfterOrder(0)),
            ("agent dies in a rewind a", K::AgentDiesRewinding(0)),
            ("agent freezes while it asks a", K::AgentFreezesAsking(0)),
            ("agent stops in order a", K::AgentStops(0)),
            ("ttl changed a", K::TtlChanged(0)),
            ("synchronous mode changed a", K::ModeChanged(0)),
            ("waits cancelled a", K::WaitsCancelled(0)),
            ("primary slow a", K::PrimarySlow(0)),
            ("standby without SQL a", K::StandbyWithoutSql(0)),
            ("host cut off a", K::HostCutOff(0)),
            ("cut off from the store a", K::StoreCutOff(0)),
            ("leader key gone", K::LeaderKeyGone),
            ("switchover asked of a, to b", K::Switchover(0, Some(1))),
            ("failover asked a", K::Failover(0, false)),
            ("failover by consent a", K::Failover(0, true)),
            ("new copy asked if a rewind fails a", K::OperatorImpatient(0)),
            ("new copy asked a", K::Reinit(0, false)),
            ("new copy by consent a", K::Reinit(0, true)),
            ("restart asked a", K::Restart(0)),
            ("promoted by hand a", K::PromotedByHand(0)),
            ("paused", K::Paused),
            ("postgres worked on in a pause a", K::WorkedOn(0)),
        ] {
            assert_eq!(text.parse(), Ok(kind), "{text}");
        }
    }
}
