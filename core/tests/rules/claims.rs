//! Claiming the lease for a new epoch.

use crate::host::*;
use primacy_core::event::Eligibility;
use primacy_core::store::{EpochRecord, Heartbeat, Key, LeaseRecord, Record, Request, Txn, WatchEvent};
use primacy_core::{Epoch, Event, Guard, Incarnation, Input, Lsn, Node, Nonce, Timer};
use std::sync::Arc;

/// Member `a` claiming epoch 2. It need not wait, because the store still names it as the last leader.
fn claiming() -> Host {
    let mut a = Host::last_leader(config("a"));
    a.settle_until("claiming");
    a
}

#[test]
fn claim_is_one_transaction_over_all_preconditions() {
    let mut a = claiming();
    let stands = Event::ClaimsLease { epoch: Epoch(2), right: Eligibility::Leader, position: at(1, 100) };
    assert_eq!(a.take_events().last(), Some(&stands));
    let keys = [Key::Lease, Key::Heartbeat, Key::Epoch(Epoch(2)), Key::Quorum];
    let compare = keys.map(|key| (key.clone(), a.store.revision(&key))).to_vec();
    let claim = a.take_claim();
    let nonce = claim.lease_record().nonce;
    let (epoch, holder, end) = (Epoch(2), primacy_core::Name::from("a"), Lsn(100));
    let lease_record = LeaseRecord { boot: Incarnation(7), nonce, ..lease_record(2, "a") };
    let put = vec![
        Record::Lease(lease_record),
        Record::Heartbeat(Heartbeat::new(epoch, end, nonce)),
        Record::Epoch(EpochRecord { epoch, holder, nonce, fork: None, checkpointed: false }),
    ];
    assert_eq!(claim.request, Request::Transact(Txn { compare, put }));
    assert_eq!(claim.until, a.now + ms(400));
}

#[test]
fn new_epoch_exceeds_all_known_epochs() {
    let taken = |highest: u32, lease_epoch: u32| {
        let mut state = persistent_state("a", &[1, 2]);
        state.highest = Epoch(highest);
        let mut store = store_led_by_a(2);
        write(&mut store, [Record::Lease(lease_record(lease_epoch, "a"))]);
        let mut a = Host::new(config("a"), state, store, stopped(at(2, 200)));
        a.input(Input::Guard(Guard::Idle));
        a.settle_until("claiming");
        a.take_claim().lease_record().epoch
    };
    assert_eq!(taken(2, 2), Epoch(3));
    assert_eq!(taken(2, 6), Epoch(7), "above the current epoch");
    assert_eq!(taken(5, 6), Epoch(7), "above the highest epoch seen");
}

#[test]
fn claims_have_unique_nonces() {
    let mut a = claiming();
    let first = a.take_claim();
    a.write_unwatched([heartbeat(1, 100)]);
    a.respond(&first);
    a.settle_until("claiming");
    assert_ne!(a.take_claim().lease_record().nonce, first.lease_record().nonce);
    assert_ne!(first.lease_record().nonce.0, 0, "nonce zero is reserved for manual promotions");
}

/// The expected nonces are the reference output of SplitMix64 for seed 0.
#[test]
fn nonces_are_splitmix64_of_incarnation() {
    let mut a = Host::last_leader(config("a"));
    a.node = Node::new(Arc::new(config("a")), Incarnation(0), persistent_state("a", &[1]), None);
    a.requests.clear();
    a.input(Input::Guard(Guard::Idle));
    a.settle_until("claiming");
    let first = a.take_claim();
    assert_eq!(first.lease_record().nonce, Nonce(0xe220_a839_7b1d_cdaf));
    a.write_unwatched([heartbeat(1, 100)]);
    a.respond(&first);
    a.settle_until("claiming");
    assert_eq!(a.take_claim().lease_record().nonce, Nonce(0x6e78_9e6a_a1b9_65f4));
}

