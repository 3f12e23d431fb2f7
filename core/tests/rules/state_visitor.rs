//! `StateVisitor`: it must reach every time, revision and ID, so that nodes that differ only in those
//! normalize to the same state.

use crate::host::*;
use primacy_core::instance::{Failure, Op, PersistentState};
use primacy_core::store::{
    Key, LeaseRecord, Record, Released, Request, Response, Switchover, Txn, TxnResult, View, WatchEvent,
};
use primacy_core::visit::{
    StateVisitor, visit_persistent_state, visit_record, visit_request, visit_response, visit_view,
    visit_watch_event,
};
use primacy_core::{
    Command, Config, DataDirId, Epoch, Guard, Incarnation, Input, Lsn, Node, Nonce, OpId, Position, Revision,
    Span, Time, Timer,
};
use std::sync::Arc;

/// A visitor that increments every ID and revision.
struct Shift;

impl StateVisitor for Shift {
    fn past(&mut self, _: &mut Time, _: Span) {}
    fn seen(&mut self, _: &mut Time, _: &mut [&mut Time], _: Option<&mut Time>, _: &[Span]) {}
    fn armed(&mut self, _: &mut Epoch, _: &mut Time) {}
    fn due(&mut self, _: &mut Time) {}
    fn revision(&mut self, _: &Key, revision: &mut Revision) {
        revision.0 += 1;
    }
    fn committed(&mut self, revision: &mut Revision) {
        revision.0 += 1;
    }
    fn known(&mut self, revision: &mut Revision) {
        revision.0 += 1;
    }
    fn answered(&mut self, revision: &mut Revision) {
        revision.0 += 1;
    }
    fn floor(&mut self, revision: &mut Revision) {
        revision.0 += 1;
    }
    fn nonce(&mut self, nonce: &mut Nonce) {
        nonce.0 += 1;
    }
    fn boot(&mut self, boot: &mut Incarnation) {
        boot.0 += 1;
    }
    fn copy(&mut self, copy: &mut DataDirId) {
        copy.0 += 1;
    }
    fn op(&mut self, op: &mut OpId) {
        op.0 += 1;
    }
    fn last_op(&self) -> u32 {
        0
    }
    fn met(&mut self, _: &mut Arc<View>) -> bool {
        false
    }
    fn became(&mut self, _: Arc<View>, _: &mut Arc<View>) {}
}

/// A visitor that erases all times, revisions and IDs, and records for how long each time remains relevant.
#[derive(Default)]
struct Normalize {
    spans: Vec<Span>,
    moments: Vec<Span>,
}

impl StateVisitor for Normalize {
    fn past(&mut self, time: &mut Time, longest: Span) {
        *time = Time(0);
        self.spans.push(longest);
    }
    fn seen(
        &mut self,
        seen: &mut Time,
        asked: &mut [&mut Time],
        awaited: Option<&mut Time>,
        moments: &[Span],
    ) {
        awaited.into_iter().for_each(|sent| *sent = Time(0));
        *seen = Time(0);
        asked.iter_mut().for_each(|asked| **asked = Time(0));
        self.moments = moments.to_vec();
    }
    fn armed(&mut self, _: &mut Epoch, until: &mut Time) {
        *until = Time(0);
    }
    fn due(&mut self, time: &mut Time) {
        *time = Time(0);
    }
    fn revision(&mut self, _: &Key, revision: &mut Revision) {
        *revision = Revision(revision.0.min(1));
    }
    fn committed(&mut self, revision: &mut Revision) {
        *revision = Revision(0);
    }
    fn known(&mut self, revision: &mut Revision) {
        *revision = Revision(0);
    }
    fn answered(&mut self, revision: &mut Revision) {
        *revision = Revision(0);
    }
    fn floor(&mut self, revision: &mut Revision) {
        *revision = Revision(0);
    }
    fn nonce(&mut self, nonce: &mut Nonce) {
        *nonce = Nonce(0);
    }
    fn boot(&mut self, boot: &mut Incarnation) {
        *boot = Incarnation(0);
    }
    fn copy(&mut self, copy: &mut DataDirId) {
        *copy = DataDirId(copy.0.min(1));
    }
    fn op(&mut self, op: &mut OpId) {
        *op = OpId(0);
    }
    fn last_op(&self) -> u32 {
        0
    }
    fn met(&mut self, _: &mut Arc<View>) -> bool {
        false
    }
    fn became(&mut self, _: Arc<View>, _: &mut Arc<View>) {}
}

fn normalized(node: &Node) -> (Node, Normalize) {
    let (mut node, mut visitor) = (node.clone(), Normalize::default());
    node.visit(&mut visitor);
    (node, visitor)
}

/// An equivalent host one hour later in another cluster, where all IDs and revisions differ.
fn shifted_host(name: &str, saved: &PersistentState, store: &View, position: Position) -> Host {
    let (mut saved, mut store) = (saved.clone(), store.clone());
    visit_persistent_state(&mut saved, &mut Shift);
    visit_view(&mut store, &mut Shift);
    store.as_of.0 += 1;
    let mut host = Host::new(config(name), saved.clone(), store, stopped(position));
    host.node = Node::new(std::sync::Arc::new(config(name)), Incarnation(8), saved, None);
    host.now = START + secs(3_600);
    host
}

