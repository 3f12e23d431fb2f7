//! The node's cached view of the store, and the detection of a store that was rolled back.

use crate::host::*;
use primacy_core::event::NeedsOperator;
use primacy_core::instance::{Instance, Op, PersistentState};
use primacy_core::store::{
    Heartbeat, Initialize, Key, Leader, LeaseRecord, Record, Released, Request, Response, Switchover,
    TxnResult, Versioned, View, WatchEvent,
};
use primacy_core::{Epoch, Event, Incarnation, Input, Lsn, OpId, Output, Revision, Timer};

/// A view at revision `as_of` in which `a` leads `epoch`.
fn view(as_of: u64, epoch: u32) -> View {
    let mut view = View { as_of: Revision(as_of - 1), ..View::default() };
    write(&mut view, [Record::Lease(lease_record(epoch, "a"))]);
    view
}

fn respond_with(host: &mut Host, pending: &PendingRequest, view: View) -> Vec<Output> {
    host.input(Input::Response(pending.id, Response::Read(Some(view))))
}

fn interrupted(host: &mut Host) -> PendingRequest {
    host.input(Input::Watch(WatchEvent::Interrupted));
    host.take_read()
}

#[test]
fn interrupted_watch_triggers_full_read() {
    let mut b = Host::standby();
    let effects = b.input(Input::Watch(WatchEvent::Interrupted));
    let read = b.take_read();
    let until = b.now + ms(2_500);
    assert_eq!(effects, [Output::Store { id: read.id, until, request: Request::Read }]);
    assert!(b.node.awaits_store());
    b.respond(&read);
    assert_eq!(b.requests, []);
    assert!(!b.node.awaits_store());
}

#[test]
fn timed_out_read_is_retried_after_delay() {
    let mut b = Host::standby();
    let read = interrupted(&mut b);
    b.advance(ms(400));
    assert_eq!(b.time_out(&read), []);
    assert!(b.node.awaits_store(), "a retry is pending");
    assert_eq!(b.node.deadline(b.now), Some((b.now + ms(100), Timer::Retry)));
    b.wake_at(b.now + ms(100) - us(1));
    assert_eq!(b.requests, []);
    b.wake_at(b.now + us(1));
    assert_ne!(b.take_read().id, read.id);
}

#[test]
fn response_to_other_request_is_ignored() {
    let mut b = Host::standby();
    let read = interrupted(&mut b);
    b.advance(ms(400));
    b.time_out(&read);
    b.pass_retry_delay();
    let again = b.take_read();
    assert_eq!(respond_with(&mut b, &read, view(99, 9)), [], "late");
    assert_eq!(b.node.view().lease.as_ref().map(|lease_record| lease_record.epoch), Some(Epoch(2)));
    assert_eq!(respond_with(&mut b, &PendingRequest { id: OpId(9_999), ..again.clone() }, view(99, 9)), []);
    b.respond(&again);
    assert_eq!(b.requests, []);
}

#[test]
fn outdated_watch_event_is_ignored() {
    let mut b = Host::standby();
    let known = b.store.revision(&Key::Heartbeat);
    b.advance(secs(1));
    b.input(Input::Watch(WatchEvent::Changed(Revision(known.0 - 1), vec![heartbeat(2, 999)])));
    assert_eq!(b.node.view().heartbeat, b.store.heartbeat);
    assert_eq!(
        b.node.deadline(b.now),
        Some((START + secs(5), Timer::Election)),
        "an outdated heartbeat does not reset the expiry"
    );
    let next = Revision(known.0 + 1);
    b.input(Input::Watch(WatchEvent::Changed(next, vec![heartbeat(2, 999)])));
    assert_eq!(b.node.view().revision(&Key::Heartbeat), next);
}

#[test]
fn read_keeps_newer_watch_events() {
    let mut b = Host::standby();
    let read = interrupted(&mut b);
    let mut before = b.store.clone();
    write(&mut before, [Record::Member(member("d", 1))]);
    b.write_unwatched([Record::Member(member("d", 1))]);
    b.write_watched([heartbeat(2, 222)]);
    respond_with(&mut b, &read, before);
    assert_eq!(b.node.view(), &b.store, "both changes are in the view");
    assert_eq!(b.role(), "standby");
}

