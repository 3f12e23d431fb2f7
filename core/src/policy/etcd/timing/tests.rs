use super::*;
use proptest::prelude::*;

/// Feeds a tuner one sample per second.
struct Bench(Tuner, Time);

impl Bench {
    fn new() -> Bench {
        Bench(Tuner::new(Timeouts::DEFAULT), Time(0))
    }

    /// Returns the heartbeat interval and the election timeout afterwards, in milliseconds.
    fn run(&mut self, seconds: u64, round_trip_ms: Option<u64>, fsync_ms: u64) -> (u64, u64) {
        for _ in 0..seconds {
            self.1 = self.1 + Span::secs(1);
            if let Some(round_trip) = round_trip_ms {
                self.0.record_round_trip(self.1, "far", Span::millis(round_trip));
                self.0.record_round_trip(self.1, "near", Span::millis(1));
            }
            self.0.record_fsync(self.1, "near", Span::millis(fsync_ms));
            self.0.decide(self.1);
        }
        (self.0.wanted.heartbeat.0 / 1_000, self.0.wanted.election.0 / 1_000)
    }
}

#[test]
fn follows_the_most_distant_member_and_the_slowest_disk() {
    assert_eq!(Bench::new().run(10, Some(90), 10), (100, 1_000));
    assert_eq!(Bench::new().run(10, Some(600), 0), (600, 7_800));
    assert_eq!(Bench::new().run(10, Some(0), 400), (100, 2_100));
    assert_eq!(Bench::new().run(10, Some(60_000), 0), (5_000, 50_000));
}

#[test]
fn ignores_short_bursts() {
    let mut bench = Bench::new();
    assert_eq!(bench.run(4, Some(3_000), 3_000), (100, 1_000));
    let mut bench = Bench::new();
    bench.run(10, Some(1), 1);
    assert_eq!(bench.run(4, Some(3_000), 3_000), (100, 1_000));
}

#[test]
fn lowers_only_after_ten_fast_minutes() {
    let mut bench = Bench::new();
    let raised = bench.run(10, Some(600), 0);
    assert_eq!(bench.run(2_000, Some(400), 0), raised, "less than twice too long");
    assert_eq!(bench.run(2_000, None, 0), raised, "no member is reachable");
    assert_eq!(bench.run(590, Some(1), 0), raised);
    assert_eq!(bench.run(20, Some(1), 0), (100, 1_000));
}

#[test]
fn jitter_does_not_undo_a_rounded_timeout() {
    let mut bench = Bench::new();
    let raised = bench.run(10, Some(101), 0);
    assert_eq!(bench.run(700, Some(82), 0), raised);
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn etcd_accepts_the_timeouts_for_any_delay(round_trip: u64, fsync: u64, shifts in (0..64u32, 0..64u32)) {
let round_trip = Span(round_trip >> shifts.0);
let fsync = Span(fsync >> shifts.1);
        let Timeouts { heartbeat, election } = Timeouts::suited_to(round_trip, fsync);
        prop_assert!(heartbeat.times(5) <= election && election <= Span::secs(50));
        prop_assert!(heartbeat >= Span::millis(100) && election.0 >= round_trip.0.saturating_mul(10).min(50_000_000));
    }

    #[test]
    fn jitter_changes_the_timeouts_at_most_once(
        base in 10..3_000u64,
        percents in prop::collection::vec(90..=110u64, 150),
    ) {
let mut bench = Bench::new();
let mut changes = 0;
let mut last = (100, 1_000);
        for percent in percents {
            let next = bench.run(5, Some(base * percent / 100), 0);
            changes += u32::from(core::mem::replace(&mut last, next) != next);
        }
        prop_assert!(changes <= 1 && last.1 >= base * 8, "{} changes to {:?}", changes, last);
    }
}
