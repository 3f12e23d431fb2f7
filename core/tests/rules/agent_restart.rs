//! Agent restarts: when a new agent resumes the lease and the running PostgreSQL of its predecessor.

use crate::host::*;
use primacy_core::instance::{Instance, Op, PersistentState};
use primacy_core::store::{Key, LeaseRecord, Record, Released, View, WatchEvent};
use primacy_core::{Config, Epoch, Event, Guard, Incarnation, Input, MachineId, Nonce, Span, Timer};

/// A restarted agent of `a` that finds this state. Its predecessor led epoch 2, and the guard is still armed.
fn restarted(saved: PersistentState, store: View, postgres: Instance) -> Host {
    let mut a = Host::new(config("a"), saved, store, postgres);
    let until = a.now + secs(4);
    a.input(Input::Guard(Guard::Armed { epoch: Epoch(2), until }));
    a.complete_startup();
    a
}

/// A restarted agent of `a` that finds the primary running and the store unchanged.
fn running() -> Host {
    restarted(persistent_state("a", &[1, 2]), store_led_by_a(2), writable(at(2, 234), &[("b", 200)]))
}

#[test]
fn leader_resumes_lease_under_new_incarnation() {
    let mut a = running();
    assert_eq!(a.role(), "claiming");
    let revision = |key| a.store.revision(&key);
    let keys = [Key::Lease, Key::Heartbeat, Key::Quorum];
    let compare: Vec<_> = keys.map(|key| (key.clone(), revision(key))).to_vec();
    let claim = a.take_claim();
    assert_eq!(claim.txn().compare, compare);
    let boot = Incarnation(7);
    let put = [Record::Lease(LeaseRecord { boot, ..lease_record(2, "a") }), heartbeat(2, 200)];
    assert_eq!(claim.put(), put, "the published WAL end is kept until the lease is confirmed");
    a.advance(ms(100));
    a.respond(&claim);
    assert_eq!(
        a.take_events(),
        [Event::Resumed { epoch: Epoch(2) }, Event::BecamePrimary { epoch: Epoch(2), fork: fork_of(2) }]
    );
    assert_eq!(a.lease_deadline(), claim.sent + ms(4_990));
    a.settle();
    assert_eq!((a.role(), a.op()), ("primary", None), "nothing is started or stopped");
    assert_eq!(a.store.epochs.len(), 2, "no new epoch is created");
}

#[test]
fn resume_with_unknown_outcome_is_resent() {
    let mut a = running();
    let claim = a.take_claim();
    a.time_out(&claim);
    a.wake_for(Timer::Retry);
    let read = a.take_read();
    a.respond(&read);
    assert_eq!((a.role(), a.node.lease()), ("claiming", None));
    let again = a.take_claim();
    assert_eq!(again.request, claim.request);
    a.respond(&again);
    assert_eq!(a.lease_deadline(), claim.sent + ms(4_990));
}

#[test]
fn resume_needs_own_incarnation_in_store() {
    let mut a = running();
    a.take_claim();
    a.write_watched([Record::Lease(lease_record(2, "a")), heartbeat(2, 235)]);
    assert_eq!(a.node.lease(), None, "another agent of this name has renewed it");
}

/// Whether a restarted agent resumes the lease. If not, it must kill PostgreSQL.
fn resumes(saved: PersistentState, store: View, postgres: Instance) -> bool {
    let a = restarted(saved, store, postgres);
    assert!(claims(&a) || a.op() == Some(&Op::Kill));
    claims(&a)
}

fn claims(a: &Host) -> bool {
    a.requests.iter().any(|pending| matches!(pending.txn().put[0], Record::Lease(_)))
}