/// A restored store has reused the revision for another leader's lease, and the watch event arrives before
/// the read.
#[test]
fn restored_record_at_known_revision_is_accepted() {
    let mut b = Host::standby();
    let known = b.store.revision(&Key::Lease);
    b.advance(secs(1));
    b.input(Input::Watch(WatchEvent::Changed(known, vec![Record::Lease(lease_record(2, "c"))])));
    assert_eq!(
        b.node.view().lease.as_ref().map(|lease_record| lease_record.holder.clone()),
        Some("c".into()),
        "by the watch"
    );
    assert_eq!(b.node.unchanged_since(), b.now);

    let mut b = Host::standby();
    let read = interrupted(&mut b);
    let mut restored = b.store.clone();
    std::sync::Arc::make_mut(&mut restored.lease.as_mut().unwrap().value).holder = "c".into();
    b.advance(secs(1));
    b.write_watched([Record::Member(member("d", 1))]);
    b.advance(secs(1));
    respond_with(&mut b, &read, restored);
    assert_eq!(
        b.node.view().lease.as_ref().map(|lease_record| lease_record.holder.clone()),
        Some("c".into()),
        "by the read"
    );
    assert!(b.node.view().members.contains_key(&"d".into()));
    assert_eq!(b.node.unchanged_since(), b.now);
}

#[test]
fn read_at_current_revision_replaces_view() {
    let mut b = Host::standby();
    let read = interrupted(&mut b);
    let mut same = b.store.clone();
    same.members.remove(&"c".into());
    respond_with(&mut b, &read, same.clone());
    assert_eq!(b.node.view(), &same);
}

/// The reason why `b`, which has seen epoch 2, needs an operator after reading this view.
fn operator_reason_after(read: View) -> Option<NeedsOperator> {
    let mut b = Host::standby();
    let pending = interrupted(&mut b);
    respond_with(&mut b, &pending, read);
    b.node.needs_operator()
}

/// While its agent was down, PostgreSQL followed a new epoch by itself and was then promoted manually.
#[test]
fn manual_timeline_is_not_a_store_rollback() {
    let mut b = Host::started(
        config("b"),
        persistent_state("b", &[1, 2]),
        store_led_by_a(3),
        writable(at(4, 350), &[]),
    );
    b.settle();
    assert_eq!(b.node.persistent_state().highest, Epoch(3), "the store's epoch");
    assert!(!matches!(b.node.needs_operator(), Some(NeedsOperator::StoreWentBack { .. })));
    assert!(!b.store.epochs.contains_key(&Epoch(4)), "such a record would block all elections");
}

#[test]
fn store_rollback_needs_operator() {
    let went_back = |found: u32| Some(NeedsOperator::StoreWentBack { seen: Epoch(2), found: Epoch(found) });
    let known = store_led_by_a(2).as_of.0;
    assert_eq!(operator_reason_after(View::default()), went_back(0));
    assert_eq!(
        operator_reason_after(view(known - 1, 2)),
        went_back(2),
        "the revision is older than the one known before the read"
    );
    assert_eq!(operator_reason_after(view(known, 2)), None);
    assert_eq!(
        operator_reason_after(view(known, 1)),
        went_back(1),
        "the store was restored and written since"
    );
    assert_eq!(operator_reason_after(view(known + 9, 1)), went_back(1));
    assert_eq!(operator_reason_after(view(known + 9, 3)), None);
}

#[test]
fn read_overtaken_by_watch_is_not_a_rollback() {
    let mut b = Host::standby();
    let read = interrupted(&mut b);
    let before = b.store.clone();
    b.write_watched([Record::Lease(lease_record(3, "c"))]);
    respond_with(&mut b, &read, before);
    assert_eq!(b.node.needs_operator(), None);
    assert_eq!(b.node.view().lease.as_ref().map(|lease_record| lease_record.epoch), Some(Epoch(3)));
}

#[test]
fn member_records_epoch_lost_by_store() {
    let mut b = Host::standby();
    let pending = interrupted(&mut b);
    b.store = view(1_000, 1);
    let store = b.store.clone();
    respond_with(&mut b, &pending, store);
    assert_eq!(b.role(), "frozen");
    let written = b.take_write();
    let Record::Epoch(record) = &written.txn().put[0] else { panic!("{written:?}") };
    assert_eq!((record.epoch, record.nonce, record.fork), (Epoch(2), nonce_of(2), None));
    let revision = b.store.revision(&Key::Lease);
    assert!(
        written.txn().compare.contains(&(Key::Lease, revision)),
        "the write must fail if the store has been rebuilt"
    );
    b.respond(&written);
    b.settle();
    assert_eq!(b.requests, [], "written once");
}

