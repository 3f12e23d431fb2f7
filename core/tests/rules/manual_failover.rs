//! Manual failover, in which an operator accepts possible data loss.

use crate::host::*;
use primacy_core::event::Eligibility;
use primacy_core::instance::{Op, PersistentState};
use primacy_core::output::Reply;
use primacy_core::store::{LeaseRecord, Record, Refusal, Released, Switchover, View};
use primacy_core::{Command, Config, Epoch, Event, Nonce, Obstacle, Position, Strict, Timer};

/// A store in which no standby is electable and leader `a` has published a position far ahead of `b`.
fn empty_quorum() -> View {
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Quorum(quorum_record(2, "a", &[])), heartbeat(2, 900)]);
    store
}

fn lagging() -> Host {
    let mut b =
        Host::started(config("b"), persistent_state("b", &[1, 2]), empty_quorum(), in_recovery(at(2, 200)));
    b.settle();
    b.take_events();
    b
}

fn request_failover(b: &mut Host, consent: bool) -> Vec<Reply> {
    b.command(Command::Failover { consent });
    b.take_replies().into_iter().map(|(_, reply)| reply).collect()
}

#[test]
fn reports_possible_loss_and_requires_acceptance() {
    let mut b = lagging();
    let (ours, published) = (at(2, 200), at(2, 900));
    assert_eq!(request_failover(&mut b, false), [Reply::MayLose { ours, published }]);
    assert_eq!(b.node.deadline(b.now), None, "no election is pending");
}

#[test]
fn unlisted_member_is_promoted_after_lease_expiry() {
    let mut b = lagging();
    assert_eq!(request_failover(&mut b, true), []);
    let (ours, published) = (at(2, 200), at(2, 900));
    assert_eq!(b.take_events(), [Event::Consented { ours, published }]);
    let before = b.now;
    b.wake_for(Timer::Election);
    assert!(b.now >= before + secs(5), "not before the lease expires");
    b.settle();
    let candidacy = b.take_events().into_iter().find(|event| matches!(event, Event::ClaimsLease { .. }));
    assert_eq!(
        candidacy,
        Some(Event::ClaimsLease { epoch: Epoch(3), right: Eligibility::Consented, position: ours })
    );
    assert_eq!(b.role(), "primary");
    let replies: Vec<_> = b.take_replies().into_iter().map(|(_, reply)| reply).collect();
    assert_eq!(replies, [Reply::SwitchedTo("b".into())]);
}

#[test]
fn earlier_switchover_refusal_does_not_answer_failover() {
    let mut b = lagging();
    let (epoch, refused) = (Epoch(2), Some(Refusal::NoCandidate));
    b.write_watched([Record::Switchover(Switchover { refused, ..Switchover::new(epoch, None) })]);
    assert_eq!(request_failover(&mut b, true), []);
    b.wake_for(Timer::Election);
    b.settle();
    assert_eq!(b.role(), "primary");
}

#[test]
fn live_leader_is_not_replaced() {
    let mut b = lagging();
    request_failover(&mut b, true);
    for _ in 0..6 {
        b.write_watched([heartbeat(2, 900)]);
        b.advance(secs(4));
        b.input(primacy_core::Input::Wake);
    }
    assert_eq!(b.role(), "standby");
    let replies: Vec<_> = b.take_replies().into_iter().map(|(_, reply)| reply).collect();
    assert_eq!(replies, [Reply::LeaderAlive]);
    b.advance(secs(30));
    b.input(primacy_core::Input::Wake);
    b.settle();
    assert_eq!(b.role(), "standby", "the acceptance has expired");
}

#[test]
fn acceptance_covers_only_known_loss() {
    let mut b = lagging();
    request_failover(&mut b, true);
    b.write_watched([heartbeat(2, 900)]);
    assert_eq!(b.take_replies(), [], "nothing was written since");
    b.write_watched([heartbeat(2, 901)]);
    let replies: Vec<_> = b.take_replies().into_iter().map(|(_, reply)| reply).collect();
    assert_eq!(replies, [Reply::LeaderAlive]);
    b.advance(secs(6));
    b.input(primacy_core::Input::Wake);
    b.settle();
    assert_eq!(b.role(), "standby", "the acceptance is void");
}

