//! Elections: which members may become candidates, when, and in which order they claim the lease.

use crate::host::*;
use primacy_core::event::Eligibility;
use primacy_core::instance::{Failure, Instance, Op, PersistentState};
use primacy_core::store::{
    Key, LeaseRecord, Record, Released, Request, Response, Txn, TxnResult, WalSeal, WatchEvent,
};
use primacy_core::{DataDirId, Epoch, Event, Guard, Input, Lsn, Nonce, Output, Position, Span, Time, Timer};
use std::sync::Arc;

/// The lease duration in these tests.
pub(crate) const TTL: Span = secs(5);

pub(crate) fn election_at(host: &Host) -> Option<Time> {
    host.node.deadline(host.now).filter(|(_, why)| *why == Timer::Election).map(|(time, _)| time)
}

/// The lease record of `a` in epoch 2 after its release.
pub(crate) fn release(end: Option<u64>, to: Option<&str>) -> Record {
    let released = Some(Released { end: end.map(Lsn), to: to.map(Into::into) });
    Record::Lease(LeaseRecord { released, ..lease_record(2, "a") })
}

/// Member `b` just after a store read has confirmed that the lease of `a` expired.
fn candidate() -> Host {
    candidate_of(Host::standby())
}

fn candidate_of(mut b: Host) -> Host {
    b.wake_at(START + TTL);
    let read = b.take_read();
    b.respond(&read);
    assert_eq!(b.role(), "candidate");
    b
}

/// Like [`candidate`], after it has stopped streaming and published its WAL seal.
fn sealed_candidate() -> Host {
    store_seal(candidate())
}

fn store_seal(mut b: Host) -> Host {
    let close = b.take_operation();
    b.complete(&close);
    let write = b.take_write();
    b.respond(&write);
    b.take_events();
    b
}

#[test]
fn lease_expires_after_ttl_without_change() {
    let mut b = Host::standby();
    assert_eq!(b.node.unchanged_since(), START);
    assert_eq!(election_at(&b), Some(START + TTL));
    b.wake_at(START + TTL - us(1));
    assert_eq!(b.requests, []);
    b.wake_at(START + TTL);
    b.take_read();
}

#[test]
fn changed_record_at_same_revision_resets_expiry() {
    // etcd was restored and has assigned the same revisions to different writes.
    let restored: [fn(&mut Host); 2] = [
        |b| Arc::make_mut(&mut b.store.lease.as_mut().unwrap().value).nonce = Nonce(99),
        |b| Arc::make_mut(&mut b.store.heartbeat.as_mut().unwrap().value).mark = Nonce(99),
    ];
    for changes in restored {
        let mut b = Host::standby();
        b.advance(secs(4));
        changes(&mut b);
        b.input(Input::Watch(WatchEvent::Interrupted));
        let read = b.take_read();
        b.respond(&read);
        assert_eq!(election_at(&b), Some(START + secs(4) + TTL));
    }
}

/// Simulates a restored store in which a live leader's lease has the same revision as the expired one.
fn restored(b: &mut Host) {
    let lease_record = Arc::make_mut(&mut b.store.lease.as_mut().unwrap().value);
    (lease_record.holder, lease_record.nonce) = ("c".into(), Nonce(99));
}

#[test]
fn candidate_detects_other_lease_at_same_revision() {
    let mut b = sealed_candidate();
    b.advance(secs(30));
    restored(&mut b);
    b.input(Input::Watch(WatchEvent::Interrupted));
    assert_eq!(b.role(), "candidate");
    assert!(
        !b.requests.iter().any(|pending| pending.request != Request::Read),
        "no claim may precede the read: {:?}",
        b.requests
    );
    let read = b.take_read();
    b.respond(&read);
    assert_eq!(b.role(), "standby");
    assert_eq!(b.take_events().last(), Some(&Event::LostElection { to: "c".into() }));
    assert_eq!(election_at(&b), Some(b.now + TTL));
}

#[test]
fn claimant_detects_other_lease_at_same_revision() {
    let mut b = sealed_candidate();
    b.wake_for(Timer::Election);
    assert_eq!(b.role(), "claiming");
    let claim = b.take_claim();
    b.advance(ms(400));
    b.time_out(&claim);
    restored(&mut b);
    b.wake_for(Timer::Retry);
    let read = b.take_read();
    b.respond(&read);
    assert_eq!(b.role(), "standby");
    assert_eq!(election_at(&b), Some(b.now + TTL));
}