/// Whether the revision of `key` is unchanged after `b` has recorded that epoch 2 existed.
fn is_unchanged(store: &View, key: &Key) -> bool {
    let mut b = Host::standby();
    let pending = interrupted(&mut b);
    b.store = store.clone();
    respond_with(&mut b, &pending, store.clone());
    let written = b.take_write();
    b.respond(&written);
    assert!(b.store.epochs.contains_key(&Epoch(2)));
    b.store.revision(key) == store.revision(key)
}

#[test]
fn recording_rollback_invalidates_pending_claims() {
    let mut store = View { as_of: Revision(1_000), ..View::default() };
    assert!(is_unchanged(&store, &Key::Initialize), "there is no record to rewrite");
    let initialize = Initialize { by: "c".into(), boot: Incarnation(9), system: None, foreign: false };
    write(&mut store, [Record::Initialize(initialize)]);
    assert!(!is_unchanged(&store, &Key::Initialize), "a claim for the first epoch compares this record");
    write(
        &mut store,
        [Record::Lease(lease_record(1, "a")), Record::Quorum(quorum_record(1, "a", &["b", "c"]))],
    );
    assert!(!is_unchanged(&store, &Key::Quorum), "every later claim compares the quorum record");
    assert!(is_unchanged(&store, &Key::Lease), "only the leader writes the lease record");
}

/// A store restored from an old backup, in which a member has recorded that epoch 4 existed.
fn rolled_back_store() -> View {
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Epoch(epoch_record(4, "", None))]);
    store
}

#[test]
fn report_is_repeated_after_a_second_rollback() {
    let state = persistent_state("b", &[1, 2]);
    let mut b = Host::started(config("b"), state, rolled_back_store(), in_recovery(at(2, 200)));
    b.settle();
    b.store = store_led_by_a(2);
    b.input(Input::Watch(WatchEvent::Interrupted));
    b.settle();
    assert!(b.store.epochs.contains_key(&Epoch(4)));
}

#[test]
fn recorded_rollback_prevents_candidacy() {
    let why = Some(NeedsOperator::StoreWentBack { seen: Epoch(4), found: Epoch(2) });
    let mut b = Host::started(
        config("b"),
        persistent_state("b", &[1, 2]),
        rolled_back_store(),
        in_recovery(at(2, 200)),
    );
    assert_eq!(b.node.needs_operator(), why);
    b.settle();
    assert_eq!(b.node.deadline(b.now), None, "no election to wait for");

    let mut store = rolled_back_store();
    store.lease = None;
    store.initialize = None;
    let empty = Host::started(config("c"), PersistentState::default(), store, Instance::Absent);
    assert_eq!((empty.role(), &empty.requests[..]), ("vacant", &[][..]), "no second cluster is bootstrapped");
}

#[test]
fn epoch_record_before_the_first_read_is_not_a_rollback() {
    let mut b =
        Host::new(config("b"), persistent_state("b", &[1, 2]), store_led_by_a(2), stopped(at(2, 200)));
    b.write_watched([Record::Epoch(epoch_record(2, "a", None))]);
    assert_eq!(b.node.needs_operator(), None);
}

#[test]
fn epoch_record_of_a_claim_that_the_watch_has_missed_is_not_a_rollback() {
    let state = persistent_state("b", &[1, 2]);
    let mut b = Host::started(config("b"), state, store_led_by_a(2), in_recovery(at(2, 200)));
    b.settle();
    b.write_watched([Record::Epoch(epoch_record(3, "c", None))]);
    assert_eq!(b.node.needs_operator(), None);
}

#[test]
fn later_heartbeat_overrides_recorded_rollback() {
    let mut store = rolled_back_store();
    write(&mut store, [Record::Heartbeat(Heartbeat::new(Epoch(2), Lsn(210), nonce_of(2)))]);
    let b = Host::started(config("b"), persistent_state("b", &[1, 2]), store, in_recovery(at(2, 200)));
    assert_eq!(b.node.needs_operator(), None);
    assert!(b.node.deadline(b.now).is_some(), "the election timer runs as usual");
}

