//! Detects split brain: two nodes that acknowledge writes at the same time.
//!
//! Each promotion starts a new timeline, so acknowledgements are grouped by timeline. After the first row of
//! a timeline is acknowledged, no node may acknowledge a row of an older timeline. Only one node may
//! acknowledge rows of a given timeline.
//!
//! In synchronous mode, a former primary may still acknowledge a commit that the new primary has. There, only
//! rows that are finally missing count as violations.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::client::Ack;
use crate::network::Host;
use crate::system::time::Timestamp;

/// An acknowledgement that proves that two nodes were writable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// The node that sent the offending acknowledgement.
    pub host: Host,
    /// The timeline of the offending row.
    pub timeline: u32,
    /// The time of the offending acknowledgement.
    pub acked: Timestamp,
    /// The other node, which was already writable.
    #[serde(rename = "against")]
    pub other_host: Host,
    /// The other node's timeline.
    #[serde(rename = "newer")]
    pub other_timeline: u32,
    /// The time of the other node's first acknowledgement.
    pub since: Timestamp,
    /// Whether the offending row was also sent after `since`, which rules out a delay in the client.
    pub sent_after: bool,
}

/// A summary of all split-brain violations in a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TwoWriters {
    /// The number of offending acknowledgements.
    #[serde(rename = "instants")]
    pub count: usize,
    /// Seconds from the time at which both nodes were writable to the last offending acknowledgement.
    pub seconds: f64,
    /// The first five violations.
    pub examples: Vec<Violation>,
}

/// Finds split-brain violations. Only acknowledgements for which `counts` returns true can be violations.
pub fn two_writers(acks: &[Ack], counts: impl Fn(&Ack) -> bool) -> TwoWriters {
    let firsts = first_of_timelines(acks);
    let late = acks.iter().filter(|ack| counts(ack));
    let mut found: Vec<Violation> = late.filter_map(|ack| violation(ack, &firsts)).collect();
    found.sort_by_key(|violation| violation.acked);
    let first = found.iter().map(|violation| violation.since).min();
    let seconds = first.zip(found.last()).map_or(0.0, |(first, last)| last.acked.since(first));
    TwoWriters { count: found.len(), seconds, examples: found.into_iter().take(5).collect() }
}

/// The first acknowledgement of each timeline.
fn first_of_timelines(acks: &[Ack]) -> BTreeMap<u32, Ack> {
    let mut firsts: BTreeMap<u32, Ack> = BTreeMap::new();
    for ack in acks {
        let first = firsts.entry(ack.timeline).or_insert(*ack);
        if ack.acked < first.acked {
            *first = *ack;
        }
    }
    firsts
}

fn violation(ack: &Ack, firsts: &BTreeMap<u32, Ack>) -> Option<Violation> {
    let too_late = |first: &&Ack| first.timeline > ack.timeline && first.acked < ack.acked;
    let newer = firsts.values().filter(too_late).min_by_key(|first| first.acked);
    let rival = firsts.get(&ack.timeline).filter(|first| first.host != ack.host);
    let other = newer.or(rival)?;
    Some(Violation {
        host: ack.host,
        timeline: ack.timeline,
        acked: ack.acked,
        other_host: other.host,
        other_timeline: other.timeline,
        since: other.acked,
        sent_after: ack.sent > other.acked,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::fixtures::{ack, acks};
    use crate::client::Writer;

    #[test]
    fn sequential_primaries_are_no_violation() {
        let mut all = acks(Writer::MultiHost, 1, 1, 0..1_000);
        all.extend(acks(Writer::Pinned, 1, 1, 5..1_005));
        all.extend(acks(Writer::MultiHost, 2, 2, 3_000..4_000));
        all.extend(acks(Writer::Pinned, 2, 2, 3_005..4_005));
        assert_eq!(two_writers(&all, |_| true), TwoWriters::default());
    }

    #[test]
    fn a_restart_in_place_keeps_its_timeline_and_is_no_violation() {
        let mut all = acks(Writer::MultiHost, 1, 1, 0..1_000);
        all.extend(acks(Writer::Pinned, 1, 1, 2_000..3_000));
        assert_eq!(two_writers(&all, |_| true).count, 0);
    }

    #[test]
    fn partitioned_primary_that_keeps_writing_is_a_violation() {
        let mut all = acks(Writer::MultiHost, 2, 2, 3_000..4_000);
        all.extend(acks(Writer::Pinned, 1, 1, 2_000..3_500));
        let found = two_writers(&all, |_| true);
        assert_eq!(found.count, 19);
        let first = found.examples[0];
        assert_eq!((first.host, first.other_host, first.since), (Host(1), Host(2), Timestamp(3_000_000)));
        assert_eq!(first.acked, Timestamp(3_025_000));
        assert!(first.sent_after && (found.seconds - 0.475).abs() < 1e-9);
    }

    #[test]
    fn only_lost_rows_count_in_synchronous_mode() {
        let all = [
            ack(Writer::MultiHost, 2, 2, 100),
            ack(Writer::Pinned, 1, 1, 150),
            ack(Writer::Pinned, 1, 1, 160),
        ];
        assert_eq!(two_writers(&all, |ack| ack.id == 160).count, 1);
        assert_eq!(two_writers(&all, |_| false).count, 0);
    }

    #[test]
    fn a_single_late_acknowledgement_is_enough() {
        let all = [ack(Writer::MultiHost, 2, 2, 100), ack(Writer::Pinned, 1, 1, 101)];
        let found = two_writers(&all, |_| true);
        assert_eq!(found.count, 1);
        assert!(!found.examples[0].sent_after, "it was sent at the moment of the other's acknowledgement");
    }

    #[test]
    fn two_nodes_on_one_timeline_are_a_violation_at_any_time() {
        let mut all = acks(Writer::MultiHost, 1, 2, 0..1_000);
        all.push(ack(Writer::MultiHost, 2, 2, 5_000));
        assert_eq!(two_writers(&all, |_| true).count, 1);
    }

    #[test]
    fn violation_names_earliest_newer_timeline() {
        let mut all = vec![ack(Writer::MultiHost, 2, 2, 100), ack(Writer::MultiHost, 3, 3, 200)];
        all.push(ack(Writer::Pinned, 1, 1, 300));
        let found = two_writers(&all, |_| true);
        assert_eq!((found.count, found.examples[0].other_host), (1, Host(2)));
    }
}
