//! The timing of the requests that a node sends to other members as inquiries.

use crate::early_failover::follower;
use crate::failsafe::failsafe_leader;
use crate::health::{expire_health_timeout, heartbeat_until, primary};
use crate::host::*;
use primacy_core::inquiry::Answer;
use primacy_core::successor::{BACKLOG_MARGIN, Candidacy};
use primacy_core::{Event, Input, Lsn, Span};

fn asked(host: &Host) -> Vec<&str> {
    host.node.inquiries().filter_map(|inquiry| Some(inquiry.question.peer()?.as_str())).collect()
}

/// Follows the node's own timers until it asks something, and returns how long that took.
fn time_to_inquiry(host: &mut Host) -> Span {
    let start = host.now;
    while asked(host).is_empty() {
        assert!(host.now < start + secs(5), "the node asks nothing");
        host.wake_at(host.node.deadline(host.now).expect("a timer").0);
    }
    host.now.since(start)
}

#[test]
fn only_a_probe_that_has_failed_starts_an_early_failover() {
    for (answer, pause, role) in [
        (Answer::Liveness(true), ms(350), "standby"),
        (Answer::Unknown, ms(100), "standby"),
        (Answer::Liveness(false), ms(100), "candidate"),
    ] {
        let mut b = follower().answering_by_hand();
        assert_eq!(time_to_inquiry(&mut b), ms(540));
        b.wake_at(b.now + ms(400));
        assert_eq!(asked(&b), ["a"], "one probe at a time");
        b.answer(answer);
        assert_eq!(time_to_inquiry(&mut b), pause);
        b.settle();
        assert_eq!(b.role(), role);
    }
}

#[test]
fn a_grant_counts_from_its_request_and_a_failure_is_retried() {
    let mut a = failsafe_leader(0).answering_by_hand();
    let interval = Span(a.node.config().heartbeat_interval.0 * 5 / 4);
    assert_eq!(time_to_inquiry(&mut a), interval + ms(25));
    let first = a.now;
    a.advance(ms(10));
    a.answer(Answer::Granted);
    a.answer(Answer::Unknown);
    assert!(!a.node.is_in_failsafe());
    assert_eq!((time_to_inquiry(&mut a), asked(&a)), (ms(200), vec!["c"]));
    a.answer(Answer::Granted);
    assert_eq!(a.lease_deadline(), first + a.node.config().lease_duration());
    time_to_inquiry(&mut a);
    assert_eq!((a.now, asked(&a)), (first + interval, vec!["b"]));
}

#[test]
fn a_successor_is_accepted_without_waiting_for_other_members() {
    let mut a = expire_health_timeout(primary(&["b"]).answering_by_hand());
    assert_eq!(a.answer(Answer::Candidacy(None)), []);
    assert_eq!(a.answer(Answer::Unknown), [Event::NoSuccessor { live_standbys: vec![] }]);
    assert_eq!((time_to_inquiry(&mut a), asked(&a)), (ms(500), vec!["b", "c"]));
    a.answer(Answer::Candidacy(Some(Candidacy::new(Lsn(200)))));
    assert_eq!((a.role(), asked(&a)), ("leaving", vec![]));
}

#[test]
fn an_unreachable_member_is_a_successor_once_its_registration_has_lasted_two_ttls() {
    let mut a = expire_health_timeout(primary(&["b"]).answering_by_hand());
    for _ in 0..21 {
        a.answer(Answer::Registered(Some(Candidacy::new(Lsn(200)))));
        a.answer(Answer::Unknown);
        let next = a.now + ms(500);
        heartbeat_until(&mut a, next);
        a.input(Input::Wake);
        a.settle();
    }
    assert_eq!(a.role(), "primary");
    a.answer(Answer::Registered(Some(Candidacy::new(Lsn(200)))));
    assert_eq!(a.role(), "leaving");
}

#[test]
fn a_standby_asks_only_while_its_backlog_is_large() {
    let mut b = Host::standby().answering_by_hand();
    b.step(Input::ReplayBacklog(BACKLOG_MARGIN + 1));
    assert_eq!(asked(&b), ["a", "c"]);
    b.step(Input::ReplayBacklog(BACKLOG_MARGIN));
    assert!(asked(&b).is_empty());
}