#[test]
fn leader_does_not_resume_after_recorded_rollback() {
    let store = rolled_back_store();
    let running = writable(at(2, 250), &[]);
    let mut a = Host::started(config("a"), persistent_state("a", &[1, 2]), store, running);
    assert!(
        !a.requests.iter().any(|pending| matches!(pending.request, Request::Transact(_))),
        "{:?}",
        a.requests
    );
    assert_eq!(a.op(), Some(&Op::Kill));
    assert!(matches!(a.take_events()[..], [Event::UnorderedPromotion { .. }]));
}

#[test]
fn no_following_or_rewind_after_store_rollback() {
    let mut store = store_led_by_a(2);
    let b = Host::started(config("b"), persistent_state("b", &[1]), store.clone(), stopped(at(1, 150)));
    assert_eq!(b.op(), Some(&Op::Rewind("a".into())), "it extends past the start of epoch 2");
    write(&mut store, [Record::Epoch(epoch_record(4, "", None))]);
    for (copy, expected) in [(at(1, 150), Some(&Op::StartStandby)), (at(1, 90), Some(&Op::StartStandby))] {
        let mut b = Host::started(config("b"), persistent_state("b", &[1]), store.clone(), stopped(copy));
        assert_eq!(b.op(), expected);
        let start = b.take_operation();
        b.postgres = in_recovery(copy);
        b.complete(&start);
        assert_eq!(b.op(), None);
    }
    let empty = Host::started(config("b"), persistent_state("b", &[]), store, Instance::Absent);
    assert_eq!(empty.op(), None);
}

#[test]
fn persisted_highest_epoch_detects_rollback() {
    let mut state = persistent_state("b", &[1, 2]);
    state.highest = Epoch(3);
    let mut b = Host::new(config("b"), state, store_led_by_a(2), in_recovery(at(2, 200)));
    b.start();
    let why = NeedsOperator::StoreWentBack { seen: Epoch(3), found: Epoch(2) };
    assert_eq!(b.node.needs_operator(), Some(why));
    assert_eq!(b.take_events(), [Event::Halted { why }]);
}

#[test]
fn rejection_is_checked_for_rollback() {
    let mut b = Host::standby();
    b.switchover(None);
    let write = b.take_write();
    b.input(Input::Response(write.id, Response::Transact(TxnResult::Refused(view(1, 1)))));
    assert_eq!(b.role(), "frozen");
}

#[test]
fn leader_drops_lease_after_store_rollback() {
    let mut a = Host::primary();
    let read = interrupted(&mut a);
    a.store = View::default();
    a.respond(&read);
    assert_eq!(a.take_events(), [Event::LostLease { to: None }]);
    let kill = a.take_operation();
    assert_eq!(kill.operation.op, Op::Kill);
    a.complete(&kill);
    assert_eq!(a.role(), "frozen");
    a.wake_at(a.now + secs(60));
    a.settle();
    assert_eq!((a.role(), a.op()), ("frozen", None), "it waits for an operator");
}

#[test]
fn leader_drops_lease_if_revision_decreases() {
    let mut a = Host::primary();
    let read = interrupted(&mut a);
    let mut restored = a.store.clone();
    restored.as_of = Revision(restored.as_of.0 - 1);
    respond_with(&mut a, &read, restored);
    assert_eq!(a.take_events(), [Event::LostLease { to: None }]);
    assert_eq!(a.op(), Some(&Op::Kill));
}

#[test]
fn stopping_leader_finishes_stop_after_rollback() {
    let mut a = Host::primary();
    let stop = a.shut_down();
    let read = interrupted(&mut a);
    let mut restored = a.store.clone();
    restored.as_of = Revision(restored.as_of.0 - 1);
    respond_with(&mut a, &read, restored);
    assert_eq!((a.take_events(), a.op()), (vec![], None), "the stop continues");
    assert!(a.node.lease().is_some());
    a.complete(&stop);
    let release = a.take_heartbeat();
    a.respond(&release);
    assert!(a.exited, "the shutdown completes");
}

#[test]
fn heartbeat_rejected_by_rolled_back_store_ends_lease() {
    let mut a = Host::primary();
    a.wake_for(Timer::Heartbeat);
    let heartbeat = a.take_heartbeat();
    let mut restored = a.store.clone();
    restored.as_of = Revision(restored.as_of.0 - 1);
    a.input(Input::Response(heartbeat.id, Response::Transact(TxnResult::Refused(restored))));
    assert_eq!(a.take_events(), [Event::LostLease { to: None }]);
    assert_eq!(a.node.lease(), None);
}