#[test]
fn acceptance_lasts_two_long_leases() {
    let mut store = empty_quorum();
    write(&mut store, [Record::Lease(LeaseRecord { ttl: secs(15), ..lease_record(2, "a") })]);
    let mut b = Host::started(config("b"), persistent_state("b", &[1, 2]), store, in_recovery(at(2, 200)));
    b.settle();
    request_failover(&mut b, true);
    for passed in (4..32).step_by(4) {
        assert_eq!(b.take_replies(), [], "after {passed} s");
        b.write_watched([heartbeat(2, 900)]);
        b.advance(secs(4));
        b.input(primacy_core::Input::Wake);
    }
    b.advance(secs(4));
    b.input(primacy_core::Input::Wake);
    let replies: Vec<_> = b.take_replies().into_iter().map(|(_, reply)| reply).collect();
    assert_eq!(replies, [Reply::LeaderAlive]);
}

#[test]
fn own_heartbeat_does_not_cancel_failover() {
    let mut store = empty_quorum();
    write(&mut store, [heartbeat(2, 150)]);
    let mut b = Host::started(config("b"), persistent_state("b", &[1, 2]), store, in_recovery(at(2, 200)));
    b.settle();
    request_failover(&mut b, true);
    b.wake_for(Timer::Election);
    b.settle_until("promoting");
    assert_eq!(b.take_replies(), []);
    b.settle();
    let replies: Vec<_> = b.take_replies().into_iter().map(|(_, reply)| reply).collect();
    assert_eq!(replies, [Reply::SwitchedTo("b".into())]);
}

#[test]
fn acceptance_applies_to_one_epoch() {
    let mut b = lagging();
    request_failover(&mut b, true);
    b.write_watched([
        Record::Lease(lease_record(3, "c")),
        Record::Epoch(epoch_record(3, "c", Some(fork_of(3)))),
        heartbeat(3, 950),
    ]);
    b.advance(secs(6));
    b.input(primacy_core::Input::Wake);
    b.settle();
    assert_ne!(b.role(), "primary");
}

#[test]
fn ineligible_member_is_refused() {
    let refused = |config: Config, copy: PersistentState| {
        let mut b = Host::started(config, copy, empty_quorum(), in_recovery(at(2, 200)));
        request_failover(&mut b, true) == [Reply::Refused(Refusal::NotEligible)]
    };
    let copy = persistent_state("b", &[1, 2]);
    assert!(!refused(config("b"), copy.clone()));
    assert!(refused(Config { priority: 0, ..config("b") }, copy.clone()));
    let foreign = PersistentState { lineage: vec![(Epoch(1), nonce_of(1)), (Epoch(2), Nonce(21))], ..copy };
    assert!(refused(config("b"), foreign), "the point of divergence is unknown");
    let mut beyond =
        Host::started(config("b"), persistent_state("b", &[1, 2]), empty_quorum(), in_recovery(at(3, 250)));
    beyond.in_flight = None;
    assert_eq!(
        request_failover(&mut beyond, true),
        [Reply::Refused(Refusal::NotEligible)],
        "the origin of timeline 3 is unknown"
    );
    let mut stopped =
        Host::started(config("b"), persistent_state("b", &[1, 2]), empty_quorum(), stopped(at(2, 200)));
    assert_eq!(stopped.op(), Some(&Op::StartStandby));
    assert_eq!(request_failover(&mut stopped, true), [Reply::Refused(Refusal::NotEligible)]);
    assert_eq!(stopped.node.failover_obstacle(), Some(Obstacle::NotRunning));
    assert_eq!(beyond.node.failover_obstacle(), Some(Obstacle::UnknownHistory));

    let mut a = Host::primary();
    assert_eq!(request_failover(&mut a, true), [Reply::AlreadyPrimary]);
    let mut empty = Host::empty("b");
    empty.start();
    assert_eq!(request_failover(&mut empty, true).len(), 1);
}

