//! Runs in which members have sites, and the faults that strike a whole site.

use super::state::Run;
use crate::invariants::{Violation, sites};
use crate::plan::{self, FaultKind};
use crate::world::World;
use crate::world::event::{HostId, Site};
use crate::world::host::Message;
use primacy_core::store::Request;
use std::sync::Arc;

impl Run {
    /// Gives the members of a run that has not started yet the sites of this seed, unless a driver runs the nodes.
    pub(crate) fn with_sites(self, seed: u64) -> Run {
        if self.world.setup.outside || !plan::SITE_SEEDS.contains(&seed) {
            return self;
        }
        let mut setup = Arc::clone(&self.world.setup);
        Arc::make_mut(&mut setup).layout = plan::layout(seed, &self.plan.settings);
        Run::in_world(World::new(setup), seed, &self.plan, self.trace.is_some())
    }

    /// Checks the quorum records that the last step has sent.
    pub(super) fn check_site_rule(&mut self) {
        let problem = self.protocol.unchecked(&self.world).find_map(|envelope| match &envelope.message {
            Message::Ask(_, Request::Transact(txn)) => sites::check_write(&self.world, envelope.host, txn),
            _ => None,
        });
        if let Some(problem) = problem {
            self.record_violation(Violation { id: "I58", what: format!("sites: {problem}") });
        }
    }

    /// The faults that strike with `fault`, each with its delay in microseconds. Two in three losses and partitions of a host
    /// take its whole site, and in one of those the hosts fail one after another.
    pub(super) fn faults_of_site(&self, fault: FaultKind, at_ms: u64) -> Vec<(u64, FaultKind)> {
        let (FaultKind::HostDies(host) | FaultKind::HostCutOff(host)) = fault else {
            return vec![(0, fault)];
        };
        let setup = &self.world.setup;
        let (inside, outside): (Vec<HostId>, Vec<HostId>) =
            (0..self.hosts()).partition(|other| setup.shares_site(host, *other));
        if inside.len() < 2 || at_ms.is_multiple_of(3) {
            return vec![(0, fault)];
        }
        if fault == FaultKind::HostDies(host) {
            let delay =
                |other: HostId| if other == host && at_ms % 3 == 1 { at_ms % 2_000 * 1_000 } else { 0 };
            return inside.into_iter().map(|other| (delay(other), FaultKind::HostDies(other))).collect();
        }
        let mut cuts = Vec::new();
        for from in inside.into_iter().map(Site::Host) {
            for to in outside.iter().copied().map(Site::Host).chain([Site::Store]) {
                cuts.extend([(0, FaultKind::LinkCut(from, to)), (0, FaultKind::LinkCut(to, from))]);
            }
        }
        cuts
    }
}