#[test]
fn resume_needs_matching_store_and_postgres() {
    let (state, store, postgres) =
        (persistent_state("a", &[1, 2]), store_led_by_a(2), writable(at(2, 234), &[]));
    assert!(resumes(state.clone(), store.clone(), postgres.clone()));
    let with = |record: Record| {
        let mut store = store.clone();
        write(&mut store, [record]);
        store
    };
    let released = Some(Released { end: None, to: None });
    let released_store = with(Record::Lease(LeaseRecord { released, ..lease_record(2, "a") }));
    assert!(!resumes(state.clone(), released_store, postgres.clone()), "the lease was released");
    assert!(
        !resumes(state.clone(), with(Record::Lease(lease_record(3, "b"))), postgres.clone()),
        "another member leads"
    );
    assert!(
        !resumes(state.clone(), with(Record::Lease(lease_record(3, "a"))), postgres.clone()),
        "a later epoch of the same member"
    );
    assert!(!resumes(state.clone(), store.clone(), writable(at(1, 100), &[])), "an older timeline");
    assert!(
        !resumes(persistent_state("a", &[1]), store.clone(), postgres.clone()),
        "the epoch is not in the lineage"
    );
    let other = PersistentState { lineage: vec![(Epoch(2), Nonce(21))], ..state };
    assert!(!resumes(other, store, postgres), "the same epoch number with another nonce");
}

#[test]
fn unguarded_primary_is_not_resumed() {
    let mut a =
        Host::new(config("a"), persistent_state("a", &[1, 2]), store_led_by_a(2), writable(at(2, 234), &[]));
    a.input(Input::Guard(Guard::Lost));
    let kill = a.take_operation();
    assert_eq!(kill.operation.op, Op::Kill);
    a.observe(writable(at(2, 234), &[]));
    let read = a.take_read();
    a.respond(&read);
    assert_eq!(a.requests, []);
    a.complete(&kill);
    a.settle();
    assert_eq!(
        a.node.lease().map(|lease| lease.epoch),
        Some(Epoch(3)),
        "PostgreSQL is promoted in a new epoch"
    );
}

/// The lease record that a restarted agent with a `ttl` of 5 s writes, if its predecessor's `ttl` was `old`.
fn resumed(old: Span) -> LeaseRecord {
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Lease(LeaseRecord { ttl: old, ..lease_record(2, "a") })]);
    let mut a = restarted(persistent_state("a", &[1, 2]), store, writable(at(2, 234), &[]));
    a.take_claim().lease_record().clone()
}

#[test]
fn resumed_lease_is_never_shortened() {
    assert_eq!(resumed(secs(30)).ttl, secs(30), "the guard may be armed for that long");
    assert_eq!(resumed(secs(4)).ttl, secs(5));
}

#[test]
fn guard_may_keep_deadline_of_longer_ttl() {
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Lease(LeaseRecord { ttl: secs(30), ..lease_record(2, "a") })]);
    let mut a = Host::new(config("a"), persistent_state("a", &[1, 2]), store, writable(at(2, 234), &[]));
    let until = a.now + ms(29_440);
    a.input(Input::Guard(Guard::Armed { epoch: Epoch(2), until }));
    a.settle();
    assert_eq!(a.role(), "primary");
    assert_eq!(a.lease_deadline(), START + ms(4_990), "the leader uses its own ttl");
}

#[test]
#[should_panic(expected = "the guard is armed beyond the kill deadline")]
fn guard_armed_beyond_kill_deadline_panics() {
    let mut a = Host::primary();
    let until = a.kill_deadline() + us(1);
    a.input(Input::Guard(Guard::Armed { epoch: Epoch(2), until }));
}

#[test]
#[should_panic(expected = "is not in ascending order")]
fn non_ascending_lineage_panics() {
    let mut state = persistent_state("a", &[1, 2]);
    state.lineage.push((Epoch(2), Nonce(21)));
    restarted(state, store_led_by_a(2), stopped(at(2, 200)));
}