#[test]
fn an_accepted_loss_outlasts_the_release_by_a_hung_leader_and_a_slow_election() {
    let mut b = lagging();
    assert_eq!(b.node.candidacy(0), None);
    request_failover(&mut b, true);
    assert!(b.node.candidacy(0).is_some_and(|own| own.loss_accepted));
    let released = Some(Released { end: None, to: None });
    b.write_watched([Record::Lease(LeaseRecord { released, ..lease_record(2, "a") }), heartbeat(2, 950)]);
    b.settle_until("candidate");
    assert_eq!(b.op(), Some(&Op::CloseSources));
    b.wake_at(b.now + secs(90));
    b.settle();
    assert_eq!(b.role(), "primary");
}

/// Forces a failover to `b`, whose WAL ends at `position`, up to its committed claim.
fn claimed(config: Config, store: View, position: Position) -> Host {
    let lineage = Vec::from_iter(1..=position.epoch.0);
    let mut b = Host::started(config, persistent_state("b", &lineage), store, in_recovery(position));
    b.settle();
    assert_eq!(request_failover(&mut b, true), []);
    b.wake_at(b.now + secs(5));
    b.settle_until("promoting");
    b
}

#[test]
fn claim_leaves_only_the_chosen_member_electable() {
    let mut store = store_led_by_a(2);
    write(&mut store, [heartbeat(2, 9_000_000)]);
    for position in [at(2, 200), at(1, fork_of(2).lsn.0)] {
        let store = claimed(config("b"), store.clone(), position).store;
        assert_eq!(store.quorum_record.as_deref(), Some(&quorum_record(position.epoch.0, "b", &[])));
        let grounds = |name: &str, position: Position| {
            let saved = persistent_state(name, &Vec::from_iter(1..=position.epoch.0));
            let host = Host::started(config(name), saved, store.clone(), in_recovery(position));
            host.node.eligibility().map(|(grounds, _)| grounds)
        };
        assert_eq!([grounds("a", at(2, 9_000_000)), grounds("c", at(2, 9_000_000))], [None, None]);
        assert_eq!(grounds("b", position), Some(Eligibility::Leader), "the accepted loss is no lag");
    }
}

#[test]
fn another_member_can_be_forced_if_the_chosen_one_is_lost() {
    let store = claimed(config("b"), store_led_by_a(2), at(1, fork_of(2).lsn.0)).store;
    let mut c = Host::started(config("c"), persistent_state("c", &[1, 2]), store, in_recovery(at(2, 200)));
    c.wake_at(c.now + secs(60));
    c.settle();
    assert_eq!(c.role(), "standby");
    request_failover(&mut c, true);
    c.settle();
    assert_eq!(c.role(), "primary");
}

#[test]
fn claim_publishes_the_switch_point_of_an_unactivated_timeline() {
    let mut store = store_led_by_a(2);
    let claim =
        [Record::Lease(lease_record(3, "a")), Record::Epoch(epoch_record(3, "a", None)), heartbeat(3, 200)];
    write(&mut store, claim);
    let store = claimed(config("b"), store, at(3, 400)).store;
    assert_eq!(store.epochs[&Epoch(3)].fork, Some(fork_of(3)));
}

#[test]
fn strict_mode_still_counts_the_former_leader() {
    let (mut store, mut record) = (store_led_by_a(2), quorum_record(2, "a", &["b", "c"]));
    record.quorum.acks = 1;
    write(&mut store, [Record::Quorum(record)]);
    let mut b = claimed(Config { acks: 1, strict: Strict::On, ..config("b") }, store, at(2, 200));
    b.settle();
    b.wake_at(b.now + secs(1));
    b.settle();
    assert_eq!(b.role(), "primary");
    assert!(b.store.quorum_record.unwrap().quorum.members.contains_key(&"a".into()));
}
