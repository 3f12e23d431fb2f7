//! Lease renewal by heartbeats, and the end of a lease.

use crate::host::*;
use primacy_core::instance::{Instance, Op};
use primacy_core::store::{Key, LeaseRecord, QuorumRecord, Record, Switchover, WatchEvent};
use primacy_core::{Epoch, Event, Incarnation, Input, Nonce, Output, Timer};

#[test]
fn heartbeat_compares_lease_and_publishes_wal_end() {
    let mut a = Host::primary();
    a.observe(writable(at(2, 345), &[]));
    let (lease_record, heartbeat) = (a.store.revision(&Key::Lease), a.store.revision(&Key::Heartbeat));
    a.wake_for(Timer::Heartbeat);
    let sent = a.take_heartbeat();
    assert_eq!(sent.txn().compare, [(Key::Lease, lease_record), (Key::Heartbeat, heartbeat)]);
    assert_eq!(sent.put(), [self::heartbeat(2, 345)]);
    assert_eq!(sent.until, a.now + ms(2_500), "the response counts for half of the ttl");
}

#[test]
fn heartbeats_are_sent_every_quarter_ttl() {
    let mut a = Host::primary();
    let before = a.now;
    assert_eq!(a.wake_at(before + ms(1_250) - us(1)), []);
    a.wake_at(before + ms(1_250));
    let first = a.take_heartbeat();
    a.advance(ms(300));
    a.respond(&first);
    assert_eq!(
        a.node.deadline(a.now),
        Some((first.sent + ms(1_250), Timer::Heartbeat)),
        "the interval counts from the send time"
    );
}

#[test]
fn one_heartbeat_in_flight() {
    let mut a = Host::primary();
    a.wake_for(Timer::Heartbeat);
    a.advance(ms(399));
    assert_eq!(a.input(Input::Wake), []);
    assert_eq!(a.requests.len(), 1);
}

#[test]
fn lease_deadline_counts_from_heartbeat_send_time() {
    let mut a = Host::primary();
    a.wake_for(Timer::Heartbeat);
    let heartbeat = a.take_heartbeat();
    a.advance(ms(399));
    let effects = a.respond(&heartbeat);
    assert_eq!(a.lease_deadline(), heartbeat.sent + ms(4_990));
    assert_eq!(
        effects,
        [Output::Arm { epoch: Epoch(2), until: heartbeat.sent + ms(4_490) }],
        "the kill deadline advances"
    );
}

#[test]
fn timed_out_heartbeat_extends_nothing_and_is_retried() {
    let mut a = Host::primary();
    let before = a.lease_deadline();
    a.wake_for(Timer::Heartbeat);
    let lost = a.take_heartbeat();
    a.advance(ms(400));
    let authority_left = before.since(a.now);
    assert_eq!(a.time_out(&lost), [Output::Event(Event::HeartbeatMissed { authority_left })]);
    assert_eq!(a.lease_deadline(), before);
    assert_eq!(a.wake_at(lost.sent + ms(500) - us(1)), []);
    a.wake_at(lost.sent + ms(500));
    let again = a.take_heartbeat();
    assert_eq!((&again.txn().compare, again.put()), (&lost.txn().compare, lost.put()));
    a.respond(&again);
    assert_eq!(
        a.lease_deadline(),
        again.sent + ms(4_990),
        "the retry's comparisons held, so the first heartbeat can never be applied"
    );
}

#[test]
fn earliest_unconfirmed_heartbeat_sets_deadline() {
    let mut a = Host::primary();
    a.wake_for(Timer::Heartbeat);
    let first = a.take_heartbeat();
    a.advance(ms(400));
    a.time_out(&first);
    a.wake_for(Timer::Heartbeat);
    let second = a.take_heartbeat();
    a.apply(&second).expect("the second was applied");
    a.advance(ms(400));
    a.time_out(&second);
    a.wake_for(Timer::Heartbeat);
    let third = a.take_heartbeat();
    a.respond(&third);
    assert_eq!(a.lease_deadline(), first.sent + ms(4_990), "it is unknown which heartbeat was applied");
    let next = a.take_heartbeat();
    assert_eq!(next.sent, a.now, "sent immediately, because the revision is known");
    a.respond(&next);
    assert_eq!(a.lease_deadline(), next.sent + ms(4_990));
}

