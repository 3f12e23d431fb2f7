//! The order in which members claim a released lease, and the precedence of the last leader.

use crate::election::{TTL, election_at, lagging_candidate, published, release};
use crate::host::*;
use primacy_core::event::Eligibility;
use primacy_core::instance::{Instance, Op};
use primacy_core::store::{Heartbeat, LeaseRecord, Record, Released, WatchEvent};
use primacy_core::{DataDirId, Epoch, Event, Input, Lsn, Nonce, Position, Span};

#[test]
fn position_is_probed_after_release() {
    let mut b = Host::standby();
    b.write_watched([release(Some(250), Some("b"))]);
    assert_eq!(b.op(), Some(&Op::Probe));
    assert_eq!(b.role(), "standby");
    let probe = b.take_operation();
    b.postgres = at_position(at(2, 250));
    b.complete(&probe);
    assert_eq!(b.role(), "claiming");
    assert!(b.take_events().contains(&Event::ClaimsLease {
        epoch: Epoch(3),
        right: Eligibility::HandedOver,
        position: at(2, 250)
    }));
    assert_eq!(b.op(), None, "no second probe");
}

/// Standby `b` at this position, still streaming from `a`.
fn at_position(position: Position) -> Instance {
    let source = Some(("a".into(), Epoch(2)));
    Instance::Standby { data: data(position), source, streaming: true, ready: true, starved: false }
}

/// The delay between the release and the turn of `b`, if `b` is at this position.
fn turn_after(release: Record, position: Position) -> Span {
    let mut b = Host::standby();
    b.observe(at_position(position));
    b.advance(secs(1));
    let seen = b.now;
    b.write_watched([release]);
    let probe = b.take_operation();
    b.complete(&probe);
    if b.role() != "standby" {
        return secs(0);
    }
    election_at(&b).expect("a turn").since(seen)
}

#[test]
fn switchover_target_with_all_wal_claims_first() {
    assert_eq!(turn_after(release(Some(200), Some("b")), at(2, 200)), secs(0));
    assert_eq!(
        turn_after(release(Some(200), None), at(2, 200)),
        secs(0),
        "any complete standby, if no target is named"
    );
    assert_eq!(
        turn_after(release(Some(200), Some("c")), at(2, 200)),
        secs(1),
        "then other standbys with all WAL"
    );
    assert_eq!(
        turn_after(release(Some(201), Some("b")), at(2, 200)),
        secs(3),
        "finally standbys that lack WAL"
    );
    assert_eq!(
        turn_after(release(Some(200), Some("b")), at(1, 100)),
        secs(3),
        "the same on an older timeline"
    );
}

#[test]
fn unclean_release_starts_election_immediately() {
    let mut b = Host::standby();
    b.advance(secs(1));
    b.write_watched([release(None, None)]);
    let probe = b.take_operation();
    b.complete(&probe);
    let read = b.take_read();
    b.respond(&read);
    assert_eq!(b.role(), "candidate");
    assert!(b.take_events().contains(&Event::SawRelease { holder: "a".into() }));
}

#[test]
fn other_complete_standby_claims_in_its_turn() {
    let mut b = Host::standby();
    b.write_watched([release(Some(200), Some("c"))]);
    let probe = b.take_operation();
    b.complete(&probe);
    b.wake_at(START + secs(1) - us(1));
    assert_eq!((b.role(), b.requests.len()), ("standby", 0));
    b.wake_at(START + secs(1));
    assert_eq!(b.role(), "claiming");
}

/// Member `a` running as a standby at 2/200. It wrote the current quorum record.
fn old_leader(lease_record: LeaseRecord) -> Host {
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Lease(lease_record)]);
    let mut a = Host::started(config("a"), persistent_state("a", &[1, 2]), store, in_recovery(at(2, 200)));
    if let Some(again) = a.in_flight.take() {
        a.complete(&again);
    }
    a
}

#[test]
fn last_leader_claims_immediately() {
    assert_eq!(old_leader(lease_record(2, "a")).role(), "claiming");
}

#[test]
fn last_leader_yields_to_switchover_target() {
    let released = Some(Released { end: Some(Lsn(999)), to: Some("b".into()) });
    let mut a = old_leader(LeaseRecord { released, ..lease_record(2, "a") });
    assert_eq!(election_at(&a), Some(START + secs(2)));
    a.wake_at(START + secs(2));
    let read = a.take_read();
    a.respond(&read);
    assert_eq!(a.role(), "claiming");
    assert!(a.take_events().contains(&Event::ClaimsLease {
        epoch: Epoch(3),
        right: Eligibility::Leader,
        position: at(2, 200)
    }));
}

