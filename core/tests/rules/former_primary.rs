//! When a former primary ends its client sessions.

use primacy_core::policy::former_primary::{Serving, Stage, Tracker};
use primacy_core::policy::schedule::WallTime;
use primacy_core::{Epoch, Span, Time};

const SUCCESSOR: Serving = Serving::Elsewhere(Epoch(2));

fn advance(tracker: &mut Tracker, second: u32, serving: Serving) -> Stage {
    tracker.advance(Time(0) + Span::secs(second.into()), WallTime(second.into()), serving, Span::secs(10))
}

#[test]
fn cutoff_is_set_once_after_the_successor_has_served() {
    let tracker = &mut Tracker::default();
    assert_eq!(advance(tracker, 0, Serving::Here), Stage::Routed);
    assert_eq!(advance(tracker, 50, Serving::Unknown), Stage::Routed);
    assert_eq!(advance(tracker, 60, SUCCESSOR), Stage::Routed);
    assert_eq!(advance(tracker, 69, SUCCESSOR), Stage::Routed);
    assert_eq!(advance(tracker, 70, SUCCESSOR), Stage::Ending(WallTime(70)));
    assert_eq!(advance(tracker, 90, SUCCESSOR), Stage::Ending(WallTime(70)));
    tracker.sessions_ended();
    assert_eq!(advance(tracker, 100, Serving::Elsewhere(Epoch(3))), Stage::Clear);
}

#[test]
fn another_successor_restarts_the_timeout() {
    let tracker = &mut Tracker::resume(Stage::Routed);
    advance(tracker, 0, SUCCESSOR);
    assert_eq!(advance(tracker, 10, Serving::Unknown), Stage::Routed);
    assert_eq!(advance(tracker, 11, Serving::Elsewhere(Epoch(3))), Stage::Routed);
    assert_eq!(advance(tracker, 21, Serving::Elsewhere(Epoch(3))), Stage::Ending(WallTime(21)));
}

#[test]
fn promotion_cancels_the_cutoff() {
    let tracker = &mut Tracker::resume(Stage::Ending(WallTime(0)));
    assert_eq!(advance(tracker, 1, Serving::Here), Stage::Routed);
    tracker.sessions_ended();
    assert_eq!(advance(tracker, 2, SUCCESSOR), Stage::Routed);
}

#[test]
fn zero_timeout_ends_no_session() {
    for stage in [Stage::Routed, Stage::Ending(WallTime(0))] {
        assert_eq!(Tracker::resume(stage).advance(Time(0), WallTime(0), SUCCESSOR, Span::ZERO), Stage::Clear);
    }
}
