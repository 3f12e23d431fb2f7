//! The record of everything that the clients of a run observed.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::status::Sample;
use crate::network::Host;
use crate::system::time::Timestamp;

/// The interval between two inserts of one writer.
pub(crate) const WRITE_INTERVAL: Duration = Duration::from_millis(25);

/// The kind of client that wrote a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Writer {
    /// The client that writes to whichever node is writable.
    #[serde(rename = "steady")]
    MultiHost,
    /// The client that runs on a node and writes only to that node.
    Pinned,
}

/// A row whose commit was acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ack {
    /// The row's primary key.
    pub id: i64,
    /// The client that wrote the row.
    pub writer: Writer,
    /// The node that acknowledged the commit.
    pub host: Host,
    /// The timeline on which the row was written.
    pub timeline: u32,
    /// The WAL position just after the row. The commit record comes later.
    pub position: u64,
    /// The time just before the insert was sent.
    pub sent: Timestamp,
    /// The time at which the acknowledgement arrived.
    pub acked: Timestamp,
}

/// The observations of all clients of a run.
#[derive(Debug, Default)]
pub struct History {
    /// The acknowledged rows, in the order in which they were recorded.
    pub acks: Vec<Ack>,
    /// The agents' health check responses, in order of arrival.
    pub samples: Vec<Sample>,
    /// The number of inserts by the multi-host writer whose outcome is unknown.
    pub unknown: u64,
    /// Statistics of the reads from primaries.
    pub reads: Reads,
    /// The IDs of all rows that a primary has returned to a reader.
    pub read: HashSet<i64>,
    /// The periods in which the machine's disk or processors stalled a probe outside the cluster.
    pub stalls: Vec<Range<Timestamp>>,
}

/// The state that all clients of a run share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) history: Mutex<History>,
    pub(super) stop: AtomicBool,
    pub(super) next_id: AtomicI64,
}

impl Shared {
    pub(super) fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    pub(super) fn new_id(&self) -> i64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn record_ack(&self, ack: Ack) {
        self.history.lock().expect("the history lock").acks.push(ack);
    }
}

impl History {
    /// Records one read that returned `rows` and should have included all of `expected`.
    pub(super) fn record_read(&mut self, expected: &[i64], rows: HashSet<i64>) {
        self.reads.reads += 1;
        self.reads.stale += u64::from(expected.iter().any(|id| !rows.contains(id)));
        self.read.extend(rows);
    }
}

/// Statistics of reads from nodes that were out of recovery, whether or not they held the lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reads {
    /// The number of reads.
    pub reads: u64,
    /// The number of reads that missed an already acknowledged row.
    pub stale: u64,
    /// The number of rows, acknowledged or not, that a read returned but the final primary does not have.
    #[serde(rename = "gone")]
    pub read_then_lost: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_that_lacks_an_acknowledged_row_is_stale() {
        let mut history = History::default();
        history.record_read(&[1, 2], [1, 2, 3].into());
        history.record_read(&[2, 3], [1, 2].into());
        assert_eq!(history.reads, Reads { reads: 2, stale: 1, read_then_lost: 0 });
        assert_eq!(history.read, [1, 2, 3].into());
    }
}
