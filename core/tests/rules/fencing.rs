//! Fencing: which operations require an armed guard.

use crate::host::*;
use primacy_core::instance::{Failure, Op};
use primacy_core::{Epoch, Event, Guard, Input, Timer};

#[test]
fn kill_deadline_is_lease_deadline_minus_kill_budget() {
    let a = Host::elected();
    assert_eq!(a.lease_deadline(), START + ms(4_990), "counted from the send time of the claim");
    assert_eq!(a.pending_arms, [(Epoch(2), START + ms(4_490))]);
}

#[test]
fn promotion_waits_for_armed_guard() {
    let mut a = Host::elected();
    assert_eq!(a.op(), None);
    let (epoch, until) = a.pending_arms[0];
    a.input(Input::Guard(Guard::Armed { epoch, until }));
    let promote = a.take_operation();
    assert_eq!(promote.operation.op, Op::Promote);
    assert_eq!(promote.operation.epoch, Epoch(2));
    assert_eq!(
        promote.operation.start_by,
        a.kill_deadline(),
        "the promotion must start before the kill deadline"
    );
}

#[test]
fn guard_armed_for_other_epoch_allows_nothing() {
    let mut a = Host::elected();
    let until = a.kill_deadline();
    a.input(Input::Guard(Guard::Armed { epoch: Epoch(1), until }));
    a.pending_arms.clear();
    a.pass_retry_delay();
    assert_eq!(a.op(), None);
    assert_eq!(a.pending_arms, [], "the request for this epoch is still pending");
}

#[test]
fn expired_kill_deadline_allows_nothing() {
    let mut a = Host::elected();
    let until = a.now;
    a.input(Input::Guard(Guard::Armed { epoch: Epoch(2), until }));
    assert_eq!(a.op(), None);
    let mut a = Host::elected();
    let until = a.now + us(1);
    a.input(Input::Guard(Guard::Armed { epoch: Epoch(2), until }));
    assert_eq!(a.op(), Some(&Op::Promote));
}

#[test]
fn kill_deadline_only_advances() {
    let mut a = Host::elected();
    let (kill_deadline, early) = (a.kill_deadline(), a.now + us(1));
    a.input(Input::Guard(Guard::Armed { epoch: Epoch(2), until: kill_deadline }));
    let promote = a.take_operation();
    a.input(Input::Guard(Guard::Armed { epoch: Epoch(2), until: early }));
    a.advance(ms(100));
    a.fail(&promote, Failure::TooLate);
    a.advance(ms(100));
    a.input(Input::Wake);
    assert_eq!(a.op(), Some(&Op::Promote));
}

#[test]
fn new_epoch_replaces_later_deadline_of_old_epoch() {
    let mut a = Host::elected();
    let kill_deadline = a.kill_deadline();
    a.input(Input::Guard(Guard::Armed { epoch: Epoch(1), until: kill_deadline + secs(9) }));
    a.input(Input::Guard(Guard::Armed { epoch: Epoch(2), until: kill_deadline }));
    assert_eq!(a.op(), Some(&Op::Promote));
    a.wake_for(Timer::Heartbeat);
}

#[test]
fn idle_guard_is_rearmed() {
    let mut a = Host::elected();
    a.acknowledge_arms();
    let promote = a.take_operation();
    a.advance(secs(1));
    a.input(Input::Guard(Guard::Idle));
    assert_eq!(a.pending_arms, [(Epoch(2), a.kill_deadline())]);
    a.fail(&promote, Failure::TooLate);
    a.advance(ms(100) - us(1));
    a.input(Input::Wake);
    assert_eq!(a.pending_arms.len(), 1);
    a.advance(us(1));
    a.input(Input::Wake);
    assert_eq!(a.pending_arms.len(), 2, "repeated until the guard acknowledges");
    assert_eq!(a.op(), None);
}

#[test]
fn lost_guard_causes_kill_and_restart() {
    let mut a = Host::primary();
    a.input(Input::Guard(Guard::Lost));
    assert_eq!(a.take_events(), [Event::GuardLost]);
    a.input(Input::Guard(Guard::Lost));
    assert_eq!(a.take_events(), [], "reported once");
    let kill = a.take_operation();
    assert_eq!(kill.operation.op, Op::Kill);
    a.complete(&kill);
    assert_eq!(a.op(), None, "no start without a guard");
    assert_eq!(a.pending_arms, [(Epoch(2), a.kill_deadline())]);
    a.acknowledge_arms();
    assert_eq!(a.op(), Some(&Op::StartInPlace));
    a.settle();
    assert!(a.node.is_primary(a.now));
}

#[test]
fn no_start_until_unguarded_postgres_is_killed() {
    let mut a = Host::primary();
    a.input(Input::Guard(Guard::Lost));
    let kill = a.take_operation();
    a.postgres = stopped(at(2, 100));
    a.fail(&kill, Failure::TimedOut);
    assert_eq!(a.pending_arms, [], "the guard is not armed either");
    let (epoch, until) = (Epoch(2), a.kill_deadline());
    a.input(Input::Guard(Guard::Armed { epoch, until }));
    assert_eq!(a.op(), None);
    a.advance(ms(100));
    a.input(Input::Wake);
    assert_eq!(a.op(), Some(&Op::Kill), "the kill is retried");
}

#[test]
fn standby_with_lost_guard_is_killed_too() {
    let mut b = Host::standby();
    b.input(Input::Guard(Guard::Lost));
    assert_eq!(b.op(), Some(&Op::Kill));
    b.settle();
    assert!(b.node.instance().is_running(), "{:?}", b.node.instance());
}