#[test]
fn expiry_uses_ttl_of_lease_record() {
    let mut b = Host::standby();
    b.write_watched([Record::Lease(LeaseRecord { ttl: secs(30), ..lease_record(2, "a") })]);
    assert_eq!(election_at(&b), Some(START + secs(30)));
}

#[test]
fn observed_lease_change_restarts_expiry() {
    let mut b = Host::standby();
    b.advance(secs(1));
    b.write_watched([heartbeat(2, 201)]);
    assert_eq!(election_at(&b), Some(START + secs(1) + TTL));
    b.advance(secs(1));
    b.write_watched([Record::Lease(lease_record(2, "a"))]);
    assert_eq!(election_at(&b), Some(START + secs(2) + TTL));
    b.advance(secs(1));
    b.write_watched([Record::Quorum(quorum_record(2, "a", &["b", "c"]))]);
    assert_eq!(election_at(&b), Some(START + secs(2) + TTL), "a quorum record is not a heartbeat");
}

#[test]
fn expiry_is_confirmed_by_later_read() {
    let mut b = Host::standby();
    b.wake_at(START + TTL - us(1));
    b.input(Input::Watch(WatchEvent::Interrupted));
    let early = b.take_read();
    b.advance(us(1));
    b.respond(&early);
    assert_eq!(b.role(), "standby");
    let read = b.take_read();
    b.respond(&read);
    assert_eq!(b.role(), "candidate");
    assert!(b.take_events().contains(&Event::LeaseExpired { holder: "a".into(), after: TTL }));
}

#[test]
fn read_sent_at_expiry_confirms_it() {
    let mut b = Host::standby();
    b.wake_at(START + TTL);
    let read = b.take_read();
    assert_eq!(read.sent, START + TTL);
    b.respond(&read);
    assert_eq!(b.role(), "candidate");
}

#[test]
fn confirming_read_finds_missed_heartbeat() {
    let mut b = Host::standby();
    b.write_unwatched([heartbeat(2, 300)]);
    b.wake_at(START + TTL);
    let read = b.take_read();
    b.respond(&read);
    assert_eq!(b.role(), "standby");
    assert_eq!(election_at(&b), Some(START + TTL + TTL));
}

#[test]
fn new_agent_waits_full_ttl() {
    let b = Host::standby();
    assert_eq!(b.now, START, "the clock did not start at zero");
    assert_eq!(election_at(&b), Some(START + TTL));
}

#[test]
fn ineligible_member_never_becomes_candidate() {
    let assert_no_candidacy = |change: &dyn Fn(&mut Host)| {
        let mut b = Host::standby();
        change(&mut b);
        b.settle();
        b.wake_at(START + secs(60));
        b.settle();
        assert_eq!(b.node.lease(), None);
        assert!(
            !b.take_events()
                .iter()
                .any(|event| matches!(event, Event::LeaseExpired { .. } | Event::ClaimsLease { .. }))
        );
    };
    assert_no_candidacy(&|b| drop(b.write_watched([Record::Quorum(quorum_record(2, "a", &["c"]))])));
    assert_no_candidacy(&|b| {
        let mut quorum_record = quorum_record(2, "a", &["b", "c"]);
        quorum_record.quorum.members.insert("b".into(), DataDirId(1));
        b.write_watched([Record::Quorum(quorum_record)]);
    });
    assert_no_candidacy(&|b| drop(b.write_watched([Record::Epoch(epoch_record(2, "a", None))])));
}

#[test]
fn candidate_needs_lineage_in_cluster_history() {
    let released_lease = |state| {
        let mut store = store_led_by_a(2);
        write(&mut store, [release(None, None)]);
        let mut b = Host::new(config("b"), state, store, in_recovery(at(2, 200)));
        b.input(Input::Guard(Guard::Idle));
        b.settle_until("candidate");
        b.role()
    };
    let state = persistent_state("b", &[1, 2]);
    assert_eq!(released_lease(state.clone()), "candidate");
    assert_eq!(
        released_lease(PersistentState {
            lineage: vec![(Epoch(1), Nonce(10)), (Epoch(2), Nonce(21))],
            ..state
        }),
        "standby"
    );
}