#[test]
fn last_leader_claims_after_unactivated_successor() {
    let mut a = old_leader(lease_record(3, "b"));
    assert_eq!(a.role(), "standby");
    assert_eq!(election_at(&a), Some(START + TTL));
    a.wake_at(START + TTL);
    let read = a.take_read();
    a.respond(&read);
    assert_eq!(a.role(), "claiming", "the previous quorum record still applies");
}

/// `a` switched over to `b`, whose promotion failed. `a` has all WAL, and `c` may lack some.
#[test]
fn last_leader_goes_first_after_successor_gives_up() {
    let released = Some(Released { end: None, to: None });
    let released_lease = LeaseRecord { released, ..lease_record(3, "b") };
    assert_eq!(old_leader(released_lease.clone()).role(), "claiming");
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Lease(released_lease)]);
    let c = Host::started(config("c"), persistent_state("c", &[1, 2]), store, in_recovery(at(2, 199)));
    assert_eq!(election_at(&c), Some(START + secs(1)));
}

/// The leader's storage lost confirmed writes, or an older data directory was restored, so standbys may have
/// more WAL.
#[test]
fn last_leader_that_lost_wal_competes_normally() {
    let led = |end, of| {
        let mut store = store_led_by_a(2);
        write(&mut store, [heartbeat(of, end)]);
        let mut a =
            Host::started(config("a"), persistent_state("a", &[1, 2]), store, in_recovery(at(2, 200)));
        if let Some(again) = a.in_flight.take() {
            a.complete(&again);
        }
        a
    };
    // The first end of a page beyond the lag limit.
    let beyond = 1_048_576 + 8_192;
    assert_eq!(led(1_048_576, 2).role(), "claiming", "the published end may be inside a WAL record");
    assert_eq!(led(beyond, 3).role(), "standby", "an unactivated successor carried the position over");
    let mut a = led(beyond, 2);
    assert_eq!((a.role(), election_at(&a)), ("standby", Some(START + TTL)));
    a.wake_at(START + TTL);
    let read = a.take_read();
    a.respond(&read);
    assert_eq!(a.role(), "candidate");
}

/// The leader was re-elected with its remaining WAL but never activated, so no quorum record mentions its new
/// timeline.
#[test]
fn reelected_leader_that_lost_wal_may_retry() {
    let mut store = store_led_by_a(2);
    let again = Record::Epoch(epoch_record(3, "a", None));
    write(&mut store, [Record::Lease(lease_record(3, "a")), again, heartbeat(3, 900_000_000)]);
    let mut a = Host::started(config("a"), persistent_state("a", &[1, 2, 3]), store, in_recovery(at(3, 210)));
    a.settle_until("claiming");
    assert_eq!(a.role(), "claiming");
}

#[test]
fn wal_written_before_activation_is_not_published() {
    let mut b = lagging_candidate(200);
    let claim = b.take_claim();
    b.respond(&claim);
    b.acknowledge_arms();
    let promote = b.take_operation();
    b.complete(&promote);
    let activation = b.take_heartbeat();
    b.time_out(&activation);
    b.observe(Instance::Stopped { data: data(at(3, 300)), clean: false, signal: false });
    b.pass_retry_delay();
    b.settle();
    assert!(
        b.store.lease.as_ref().is_some_and(|lease_record| lease_record.released.is_some()),
        "the lease is released"
    );
    assert_eq!(published(&b.store), 200);
}

#[test]
fn unactivated_leader_republishes_its_switch_point() {
    let mut store = store_led_by_a(2);
    let again = Record::Epoch(epoch_record(3, "a", None));
    write(&mut store, [Record::Lease(lease_record(3, "a")), again, heartbeat(3, 150)]);
    let mut a = Host::started(config("a"), persistent_state("a", &[1, 2, 3]), store, in_recovery(at(3, 250)));
    a.settle_until("claiming");
    assert_eq!(a.take_claim().put()[1], heartbeat(4, 200), "timeline 3 began at this position");
}

/// Member `b` on the timeline of its own epoch 3, which was never activated because PostgreSQL crashed after
/// the promotion.
fn promoted_without_activation(lineage: &[u32]) -> Host {
    let mut store = store_led_by_a(2);
    let released = Some(Released { end: None, to: None });
    write(
        &mut store,
        [Record::Quorum(quorum_record(2, "a", &["b"])), Record::Epoch(epoch_record(3, "b", None))],
    );
    write(&mut store, [Record::Lease(LeaseRecord { released, ..lease_record(3, "b") }), heartbeat(3, 200)]);
    Host::new(config("b"), persistent_state("b", lineage), store, in_recovery(at(3, 250)))
}

