//! Runs of a [default seed](crate::plan::DEFAULT_SEEDS), whose members have the settings of real configuration files.
//!
//! I53: no exemption applies, no operator has to accept a loss, and a synchronous cluster keeps every acknowledged commit.

use super::state::{Routine, Run};
use crate::invariants::Violation;
use crate::plan::{Members, Plan};
use crate::world::enumerate::Bounds;
use crate::world::{Setup, World};
use std::cmp::Reverse;
use std::sync::Arc;

impl Run {
    pub(crate) fn routine(seed: u64, plan: &Plan, members: &Members, outside: bool, with_trace: bool) -> Run {
        let configs = members.configs.iter().cloned().map(Arc::new).collect();
        let world = World::new(Arc::new(Setup {
            configs,
            layout: members.layout,
            instant: false,
            outside,
            bounds: Bounds::default(),
        }));
        let mut plan = plan.clone();
        let mut faults = std::mem::take(&mut plan.faults);
        faults.sort_by_key(|fault| Reverse(fault.at_ms));
        let routine = Some(Routine { faults });
        Run { routine, ..Run::in_world(world, seed, &plan, with_trace) }.with_added_faults(seed)
    }

    /// Schedules the faults that begin until `until`, in microseconds, with their hosts counted from the current leader.
    pub(super) fn aim_faults(&mut self, until: u64) {
        while let Some(fault) =
            self.routine.as_mut().and_then(|it| it.faults.pop_if(|it| it.at_ms * 1_000 <= until))
        {
            let leader = self.world.lease_record().and_then(|lease| self.world.setup.host(&lease.holder));
            let kind = fault.what.counted_from(leader.unwrap_or(0), self.hosts());
            for (delay, kind) in self.faults_of_site(kind, fault.at_ms) {
                let at = (fault.at_ms * 1_000 + delay).min(self.plan.length_ms * 1_000).max(self.world.now);
                self.schedule_fault(at, fault.for_ms * 1_000, kind);
            }
        }
    }

    pub(super) fn check_routine(&mut self) {
        let problem = if self.routine.is_none() {
            return;
        } else if self.world.record.loss_is_excused() || self.world.hosts.iter().any(|it| it.consents) {
            "the cluster needs an operator to accept a loss"
        } else if self.plan.settings.acks > 0 && self.counts.lost > 0 {
            "the primary of a synchronous cluster lacks acknowledged commits"
        } else {
            return;
        };
        self.record_violation(Violation { id: "I53", what: format!("routine operation: {problem}") });
    }
}

#[cfg(test)]
mod tests {
    use crate::engine::Engine;
    use crate::plan::{DEFAULT_SEEDS, FaultKind, Plan, PlanSettings, PlannedFault};
    use crate::run::Outcome;

    fn run(faults: &[(u64, FaultKind)]) -> Outcome {
        let faults =
            faults.iter().map(|&(at_ms, what)| PlannedFault { at_ms, for_ms: 8_000, what }).collect();
        let plan = Plan {
            settings: PlanSettings { acks: 1, ..PlanSettings::quiet(5_000) },
            faults,
            length_ms: 120_000,
            loses_leader: false,
        };
        Engine::World.run(DEFAULT_SEEDS.start, &plan, true)
    }

    #[test]
    fn faults_follow_the_leader() {
        let outcome = run(&[30_000, 60_000, 90_000].map(|at_ms| (at_ms, FaultKind::HostDies(0))));
        let (mut leader, mut hits) = ("", 0);
        for line in outcome.trace.lines() {
            if line.contains("acquired the leader lease") {
                leader = line.split_whitespace().nth(1).unwrap();
            }
            hits += usize::from(line.ends_with(&format!("host {leader} dies")));
        }
        assert_eq!((outcome.violation, hits), (None, 3));
    }

    #[test]
    fn what_other_seeds_permit_is_a_violation() {
        let cancelled = [(30_000, FaultKind::WaitsCancelled(0)), (30_000, FaultKind::HostCutOff(0))];
        for faults in
            [&cancelled[..], &[(30_000, FaultKind::StoreWiped)], &[(30_000, FaultKind::Reinit(1, true))]]
        {
            assert_eq!(run(faults).violation.map(|it| it.id), Some("I53"), "{faults:?}");
        }
    }
}