#[test]
fn won_claim_counts_from_send_time() {
    let mut a = claiming();
    let claim = a.take_claim();
    a.advance(ms(390));
    a.respond(&claim);
    assert_eq!(a.take_events().last(), Some(&Event::Elected { epoch: Epoch(2), fence_in: ms(4_490 - 390) }));
    assert_eq!(a.lease_deadline(), claim.sent + ms(4_990));
    a.wake_for(Timer::Heartbeat);
    assert_eq!(a.now, claim.sent + ms(1_250), "the next heartbeat also counts from the send time");
    assert_eq!(a.node.persistent_state().highest, Epoch(2));
}

#[test]
fn watch_event_can_confirm_claim() {
    let mut a = claiming();
    let claim = a.take_claim();
    let revision = a.apply(&claim).expect("applied");
    a.advance(ms(100));
    a.input(Input::Watch(WatchEvent::Changed(revision, claim.txn().put.clone())));
    assert_eq!(a.role(), "promoting");
    assert_eq!(a.lease_deadline(), claim.sent + ms(4_990));
}

#[test]
fn applied_claim_with_unknown_outcome_counts_from_send_time() {
    let mut a = claiming();
    let claim = a.take_claim();
    a.apply(&claim).expect("applied");
    a.advance(ms(400));
    a.time_out(&claim);
    assert_eq!(a.role(), "claiming");
    a.wake_for(Timer::Retry);
    let read = a.take_read();
    a.respond(&read);
    assert_eq!(a.role(), "promoting");
    assert_eq!(a.lease_deadline(), claim.sent + ms(4_990));
}

#[test]
fn unapplied_claim_is_resent_unchanged() {
    let mut a = claiming();
    let first = a.take_claim();
    a.advance(ms(400));
    a.time_out(&first);
    assert_eq!(a.requests, [], "not before the store was read");
    a.wake_for(Timer::Retry);
    let read = a.take_read();
    assert_eq!(a.requests, []);
    a.respond(&read);
    let again = a.take_claim();
    assert_eq!(again.request, first.request);
    a.respond(&again);
    assert_eq!(a.lease_deadline(), first.sent + ms(4_990), "either attempt may have been applied");
}

#[test]
fn resent_claim_recognizes_its_first_attempt() {
    let mut a = claiming();
    let first = a.take_claim();
    a.time_out(&first);
    a.wake_for(Timer::Retry);
    let read = a.take_read();
    a.respond(&read);
    a.apply(&first).expect("applied late");
    let again = a.take_claim();
    a.respond(&again);
    assert_eq!(a.role(), "promoting");
    assert_eq!(a.lease_deadline(), first.sent + ms(4_990));
}

#[test]
fn claim_loses_to_faster_member() {
    let mut a = claiming();
    let claim = a.take_claim();
    a.write_unwatched([Record::Lease(lease_record(2, "b"))]);
    a.take_events();
    a.respond(&claim);
    assert_eq!(a.take_events(), [Event::LostElection { to: "b".into() }]);
    assert_eq!(a.role(), "standby");
    assert_eq!(a.node.lease(), None);
}

#[test]
fn claim_is_abandoned_when_leader_heartbeats() {
    let mut a = claiming();
    a.take_claim();
    a.write_watched([heartbeat(1, 100)]);
    assert_ne!(a.role(), "promoting");
    assert!(a.take_events().contains(&Event::LeaderAlive { holder: "a".into() }));
}

#[test]
fn claim_is_won_only_with_own_nonce_and_incarnation() {
    let taken_over = |change: fn(&mut LeaseRecord)| {
        let mut a = claiming();
        let claim = a.take_claim();
        let mut lease_record = claim.lease_record().clone();
        change(&mut lease_record);
        a.write_watched([Record::Lease(lease_record)]);
        assert!(a.role() == "promoting" || a.take_events().contains(&Event::LostElection { to: "a".into() }));
        a.role() == "promoting"
    };
    assert!(taken_over(|_| ()));
    assert!(!taken_over(|lease_record| lease_record.nonce.0 += 1));
    assert!(!taken_over(|lease_record| lease_record.boot = Incarnation(8)));
    assert!(!taken_over(|lease_record| {
        lease_record.released = Some(primacy_core::store::Released { end: None, to: None });
    }));
}