/// Runs the same steps on two hosts whose times, IDs and revisions differ, and asserts that their normalized
/// states are equal.
fn assert_equivalent(name: &str, lineage: &[u32], epoch: u32, steps: impl Fn(&mut Host)) {
    let position = at(*lineage.last().expect("an epoch"), 100);
    assert_equivalent_from(position, name, lineage, epoch, steps);
}

fn assert_equivalent_from(
    position: Position,
    name: &str,
    lineage: &[u32],
    epoch: u32,
    steps: impl Fn(&mut Host),
) {
    let (saved, store) = (persistent_state(name, lineage), store_led_by_a(epoch));
    let mut one = Host::new(config(name), saved.clone(), store.clone(), stopped(position));
    let mut other = shifted_host(name, &saved, &store, position);
    for host in [&mut one, &mut other] {
        host.input(Input::Guard(Guard::Idle));
        steps(host);
    }
    assert_ne!(one.node, other.node);
    assert_eq!(normalized(&one.node).0, normalized(&other.node).0);
}

#[test]
fn normalizes_standby_with_pending_read_or_switchover() {
    assert_equivalent("b", &[1, 2], 2, |b| {
        b.settle();
        b.advance(secs(1));
        b.input(Input::Watch(WatchEvent::Interrupted));
    });
    assert_equivalent("b", &[1, 2], 2, |b| {
        b.settle();
        b.advance(secs(1));
        b.command(Command::switchover(None));
    });
}

#[test]
fn normalizes_member_awaiting_quarantine() {
    assert_equivalent_from(at(1, 101), "b", &[1], 2, |b| {
        b.complete_startup();
        let rewind = b.take_operation();
        b.fail(&rewind, Failure::Hopeless);
        b.pass_retry_delay();
        assert_eq!(b.op(), Some(&Op::Quarantine));
    });
}

#[test]
fn normalizes_candidate_with_pending_seal() {
    assert_equivalent("b", &[1, 2], 2, |b| {
        b.settle();
        b.advance(secs(5));
        b.input(Input::Wake);
        b.settle_until("candidate");
        let close = b.take_operation();
        b.advance(ms(50));
        b.complete(&close);
        assert_eq!(b.role(), "candidate");
    });
}

#[test]
fn normalizes_pending_claim() {
    assert_equivalent("a", &[1], 1, |a| a.settle_until("claiming"));
}

#[test]
fn normalizes_primary_with_unknown_heartbeats() {
    assert_equivalent("a", &[1], 1, |a| {
        a.settle();
        assert_eq!(a.role(), "primary");
        a.wake_for(Timer::Heartbeat);
        let heartbeat = a.take_heartbeat();
        a.time_out(&heartbeat);
        a.wake_for(Timer::Heartbeat);
        a.observe(stopped(at(2, 100)));
        assert!(a.in_flight.is_some());
    });
}

#[test]
fn normalizes_cloning_member() {
    assert_equivalent("b", &[1], 2, |b| {
        b.postgres = primacy_core::instance::Instance::Absent;
        let (probe, read) = (b.take_operation(), b.take_read());
        b.complete(&probe);
        b.respond(&read);
        assert!(b.in_flight.is_some());
    });
}

#[test]
fn reports_relevance_of_heartbeat_and_election_times() {
    let mut a = Host::primary();
    a.wake_for(Timer::Heartbeat);
    let heartbeat = a.take_heartbeat();
    a.time_out(&heartbeat);
    a.wake_for(Timer::Heartbeat);
    let worth = ms(4_490);
    assert_eq!(normalized(&a.node).1.spans, [worth, worth], "until the kill deadline");

    let mut b = Host::standby();
    b.wake_at(START + secs(5));
    let read = b.take_read();
    b.respond(&read);
    assert_eq!(normalized(&b.node).1.spans, [ms(4_400)], "the wait for seals plus four turns");
}

#[test]
fn reports_relevance_of_health_times() {
    let a = Host::primary_with(Config { health_age: secs(3), ..config("a") });
    assert_eq!(
        normalized(&a.node).1.spans,
        [secs(3), secs(3)],
        "the last successful probe and the last input"
    );
}

#[test]
fn reports_election_offsets() {
    let moments = |host: &Host| normalized(&host.node).1.moments;
    assert_eq!(moments(&Host::empty("a")), [secs(30)], "the expiry of a bootstrap claim");
    let mut b = Host::standby();
    assert_eq!(moments(&b), [secs(0), secs(5)], "immediately, or when the lease expires");
    b.write_watched([Record::Lease(LeaseRecord { suspect_after: secs(1), ..lease_record(2, "a") })]);
    assert_eq!(moments(&b), [secs(0), secs(1), secs(5)], "also when the leader becomes suspect");
    assert_eq!(normalized(&b.node).1.spans, [secs(10)], "the grace period of a new leader");
    b.write_watched([Record::Lease(LeaseRecord {
        released: Some(Released { end: None, to: None }),
        ..lease_record(2, "a")
    })]);
    assert_eq!(moments(&b), [secs(0), secs(1), secs(2), secs(3)]);
}

