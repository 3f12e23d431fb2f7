//! Failsafe mode with a long TTL: when it begins, and how `retry_timeout` ends it.

use crate::host::*;
use primacy_core::inquiry::Question;
use primacy_core::instance::Op;
use primacy_core::store::Record;
use primacy_core::{Config, Span, Time};

/// Primary `a` with a TTL of 60 s and these electable standbys, just after a heartbeat.
fn leader(standbys: &[&str], retry_timeout: Option<Span>) -> Host {
    let timing = Config::new("a".into(), secs(60));
    let config =
        Config { failsafe: true, health_age: Span::ZERO, store_timeout: secs(4), retry_timeout, ..timing };
    let mut a = Host::primary_with(config);
    a.write_watched([Record::Quorum(quorum_record(2, "a", standbys))]);
    a
}

/// Runs the node's timers without a store until `end`, or until it stops being the primary.
fn run_without_store(a: &mut Host, end: Time) {
    while a.now < end && a.role() == "primary" {
        let timer = a.node.deadline(a.now).map(|(time, _)| time);
        let next = a.requests.iter().map(|request| request.until).chain(timer).fold(end, Time::min);
        a.wake_at(next);
        if let Some(at) = a.requests.iter().position(|request| request.until <= next) {
            let request = a.requests.remove(at);
            a.time_out(&request);
        }
        a.acknowledge_arms();
    }
}

fn grant(a: &mut Host) {
    a.deliver_grant("b", a.now);
}

/// A leader that has just entered failsafe mode on a grant from its only standby.
fn in_failsafe(retry_timeout: Option<Span>) -> Host {
    let mut a = leader(&["b"], retry_timeout);
    run_without_store(&mut a, START + secs(20));
    grant(&mut a);
    assert!(a.node.is_in_failsafe());
    a
}

#[test]
fn leader_becomes_a_standby_once_a_renewal_has_failed_for_the_timeout() {
    let mut a = in_failsafe(Some(secs(3)));
    let granted = a.now;
    a.refuse_inquiries();
    let asks_b =
        |question: &Question| matches!(question, Question::Grant { member, .. } if member.as_str() == "b");
    let asks = |after| a.questions_at(granted + after).iter().any(asks_b);
    assert_eq!((asks(secs(3) - us(1)), asks(secs(3))), (false, true));
    run_without_store(&mut a, granted + secs(60));
    assert_eq!(a.now, granted + secs(6));
    assert!(a.node.lease().is_some(), "the lease is kept while PostgreSQL runs");
    for expected in [Op::Stop, Op::Kill, Op::StartStandby] {
        let operation = a.take_operation();
        assert_eq!(operation.operation.op, expected);
        a.complete(&operation);
    }
    assert_eq!((a.role(), a.node.lease()), ("claiming", None), "it leads again once the store answers");
}

#[test]
fn each_grant_restarts_the_timeout() {
    let mut a = in_failsafe(Some(secs(3)));
    for _ in 0..20 {
        let end = a.now + secs(5);
        run_without_store(&mut a, end);
        grant(&mut a);
    }
    assert_eq!(a.role(), "primary");
}

/// Outside failsafe mode, grants are renewed less often than `retry_timeout`.
#[test]
fn timeout_counts_from_the_start_of_failsafe_mode_if_a_grant_is_older() {
    let mut a = leader(&["b", "c"], Some(secs(3)));
    run_without_store(&mut a, START + secs(2));
    a.deliver_grant("c", START + secs(1));
    run_without_store(&mut a, START + secs(20));
    grant(&mut a);
    assert_eq!((a.role(), a.node.is_in_failsafe()), ("primary", true));
    run_without_store(&mut a, START + secs(60));
    assert_eq!(a.now, START + secs(23));
}

#[test]
fn whole_lease_is_used_without_the_timeout_or_outside_failsafe_mode() {
    for mut a in [in_failsafe(None), leader(&["b"], Some(secs(3)))] {
        let shutdown = a.kill_deadline() - secs(1);
        run_without_store(&mut a, shutdown + secs(9));
        assert_eq!(a.now, shutdown);
    }
}

/// The grant was requested after the heartbeat was sent, so it still determines the lease deadline.
#[test]
fn timeout_does_not_apply_once_the_store_answers() {
    let mut a = in_failsafe(Some(secs(3)));
    let heartbeat = a.take_heartbeat();
    a.respond(&heartbeat);
    a.wake_at(a.now + secs(7));
    assert_eq!((a.role(), a.node.is_in_failsafe()), ("primary", true));
}

#[test]
fn leader_without_standbys_enters_failsafe_mode_early_and_stays_in_it() {
    let mut a = leader(&[], Some(secs(1)));
    run_without_store(&mut a, START + secs(17) - us(1));
    assert!(!a.node.is_in_failsafe());
    let due = a.node.deadline(a.now).map(|(time, _)| time);
    assert_eq!(due, Some(START + secs(17)), "2 s after the heartbeat, which times out after 4 s");
    run_without_store(&mut a, START + secs(17));
    assert!(a.node.is_in_failsafe());
    run_without_store(&mut a, START + secs(200));
    assert_eq!(a.role(), "primary");
}