#[test]
fn primary_of_ended_epoch_is_killed() {
    let mut store = store_led_by_a(2);
    write(
        &mut store,
        [Record::Lease(lease_record(3, "b")), Record::Epoch(epoch_record(3, "b", Some(at(2, 200))))],
    );
    let mut a = restarted(persistent_state("a", &[1, 2]), store, writable(at(2, 234), &[]));
    assert_eq!(a.op(), Some(&Op::Kill));
    assert!(a.take_events().contains(&Event::UnorderedPromotion { position: at(2, 234) }));
    assert_eq!(a.node.needs_operator(), None, "this was not a manual promotion");
}

/// A store in which `holder` leads `epoch` and no quorum record has been written yet.
fn unactivated_store(holder: &str, epoch: u32) -> View {
    let mut view = View::default();
    write(&mut view, [Record::Lease(lease_record(epoch, holder)), heartbeat(epoch, 50)]);
    write(&mut view, [Record::Epoch(epoch_record(epoch, holder, None))]);
    view
}

#[test]
fn unactivated_first_epoch_is_resumed() {
    let data_dir = Instance::Stopped { data: data(at(1, 50)), clean: false, signal: false };
    let start_with = |store: View, postgres: Instance| {
        Host::started(config("a"), persistent_state("a", &[1]), store, postgres)
    };
    let mut a = start_with(unactivated_store("a", 1), data_dir.clone());
    let claim = a.take_claim();
    assert_eq!(
        (claim.lease_record().epoch, claim.lease_record().nonce),
        (Epoch(1), nonce_of(1)),
        "the same epoch is resumed"
    );
    a.respond(&claim);
    a.acknowledge_arms();
    assert_eq!(a.op(), Some(&Op::StartInPlace), "the first timeline needs no promotion");
    a.settle();
    assert_eq!(a.role(), "primary");

    assert!(!claims(&start_with(unactivated_store("b", 1), data_dir.clone())), "another member's epoch");
    let mut activated = unactivated_store("a", 1);
    write(&mut activated, [Record::Quorum(quorum_record(1, "a", &[]))]);
    assert_eq!(
        start_with(activated, data_dir.clone()).op(),
        Some(&Op::StartStandby),
        "it may be elected again"
    );
    assert_eq!(
        start_with(unactivated_store("a", 2), data_dir.clone()).op(),
        Some(&Op::StartStandby),
        "not the first"
    );
    assert!(
        !claims(&start_with(unactivated_store("a", 1), in_recovery(at(1, 50)))),
        "it has run as a standby since"
    );
}

#[test]
fn same_agent_resumes_first_epoch() {
    let mut a = Host::empty("a");
    a.input(Input::Guard(Guard::Idle));
    a.settle_until("promoting");
    let nonce = a.store.lease.as_ref().map(|lease_record| lease_record.nonce);
    a.wake_at(a.kill_deadline());
    let kill = a.take_operation();
    a.input(Input::Watch(WatchEvent::Interrupted));
    let read = a.take_read();
    a.complete(&kill);
    assert_eq!((a.role(), a.op()), ("standby", None), "not from a stale view");
    a.respond(&read);
    let claim = a.take_claim();
    assert_eq!((claim.lease_record().epoch, Some(claim.lease_record().nonce)), (Epoch(1), nonce));
}

#[test]
fn own_late_heartbeat_is_not_taken_for_the_claim_that_resumes() {
    let mut a = Host::empty("a");
    a.input(Input::Guard(Guard::Idle));
    a.settle_until("promoting");
    a.wake_at(a.kill_deadline());
    let kill = a.take_operation();
    a.complete(&kill);
    a.settle_until("claiming");
    a.take_claim();
    a.take_events();
    let stored = LeaseRecord::clone(a.store.lease.as_ref().expect("a lease record"));
    a.write_watched([Record::Lease(LeaseRecord { ttl: stored.ttl + secs(1), ..stored })]);
    assert_eq!((a.take_events(), a.node.lease()), (vec![], None));
}

