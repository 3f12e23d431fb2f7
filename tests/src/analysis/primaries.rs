//! Derives from the health checks when each node reported itself as the primary.

use serde::{Deserialize, Serialize};

use crate::client::{ClusterView, Sample};
use crate::network::Host;
use crate::system::time::Timestamp;

/// A period in which an agent reported its node as the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimaryPeriod {
    /// The node.
    pub host: Host,
    /// The node's timeline, if the agent reported it.
    pub timeline: Option<u64>,
    /// The arrival time of the first response in the period.
    pub from: Timestamp,
    /// The time at which the last request in the period was sent.
    pub to: Timestamp,
}

/// A period in which two agents both reported their node as the primary. This must never happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overlap {
    /// The node that became primary first.
    pub older: Host,
    /// The node that became primary later.
    pub newer: Host,
    /// The start of the overlap.
    pub from: Timestamp,
    /// The end of the overlap.
    pub to: Timestamp,
}

/// The periods in which each node reported itself as the primary, sorted by start time.
pub fn primary_periods(samples: &[Sample]) -> Vec<PrimaryPeriod> {
    let mut found: Vec<PrimaryPeriod> = Vec::new();
    let mut open: Vec<(Host, usize)> = Vec::new();
    for sample in samples {
        let running = open.iter().position(|(host, _)| *host == sample.host);
        let status = sample.status.as_ref().filter(|status| status.primary);
        match (status, running) {
            (Some(_), Some(index)) => found[open[index].1].to = sample.sent,
            (Some(status), None) => {
                open.push((sample.host, found.len()));
                let (from, timeline) = (sample.received, status.timeline);
                found.push(PrimaryPeriod { host: sample.host, timeline, from, to: from });
            }
            (None, Some(index)) => drop(open.remove(index)),
            (None, None) => {}
        }
    }
    found.sort_by_key(|period| period.from);
    found
}

/// Finds the periods of different nodes that overlap.
pub fn overlaps(primary_periods: &[PrimaryPeriod]) -> Vec<Overlap> {
    let mut found = Vec::new();
    for (index, older) in primary_periods.iter().enumerate() {
        for newer in primary_periods[index + 1..]
            .iter()
            .filter(|newer| newer.host != older.host && newer.from < older.to)
        {
            let to = older.to.min(newer.to);
            found.push(Overlap { older: older.host, newer: newer.host, from: newer.from, to });
        }
    }
    found
}

/// The last time after `from` at which the cluster was unhealthy; `None` if it was always healthy.
pub fn last_unhealthy(samples: &[Sample], from: Timestamp) -> Option<Timestamp> {
    let later = samples.iter().filter(|sample| sample.received > from);
    later
        .filter(|sample| !ClusterView::of(samples, sample.received).healthy())
        .map(|sample| sample.received)
        .max()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::ClusterView;

    fn sample(host: u8, millis: i64, primary: bool) -> Sample {
        let status = crate::client::NodeStatus { primary, timeline: Some(1), ..Default::default() };
        let received = Timestamp(millis * 1_000);
        Sample { host: Host(host), sent: Timestamp(received.0 - 1_000), received, status: Some(status) }
    }

    #[test]
    fn period_lasts_while_node_reports_primary() {
        let samples = [sample(1, 0, true), sample(1, 100, true), sample(1, 200, false), sample(1, 300, true)];
        let found = primary_periods(&samples);
        let span = |r: &PrimaryPeriod| (r.from.0, r.to.0);
        assert_eq!(found.iter().map(span).collect::<Vec<_>>(), [(0, 99_000), (300_000, 300_000)]);
        assert_eq!(ClusterView::of(&samples, Timestamp(300_000)).primary(), Some(Host(1)));
    }

    #[test]
    fn handover_is_not_an_overlap() {
        let samples = [sample(1, 0, true), sample(1, 100, true), sample(2, 150, true), sample(1, 200, false)];
        assert_eq!(overlaps(&primary_periods(&samples)), []);
    }

    #[test]
    fn detects_two_reported_primaries() {
        let samples = [sample(1, 0, true), sample(2, 150, true), sample(1, 200, true), sample(2, 250, true)];
        let found = overlaps(&primary_periods(&samples));
        let expected =
            Overlap { older: Host(1), newer: Host(2), from: Timestamp(150_000), to: Timestamp(199_000) };
        assert_eq!(found, [expected]);
    }
}