#[test]
fn priority_zero_never_becomes_candidate() {
    let mut settings = config("b");
    settings.priority = 0;
    let b = Host::standby_with(settings);
    assert_eq!(election_at(&b), None);
}

#[test]
fn manually_promoted_leader_never_becomes_candidate() {
    let mut state = persistent_state("a", &[1, 2]);
    state.lineage.push((Epoch(3), Nonce(0)));
    let mut a = Host::new(config("a"), state, store_led_by_a(2), in_recovery(at(3, 210)));
    a.start();
    assert_eq!((a.role(), election_at(&a)), ("standby", None));
}

#[test]
fn no_candidacy_if_store_epoch_is_below_highest_seen() {
    let mut state = persistent_state("b", &[1, 2]);
    let known = |state: &PersistentState| {
        let mut b = Host::new(config("b"), state.clone(), store_led_by_a(2), in_recovery(at(2, 200)));
        b.start();
        election_at(&b)
    };
    assert!(known(&state).is_some());
    state.highest = Epoch(3);
    assert_eq!(known(&state), None);
}

#[test]
fn stopped_standby_is_no_candidate() {
    let mut b = Host::standby();
    b.observe(stopped(at(2, 200)));
    b.in_flight = None;
    assert_eq!(election_at(&b), None);
}

#[test]
fn candidate_stops_streaming_then_publishes_seal() {
    let mut b = candidate();
    let close = b.take_operation();
    assert_eq!(close.operation.op, Op::CloseSources);
    assert_eq!(b.requests, [], "the position can still change");
    b.postgres = b.node.instance().clone();
    let effects = b.complete(&close);
    let wal_seal = Record::WalSeal(wal_seal("b", 2, at(2, 200)));
    let compare = vec![
        (Key::WalSeal("b".into()), b.store.revision(&Key::WalSeal("b".into()))),
        (Key::Lease, b.store.revision(&Key::Lease)),
    ];
    let request = Request::Transact(Txn { compare, put: vec![wal_seal] });
    let id = b.take_write().id;
    assert_eq!(effects, [Output::Store { id, until: b.now + ms(400), request }]);
}

#[test]
fn failed_source_close_is_retried() {
    let mut b = candidate();
    let close = b.take_operation();
    b.fail(&close, Failure::TimedOut);
    assert_eq!(b.requests, []);
    b.wake_for(Timer::Retry);
    assert_eq!(b.op(), Some(&Op::CloseSources));
}

#[test]
fn waits_for_unresponsive_candidates() {
    let mut b = sealed_candidate();
    assert_eq!(election_at(&b), Some(b.now + ms(400)));
    b.wake_at(b.now + ms(400) - us(1));
    assert_eq!(b.role(), "candidate");
    b.wake_at(b.now + us(1));
    assert_eq!(
        b.take_events(),
        [Event::ClaimsLease { epoch: Epoch(3), right: Eligibility::Listed, position: at(2, 200) }]
    );
    b.take_claim();
}

#[test]
fn does_not_wait_for_priority_zero_member() {
    let mut b = sealed_candidate();
    b.write_watched([Record::Member(member("c", 0))]);
    assert_eq!(b.role(), "claiming", "c stays listed but cannot be elected now");
}

#[test]
fn best_candidate_claims_once_all_have_sealed() {
    let mut b = sealed_candidate();
    b.write_watched([Record::WalSeal(wal_seal("c", 2, at(2, 199)))]);
    assert_eq!(b.role(), "claiming");
    assert_eq!(
        b.take_events(),
        [Event::ClaimsLease { epoch: Epoch(3), right: Eligibility::Listed, position: at(2, 200) }]
    );
}

#[test]
fn candidate_waits_one_second_per_better_rival() {
    let mut b = sealed_candidate();
    let since = b.now;
    b.advance(ms(5));
    b.write_watched([Record::WalSeal(wal_seal("c", 2, at(2, 201)))]);
    b.input(Input::Wake);
    let not_best = Event::NotBest { best: "c".into(), theirs: at(2, 201), ours: at(2, 200) };
    assert_eq!(b.take_events(), [not_best], "reported once");
    assert_eq!(election_at(&b), Some(since + secs(1)));
    b.wake_at(since + secs(1) - us(1));
    assert_eq!(b.role(), "candidate");
    b.wake_at(since + secs(1));
    assert_eq!(b.role(), "claiming", "the better candidate did not claim");
}