/// One record of each kind that contains an ID, and one of each kind that does not.
fn records() -> (Vec<Record>, Vec<Record>) {
    let initialize = primacy_core::store::Initialize {
        by: "a".into(),
        boot: Incarnation(1),
        system: None,
        foreign: false,
    };
    let with_ids = vec![
        Record::Initialize(initialize),
        Record::Lease(lease_record(2, "a")),
        Record::Quorum(quorum_record(2, "a", &["b"])),
        Record::Epoch(epoch_record(2, "a", None)),
        Record::WalSeal(wal_seal("b", 2, at(2, 1))),
        Record::Member(member("b", 1)),
    ];
    let switchover_request = Record::Switchover(Switchover::new(Epoch(2), None));
    let leader = Record::Leader(primacy_core::store::Leader { name: None });
    (with_ids, vec![heartbeat(2, 1), switchover_request, leader])
}

fn shifted(record: &Record) -> Record {
    let mut record = record.clone();
    visit_record(&mut record, &mut Shift);
    record
}

#[test]
fn visits_ids_in_records() {
    let (with_ids, without_ids) = records();
    assert!(with_ids.iter().all(|record| shifted(record) != *record));
    assert!(without_ids.iter().all(|record| shifted(record) == *record));
    let Record::Quorum(quorum_record) = shifted(&with_ids[2]) else { panic!("expected a quorum record") };
    assert_eq!(quorum_record.leader_copy, DataDirId(data_dir_id("a").0 + 1));
    assert_eq!(quorum_record.quorum.members[&"b".into()], DataDirId(data_dir_id("b").0 + 1));
}

#[test]
fn visits_ids_and_revisions_in_views() {
    let (mut records, without_ids) = records();
    records.extend(without_ids);
    let (mut view, mut expected) = (View::default(), View::default());
    for record in &records {
        view.put(record.clone(), Revision(5));
        expected.put(shifted(record), Revision(6));
    }
    visit_view(&mut view, &mut Shift);
    view.as_of = expected.as_of;
    assert_eq!(view, expected);
}

#[test]
fn visits_records_in_messages() {
    let record = Record::Lease(lease_record(2, "a"));
    let txn = |revision, record| {
        Request::Transact(Txn { compare: vec![(Key::Lease, Revision(revision))], put: vec![record] })
    };
    let mut request = txn(5, record.clone());
    visit_request(&mut request, &mut Shift);
    assert_eq!(request, txn(6, shifted(&record)));

    let mut watch_event = WatchEvent::Changed(Revision(5), vec![record.clone()]);
    visit_watch_event(&mut watch_event, &mut Shift);
    assert_eq!(watch_event, WatchEvent::Changed(Revision(6), vec![shifted(&record)]));

    let view = |revision, record| {
        let mut view = View::default();
        view.put(record, Revision(revision));
        view
    };
    let (before, after) = (view(5, record.clone()), view(6, shifted(&record)));
    let messages = [
        (Response::Read(Some(before.clone())), Response::Read(Some(after.clone()))),
        (Response::Transact(TxnResult::Refused(before)), Response::Transact(TxnResult::Refused(after))),
        (
            Response::Transact(TxnResult::Committed(Revision(5))),
            Response::Transact(TxnResult::Committed(Revision(6))),
        ),
        (Response::Transact(TxnResult::Unknown), Response::Transact(TxnResult::Unknown)),
    ];
    for (mut message, expected) in messages {
        visit_response(&mut message, &mut Shift);
        assert_eq!(message, expected);
    }
}

#[test]
fn visits_ids_in_persistent_state() {
    let mut state = persistent_state("b", &[1, 2]);
    visit_persistent_state(&mut state, &mut Shift);
    let lineage = vec![(Epoch(1), Nonce(11)), (Epoch(2), Nonce(21))];
    assert_eq!(
        state,
        PersistentState {
            copy: DataDirId(data_dir_id("b").0 + 1),
            lineage,
            highest: Epoch(2),
            ..PersistentState::default()
        }
    );
}

#[test]
fn reports_relevance_of_grant_times() {
    let mut a = Host::primary_with(Config { failsafe: true, ..config("a") });
    for member in ["b", "c"] {
        a.deliver_grant(member, a.now + secs(1));
    }
    assert_eq!(normalized(&a.node).1.spans, [ms(4_990); 3], "one per grantor, plus the combined deadline");
    let mut b = Host::standby();
    b.command(Command::FailsafeRequest { epoch: Epoch(2), nonce: nonce_of(2), ttl: secs(5), end: Lsn(0) });
    assert!(b.node.granted_until() > b.now);
    assert_eq!(normalized(&b.node).0.granted_until(), Time(0));
    let pruning = Config { forget_after: secs(60), ..config("a") };
    assert_eq!(
        normalized(&Host::primary_with(pruning).node).1.spans,
        [secs(60)],
        "the age of the set of streaming standbys"
    );
}
