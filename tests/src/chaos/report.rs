//! The result of a chaos run, as text and as JSON.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::Serialize;
use serde_json::{Value, json};

use super::losses::{self, LossReport};
use crate::analysis::{EpochLoss, Gap, Overlap, TwoWriters};
use crate::client::Reads;
use crate::faults::kind::Kind;
use crate::lab::logs::{Election, RejoinMethod};
use crate::network::Host;
use crate::system::paths;
use crate::system::time::Timestamp;

/// A fault that the run injected or tried to inject.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct InjectedFault {
    /// The round number.
    pub round: u64,
    /// The injection time.
    pub at: Timestamp,
    /// The kind of fault.
    pub kind: Kind,
    /// The affected host and its role.
    #[serde(rename = "whom")]
    pub target: String,
    /// The duration of the fault in seconds.
    #[serde(rename = "lasts")]
    pub duration_seconds: f64,
    /// The reason why the fault could not be injected completely.
    pub error: Option<String>,
}

/// The state of the cluster after a round. This is unrelated to PostgreSQL checkpoints.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RoundCheck {
    /// The round number.
    pub round: u64,
    /// The time of the check.
    pub at: Timestamp,
    /// Seconds from undoing all faults until the cluster was healthy.
    pub healthy_after: f64,
    /// The number of rows acknowledged so far.
    pub acked: usize,
    /// The number of acknowledged rows lost so far.
    pub missing: usize,
}

/// The result of a chaos run.
#[derive(Clone, Debug, Serialize)]
pub struct ChaosReport {
    /// The seed of the fault plan.
    pub seed: u64,
    /// The duration of the run in seconds.
    pub seconds: f64,
    /// Whether a signal ended the run early.
    pub interrupted: bool,
    /// The start of the run.
    pub start: Timestamp,
    /// The faults, in order of injection.
    pub faults: Vec<InjectedFault>,
    /// The state after each round.
    pub checkpoints: Vec<RoundCheck>,
    /// The number of acknowledged rows.
    pub acked: usize,
    /// The number of acknowledged rows that were lost.
    pub lost: usize,
    /// Statistics of the reads from primaries.
    pub reads: Reads,
    /// The write outages of the multi-host writer.
    pub outages: Vec<Gap>,
    /// The lost rows, grouped by epoch.
    #[serde(rename = "tails")]
    pub epoch_losses: Vec<EpochLoss>,
    /// The election that started each epoch.
    #[serde(rename = "takings")]
    pub elections: Vec<Election>,
    /// The members' reports of discarded WAL.
    pub reports: Vec<LossReport>,
    /// Split-brain violations; there must be none.
    pub two_writers: TwoWriters,
    /// The periods in which two nodes reported themselves as the primary; there must be none.
    pub overlaps: Vec<Overlap>,
    /// The method of each rejoin, grouped by host and in order of time.
    #[serde(rename = "returns")]
    pub rejoins: Vec<(Host, RejoinMethod)>,
    /// The failed checks. The run passed if this is empty.
    pub problems: Vec<String>,
}

impl InjectedFault {
    /// Describes the affected host and the fault.
    pub fn description(&self) -> String {
        format!("{}: {}", self.target, self.kind)
    }

    /// The progress line for the injection.
    pub fn line(&self) -> String {
        let duration_seconds = if self.duration_seconds > 0.0 {
            format!(" for {:.1} s", self.duration_seconds)
        } else {
            String::new()
        };
        let error = self.error.as_ref().map(|error| format!(" (not injected: {error})")).unwrap_or_default();
        format!("{}{duration_seconds}{error}", self.description())
    }
}

impl RoundCheck {
    /// The progress line for the check.
    pub fn line(&self, newly_lost: usize) -> String {
        format!(
            "after round {}: healthy in {:.1} s, {} rows acknowledged, {newly_lost} lost in this round",
            self.round, self.healthy_after, self.acked
        )
    }
}