#[test]
fn claim_retries_after_quorum_record_changes() {
    let mut a = claiming();
    let claim = a.take_claim();
    a.write_unwatched([Record::Quorum(quorum_record(1, "a", &["b"]))]);
    a.respond(&claim);
    assert_eq!(a.role(), "claiming");
    let again = a.take_claim();
    assert_eq!(again.txn().put, claim.txn().put);
    assert!(a.apply(&again).is_some());
}

#[test]
fn claim_confirmed_at_kill_deadline_is_void() {
    let won_at = |kill_deadline: primacy_core::Time| {
        let mut a = claiming();
        let claim = a.take_claim();
        a.take_events();
        a.now = kill_deadline;
        a.respond(&claim);
        a
    };
    let kill_deadline = START + ms(4_490);
    let just_in_time = won_at(kill_deadline - us(1));
    assert_eq!(just_in_time.node.persistent_state().highest, Epoch(2));
    assert!(just_in_time.node.lease().is_some());
    let mut late = won_at(kill_deadline);
    assert!(late.node.lease().is_none());
    assert_eq!(late.take_events()[0], Event::LostLease { to: None });
    assert_eq!(late.node.persistent_state().highest, Epoch(2), "the epoch number is used up anyway");
    assert_eq!(late.role(), "claiming", "the node claims again");
    assert_eq!(late.take_claim().lease_record().epoch, Epoch(3));
}

#[test]
fn claim_waits_for_pending_request_and_retry_delay() {
    let mut b = Host::standby();
    b.input(Input::Watch(WatchEvent::Interrupted));
    let read = b.take_read();
    b.time_out(&read);
    let released = Some(primacy_core::store::Released { end: Some(Lsn(200)), to: None });
    b.write_watched([Record::Lease(LeaseRecord { released, ..lease_record(2, "a") })]);
    let probe = b.take_operation();
    b.complete(&probe);
    assert_eq!(b.requests, []);
    b.advance(ms(100));
    b.input(Input::Wake);
    let read = b.take_read();
    assert_eq!(b.role(), "standby", "one request at a time");
    b.respond(&read);
    assert_eq!(b.role(), "claiming");
}

#[test]
fn lease_uses_claimants_ttl() {
    let mut settings = config("a");
    settings.ttl = secs(10);
    let mut a = Host::last_leader(settings);
    a.settle_until("claiming");
    assert_eq!(a.take_claim().lease_record().ttl, secs(10));
}

#[test]
fn claim_is_not_resent_after_store_rollback() {
    let mut a = claiming();
    let claim = a.take_claim();
    a.take_events();
    write(&mut a.store, [Record::Epoch(epoch_record(2, "", None))]);
    a.time_out(&claim);
    a.pass_retry_delay();
    let read = a.take_read();
    a.respond(&read);
    a.settle();
    assert_eq!((a.role(), &a.requests[..]), ("standby", &[][..]));
    assert_eq!(a.take_events(), [], "no lost election is reported");
}

#[test]
fn store_rollback_ends_claim() {
    let mut a = claiming();
    let claim = a.take_claim();
    a.store = primacy_core::store::View::default();
    let effects = a.respond(&claim);
    assert_eq!(a.role(), "frozen", "{effects:?}");
    let pending: Vec<_> = a.requests.iter().flat_map(|pending| &pending.txn().put).collect();
    assert!(!pending.iter().any(|record| matches!(record, Record::Lease(_))), "{pending:?}");
}