#[test]
fn waits_for_better_and_unresponsive_rivals_add_up() {
    let mut b = Host::standby();
    b.write_watched([
        Record::Quorum(quorum_record(2, "a", &["b", "c", "d", "e"])),
        Record::Member(member("d", 1)),
        Record::Member(member("e", 1)),
    ]);
    let mut b = store_seal(candidate_of(b));
    let since = b.now;
    b.write_watched([
        Record::WalSeal(wal_seal("c", 2, at(2, 201))),
        Record::WalSeal(wal_seal("d", 2, at(2, 202))),
    ]);
    assert_eq!(election_at(&b), Some(since + secs(2) + ms(400)));
}

/// Whether `b`, at position 2/200 with priority 1, lets this rival claim first.
fn yields_to(rival: WalSeal, priority: u32) -> bool {
    let mut b = sealed_candidate();
    let mut member = member(rival.member.as_str(), priority);
    member.copy = rival.copy;
    b.write_watched([Record::Member(member), Record::WalSeal(rival)]);
    b.take_events().iter().any(|event| matches!(event, Event::NotBest { .. }))
}

#[test]
fn rank_is_timeline_then_lsn_then_priority_then_name() {
    assert!(yields_to(wal_seal("c", 2, at(3, 1)), 1));
    assert!(!yields_to(wal_seal("c", 2, at(1, 999)), 1), "the timeline takes precedence over the LSN");
    assert!(yields_to(wal_seal("c", 2, at(2, 201)), 0));
    assert!(yields_to(wal_seal("c", 2, at(2, 200)), 2));
    assert!(!yields_to(wal_seal("c", 2, at(2, 200)), 0));
    assert!(!yields_to(wal_seal("c", 2, at(2, 200)), 1), "b comes before c");
}

#[test]
fn only_current_seals_of_listed_data_dirs_count() {
    let best = wal_seal("c", 2, at(2, 999));
    assert!(yields_to(best.clone(), 1));
    assert!(!yields_to(WalSeal { epoch: Epoch(1), ..best.clone() }, 1), "of an earlier election");
    assert!(!yields_to(WalSeal { held: false, ..best.clone() }, 1), "withdrawn");
    assert!(!yields_to(WalSeal { copy: DataDirId(1), ..best.clone() }, 1), "of another data directory");
    assert!(!yields_to(WalSeal { member: "x".into(), ..best }, 1), "not listed");
}

#[test]
fn does_not_wait_for_failed_leader() {
    let mut b = Host::standby();
    b.write_watched([Record::Quorum(quorum_record(2, "a", &["a", "b"]))]);
    let b = store_seal(candidate_of(b));
    assert_eq!(b.role(), "claiming");
}

#[test]
fn each_election_gets_new_seal() {
    let mut b = candidate();
    b.write_unwatched([Record::WalSeal(wal_seal("b", 1, at(2, 200)))]);
    b.write_watched([Record::WalSeal(wal_seal("b", 1, at(2, 200)))]);
    let b = store_seal(b);
    assert_eq!(b.store.wal_seals[&"b".into()].epoch, Epoch(2));
}

#[test]
fn no_candidacy_with_wal_of_unknown_epoch() {
    let released = Some(Released { end: Some(Lsn(200)), to: None });
    let stands = |position, lineage: &[u32]| {
        let mut store = store_led_by_a(2);
        write(
            &mut store,
            [Record::Lease(LeaseRecord { released: released.clone(), ..lease_record(2, "a") })],
        );
        let mut b = Host::started(config("b"), persistent_state("b", lineage), store, in_recovery(position));
        b.settle();
        b.take_events().iter().any(|event| matches!(event, Event::ClaimsLease { .. }))
    };
    assert!(stands(at(2, 210), &[1, 2]), "b has the leader's final WAL");
    assert!(!stands(at(3, 210), &[1, 2]), "timeline 3 is not in the lineage");
    assert!(!stands(at(2, 210), &[2]), "timeline 1 is not in the lineage");
}

/// Candidate `b` at byte 200 after the wait for other seals, when `a` last published the WAL end `end`.
pub(crate) fn lagging_candidate(end: u64) -> Host {
    let mut b = Host::standby();
    b.write_watched([heartbeat(2, end)]);
    let mut b = store_seal(candidate_of(b));
    b.wake_at(b.now + ms(400));
    b
}

