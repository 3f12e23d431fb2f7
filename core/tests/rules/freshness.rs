//! The bound on the age of a standby's data.

use crate::host::*;
use primacy_core::policy::freshness::{BOUND, Freshness, Verdict};
use primacy_core::store::{LeaseRecord, Record, Released};
use primacy_core::{Lsn, Time};

/// Standby `b`, whose verdict is taken once a second.
struct Reader {
    b: Host,
    freshness: Freshness,
}

impl Reader {
    fn new() -> Reader {
        let mut reader = Reader { b: Host::standby(), freshness: Freshness::default() };
        assert_eq!(reader.hear_leader(200, 200), Verdict::Fresh);
        reader
    }

    /// A second later, the leader has written up to `end`, and `b` has `replayed` this much.
    fn hear_leader(&mut self, end: u64, replayed: u64) -> Verdict {
        self.b.advance(secs(1));
        self.b.write_watched([heartbeat(2, end)]);
        self.freshness.advance(&self.b.node, Lsn(replayed), self.b.now, self.b.now)
    }

    /// The verdict after this many seconds without a stream. The store last answered at `store_seen`, or just now.
    fn wait(&mut self, seconds: u64, store_seen: Option<Time>) -> Verdict {
        self.b.observe(in_recovery(at(2, 200)));
        let mut verdict = Verdict::Fresh;
        for _ in 0..seconds {
            self.b.advance(secs(1));
            let now = self.b.now;
            verdict = self.freshness.advance(&self.b.node, Lsn(200), store_seen.unwrap_or(now), now);
        }
        verdict
    }
}

#[test]
fn standby_of_an_idle_leader_stays_fresh() {
    let mut reader = Reader::new();
    assert!((0..60).all(|_| reader.hear_leader(200, 200) == Verdict::Fresh));
}

#[test]
fn one_missing_record_makes_a_standby_stale_until_it_is_replayed() {
    let mut reader = Reader::new();
    let began = reader.b.now;
    while reader.hear_leader(208, 200) == Verdict::Fresh {
        assert!(reader.b.now < began + BOUND);
    }
    assert_eq!(reader.hear_leader(208, 200), Verdict::LeftBehind);
    assert_eq!(reader.hear_leader(208, 208), Verdict::Fresh);
}

#[test]
fn standby_with_a_small_constant_lag_stays_fresh() {
    let mut reader = Reader::new();
    assert!((0..60).all(|second| reader.hear_leader(224 + 8 * second, 200 + 8 * second) == Verdict::Fresh));
}

#[test]
fn reads_continue_while_the_store_shows_no_leader() {
    let mut reader = Reader::new();
    let released = Some(Released { end: Some(Lsn(200)), to: None });
    reader.b.write_watched([Record::Lease(LeaseRecord { released, ..lease_record(2, "a") })]);
    assert_eq!(reader.wait(60, None), Verdict::Fresh);
}

/// Its watch may stay open, and the lease then seems to have expired.
#[test]
fn isolated_standby_does_not_assume_that_there_is_no_leader() {
    let mut reader = Reader::new();
    let cut = reader.b.now;
    assert_ne!(reader.wait(10, Some(cut)), Verdict::Fresh);
}
