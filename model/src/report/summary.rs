//! The results of all worlds.

use super::outage::{Finding, OutageReport, Requirement};
use super::verdict::Verdict;
use super::world::WorldReport;
use crate::checker::Checker;
use crate::cluster::Description;
use primacy_sim::junit::Case;
use serde::Serialize;

/// The results of all worlds.
#[derive(Serialize)]
pub(crate) struct Report {
    pub result: Verdict,
    pub checker: Checker,
    pub threads: usize,
    /// The invariants that were checked in every state, except those that do not apply to the user's cluster.
    pub invariants: Vec<InvariantName>,
    /// The user's cluster, if the worlds were derived from one.
    pub cluster: Option<Description>,
    /// The properties of `--require`.
    pub required: Vec<Requirement>,
    /// The outages of the user's cluster whose worlds were explored.
    pub outages: Vec<OutageReport>,
    pub worlds: Vec<WorldReport>,
    /// The worlds that `--within` had no time to start.
    pub skipped: Vec<&'static str>,
    /// The required roles and effects that no world covers; `None` unless all default worlds were explored.
    pub uncovered: Option<Vec<&'static str>>,
    pub peak_memory_mib: Option<u64>,
}

#[derive(Serialize)]
pub(crate) struct InvariantName {
    pub id: &'static str,
    pub name: &'static str,
}

impl Report {
    /// The verdict that follows from the other fields.
    pub(crate) fn verdict(&self) -> Verdict {
        let skipped = (!self.skipped.is_empty()).then_some(Verdict::Partial);
        let uncovered = self.coverage_failure().map(|_| Verdict::Failed);
        let verdicts = self.worlds.iter().map(|world| world.result).chain(skipped).chain(uncovered);
        verdicts.chain(self.findings().map(|(_, finding)| finding.result)).max().unwrap_or(Verdict::Partial)
    }

    /// The results as test cases. An incomplete world is a failure.
    pub(crate) fn cases(&self) -> Vec<Case> {
        let worlds = self.worlds.iter().map(|world| Case {
            name: world.name.to_owned(),
            seconds: Some(world.seconds),
            failure: (world.result != Verdict::Proved).then(|| world.failures.join("\n")),
        });
        let coverage = self.uncovered.iter().map(|_| Case {
            name: "roles and effects".to_owned(),
            seconds: None,
            failure: self.coverage_failure(),
        });
        let requirements = self.findings().map(|(outage, finding)| Case {
            name: format!("{}: {outage}", finding.name.name()),
            seconds: None,
            failure: finding.failure.clone(),
        });
        worlds.chain(coverage).chain(requirements).collect()
    }

    /// The result of each requirement in each outage, with the name of the outage.
    pub(super) fn findings(&self) -> impl Iterator<Item = (&str, &Finding)> {
        self.outages.iter().flat_map(|outage| outage.requirements.iter().map(|it| (outage.name.as_str(), it)))
    }

    pub(super) fn coverage_failure(&self) -> Option<String> {
        let uncovered = self.uncovered.as_ref().filter(|uncovered| !uncovered.is_empty())?;
        Some(format!("not covered by any world: {}", uncovered.join(", ")))
    }
}