impl ChaosReport {
    /// Checks the measurements and describes each violation. In synchronous mode, any loss is a violation.
    pub fn violations(&self, synchronous: bool) -> Vec<String> {
        let mut problems = Vec::new();
        let two = &self.two_writers;
        if two.count > 0 {
            let (count, seconds) = (two.count, two.seconds);
            problems.push(format!(
                "split brain: {count} acknowledgements from a second primary over {seconds:.3} s"
            ));
        }
        for overlap in &self.overlaps {
            let (at, seconds) = (overlap.from.since(self.start), overlap.to.since(overlap.from));
            let (older, newer) = (overlap.older, overlap.newer);
            problems
                .push(format!("{older} and {newer} both reported primary for {seconds:.3} s at {at:.3} s"));
        }
        problems.extend(self.epoch_losses.iter().filter_map(EpochLoss::problem));
        for loss in self.epoch_losses.iter().filter(|loss| losses::covers(&self.reports, loss) == Some(false))
        {
            problems.push(format!("more rows of epoch {} are lost than were reported", loss.epoch));
        }
        if synchronous && self.lost > 0 {
            problems.push(format!("{} acknowledged rows lost in synchronous mode", self.lost));
        }
        if synchronous && self.reads.read_then_lost > 0 {
            problems.push(format!(
                "{} rows that a primary had returned to a reader were lost",
                self.reads.read_then_lost
            ));
        }
        if self.outages.last().is_some_and(|gap| gap.to.is_none()) {
            problems.push("writes never resumed".into());
        }
        problems
    }

    /// Whether all checks passed.
    pub fn passed(&self) -> bool {
        self.problems.is_empty()
    }

    /// Formats the result for the terminal.
    pub fn text(&self) -> String {
        let mut out = String::new();
        let not_done = self.faults.iter().filter(|fault| fault.error.is_some()).count();
        let (faults, rounds) = (self.faults.len(), self.checkpoints.len());
        let minutes = self.seconds / 60.0;
        let _ = writeln!(
            out,
            "seed {}: {minutes:.1} minutes, {faults} faults ({not_done} not fully injected), healthy \
             after {rounds} rounds",
            self.seed
        );
        let slowest = self.checkpoints.iter().map(|check| check.healthy_after).max_by(f64::total_cmp);
        if let Some(slowest) = slowest {
            let _ = writeln!(out, "slowest recovery after a round: {slowest:.1} s");
        }
        let _ = writeln!(out, "outages: {}", self.describe_outages());
        let writers = if self.two_writers.count == 0 { "none" } else { "DETECTED" };
        let _ = writeln!(out, "split brain: {writers}");
        let _ = writeln!(out, "rejoins: {}", self.describe_rejoins());
        let _ = writeln!(out, "rows: {} acknowledged, {} of them lost", self.acked, self.lost);
        let Reads { reads, stale, read_then_lost } = self.reads;
        let _ = writeln!(
            out,
            "reads: {reads} from primaries, {stale} stale; {read_then_lost} rows read and later lost"
        );
        for loss in &self.epoch_losses {
            let _ = writeln!(out, "  {}", self.describe_loss(loss));
        }
        for problem in &self.problems {
            let _ = writeln!(out, "PROBLEM: {problem}");
        }
        let so_far = if self.interrupted { " so far" } else { "" };
        let _ = writeln!(out, "{}{so_far}", if self.passed() { "PASSED" } else { "FAILED" });
        out
    }

    fn describe_outages(&self) -> String {
        let Some((median, longest)) = self.outage_seconds() else { return "none".into() };
        format!("{} times, median {median:.2} s, longest {longest:.2} s", self.outages.len())
    }

    /// The median and the longest outage in seconds.
    fn outage_seconds(&self) -> Option<(f64, f64)> {
        let mut seconds: Vec<f64> = self.outages.iter().filter_map(|gap| gap.seconds()).collect();
        seconds.sort_by(f64::total_cmp);
        Some((*seconds.get(seconds.len() / 2)?, *seconds.last()?))
    }

    fn describe_rejoins(&self) -> String {
        let count = |method| self.rejoins.iter().filter(|(_, used)| *used == method).count();
        let each = [RejoinMethod::Stream, RejoinMethod::Rewind, RejoinMethod::Clone]
            .map(|method| (count(method), method.as_str()));
        let used = each.iter().filter(|(count, _)| *count > 0);
        let parts: Vec<String> = used.map(|(count, method)| format!("{count} by {method}")).collect();
        if parts.is_empty() { "none".into() } else { parts.join(", ") }
    }

    fn describe_loss(&self, loss: &EpochLoss) -> String {
        let EpochLoss { epoch, host, rows, .. } = loss;
        let span = loss.to.since(loss.from);
        let when = loss.to.since(self.start);
        let elected = match &loss.failover {
            Some(failover) => format!("failover to {} in epoch {}", failover.host, failover.epoch),
            None => "no failover".into(),
        };
        let reported = match losses::covers(&self.reports, loss) {
            None => "no report",
            Some(true) => "as reported",
            Some(false) => "MORE THAN REPORTED",
        };
        format!(
            "epoch {epoch}, {host}: {rows} rows over {span:.2} s until {when:.3} s; {elected}; {reported}"
        )
    }

