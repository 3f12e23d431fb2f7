//! Runs one fault: waits for a healthy cluster, injects the fault, waits for recovery and evaluates the
//! result.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use super::catalogue::{Fault, Script};
use super::context::{FaultContext, FaultEvent};
use super::etcd::ELECTION_DEFAULT_MS;
use super::scenario;
use crate::analysis::{self, Loss, MIN_OUTAGE_SECONDS, Outage, Overlap, PrimaryPeriod, TwoWriters};
use crate::client::{Ack, Clients, History, Missing, Reads};
use crate::cluster::Cluster;
use crate::lab::Lab;
use crate::lab::logs::{AgentLogs, RejoinMethod, aside_directories};
use crate::network::Host;
use crate::system::time::Timestamp;

/// The time within which the cluster must become healthy, before and after a fault.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The measurements and problems of one run of a fault.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Outcome {
    /// The fault's descriptive name.
    #[serde(default)]
    pub name: String,
    /// The fault's short identifier.
    pub id: String,
    /// The fault's one-line description.
    pub title: String,
    /// The actions performed on the cluster, starting with the fault itself.
    #[serde(rename = "marks")]
    pub events: Vec<FaultEvent>,
    /// The write outage.
    pub outage: Outage,
    /// The acknowledged rows that were lost.
    pub loss: Loss,
    /// Split-brain violations; there must be none.
    pub two_writers: TwoWriters,
    /// The periods in which each node reported itself as the primary.
    #[serde(rename = "reigns")]
    pub primary_periods: Vec<PrimaryPeriod>,
    /// The periods in which two nodes reported themselves as the primary; there must be none.
    pub overlaps: Vec<Overlap>,
    /// The most expensive method that each node used to rejoin.
    #[serde(default)]
    #[serde(rename = "ways")]
    pub rejoin_methods: Vec<(Host, RejoinMethod)>,
    /// The time from which the cluster stayed healthy and writable; `None` if it did not recover.
    pub healthy_at: Option<Timestamp>,
    /// The number of writes with an unknown outcome.
    pub unknown: u64,
    /// Statistics of the reads from primaries.
    #[serde(default)]
    pub reads: Reads,
    /// The failed checks. The run passed if this is empty.
    pub problems: Vec<String>,
    /// The end of the run.
    pub end: Timestamp,
    /// All acknowledgements; not part of the JSON report.
    #[serde(skip)]
    pub acks: Vec<Ack>,
    /// The periods in which the machine stalled; not part of the JSON report.
    #[serde(skip)]
    pub stalls: Vec<Range<Timestamp>>,
}

impl Outcome {
    /// The time of the fault.
    pub(crate) fn fault_at(&self) -> Timestamp {
        self.events.first().map_or(self.end, |record| record.at)
    }

    /// The time of the last repair, or the time of the fault if it needs no repair.
    pub fn repaired_at(&self) -> Timestamp {
        self.events
            .iter()
            .rev()
            .find(|record| record.repair)
            .map_or_else(|| self.fault_at(), |record| record.at)
    }

    /// Seconds from the repair until all nodes were streaming again.
    pub(crate) fn rejoin_seconds(&self) -> Option<f64> {
        Some(self.healthy_at?.since(self.repaired_at()).max(0.0))
    }
}

/// Starts the lab's cluster unless it is running, and waits until it is healthy.
pub fn prepare(lab: &Lab) -> Result<()> {
    let clients = Clients::start(lab)?;
    let cluster = Cluster::attach(lab)?;
    if lab.has_managed_etcd() {
        lab.start_agents()?;
    }
    cluster.etcd().wait_until_complete()?;
    cluster.repair()?;
    wait_healthy(&clients, Timestamp::now(), Duration::ZERO).context("start the cluster")
}

/// Wipes a cluster that did not recover and bootstraps a new one.
pub fn rebuild(lab: &Lab) -> Result<()> {
    let cluster = Cluster::attach(lab)?;
    cluster.repair()?;
    cluster.wipe()?;
    prepare(lab)
}