/// etcd was restored with bumped revisions, so the restore goes undetected, but this node's last heartbeat is
/// gone.
#[test]
fn restored_older_heartbeat_confirms_no_pending_one() {
    let mut a = Host::primary();
    let restored = a.store.heartbeat.clone();
    a.wake_for(Timer::Heartbeat);
    let known = a.take_heartbeat();
    a.respond(&known);
    a.wake_for(Timer::Heartbeat);
    let lost = a.take_heartbeat();
    a.time_out(&lost);
    a.store.heartbeat = restored;
    a.store.as_of.0 += 1_000;
    a.wake_for(Timer::Heartbeat);
    let refused = a.take_heartbeat();
    a.respond(&refused);
    assert_eq!(a.lease_deadline(), known.sent + ms(4_990));
    let next = a.take_heartbeat();
    a.respond(&next);
    assert_eq!(a.lease_deadline(), next.sent + ms(4_990), "the lease is still renewed");
}

#[test]
fn heartbeats_are_unique() {
    let mut a = Host::primary();
    let mut heartbeats = std::collections::BTreeSet::new();
    for _ in 0..3 {
        a.wake_for(Timer::Heartbeat);
        let heartbeat = a.take_heartbeat();
        assert!(
            heartbeats.insert(format!("{:?}", heartbeat.txn().put)),
            "only the nonce distinguishes heartbeats of an idle cluster"
        );
        a.respond(&heartbeat);
    }
}

#[test]
fn rejection_resolves_earlier_unknown_heartbeats() {
    let mut a = Host::primary();
    a.wake_for(Timer::Heartbeat);
    let first = a.take_heartbeat();
    a.apply(&first);
    a.time_out(&first);
    a.wake_for(Timer::Heartbeat);
    let second = a.take_heartbeat();
    a.respond(&second);
    let third = a.take_heartbeat();
    a.apply(&third);
    a.time_out(&third);
    a.wake_for(Timer::Heartbeat);
    let fourth = a.take_heartbeat();
    a.respond(&fourth);
    assert_eq!(a.lease_deadline(), third.sent + ms(4_990));
}

#[test]
fn heartbeat_of_an_earlier_leader_confirms_nothing() {
    let mut a = Host::primary();
    let before = a.lease_deadline();
    a.wake_for(Timer::Heartbeat);
    let lost = a.take_heartbeat();
    a.time_out(&lost);
    a.wake_for(Timer::Heartbeat);
    let refused = a.take_heartbeat();
    a.write_unwatched([heartbeat(1, 100)]);
    a.respond(&refused);
    assert_eq!(a.lease_deadline(), before);
}

/// A switchover request that this primary must refuse, because it has no streaming standby.
fn switchover_request(to: Option<&str>) -> Record {
    Record::Switchover(Switchover::new(Epoch(2), to.map(Into::into)))
}

#[test]
fn rejection_by_other_record_confirms_no_heartbeat() {
    let mut a = Host::primary();
    let before = a.lease_deadline();
    let stop = a.shut_down();
    a.wake_for(Timer::Heartbeat);
    let lost = a.take_heartbeat();
    a.time_out(&lost);
    a.complete(&stop);
    a.pass_retry_delay();
    let refused = a.take_heartbeat();
    // Another member rewrites the quorum record, as it would after seeing a later epoch than the store has.
    let quorum_record = a.store.quorum_record.clone().expect("a quorum record");
    a.write_unwatched([Record::Quorum(QuorumRecord::clone(&quorum_record.value))]);
    a.respond(&refused);
    assert_eq!(a.lease_deadline(), before, "the heartbeat record is unchanged, so none was applied");
    let third = a.take_heartbeat();
    a.apply(&lost).expect("applied late");
    a.respond(&third);
    assert_eq!(
        a.lease_deadline(),
        lost.sent + ms(4_990),
        "the deadline counts from the earliest unconfirmed heartbeat"
    );
}

