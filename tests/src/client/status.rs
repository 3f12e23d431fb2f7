//! The status of the nodes, as their agents report it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::network::{Host, NODES};
use crate::system::time::Timestamp;

/// The result of one health check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// The agent's host.
    pub host: Host,
    /// The time at which the request was sent.
    #[serde(rename = "asked")]
    pub sent: Timestamp,
    /// The time at which the response arrived or the request failed.
    #[serde(rename = "answered")]
    pub received: Timestamp,
    /// The reported status; `None` if the agent did not respond.
    #[serde(rename = "says")]
    pub status: Option<NodeStatus>,
}

/// A node's status as its agent reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Whether `/primary` returned 200: the node is writable and holds a valid lease.
    pub primary: bool,
    /// The `role` field of the response.
    pub role: String,
    /// The `state` field of the response.
    pub state: String,
    /// Whether the node is a streaming standby.
    pub streaming: bool,
    /// The timeline, if known.
    pub timeline: Option<u64>,
    /// The number of streaming standbys in `pg_stat_replication`. Queried on primaries only.
    pub standbys: Option<i64>,
}

/// The latest status of each node; `None` if its agent did not respond.
#[derive(Clone, Debug, Default)]
pub struct ClusterView(pub Vec<(Host, Option<NodeStatus>)>);

impl ClusterView {
    /// The view at time `at`. Responses more than one second old are ignored.
    pub fn of(samples: &[Sample], at: Timestamp) -> ClusterView {
        let oldest = at.minus(Duration::from_secs(1));
        let last = |host| {
            let recent = samples.iter().rev().take_while(|sample| sample.received.0 > oldest.0 - 2_000_000);
            let mut of_host = recent.filter(|sample| sample.host == host && sample.received <= at);
            of_host.next().filter(|sample| sample.received >= oldest).and_then(|sample| sample.status.clone())
        };
        ClusterView(NODES.map(|host| (host, last(host))).to_vec())
    }

    /// The primary, if exactly one node reports that role.
    pub fn primary(&self) -> Option<Host> {
        let mut primaries =
            self.0.iter().filter(|(_, status)| status.as_ref().is_some_and(|status| status.primary));
        let first = primaries.next()?.0;
        primaries.next().is_none().then_some(first)
    }

    /// Whether there is one primary and all other nodes stream from it on its timeline.
    pub fn healthy(&self) -> bool {
        let Some(primary) = self.primary() else { return false };
        let status = |host| self.0.iter().find(|(h, _)| *h == host).and_then(|(_, status)| status.as_ref());
        let Some(primary_status) = status(primary) else { return false };
        let follows = |host| {
            status(host).is_some_and(|status| status.streaming && status.timeline == primary_status.timeline)
        };
        primary_status.standbys == Some(2) && NODES.iter().all(|host| *host == primary || follows(*host))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(host: u8, at: i64, status: Option<NodeStatus>) -> Sample {
        Sample { host: Host(host), sent: Timestamp(at - 1), received: Timestamp(at), status }
    }

    fn standby(timeline: u64) -> Option<NodeStatus> {
        Some(NodeStatus { streaming: true, timeline: Some(timeline), ..NodeStatus::default() })
    }

    fn primary(standbys: i64) -> Option<NodeStatus> {
        Some(NodeStatus {
            primary: true,
            timeline: Some(2),
            standbys: Some(standbys),
            ..NodeStatus::default()
        })
    }

    #[test]
    fn three_streaming_nodes_of_one_timeline_are_healthy() {
        let now = Timestamp(10_000_000);
        let view = |third, count| {
            let all =
                [sample(1, now.0, primary(count)), sample(2, now.0, standby(2)), sample(3, now.0, third)];
            ClusterView::of(&all, now)
        };
        assert!(view(standby(2), 2).healthy());
        assert!(!view(standby(1), 2).healthy(), "an old timeline");
        assert!(!view(None, 2).healthy(), "an unresponsive agent");
        assert!(!view(standby(2), 1).healthy(), "PostgreSQL knows of one standby only");
    }

    #[test]
    fn stale_status_or_two_primaries_yield_no_primary() {
        let now = Timestamp(10_000_000);
        assert_eq!(ClusterView::of(&[sample(1, now.0 - 1_500_000, primary(2))], now).primary(), None);
        let two = [sample(1, now.0, primary(2)), sample(2, now.0, primary(2))];
        assert_eq!(ClusterView::of(&two, now).primary(), None);
    }
}