#[test]
fn resume_needs_fresh_view() {
    let data_dir = Instance::Stopped { data: data(at(1, 50)), clean: false, signal: false };
    let mut a = Host::new(config("a"), persistent_state("a", &[1]), unactivated_store("a", 1), data_dir);
    a.input(Input::Guard(Guard::Idle));
    let (probe, read) = (a.take_operation(), a.take_read());
    a.respond(&read);
    a.input(Input::Watch(WatchEvent::Interrupted));
    let again = a.take_read();
    a.time_out(&again);
    a.complete(&probe);
    assert_eq!((a.role(), a.requests.len(), a.op()), ("starting", 0, None));
    a.pass_retry_delay();
    assert!(!a.requests.is_empty());
}

#[test]
fn agent_probes_and_reads_store_first() {
    let mut a =
        Host::new(config("a"), persistent_state("a", &[1, 2]), store_led_by_a(2), stopped(at(2, 200)));
    assert_eq!(a.node.deadline(START), Some((START + us(1), Timer::Start)));
    a.input(Input::Wake);
    let (probe, read) = (a.take_operation(), a.take_read());
    assert_eq!(probe.operation.op, Op::Probe);
    a.respond(&read);
    assert_eq!((a.role(), a.op()), ("starting", None), "PostgreSQL has not been probed");
    a.complete(&probe);
    assert_eq!(a.op(), Some(&Op::StartStandby));

    let mut a =
        Host::new(config("a"), persistent_state("a", &[1, 2]), store_led_by_a(2), stopped(at(2, 200)));
    a.input(Input::Wake);
    let (probe, read) = (a.take_operation(), a.take_read());
    a.complete(&probe);
    assert_eq!((a.role(), a.op()), ("starting", None), "the store has not been read");
    a.respond(&read);
    assert_eq!(a.op(), Some(&Op::StartStandby));
}

#[test]
fn late_heartbeat_of_previous_agent_keeps_primary() {
    let mut a = running();
    let claim = a.take_claim();
    a.write_watched([heartbeat(2, 240)]);
    assert_eq!(a.take_events(), []);
    assert_eq!((a.role(), a.op()), ("starting", None));
    a.respond(&claim);
    let again = a.take_claim();
    assert_eq!(again.lease_record().epoch, Epoch(2));
    assert_eq!(again.txn().compare[1], (Key::Heartbeat, a.store.revision(&Key::Heartbeat)));
    a.respond(&again);
    a.settle();
    assert_eq!((a.role(), a.op()), ("primary", None));
}

#[test]
fn same_name_on_other_machine_waits_for_expiry() {
    let elsewhere = || Config { machine: MachineId(5), ..config("a") };
    let a = Host::started(
        elsewhere(),
        persistent_state("a", &[1, 2]),
        store_led_by_a(2),
        in_recovery(at(2, 200)),
    );
    assert_eq!((a.role(), a.requests.len()), ("standby", 0));
    assert_eq!(a.node.deadline(a.now), Some((a.now + secs(5), Timer::Election)));
    let a = Host::started(
        elsewhere(),
        persistent_state("a", &[1, 2]),
        store_led_by_a(2),
        writable(at(2, 200), &[]),
    );
    assert_eq!(a.op(), Some(&Op::Kill), "the lease is not resumed either");
}

#[test]
fn first_epoch_resumes_on_other_machine_only_after_expiry() {
    let mut store = View::default();
    write(&mut store, [Record::Lease(lease_record(1, "a")), heartbeat(1, 50)]);
    let elsewhere = Config { machine: MachineId(5), ..config("a") };
    let mut a = Host::started(elsewhere, persistent_state("a", &[1]), store, stopped(at(1, 50)));
    a.settle();
    assert_eq!((a.role(), a.op()), ("standby", None));
    assert_eq!(a.node.deadline(a.now), Some((a.now + secs(5), Timer::Election)));
    a.wake_for(Timer::Election);
    assert_eq!(a.take_claim().lease_record().epoch, Epoch(1));
}