#[test]
fn mismatched_heartbeat_response_is_ignored() {
    let mut a = Host::primary();
    a.wake_for(Timer::Heartbeat);
    let heartbeat = a.take_heartbeat();
    let store = a.store.clone();
    assert_eq!(respond_with(&mut a, &heartbeat, store), []);
    assert!(a.node.lease().is_some());
}

#[test]
fn wal_of_unknown_epoch_triggers_read() {
    let mut b = Host::standby();
    b.observe(in_recovery(at(2, 300)));
    assert_eq!(b.requests, []);
    b.in_flight = None;
    let mut b = Host::standby();
    b.observe(in_recovery(at(3, 300)));
    b.take_read();
}

/// One record of each kind.
fn each_kind() -> Vec<Record> {
    let initialize = Initialize { by: "a".into(), boot: Incarnation(1), system: None, foreign: false };
    vec![
        Record::Initialize(initialize),
        Record::Lease(lease_record(2, "a")),
        heartbeat(2, 1),
        Record::Quorum(quorum_record(2, "a", &["b"])),
        Record::Switchover(Switchover::new(Epoch(2), None)),
        Record::Leader(Leader { name: Some("a".into()) }),
        Record::Epoch(epoch_record(2, "a", None)),
        Record::WalSeal(wal_seal("b", 2, at(2, 1))),
        Record::Member(member("b", 1)),
    ]
}

#[test]
fn each_record_has_own_key_and_revision() {
    for record in each_kind() {
        let mut view = View::default();
        view.put(record.clone(), Revision(5));
        let present: Vec<_> = each_kind().iter().map(|record| view.revision(&record.key()).0).collect();
        let expected: Vec<_> = each_kind().iter().map(|other| if *other == record { 5 } else { 0 }).collect();
        assert_eq!(present, expected, "{record:?}");
        assert_eq!(view.as_of, Revision(5));
    }
}

#[test]
fn view_merge_prefers_newer_records() {
    let all_at = |revision: u64| {
        let mut view = View::default();
        each_kind().into_iter().for_each(|record| view.put(record, Revision(revision)));
        view
    };
    let merged = |mut known: View, other: View| {
        known.merge(other);
        known
    };
    let (old, new) = (all_at(5), all_at(6));
    assert_eq!(merged(old.clone(), new.clone()), new);
    assert_eq!(merged(new.clone(), old.clone()), new);
    assert_eq!(merged(View::default(), old.clone()), old);
    assert_eq!(merged(old.clone(), View::default()), old);

    let mut other = all_at(5);
    let changed = Versioned { revision: Revision(5), value: std::sync::Arc::new(member("b", 9)) };
    other.members.insert("b".into(), changed);
    let same = Versioned { revision: Revision(5), value: std::sync::Arc::new(lease_record(9, "x")) };
    other.lease = Some(same);
    assert_eq!(merged(old, other.clone()), other, "at equal revisions the read wins");
}

#[test]
fn only_release_triggers_probe() {
    let mut b = Host::standby();
    b.write_watched([heartbeat(2, 201)]);
    assert_eq!(b.op(), None);
    b.write_watched([Record::Lease(LeaseRecord {
        released: Some(Released { end: None, to: None }),
        ..lease_record(2, "a")
    })]);
    assert_eq!(b.op(), Some(&Op::Probe));
}

#[test]
fn read_sent_before_interruption_is_repeated() {
    let mut b = Host::standby();
    let first = interrupted(&mut b);
    assert_eq!(b.input(Input::Watch(WatchEvent::Interrupted)), [], "one at a time");
    b.respond(&first);
    let second = b.take_read();
    b.respond(&second);
    assert_eq!(b.requests, [], "one is enough");
}

#[test]
fn read_sent_before_newer_wal_is_repeated() {
    let mut b = Host::standby();
    let first = interrupted(&mut b);
    b.observe(in_recovery(at(3, 200)));
    b.respond(&first);
    let second = b.take_read();
    assert_eq!(b.op(), None, "no decision is made meanwhile");
    write(&mut b.store, [Record::Lease(lease_record(3, "c"))]);
    b.respond(&second);
    assert_eq!(b.requests, []);
}