#[test]
fn unactivated_promoted_member_can_be_reelected() {
    let mut b = promoted_without_activation(&[1, 2, 3]);
    b.start();
    b.wake_at(b.now + secs(1));
    b.settle_until("candidate");
    b.wake_at(b.now + secs(2));
    b.settle_until("claiming");
    let pledged = b.store.wal_seals[&"b".into()].position;
    assert_eq!(pledged, at(2, 200), "WAL written before activation does not improve the rank");
    b.settle();
    assert_eq!(b.role(), "primary");
    let forks = [3, 4].map(|epoch| b.store.epochs[&Epoch(epoch)].fork);
    assert_eq!(forks, [Some(at(2, 200)), Some(at(3, 250))]);
}

/// Member `b` about to be promoted. `a` was re-elected but never activated, and its WAL reached `b` after the
/// last probe.
fn advanced_since_last_probe() -> Host {
    let mut store = store_led_by_a(2);
    write(
        &mut store,
        [Record::Lease(lease_record(3, "a")), Record::Epoch(epoch_record(3, "a", None)), heartbeat(3, 200)],
    );
    let mut b = Host::new(config("b"), persistent_state("b", &[1, 2]), store, in_recovery(at(2, 200)));
    b.start();
    b.wake_at(b.now + TTL);
    b.settle_until("candidate");
    b.wake_at(b.now + secs(2));
    b.settle_until("promoting");
    b.postgres = in_recovery(at(3, 250));
    b
}

#[test]
fn new_leader_records_switch_points_it_followed_unobserved() {
    let forks = |b: &Host| [3, 4].map(|epoch| b.store.epochs[&Epoch(epoch)].fork);
    let both = [Some(at(2, 200)), Some(at(3, 250))];
    let mut b = advanced_since_last_probe();
    b.settle();
    assert_eq!((b.role(), forks(&b)), ("primary", both), "standbys need both switch points to follow");

    let mut b = advanced_since_last_probe();
    b.acknowledge_arms();
    let promote = b.take_operation();
    b.input(Input::Watch(WatchEvent::Interrupted));
    let read = b.take_read();
    b.complete(&promote);
    let activation = b.take_heartbeat();
    b.respond(&activation);
    assert_eq!((b.role(), forks(&b)[0]), ("primary", None), "nothing is recorded from a stale view");
    b.respond(&read);
    b.settle();
    assert_eq!(forks(&b), both);
}

#[test]
fn no_candidacy_with_timeline_outside_lineage() {
    let mut b = promoted_without_activation(&[1, 2]);
    b.start();
    assert_eq!(election_at(&b), None);
}

#[test]
fn last_leader_needs_its_original_data_dir() {
    let mut store = store_led_by_a(2);
    let mut state = quorum_record(2, "a", &["b"]);
    state.leader_copy = DataDirId(1);
    write(&mut store, [Record::Quorum(state)]);
    let mut a = Host::new(config("a"), persistent_state("a", &[1, 2]), store, in_recovery(at(2, 200)));
    a.start();
    assert_eq!((a.role(), election_at(&a)), ("standby", None));
}

#[test]
fn heartbeat_of_any_epoch_resets_expiry() {
    let mut b = Host::standby();
    b.advance(secs(4));
    b.write_watched([Record::Heartbeat(Heartbeat::new(Epoch(1), Lsn(1), Nonce(0)))]);
    assert_eq!(election_at(&b), Some(START + secs(4) + TTL), "any change of the record counts");
}

#[test]
fn switchover_target_needs_leaders_epoch_in_lineage() {
    // The source of `b` was re-cloned from `c` and moved `b` onto a timeline that its agent has not recorded.
    let mut store = store_led_by_a(1);
    let released = Some(Released { end: Some(Lsn(200)), to: Some("b".into()) });
    write(
        &mut store,
        [Record::Epoch(epoch_record(2, "c", None)), Record::Quorum(quorum_record(2, "c", &["a", "b"]))],
    );
    write(&mut store, [Record::Lease(LeaseRecord { released, ..lease_record(2, "c") })]);
    let then = |lineage: &[u32]| {
        let mut b = Host::started(
            config("b"),
            persistent_state("b", lineage),
            store.clone(),
            in_recovery(at(2, 200)),
        );
        let probe = b.take_operation();
        b.complete(&probe);
        b.role()
    };
    assert_eq!(then(&[1, 2]), "claiming");
    assert_eq!(then(&[1]), "standby");
}