#[test]
fn heartbeat_carries_no_records_while_outcome_is_unknown() {
    let mut a = Host::primary();
    a.wake_for(Timer::Heartbeat);
    let lost = a.take_heartbeat();
    a.time_out(&lost);
    a.write_watched([switchover_request(None)]);
    a.wake_for(Timer::Heartbeat);
    let next = a.take_heartbeat();
    assert_eq!(next.txn().put.len(), 1);
    a.respond(&next);
    assert_eq!(a.take_heartbeat().txn().put.len(), 2);
}

#[test]
fn leader_writes_travel_in_immediate_heartbeat() {
    let mut a = Host::primary();
    a.advance(ms(10));
    a.write_watched([switchover_request(None)]);
    let heartbeat = a.take_heartbeat();
    let keys: Vec<_> = heartbeat.txn().put.iter().map(Record::key).collect();
    assert_eq!(keys, [Key::Heartbeat, Key::Switchover]);
    let compared: Vec<_> = heartbeat.txn().compare.iter().map(|(key, _)| key.clone()).collect();
    assert_eq!(compared, [Key::Lease, Key::Heartbeat, Key::Switchover]);
    let revisions = heartbeat.txn().compare.iter().all(|(key, revision)| a.store.revision(key) == *revision);
    assert!(revisions, "the comparisons use the last revisions read");
}

#[test]
fn retry_delay_defers_writes_but_not_due_heartbeat() {
    let mut a = Host::primary();
    let before = a.now;
    a.wake_at(before + ms(1_200));
    a.input(Input::Watch(WatchEvent::Interrupted));
    let read = a.take_read();
    a.time_out(&read);
    a.write_watched([switchover_request(None)]);
    assert_eq!(a.requests, []);
    a.wake_at(before + ms(1_250));
    a.take_heartbeat();

    let mut a = Host::primary();
    a.advance(ms(1));
    a.input(Input::Watch(WatchEvent::Interrupted));
    let read = a.take_read();
    a.time_out(&read);
    a.write_watched([switchover_request(None)]);
    a.wake_at(a.now + ms(100) - us(1));
    assert_eq!(a.requests, []);
    a.wake_at(a.now + us(1));
    a.take_heartbeat();
}

#[test]
fn clean_stop_begins_one_second_before_kill_deadline() {
    let mut a = Host::primary();
    let kill_deadline = a.kill_deadline();
    a.wake_at(kill_deadline - secs(1) - us(1));
    assert_eq!(a.role(), "primary");
    a.wake_at(kill_deadline - secs(1));
    assert_eq!(a.take_events(), [Event::LeaseEnds { fence_in: secs(1) }]);
    let stop = a.take_operation();
    assert_eq!(stop.operation.op, Op::Stop);
    a.wake_at(kill_deadline - us(1));
    assert!(matches!(a.take_events()[..], [Event::HeartbeatMissed { .. }]), "the end is reported once");
    assert_eq!(a.op(), None);
    assert_eq!(a.node.lease().map(|lease| lease.authority), Some(kill_deadline + ms(500)));
    a.wake_at(kill_deadline);
    assert_eq!(a.op(), Some(&Op::Kill), "the clean stop has run out of time");
}

#[test]
fn failed_probe_keeps_published_wal_end() {
    let mut a = Host::primary();
    a.observe(Instance::Unknown);
    a.wake_for(Timer::Heartbeat);
    let unprobed = a.take_heartbeat();
    assert_eq!(unprobed.put(), [heartbeat(2, 100)], "the previously published position");
    a.respond(&unprobed);
    let probe = a.take_operation();
    a.postgres = writable(at(2, 300), &[]);
    a.complete(&probe);
    a.wake_for(Timer::Heartbeat);
    assert_eq!(a.take_heartbeat().put()[0], heartbeat(2, 300));
}

#[test]
fn quorum_change_keeps_published_wal_end() {
    let mut a = Host::primary();
    a.observe(writable(at(2, 300), &[]));
    a.wake_for(Timer::Heartbeat);
    let published = a.take_heartbeat();
    a.respond(&published);
    a.write_watched([Record::Member(member("d", 1))]);
    a.observe(writable(at(2, 100), &[("d", 100)]));
    let change = a.take_heartbeat();
    assert_eq!(change.put()[0], heartbeat(2, 300));
    assert!(matches!(change.txn().put[1..], [Record::Quorum(_), Record::Epoch(_)]), "{:?}", change.txn().put);
}

