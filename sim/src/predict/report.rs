//! The prediction for one configuration, and the wording that all output formats share.

use super::prediction::{Effect, Point};
use super::trial::Intervention;
use crate::cluster::Cluster;
use primacy_core::Span;

/// The letters that tell configurations apart.
pub(super) const LABELS: [&str; 2] = ["A", "B"];

/// The prediction for one configuration.
#[derive(Clone, Debug)]
pub struct Report {
    /// The files from which the cluster was read, as the user named them.
    pub files: Vec<String>,
    /// The cluster.
    pub cluster: Cluster,
    /// The effect of each fault.
    pub effects: Vec<Effect>,
}

/// The most that the worst run of a fault may cost.
#[derive(Clone, Copy, Debug, Default)]
pub struct Limits {
    /// The outage.
    pub outage: Option<Span>,
    /// The lost commits.
    pub loss: Option<u64>,
}

impl Report {
    pub(super) fn title(&self) -> String {
        self.files.join(" ")
    }

    pub(super) fn effect(&self, name: &str) -> Option<&Effect> {
        self.effects.iter().find(|effect| effect.name == name)
    }

    /// The shell command that replays one run.
    pub(super) fn replay_command(&self, fault: &str, seed: impl std::fmt::Display) -> String {
        let files = shlex::try_join(self.files.iter().map(String::as_str)).unwrap_or_default();
        format!("primacy-sim predict {files} --fault {fault} --seed {seed}")
    }

    /// The settings that matter most, as pairs of a label and a text.
    pub(super) fn settings(&self) -> Vec<(&'static str, String)> {
        let Cluster { members, witnesses, sites, rtt, etcd, primary, .. } = &self.cluster;
        let mut settings = Vec::new();
        for (site, name) in sites.iter().enumerate() {
            let members = members.iter().enumerate().filter(|(_, member)| member.site == site);
            let members = members
                .map(|(at, it)| format!("{}{}", it.name(), if at == *primary { " (primary)" } else { "" }));
            let witnesses =
                witnesses.iter().filter(|it| it.site == site).map(|it| format!("{} (witness)", it.name));
            let voters =
                format!("{} of {} etcd votes", etcd.iter().filter(|it| it.site == site).count(), etcd.len());
            let others =
                (0..site).map(|other| format!("{} ms to {}", rtt[site][other].0 as f64 / 1e3, sites[other]));
            let parts: Vec<_> = members.chain(witnesses).chain([voters]).chain(others).collect();
            settings.push(("Site", format!("{name}: {}", parts.join(", "))));
        }
        let config = &members[*primary].config;
        let mode = match config.acks {
            0 => "off".to_owned(),
            count => {
                format!("{}, synchronous_node_count {count}", if config.chosen { "on" } else { "quorum" })
            }
        };
        let strict =
            if config.strict == primacy_core::Strict::On && config.acks > 0 { ", strict" } else { "" };
        let failsafe = if config.failsafe { "" } else { ", no failsafe_mode" };
        let ttl = config.ttl.0 / 1_000_000;
        settings.push(("Settings", format!("ttl {ttl}, synchronous_mode {mode}{strict}{failsafe}")));
        let (rate, runs) = (self.cluster.workload.commits_per_second, self.runs());
        settings.push(("Runs", format!("{runs} per fault, with {rate} commits per second")));
        settings.extend(self.cluster.notes.iter().map(|note| ("Note", note.clone())));
        settings
    }

    pub(super) fn runs(&self) -> usize {
        self.effects.first().map_or(0, |effect| effect.outage.points().len())
    }

    /// The faults that need an operator, each with a description and a command that replays it.
    pub(super) fn interventions(&self) -> Vec<(String, String)> {
        let cases = self
            .effects
            .iter()
            .flat_map(|effect| effect.interventions.iter().map(move |case| (effect, case)));
        let describe = |(effect, (reason, seeds)): (&Effect, (&Intervention, &Vec<u64>))| {
            let text =
                format!("{}, {} of {} runs: {}", effect.name, seeds.len(), self.runs(), advice(*reason));
            (text, self.replay_command(&effect.name, seeds[0]))
        };
        cases.map(describe).collect()
    }

