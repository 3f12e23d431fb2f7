//! Requests that are answered after the node has repeated them.

use crate::early_failover::{early_failover_primary, early_failover_primary_with};
use crate::failsafe::failsafe_leader;
use crate::host::*;
use crate::sync_replication::{promoted, sync_config, sync_primary, sync_standbys};
use primacy_core::inquiry::{Answer, Question};
use primacy_core::instance::Op;
use primacy_core::quorum::SyncStandbys;
use primacy_core::store::{Response, TxnResult, WatchEvent};
use primacy_core::{Config, Input, Span, Timer};

/// Follows the node's timers until `condition` holds.
fn wake_until(host: &mut Host, condition: impl Fn(&Host) -> bool) {
    let end = host.now + secs(5);
    while !condition(host) {
        assert!(host.now < end, "the condition is never met");
        host.wake_at(host.node.deadline(host.now).expect("a timer").0);
    }
}

/// A leader, its overdue heartbeat, and the repetition of that.
fn with_two_heartbeats() -> (Host, PendingRequest, PendingRequest) {
    let mut a = Host::primary();
    a.wake_for(Timer::Heartbeat);
    let first = a.take_heartbeat();
    wake_until(&mut a, |a| !a.requests.is_empty());
    let second = a.take_heartbeat();
    assert_eq!((second.sent, first.until), (first.sent + ms(500), first.sent + ms(2_500)));
    a.advance(ms(300));
    (a, first, second)
}

/// The durations of the open requests for a grant from `b`.
fn requested_grants(host: &Host) -> Vec<Span> {
    let durations = host.node.inquiries().filter_map(|inquiry| match &inquiry.question {
        Question::Grant { member, ttl, .. } if member.as_str() == "b" => Some(*ttl),
        _ => None,
    });
    durations.collect()
}

#[test]
fn a_late_confirmation_extends_the_lease_from_when_it_was_sent() {
    let (mut a, first, second) = with_two_heartbeats();
    a.respond(&first);
    assert_eq!(a.lease_deadline(), first.sent + ms(4_990));
    assert!(!a.node.awaits_heartbeat(), "the repetition can no longer commit");
    a.respond(&second);
    assert_eq!(a.lease_deadline(), first.sent + ms(4_990));
}

#[test]
fn a_late_refusal_confirms_only_the_first_open_heartbeat() {
    let (mut a, first, second) = with_two_heartbeats();
    a.apply(&second);
    a.respond(&first);
    assert_eq!(a.lease_deadline(), first.sent + ms(4_990));
    let third = a.take_heartbeat();
    a.respond(&third);
    assert_eq!(a.lease_deadline(), third.sent + ms(4_990));
}

#[test]
fn a_late_refusal_without_a_new_heartbeat_changes_nothing() {
    let (mut a, first, second) = with_two_heartbeats();
    let before = a.lease_deadline();
    a.input(Input::Response(first.id, Response::Transact(TxnResult::Refused(a.store.clone()))));
    assert_eq!(a.lease_deadline(), before);
    a.respond(&second);
    assert_eq!(a.lease_deadline(), second.sent + ms(4_990));
}

#[test]
fn a_late_read_counts_unless_the_watch_has_broken_since() {
    for breaks_again in [false, true] {
        let mut b = Host::standby();
        b.input(Input::Watch(WatchEvent::Interrupted));
        let first = b.take_read();
        wake_until(&mut b, |b| !b.requests.is_empty());
        b.take_read();
        if breaks_again {
            b.input(Input::Watch(WatchEvent::Interrupted));
        }
        b.respond(&first);
        b.wake_at(b.now + ms(400));
        b.pass_retry_delay();
        assert_eq!(b.requests.len(), usize::from(breaks_again));
    }
}

#[test]
fn a_late_grant_counts_from_its_request() {
    let mut a = failsafe_leader(0);
    wake_until(&mut a, |a| !requested_grants(a).is_empty());
    let asked = a.now;
    wake_until(&mut a, |a| requested_grants(a).len() == 2);
    assert_eq!(a.now, asked + ms(700));
    a.answer(Answer::Granted);
    a.answer(Answer::Granted);
    assert_eq!(a.lease_deadline(), asked + ms(4_990));
}

#[test]
fn the_first_grant_for_a_late_heartbeat_is_short() {
    let mut a = early_failover_primary(1);
    wake_until(&mut a, |a| !requested_grants(a).is_empty());
    assert_eq!(requested_grants(&a), [secs(2)]);
    let (asked, open) = (a.now, a.node.inquiries().map(|inquiry| inquiry.id).collect::<Vec<_>>());
    for id in open {
        a.step(Input::Answer(id, Answer::Granted));
    }
    assert!(a.node.is_primary(asked + ms(1_995)) && !a.node.is_primary(asked + ms(1_996)));
    wake_until(&mut a, |a| !requested_grants(a).is_empty());
    assert_eq!(requested_grants(&a), [secs(5)]);
}

#[test]
fn clients_are_admitted_first_if_the_watch_reports_the_activation_before_its_response() {
    let mut a = promoted(sync_config());
    a.observe(sync_primary(100, &[("b", 100)], SyncStandbys::block_commits()));
    let activation = a.take_heartbeat();
    let revision = a.apply(&activation).expect("the activation commits");
    a.input(Input::Watch(WatchEvent::Changed(revision, activation.txn().put.clone())));
    assert_eq!((a.role(), a.op()), ("primary", None));
    a.input(Input::Response(activation.id, Response::Transact(TxnResult::Committed(revision))));
    assert_eq!(a.op(), Some(&Op::Require(sync_standbys(1, &["b"]))));
}

#[test]
fn the_first_grant_lasts_the_whole_ttl_if_a_second_one_could_come_too_late() {
    let mut a = early_failover_primary_with(1, Config { stop_budget: ms(1_500), ..config("a") });
    wake_until(&mut a, |a| !requested_grants(a).is_empty());
    assert_eq!(requested_grants(&a), [secs(5)]);
}

#[test]
fn a_grant_ends_when_the_ttl_is_lowered() {
    let mut a = early_failover_primary_with(1, Config { stop_budget: ms(1_500), ..config("a") });
    wake_until(&mut a, |a| !requested_grants(a).is_empty());
    for id in a.node.inquiries().map(|inquiry| inquiry.id).collect::<Vec<_>>() {
        a.step(Input::Answer(id, Answer::Granted));
    }
    a.settle();
    assert!(a.node.is_primary(a.now + secs(2)));
    a.reconfigure(Config {
        ttl: secs(4),
        stop_budget: ms(500),
        heartbeat_interval: secs(1),
        ..a.node.config().clone()
    });
    wake_until(&mut a, |a| !a.requests.is_empty());
    a.settle();
    assert_eq!(a.node.config().ttl, secs(4));
    assert!(a.node.is_primary(a.now) && !a.node.is_primary(a.now + secs(2)));
}
