//! The times at which a node asks to be woken.

use crate::host::*;
use primacy_core::store::WatchEvent;
use primacy_core::{Input, Timer};

/// The wake-ups for these timers, as offsets from now, within 6 s in which no request is answered.
fn upcoming_deadlines(mut host: Host, timers: &[Timer]) -> Vec<(primacy_core::Span, Timer)> {
    let started = host.now;
    let mut found = Vec::new();
    while let Some((time, why)) = host.node.deadline(host.now) {
        assert!(time > host.now, "a deadline must be in the future");
        if time > started + secs(6) {
            break;
        }
        if timers.contains(&why) {
            found.push((time.since(started), why));
        }
        host.wake_at(time);
    }
    found
}

#[test]
fn new_node_wakes_immediately() {
    let a = Host::empty("a");
    assert_eq!(a.node.deadline(a.now), Some((a.now + us(1), Timer::Start)));
    let mut a = Host::empty("a");
    a.input(Input::Wake);
    assert_eq!(
        a.node.deadline(a.now),
        Some((a.now + ms(400), Timer::Retry)),
        "the read is repeated when it is overdue"
    );
    let read = a.take_read();
    a.time_out(&read);
    assert_eq!(a.node.deadline(a.now), Some((a.now + ms(100), Timer::Retry)));
}

#[test]
fn primary_wakes_for_heartbeat_stop_and_kill() {
    let beats = upcoming_deadlines(Host::primary(), &[Timer::Heartbeat]);
    assert_eq!(beats[..2], [(ms(1_250), Timer::Heartbeat), (ms(1_750), Timer::Heartbeat)]);
    let fences = upcoming_deadlines(Host::primary(), &[Timer::Fence]);
    assert_eq!(fences[..2], [(ms(3_490), Timer::Fence), (ms(4_490), Timer::Fence)]);
    let mut a = Host::primary();
    a.wake_for(Timer::Heartbeat);
    assert_eq!(a.node.deadline(a.now), Some((a.now + ms(400), Timer::Retry)), "a heartbeat is in flight");
}

#[test]
fn standby_wakes_at_lease_expiry() {
    assert_eq!(upcoming_deadlines(Host::standby(), &[Timer::Election]), [(secs(5), Timer::Election)]);
}

#[test]
fn earliest_deadline_wins() {
    let mut a = Host::primary();
    a.input(Input::Watch(WatchEvent::Interrupted));
    let read = a.take_read();
    a.time_out(&read);
    assert_eq!(a.node.deadline(a.now), Some((a.now + ms(100), Timer::Retry)));
    a.switchover(None);
    a.pass_retry_delay();
    a.settle();
    assert_eq!(a.node.deadline(a.now).map(|(_, why)| why), Some(Timer::Heartbeat));
}

#[test]
fn spurious_wake_changes_nothing() {
    for mut host in [Host::primary(), Host::standby()] {
        let before = host.node.clone();
        assert_eq!(host.input(Input::Wake), []);
        assert_eq!(host.node, before);
    }
}

#[test]
fn initial_store_read_is_retried_after_delay() {
    let mut a = Host::last_leader(config("a"));
    let (probe, read) = (a.take_operation(), a.take_read());
    a.complete(&probe);
    a.time_out(&read);
    assert_eq!(a.node.deadline(a.now), Some((a.now + ms(100), Timer::Retry)));
}