#[test]
fn kill_deadline_ends_lease_and_kills_postgres() {
    let mut a = Host::primary();
    a.wake_at(a.kill_deadline());
    assert_eq!(a.take_events(), [Event::LostLease { to: None }]);
    assert_eq!(a.node.lease(), None);
    assert_eq!(a.op(), Some(&Op::Kill));
}

#[test]
fn lease_taken_by_another_is_dropped_immediately() {
    let mut a = Host::primary();
    a.write_watched([Record::Lease(lease_record(3, "b"))]);
    assert_eq!(a.take_events(), [Event::LostLease { to: Some("b".into()) }]);
    assert_eq!(a.op(), Some(&Op::Kill));
    assert_eq!(a.node.lease_deadline(), None);
}

#[test]
fn heartbeat_rejected_by_new_leader_ends_lease() {
    let mut a = Host::primary();
    a.wake_for(Timer::Heartbeat);
    let heartbeat = a.take_heartbeat();
    a.write_unwatched([Record::Lease(lease_record(3, "b"))]);
    a.respond(&heartbeat);
    assert_eq!(a.take_events(), [Event::LostLease { to: Some("b".into()) }]);
    assert_eq!(a.node.lease_deadline(), None);
}

#[test]
fn lease_ownership_needs_epoch_nonce_and_incarnation() {
    let own = Host::primary().node.view().lease.as_ref().expect("a lease record").value.as_ref().clone();
    let others = [
        changed(&own, |lease_record| lease_record.epoch = Epoch(3)),
        changed(&own, |lease_record| lease_record.nonce = Nonce(lease_record.nonce.0 + 1)),
        changed(&own, |lease_record| lease_record.boot = Incarnation(lease_record.boot.0 + 1)),
    ];
    for other in others {
        let mut a = Host::primary();
        a.write_watched([Record::Lease(other)]);
        assert_eq!(a.take_events(), [Event::LostLease { to: Some("a".into()) }]);
    }
    let mut a = Host::primary();
    a.write_watched([Record::Lease(own)]);
    assert_eq!(a.role(), "primary");
}

fn changed(own: &LeaseRecord, change: impl Fn(&mut LeaseRecord)) -> LeaseRecord {
    let mut lease_record = own.clone();
    change(&mut lease_record);
    lease_record
}

#[test]
fn heartbeat_response_after_lease_loss_is_ignored() {
    let mut a = Host::primary();
    a.wake_for(Timer::Heartbeat);
    let heartbeat = a.take_heartbeat();
    a.wake_at(a.kill_deadline());
    a.take_events();
    a.respond(&heartbeat);
    assert_eq!(a.node.lease(), None);
    assert_eq!(a.pending_arms, []);
}

#[test]
fn is_primary_until_lease_deadline() {
    let a = Host::primary();
    assert!(a.node.is_primary(a.lease_deadline() - us(1)));
    assert!(!a.node.is_primary(a.lease_deadline()), "the deadline applies without a wake-up");
    assert!(!Host::standby().node.is_primary(START));
}

#[test]
fn leader_without_writable_postgres_is_not_primary() {
    let mut a = Host::primary();
    a.observe(stopped(at(2, 100)));
    assert_eq!(a.role(), "primary", "PostgreSQL is being restarted");
    assert!(!a.node.is_primary(a.now));
}

#[test]
fn late_watch_event_of_own_heartbeat_keeps_lease() {
    let mut a = Host::primary();
    a.observe(writable(at(2, 300), &[]));
    a.wake_for(Timer::Heartbeat);
    let first = a.take_heartbeat();
    let revision = a.apply(&first).expect("applied");
    a.time_out(&first);
    a.observe(Instance::Unknown);
    a.wake_for(Timer::Heartbeat);
    assert_eq!(a.take_heartbeat().put()[0], heartbeat(2, 100), "the last position confirmed in the store");
    a.input(Input::Watch(WatchEvent::Changed(revision, vec![heartbeat(2, 300)])));
    assert_eq!(a.role(), "primary");
}