#[test]
fn candidate_beyond_lag_limit_does_not_claim() {
    assert_eq!(lagging_candidate(200 + 1_048_576).role(), "claiming");
    let mut b = lagging_candidate(200 + 1_048_577);
    assert_eq!(b.role(), "candidate");
    b.input(Input::Wake);
    assert_eq!(
        b.take_events(),
        [Event::TooFarBehind { behind: 1_048_577, bound: 1_048_576 }],
        "reported once"
    );
}

#[test]
fn lag_limit_is_waived_if_no_member_has_the_wal() {
    let mut b = lagging_candidate(900_000_000);
    b.write_watched([Record::WalSeal(wal_seal("a", 2, at(2, 199)))]);
    b.advance(secs(60));
    b.input(Input::Wake);
    assert_eq!(b.role(), "candidate", "c may have the WAL");
    b.write_watched([Record::WalSeal(wal_seal("c", 2, at(2, 199)))]);
    assert_eq!(b.role(), "claiming");
    let mut b = lagging_candidate(900_000_000);
    b.write_watched([
        Record::WalSeal(wal_seal("a", 2, at(2, 199))),
        Record::WalSeal(wal_seal("c", 2, at(2, 90_000_000))),
    ]);
    b.advance(secs(60));
    b.input(Input::Wake);
    assert_eq!(b.role(), "candidate", "c has part of the WAL");
    let mut b = lagging_candidate(900_000_000);
    let of_another = WalSeal { copy: DataDirId(1), ..wal_seal("a", 2, at(2, 199)) };
    b.write_watched([Record::WalSeal(of_another), Record::WalSeal(wal_seal("c", 2, at(2, 199)))]);
    assert_eq!(b.role(), "candidate", "the seal is from another data directory of a");
    let mut b = sealed_candidate();
    b.write_watched([
        Record::WalSeal(wal_seal("a", 2, at(2, 201))),
        Record::WalSeal(wal_seal("c", 2, at(2, 199))),
    ]);
    assert_eq!(b.role(), "candidate", "a still has more WAL than the others");
}

#[test]
fn lag_limit_waits_for_seal_of_unactivated_leader() {
    let mut store = store_led_by_a(2);
    let released = Some(Released { end: None, to: None });
    write(
        &mut store,
        [
            Record::Quorum(quorum_record(2, "a", &["b", "c"])),
            Record::Epoch(epoch_record(3, "c", None)),
            Record::Lease(LeaseRecord { released, ..lease_record(3, "c") }),
            heartbeat(3, 900_000_000),
        ],
    );
    let mut b = Host::started(config("b"), persistent_state("b", &[1, 2]), store, in_recovery(at(2, 200)));
    let probe = b.take_operation();
    b.complete(&probe);
    b = store_seal(candidate_of(b));
    b.write_watched([Record::WalSeal(wal_seal("a", 3, at(2, 199)))]);
    b.advance(secs(60));
    b.input(Input::Wake);
    assert_eq!(b.role(), "candidate", "c is backing off and may have all WAL");
    b.write_watched([Record::WalSeal(wal_seal("c", 3, at(2, 900_000_000)))]);
    b.advance(secs(60));
    b.input(Input::Wake);
    assert_eq!(b.role(), "candidate", "c has all WAL");
    b.write_watched([Record::WalSeal(wal_seal("c", 3, at(2, 199)))]);
    assert_eq!(b.role(), "claiming", "no member has the WAL");
}

/// The WAL end in the store's latest heartbeat.
pub(crate) fn published(store: &primacy_core::store::View) -> u64 {
    store.heartbeat.as_ref().unwrap().end.0
}

#[test]
fn unactivated_leader_keeps_published_wal_end() {
    let mut b = lagging_candidate(900_000);
    let claim = b.take_claim();
    b.respond(&claim);
    assert_eq!(b.role(), "promoting");
    assert_eq!(published(&b.store), 900_000, "unchanged while the old quorum record applies");
    b.advance(ms(1_250));
    b.input(Input::Wake);
    let renewal = b.take_heartbeat();
    b.respond(&renewal);
    assert_eq!(published(&b.store), 900_000, "unchanged by the next heartbeat");
    b.acknowledge_arms();
    let promote = b.take_operation();
    b.complete(&promote);
    let activation = b.take_heartbeat();
    b.respond(&activation);
    assert_eq!(b.role(), "primary");
    assert_eq!(published(&b.store), 200, "activation makes the loss final");
}

