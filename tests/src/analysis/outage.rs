//! Measures write outages as the multi-host writer experienced them.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::client::{Ack, Writer};
use crate::system::time::Timestamp;

/// A period without an acknowledged write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The last acknowledgement before the gap.
    pub from: Timestamp,
    /// The first acknowledgement after the gap; `None` if writes never resumed.
    pub to: Option<Timestamp>,
}

/// The gaps in acknowledged writes after a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// The gap that contains the time of the fault. It is short if writes still succeed just after the fault.
    pub at_fault: Gap,
    /// The longest gap between the fault and the end of the run. This is the reported outage.
    pub longest: Gap,
}

impl Gap {
    /// The length of the gap in seconds; `None` if writes never resumed.
    pub fn seconds(self) -> Option<f64> {
        self.to.map(|to| to.since(self.from))
    }

    /// The seconds of the gap that lie outside `stalls`, which do not overlap each other.
    pub(crate) fn seconds_outside(self, stalls: &[Range<Timestamp>]) -> Option<f64> {
        let to = self.to?;
        let shared = |stall: &Range<Timestamp>| stall.end.min(to).since(stall.start.max(self.from));
        Some(to.since(self.from) - stalls.iter().map(|stall| shared(stall).max(0.0)).sum::<f64>())
    }

    fn longer_than(self, other: Gap, end: Timestamp) -> bool {
        self.to.unwrap_or(end).since(self.from) > other.to.unwrap_or(end).since(other.from)
    }
}

/// Finds the outage after `fault`. If writes had stopped at `end`, the end of the run, the last gap is open.
pub fn outage(acks: &[Ack], fault: Timestamp, end: Timestamp) -> Outage {
    let mut times: Vec<Timestamp> =
        acks.iter().filter(|a| a.writer == Writer::MultiHost).map(|a| a.acked).collect();
    times.sort();
    let before = times.iter().rev().find(|at| **at <= fault).copied().unwrap_or(fault);
    let after: Vec<Timestamp> = times.into_iter().filter(|at| *at > fault && *at <= end).collect();
    let at_fault = Gap { from: before, to: after.first().copied() };
    let inner = after.windows(2).map(|pair| Gap { from: pair[0], to: Some(pair[1]) });
    let open_gap = after
        .last()
        .filter(|last| end.since(**last) > STOPPED_SECONDS)
        .map(|last| Gap { from: *last, to: None });
    let longest =
        inner.chain(open_gap).fold(at_fault, |best, gap| if gap.longer_than(best, end) { gap } else { best });
    Outage { at_fault, longest }
}

/// All gaps longer than [`MIN_OUTAGE_SECONDS`] between `from` and `end`.
pub fn outages(acks: &[Ack], from: Timestamp, end: Timestamp) -> Vec<Gap> {
    let of_multi_host =
        acks.iter().filter(|a| a.writer == Writer::MultiHost && a.acked > from).map(|a| a.acked);
    let mut times: Vec<Timestamp> = std::iter::once(from).chain(of_multi_host).collect();
    times.sort();
    let gaps = times.windows(2).map(|pair| Gap { from: pair[0], to: Some(pair[1]) });
    let last = times.last().filter(|last| end.since(**last) > STOPPED_SECONDS);
    let open_gap = last.map(|last| Gap { from: *last, to: None });
    gaps.filter(|gap| gap.seconds() > Some(MIN_OUTAGE_SECONDS)).chain(open_gap).collect()
}

/// The end of the last gap of more than 0.5 s after `fault`, if there is one.
pub fn last_outage_end(acks: &[Ack], fault: Timestamp) -> Option<Timestamp> {
    let mut times: Vec<Timestamp> =
        acks.iter().filter(|a| a.writer == Writer::MultiHost).map(|a| a.acked).collect();
    times.sort();
    let long_gaps =
        times.windows(2).filter(|pair| pair[1] > fault && pair[1].since(pair[0]) > STOPPED_SECONDS / 2.0);
    long_gaps.map(|pair| pair[1]).max()
}

/// Writes count as stopped if the last acknowledgement is more than this many seconds before the end of the
/// run.
const STOPPED_SECONDS: f64 = 1.0;

/// A gap counts as an outage if it is longer than this many seconds.
pub const MIN_OUTAGE_SECONDS: f64 = 0.5;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::fixtures::{ack, acks};

    fn at(millis: i64) -> Timestamp {
        Timestamp(millis * 1_000)
    }

    #[test]
    fn outage_spans_last_write_before_to_first_after() {
        let mut all = acks(Writer::MultiHost, 1, 1, 0..1_000);
        all.extend(acks(Writer::MultiHost, 2, 2, 6_000..7_000));
        let found = outage(&all, at(980), at(7_000));
        assert_eq!(found.at_fault, Gap { from: at(975), to: Some(at(6_000)) });
        assert_eq!(found.longest, found.at_fault);
        assert_eq!(found.longest.seconds(), Some(5.025));
    }

    #[test]
    fn later_longer_gap_is_the_outage() {
        let mut all = acks(Writer::MultiHost, 1, 1, 0..3_000);
        all.extend(acks(Writer::MultiHost, 2, 2, 5_000..6_000));
        let found = outage(&all, at(1_010), at(6_000));
        assert_eq!(found.at_fault.seconds(), Some(0.025));
        assert_eq!(found.longest, Gap { from: at(2_975), to: Some(at(5_000)) });
    }

    #[test]
    fn outage_is_open_if_writes_never_resume() {
        let all = acks(Writer::MultiHost, 1, 1, 0..1_000);
        assert_eq!(outage(&all, at(980), at(9_000)).longest, Gap { from: at(975), to: None });
        let all = acks(Writer::MultiHost, 1, 1, 0..2_000);
        assert_eq!(outage(&all, at(980), at(9_000)).longest.seconds(), None);
    }

    #[test]
    fn last_outage_end_ignores_short_gaps() {
        let mut all = acks(Writer::MultiHost, 1, 1, 0..1_000);
        all.extend(acks(Writer::MultiHost, 1, 1, 3_000..4_000));
        all.extend(acks(Writer::MultiHost, 1, 1, 4_200..5_000));
        assert_eq!(last_outage_end(&all, at(980)), Some(at(3_000)));
        assert_eq!(last_outage_end(&all, at(3_500)), None);
    }

    #[test]
    fn finds_all_outages() {
        let mut all = acks(Writer::MultiHost, 1, 1, 0..1_000);
        all.extend(acks(Writer::MultiHost, 1, 1, 3_000..4_000));
        all.extend(acks(Writer::MultiHost, 1, 1, 4_200..5_000));
        let first = Gap { from: at(975), to: Some(at(3_000)) };
        assert_eq!(outages(&all, at(0), at(5_500)), [first]);
        let open_gap = Gap { from: at(4_975), to: None };
        assert_eq!(outages(&all, at(0), at(6_000)), [first, open_gap]);
    }

    #[test]
    fn pinned_writers_do_not_shorten_outage() {
        let mut all = acks(Writer::MultiHost, 1, 1, 0..1_000);
        all.push(ack(Writer::Pinned, 1, 1, 3_000));
        all.extend(acks(Writer::MultiHost, 2, 2, 6_000..7_000));
        assert_eq!(outage(&all, at(980), at(7_000)).longest.seconds(), Some(5.025));
    }
}