/// Runs a fault on a lab whose cluster is running. `watch` receives the clients before the fault, to display
/// progress.
pub fn run(lab: &Lab, fault: &Fault, watch: &mut dyn FnMut(&Clients)) -> Result<Outcome> {
    let cluster = Cluster::attach(lab)?;
    let empty = fault.starts_empty();
    if empty {
        // This precedes the measuring clients, because the new cluster restarts at timeline 1.
        cluster.wipe()?;
    } else if has_raised_etcd_timeouts(lab)? {
        rebuild(lab)?;
    }
    let clients = Clients::start(lab)?;
    watch(&clients);
    if !empty {
        let warm_up = if lab.is_synchronous()? { SYNC_WARM_UP } else { WARM_UP };
        wait_healthy(&clients, Timestamp::now(), warm_up).context("before the fault")?;
    }
    let before = clients.nodes().primary();
    let (logs, aside) = (AgentLogs::from_now(&lab.name), aside_directories(&lab.name));
    let mut ctx = FaultContext::new(&cluster, &clients);
    let script = match fault.script {
        Script::Code(script) => script(&mut ctx),
        Script::Text(file) => scenario::play(file, &mut ctx),
    };
    let script = script.with_context(|| format!("while injecting {}", fault.name));
    cluster.repair()?;
    let (events, mut problems) = (ctx.events, ctx.problems);
    if let Err(error) = script {
        problems.push(format!("{error:#}"));
    }
    let repaired = events.last().map_or_else(Timestamp::now, |record| record.at);
    if let Err(error) = wait_healthy(&clients, repaired, SETTLE_TIME) {
        problems.push(format!("after the fault: {error:#}"));
    }
    if let Err(error) = cluster.etcd().wait_until_complete() {
        problems.push(format!("after the fault: {error:#}"));
    }
    let after = clients.nodes().primary();
    let synchronous = lab.is_synchronous()? && !fault.accepts_loss();
    let end = Timestamp::now();
    let (history, missing) = clients.finish()?;
    let missing = missing.unwrap_or_else(|error| {
        problems.push(format!("{error:#}"));
        Missing::new()
    });
    let limits = Fault { may_lose: fault.may_lose && !synchronous, ..*fault };
    let mut outcome = evaluate(fault, events, history, &missing, synchronous, end);
    problems.extend(problems_of(&limits, &outcome, before, after));
    if synchronous && outcome.reads.read_then_lost > 0 {
        problems.push(format!(
            "{} rows that a primary had returned to a reader were lost",
            outcome.reads.read_then_lost
        ));
    }
    let rejoin_methods = logs.rejoin_methods();
    problems.extend(excessive_rejoins(fault, &rejoin_methods));
    problems.extend(discarded_data_dirs(&rejoin_methods, &aside, &aside_directories(&lab.name)));
    // Report rejoin methods only if the nodes actually rejoined.
    outcome.rejoin_methods = if outcome.healthy_at.is_some() { rejoin_methods } else { Vec::new() };
    outcome.problems = problems;
    Ok(outcome)
}

/// Whether an earlier fault has left managed etcd with longer timeouts, which would distort the next one.
fn has_raised_etcd_timeouts(lab: &Lab) -> Result<bool> {
    Ok(lab.etcd_election_timeouts()?.iter().any(|timeout_ms| *timeout_ms > ELECTION_DEFAULT_MS))
}

/// The time for which the cluster must be healthy before a fault.
const WARM_UP: Duration = Duration::from_millis(1_500);
/// The time for which a cluster in synchronous mode must be healthy before a fault. It is longer because
/// early failover stays disabled for a while after a promotion.
const SYNC_WARM_UP: Duration = Duration::from_secs(10);
/// The time for which the cluster must be healthy after a fault to count as recovered.
pub(crate) const SETTLE_TIME: Duration = Duration::from_secs(2);

/// Waits until the cluster has been healthy and writable for `duration`, counting only time after `from`.
pub(crate) fn wait_healthy(clients: &Clients, from: Timestamp, duration: Duration) -> Result<()> {
    wait_healthy_within(clients, from, duration, RECOVERY_TIMEOUT)
}