#[test]
fn candidate_ahead_of_published_end_has_no_lag() {
    let mut b = lagging_candidate(1);
    assert_eq!(b.take_claim().put()[1], heartbeat(3, 200), "the new epoch publishes its own position");
}

/// `c` led epoch 3 and released it before `b` could follow. When `b` stops streaming, it finds that its old
/// source has sent WAL of a timeline 3 that branches off at `fork`.
fn sealed_on_later_timeline(fork: Position) -> Host {
    let mut b = Host::standby();
    b.advance(secs(1));
    let released = Some(Released { end: None, to: None });
    let lease_record = Record::Lease(LeaseRecord { released, ..lease_record(3, "c") });
    b.write_watched([
        lease_record,
        Record::Epoch(epoch_record(3, "c", Some(fork_of(3)))),
        Record::Quorum(quorum_record(3, "c", &["b"])),
    ]);
    let probe = b.take_operation();
    b.complete(&probe);
    let read = b.take_read();
    b.respond(&read);
    assert_eq!(b.role(), "candidate");
    let close = b.take_operation();
    let mut data = data(at(3, 250));
    std::sync::Arc::make_mut(&mut data.forks).insert(Epoch(3), fork);
    b.postgres = Instance::Standby { data, source: None, streaming: false, ready: true, starved: false };
    b.complete(&close);
    b.settle();
    b
}

#[test]
fn epoch_received_with_last_wal_joins_lineage() {
    let b = sealed_on_later_timeline(fork_of(3));
    let lineage: Vec<_> = b.node.persistent_state().lineage.iter().map(|(epoch, _)| epoch.0).collect();
    assert_eq!(lineage, [1, 2, 3, 4]);
}

#[test]
fn candidate_with_unknown_wal_withdraws() {
    let mut b = sealed_on_later_timeline(at(2, 190));
    assert_eq!(b.role(), "standby");
    assert!(!b.take_events().iter().any(|event| matches!(event, Event::ClaimsLease { .. })));
}

#[test]
fn candidate_follows_again_when_leader_returns() {
    let mut b = sealed_candidate();
    b.write_watched([heartbeat(2, 200)]);
    assert_eq!(b.take_events(), [Event::LeaderAlive { holder: "a".into() }]);
    let withdrawal = b.take_write();
    let withdrawn = WalSeal { held: false, ..wal_seal("b", 2, at(2, 200)) };
    assert_eq!(withdrawal.txn().put, [Record::WalSeal(withdrawn)]);
    assert_eq!(b.op(), None, "the seal is withdrawn first");
    b.respond(&withdrawal);
    assert_eq!(b.op(), Some(&Op::Follow("a".into())));
}

#[test]
fn candidate_withdraws_when_another_is_elected() {
    let mut b = sealed_candidate();
    b.write_watched([Record::Lease(lease_record(3, "c")), heartbeat(3, 200)]);
    assert_eq!(b.take_events(), [Event::LostElection { to: "c".into() }]);
    assert_eq!(b.role(), "standby");
    assert_eq!(b.op(), None, "c is not verified yet");
    b.write_watched([
        Record::Epoch(epoch_record(3, "c", Some(at(2, 200)))),
        Record::Quorum(quorum_record(3, "c", &["b"])),
    ]);
    assert_eq!(b.op(), Some(&Op::Follow("c".into())), "the seal applied only to epoch 2");
}

#[test]
fn candidate_withdraws_when_postgres_stops() {
    let mut b = sealed_candidate();
    b.observe(stopped(at(2, 200)));
    assert_eq!(b.role(), "standby");
    assert_eq!(b.op(), Some(&Op::StartStandby));
}

#[test]
fn claim_waits_for_seal_response() {
    let mut b = candidate();
    let close = b.take_operation();
    b.complete(&close);
    let write = b.take_write();
    let revision = b.apply(&write).expect("applied");
    let ours = Record::WalSeal(wal_seal("b", 2, at(2, 200)));
    b.input(Input::Watch(WatchEvent::Changed(revision, vec![ours])));
    b.write_watched([Record::WalSeal(wal_seal("c", 2, at(2, 1)))]);
    assert_eq!(b.role(), "candidate", "one request at a time");
    b.input(Input::Response(write.id, Response::Transact(TxnResult::Committed(revision))));
    assert_eq!(b.role(), "claiming");
}