    /// The violated invariants and exceeded limits, each with a command that replays it.
    pub fn failures(&self, limits: Limits) -> Vec<(String, String)> {
        self.effects.iter().flat_map(|effect| self.failures_of(effect, limits)).collect()
    }

    pub(super) fn failures_of(&self, effect: &Effect, limits: Limits) -> Vec<(String, String)> {
        let mut failures = Vec::new();
        let mut add = |seed: u64, text: String| {
            failures.push((format!("{}: {text}", effect.name), self.replay_command(&effect.name, seed)));
        };
        if let Some((seed, violation)) = effect.violations.first() {
            add(
                *seed,
                format!("{} runs violate an invariant, which is a bug: {violation}", effect.violations.len()),
            );
        }
        let exceeds = |point: Point, limit: u64| point.value.is_none_or(|value| value > limit);
        let (outage, loss) = (effect.outage.worst(), effect.loss.worst());
        if let Some(limit) = limits.outage.filter(|limit| exceeds(outage, limit.0)) {
            let lasts = outage
                .value
                .map_or("until an operator acts".to_owned(), |us| format!("{} s", seconds(Some(us))));
            let limit = limit.0 as f64 / 1e6;
            add(outage.seed, format!("the outage lasts {lasts}, but --max-outage is {limit} s"));
        }
        if let Some(limit) = limits.loss.filter(|limit| exceeds(loss, *limit)) {
            add(loss.seed, format!("{} commits are at risk, but --max-loss is {limit}", commits(loss.value)));
        }
        failures
    }
}

/// The names of the faults in any of the reports, without repetitions.
pub(super) fn fault_names(reports: &[Report]) -> Vec<&str> {
    let mut names = Vec::new();
    for effect in reports.iter().flat_map(|report| &report.effects) {
        if !names.contains(&effect.name.as_str()) {
            names.push(effect.name.as_str());
        }
    }
    names
}

/// The headings of [`cells`].
pub(super) const COLUMNS: [&str; 7] = ["p50", "p99", "worst", "seed", "p50", "worst", "seed"];

/// A table row: four cells for the outage and three for the loss. A seed is that of the worst run.
pub(super) fn cells(effect: Option<&Effect>) -> [String; 7] {
    let Some(Effect { outage, loss, .. }) = effect else { return COLUMNS.map(|_| "-".to_owned()) };
    let seed = |point: Point| if point.value == Some(0) { String::new() } else { point.seed.to_string() };
    let [p50, p99, worst] = [50, 99, 100].map(|percent| seconds(outage.percentile(percent).value));
    let [median_loss, worst_loss] = [50, 100].map(|percent| commits(loss.percentile(percent).value));
    [p50, p99, worst, seed(outage.worst()), median_loss, worst_loss, seed(loss.worst())]
}

pub(super) fn seconds(microseconds: Option<u64>) -> String {
    match microseconds {
        None => "operator".to_owned(),
        Some(0) => "0".to_owned(),
        Some(value) => format!("{:.2}", value as f64 / 1e6),
    }
}

pub(super) fn commits(count: Option<u64>) -> String {
    count.map_or("all".to_owned(), |count| count.to_string())
}

pub(super) fn advice(reason: Intervention) -> &'static str {
    match reason {
        Intervention::NoStandby => "no other member has the data; repair the fault, or restore a backup",
        Intervention::NoEtcdQuorum => {
            "the remaining members have no etcd quorum; repair the fault, or recover etcd from a remaining member"
        }
        Intervention::NoSynchronousStandby => {
            "commits wait for a synchronous standby; repair the fault, or lower the synchronous settings"
        }
        Intervention::NoCandidate => "no standby may be elected; repair the fault, or run primacy failover",
    }
}