pub(crate) fn wait_healthy_within(
    clients: &Clients,
    from: Timestamp,
    duration: Duration,
    timeout: Duration,
) -> Result<()> {
    let end = Instant::now() + timeout;
    let mut since = None;
    loop {
        let now = Timestamp::now();
        let writing =
            clients.with_history(|history| history.acks.last().is_some_and(|ack| now.since(ack.acked) < 0.5));
        let good = writing && now > from && clients.nodes().healthy();
        since = if good { since.or(Some(now)) } else { None };
        if since.is_some_and(|since| now >= since.plus(duration)) {
            return Ok(());
        }
        if Instant::now() > end {
            bail!("not healthy within {} s: {}", timeout.as_secs(), describe(clients));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn describe(clients: &Clients) -> String {
    let one = |(host, status): &(Host, Option<crate::client::NodeStatus>)| match status {
        None => format!("{host} does not respond"),
        Some(status) if status.primary => {
            format!("{host} is primary with {} standbys", status.standbys.unwrap_or(0))
        }
        Some(status) => {
            format!(
                "{host} is {} {}",
                status.role,
                if status.streaming { "streaming" } else { &status.state }
            )
        }
    };
    clients.nodes().0.iter().map(one).collect::<Vec<_>>().join(", ")
}

fn evaluate(
    fault: &Fault,
    events: Vec<FaultEvent>,
    history: History,
    missing: &Missing,
    synchronous: bool,
    end: Timestamp,
) -> Outcome {
    let at = events.first().map_or(end, |record| record.at);
    let primary_periods = analysis::primary_periods(&history.samples);
    let last_bad = analysis::last_unhealthy(&history.samples, at);
    let healthy_at = match last_bad {
        None => Some(at),
        Some(bad) => history.samples.iter().map(|sample| sample.received).find(|received| *received > bad),
    };
    let healthy_at = healthy_at.max(healthy_at.and(analysis::last_outage_end(&history.acks, at)));
    Outcome {
        name: fault.name.into(),
        id: fault.id.into(),
        title: fault.title.into(),
        outage: analysis::outage(&history.acks, at, end),
        loss: analysis::loss(&history.acks, missing),
        two_writers: analysis::two_writers(&history.acks, |ack| !synchronous || missing.contains(&ack.id)),
        overlaps: analysis::overlaps(&primary_periods),
        primary_periods,
        rejoin_methods: Vec::new(),
        healthy_at,
        unknown: history.unknown,
        reads: history.reads,
        problems: Vec::new(),
        events,
        end,
        acks: history.acks,
        stalls: history.stalls,
    }
}

fn problems_of(fault: &Fault, outcome: &Outcome, before: Option<Host>, after: Option<Host>) -> Vec<String> {
    let mut problems = Vec::new();
    let two = &outcome.two_writers;
    if two.count > 0 {
        problems.push(format!(
            "split brain: {} acknowledgements from a second primary over {:.3} s",
            two.count, two.seconds
        ));
    }
    for overlap in &outcome.overlaps {
        let seconds = overlap.to.since(overlap.from);
        problems.push(format!(
            "{} and {} both reported primary for {seconds:.3} s",
            overlap.older, overlap.newer
        ));
    }
    if outcome.loss.rows > 0 && !fault.may_lose {
        problems.push(format!("{} acknowledged rows lost, but this fault allows no loss", outcome.loss.rows));
    }
    if outcome.outage.longest.to.is_none() {
        problems.push("writes never resumed".into());
    }
    if fault.seamless {
        let at = outcome.fault_at();
        let gaps = analysis::outages(&outcome.acks, at, outcome.end);
        problems.extend(gaps.into_iter().chain([outcome.outage.at_fault]).find_map(|gap| {
            let (seconds, own) = (gap.seconds()?, gap.seconds_outside(&outcome.stalls)?);
            (own > MIN_OUTAGE_SECONDS).then(|| {
                format!(
                    "writes stopped at {:.2} s for {seconds:.2} s, of which the machine stalled for {:.2} s, \
                     but this fault allows no outage",
                    gap.from.since(at),
                    seconds - own
                )
            })
        }));
    }
    if !fault.may_move {
        problems.extend(unnecessary_failover(outcome, before, after));
    }
    problems
}

/// Reports nodes that rejoined by a more expensive method than the fault allows.
fn excessive_rejoins(fault: &Fault, rejoin_methods: &[(Host, RejoinMethod)]) -> Vec<String> {
    let (limit, name) = (fault.rejoin_limit, fault.name);
    let excessive = rejoin_methods.iter().filter(|(_, method)| *method > limit);
    let describe = |(host, method): &(Host, RejoinMethod)| {
        format!("{host} rejoined by {}, but {name} allows at most {}", method.as_str(), limit.as_str())
    };
    excessive.map(describe).collect()
}

/// Reports nodes that were re-cloned without keeping their previous data directory.
fn discarded_data_dirs(
    rejoin_methods: &[(Host, RejoinMethod)],
    before: &AsideDirs,
    after: &AsideDirs,
) -> Vec<String> {
    let kept = |host: &Host| after.difference(before).any(|(of, _)| of == host);
    let lacking =
        rejoin_methods.iter().filter(|(host, method)| *method == RejoinMethod::Clone && !kept(host));
    lacking.map(|(host, _)| format!("{host} was re-cloned without keeping its old data directory")).collect()
}

/// The data directories that were moved aside before a re-clone, by host and name.
type AsideDirs = BTreeSet<(Host, OsString)>;

/// Reports a change of the primary, or a new promotion of the same node, for a fault that requires neither.
fn unnecessary_failover(outcome: &Outcome, before: Option<Host>, after: Option<Host>) -> Option<String> {
    if let (Some(before), Some(after)) = (before, after)
        && before != after
    {
        return Some(format!("unnecessary failover from {before} to {after}"));
    }
    let timelines = outcome.acks.iter().map(|ack| ack.timeline);
    let (first, last) = timelines.clone().min().zip(timelines.max())?;
    (first != last).then(|| format!("unnecessary promotion from timeline {first} to {last}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Writer;
    use crate::faults::catalogue::find;

    fn ack(id: i64, host: u8, timeline: u32) -> Ack {
        let acked = Timestamp(id * 1_000);
        Ack {
            id,
            writer: Writer::MultiHost,
            host: Host(host),
            timeline,
            position: id as u64,
            sent: acked,
            acked,
        }
    }

    fn outcome(id: &str, acks: Vec<Ack>, missing: &Missing) -> Vec<String> {
        let fault = find(id).expect("a fault");
        let history = History { acks, ..History::default() };
        let events = vec![FaultEvent { at: Timestamp(1_000), description: "fault".into(), repair: false }];
        let outcome = evaluate(&fault, events, history, missing, false, Timestamp(10_000));
        problems_of(&fault, &outcome, Some(Host(1)), Some(Host(2)))
    }

    #[test]
    fn loss_is_a_problem_only_if_not_allowed() {
        let acks = vec![ack(1, 1, 1), ack(2, 1, 1), ack(5, 2, 2)];
        assert_eq!(outcome("B5", acks.clone(), &Missing::from([2])), Vec::<String>::new());
        let lost = "1 acknowledged rows lost, but this fault allows no loss";
        assert_eq!(outcome("C5", acks, &Missing::from([2])), [lost]);
    }

    #[test]
    fn outage_is_a_problem_for_seamless_faults() {
        let acks = |last| vec![ack(1, 1, 1), ack(2, 1, 1), ack(last, 1, 1), ack(10_000, 1, 1)];
        let problems = |id, last, stalls: &[(i64, i64)]| {
            let fault = find(id).expect("a fault");
            let gap = |(from, to): &(i64, i64)| Timestamp(from * 1_000)..Timestamp(to * 1_000);
            let history =
                History { acks: acks(last), stalls: stalls.iter().map(gap).collect(), ..History::default() };
            let events =
                vec![FaultEvent { at: Timestamp(1_000), description: "fault".into(), repair: false }];
            let outcome = evaluate(&fault, events, history, &Missing::new(), false, Timestamp(10_000_000));
            problems_of(&fault, &outcome, None, None).len()
        };
        assert_eq!((problems("A1", 9_400, &[]), problems("B2", 9_400, &[])), (1, 0));
        assert_eq!(problems("A1", 9_400, &[(0, 9_700)]), 0, "the machine stalled");
        assert_eq!(problems("A1", 9_400, &[(0, 9_400)]), 1, "the shorter gap has no such cause");
        assert_eq!(problems("A1", 9_400, &[(0, 8_000), (9_400, 10_000)]), 1, "the stall ended earlier");
    }

    #[test]
    fn reports_excessive_rejoin_method() {
        let rejoin_methods = [(Host(1), RejoinMethod::Clone), (Host(2), RejoinMethod::Stream)];
        let expected = "h1 rejoined by clone, but standby-host-loss allows at most stream";
        assert_eq!(excessive_rejoins(&find("B10").expect("a fault"), &rejoin_methods), [expected]);
        assert_eq!(excessive_rejoins(&find("B6").expect("a fault"), &rejoin_methods), Vec::<String>::new());
    }

    #[test]
    fn reclone_must_keep_old_data_directory() {
        let kept = |names: &[&str]| names.iter().map(|name| (Host(1), OsString::from(name))).collect();
        let (before, after): (AsideDirs, AsideDirs) = (kept(&["aside-1"]), kept(&["aside-1", "aside-2"]));
        let rejoin_methods = [(Host(1), RejoinMethod::Clone), (Host(2), RejoinMethod::Stream)];
        assert_eq!(discarded_data_dirs(&rejoin_methods, &before, &after), Vec::<String>::new());
        let expected = "h1 was re-cloned without keeping its old data directory";
        assert_eq!(discarded_data_dirs(&rejoin_methods, &before, &before), [expected]);
    }

    #[test]
    fn reports_split_brain_and_unnecessary_failover() {
        let problems = outcome("B3", vec![ack(1, 1, 1), ack(3, 2, 2), ack(4, 1, 1)], &Missing::new());
        let moved = "unnecessary failover from h1 to h2";
        assert_eq!(problems, ["split brain: 1 acknowledgements from a second primary over 0.001 s", moved]);
    }
}
