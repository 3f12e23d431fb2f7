//! What one outage does to a user's cluster, and whether that meets the user's requirements.

use super::verdict::Verdict;
use serde::Serialize;

/// A property that `--require` demands of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Requirement {
    /// No outage loses an acknowledged commit.
    NoLoss,
    /// A lost primary is replaced, writes resume without an operator, and no host or site takes etcd's quorum with it.
    Failover,
}

/// Whether an outage can lead to a failover, or to the loss of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    Possible,
    Impossible,
    /// The outage does not remove the primary.
    NotNeeded,
    /// The search stopped before it could tell.
    Undecided,
}

/// One row of the table of outages.
#[derive(Serialize)]
pub(crate) struct OutageReport {
    pub name: String,
    /// Outages with the same faults share a world.
    pub world: &'static str,
    pub failover: Answer,
    pub loss: Answer,
    pub requirements: Vec<Finding>,
}

/// Whether one outage meets one requirement.
#[derive(Serialize)]
pub(crate) struct Finding {
    pub name: Requirement,
    pub result: Verdict,
    /// The cause and the remedy, unless the requirement is met.
    pub failure: Option<String>,
}

impl Requirement {
    /// The name on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Requirement::NoLoss => "no-loss",
            Requirement::Failover => "failover",
        }
    }
}

impl Answer {
    pub(super) fn text(self) -> &'static str {
        match self {
            Answer::Possible => "possible",
            Answer::Impossible => "impossible",
            Answer::NotNeeded => "not needed",
            Answer::Undecided => "undecided",
        }
    }
}