    /// Formats the result as JSON.
    pub fn json(&self) -> Value {
        let mut value = serde_json::to_value(self).expect("a verdict is JSON");
        let (median, longest) = self.outage_seconds().unzip();
        value["outage"] =
            json!({ "count": self.outages.len(), "median_seconds": median, "longest_seconds": longest });
        value["passed"] = json!(self.passed());
        value
    }

    /// Writes the JSON to `NAME.json` in `directory` and returns the path.
    pub fn save(&self, directory: &Path, name: &str) -> Result<PathBuf> {
        std::fs::create_dir_all(directory).with_context(|| format!("create {}", directory.display()))?;
        let path = directory.join(format!("{name}.json"));
        let text = serde_json::to_string_pretty(&self.json())?;
        std::fs::write(&path, text + "\n").with_context(|| format!("write {}", path.display()))?;
        paths::chown_to_target_owner(directory);
        Ok(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::{Violation, outages};

    fn example() -> ChaosReport {
        let loss = EpochLoss {
            epoch: 2,
            host: Host(1),
            rows: 3,
            from: Timestamp(5_000_000),
            to: Timestamp(5_500_000),
            positions: (100, 200),
            failover: Some(Election { epoch: 3, host: Host(2), eligibility: "listed".into() }),
            holes: 0,
        };
        ChaosReport {
            seed: 7,
            seconds: 90.0,
            interrupted: false,
            start: Timestamp(1_000_000),
            faults: Vec::new(),
            checkpoints: vec![RoundCheck {
                round: 1,
                at: Timestamp(9),
                healthy_after: 1.5,
                acked: 9,
                missing: 3,
            }],
            acked: 1_000,
            lost: 3,
            reads: Reads { reads: 900, stale: 0, read_then_lost: 0 },
            outages: vec![Gap { from: Timestamp(5_500_000), to: Some(Timestamp(8_000_000)) }],
            epoch_losses: vec![loss],
            elections: Vec::new(),
            reports: Vec::new(),
            two_writers: TwoWriters::default(),
            overlaps: Vec::new(),
            rejoins: vec![(Host(1), RejoinMethod::Clone), (Host(3), RejoinMethod::Stream)],
            problems: Vec::new(),
        }
    }

    #[test]
    fn failover_loss_is_a_violation_only_in_synchronous_mode() {
        assert_eq!(example().violations(false), Vec::<String>::new());
        assert_eq!(example().violations(true), ["3 acknowledged rows lost in synchronous mode"]);
        let text = example().text();
        let loss = "epoch 2, h1: 3 rows over 0.50 s until 4.500 s; failover to h2 in epoch 3; no report";
        for part in
            [loss, "outages: 1 times, median 2.50 s", "rejoins: 1 by stream, 1 by clone", "\nPASSED\n"]
        {
            assert!(text.contains(part), "{part} is missing in\n{text}");
        }
    }

    #[test]
    fn reports_every_kind_of_violation() {
        let mut bad = example();
        bad.epoch_losses[0].failover = None;
        bad.overlaps = vec![Overlap { older: Host(1), newer: Host(2), from: Timestamp(2), to: Timestamp(3) }];
        let violation = Violation {
            host: Host(1),
            timeline: 1,
            acked: Timestamp(3),
            other_host: Host(2),
            other_timeline: 2,
            since: Timestamp(2),
            sent_after: true,
        };
        bad.two_writers = TwoWriters { count: 1, seconds: 0.001, examples: vec![violation] };
        bad.outages = outages(&[], Timestamp(0), Timestamp(5_000_000));
        let found = bad.violations(false);
        let starts =
            ["split brain", "h1 and h2 both reported primary", "3 rows lost", "writes never resumed"];
        assert_eq!(found.len(), starts.len(), "{found:?}");
        assert!(found.iter().zip(starts).all(|(problem, start)| problem.starts_with(start)), "{found:?}");
        bad.problems = found;
        assert!(bad.text().contains("PROBLEM: split brain") && bad.text().contains("\nFAILED\n"));
        assert_eq!(bad.json()["passed"], json!(false));
    }

    #[test]
    fn detects_loss_beyond_the_reported_range() {
        let mut reported = example();
        let report = |to| LossReport { member: "h1".into(), from: (2, 50), to: (2, to), transactions: 3 };
        reported.reports = vec![report(300)];
        assert_eq!(reported.violations(false), Vec::<String>::new());
        reported.reports = vec![report(150)];
        assert_eq!(reported.violations(false), ["more rows of epoch 2 are lost than were reported"]);
    }
}
