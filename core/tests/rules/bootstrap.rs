//! Cluster bootstrap: the initialize claim, `initdb` and the first epoch.

use crate::host::*;
use primacy_core::event::NeedsOperator;
use primacy_core::instance::{Failure, Instance, Op, PersistentState};
use primacy_core::store::{EpochRecord, Initialize, Key, Record, Response, Txn, View};
use primacy_core::{Command, DataDirId, Epoch, Event, Guard, Incarnation, Input, Lsn, Span, SystemId, Timer};

fn claim_by(name: &str, boot: u64) -> Record {
    Record::Initialize(Initialize { by: name.into(), boot: Incarnation(boot), system: None, foreign: false })
}

/// A store that contains only a bootstrap claim.
fn claimed_by(name: &str, boot: u64) -> View {
    let mut view = View::default();
    write(&mut view, [claim_by(name, boot)]);
    view
}

/// The time for which another member's bootstrap claim is respected without progress.
const CLAIM_TIMEOUT: Span = secs(30);

#[test]
fn bootstrap_claims_runs_initdb_and_starts_epoch_one() {
    let mut a = Host::started(config("a"), PersistentState::default(), View::default(), Instance::Absent);
    let bootstrap_claim = a.take_write();
    let compare = vec![(Key::Initialize, a.store.as_of), (Key::Lease, a.store.as_of)];
    assert_eq!(bootstrap_claim.txn(), &Txn { compare, put: vec![claim_by("a", 7)] });
    a.respond(&bootstrap_claim);
    assert_eq!(a.take_events(), [Event::ClaimedBootstrap]);
    let initdb = a.take_operation();
    assert_eq!(initdb.operation.op, Op::Initdb);
    assert_eq!(initdb.operation.until, a.now + secs(24 * 3_600));
    let bootstrap_state = initdb.operation.saved.clone();
    assert_ne!(bootstrap_state.copy, DataDirId(0));
    assert_eq!((bootstrap_state.lineage.len(), bootstrap_state.highest), (0, Epoch(0)));
    a.complete(&initdb);
    let read = a.take_read();
    a.respond(&read);
    let claim = a.take_claim();
    assert_eq!(claim.lease_record().epoch, Epoch(1));
    let (holder, nonce) = ("a".into(), claim.lease_record().nonce);
    let initialized =
        Initialize { by: "a".into(), boot: Incarnation(7), system: Some(SYSTEM), foreign: false };
    let put = [
        heartbeat(1, 0),
        Record::Epoch(EpochRecord { epoch: Epoch(1), holder, nonce, fork: None, checkpointed: false }),
        Record::Initialize(initialized),
    ];
    assert_eq!(claim.put()[1..], put);
    a.respond(&claim);
    a.acknowledge_arms();
    let start = a.take_operation();
    assert_eq!(start.operation.op, Op::StartInPlace, "there is nothing to promote from");
    assert_eq!(start.operation.saved.lineage, [(Epoch(1), nonce)]);
    a.complete(&start);
    a.settle();
    assert_eq!(a.role(), "primary");
    assert_eq!(a.store.epochs[&Epoch(1)].fork, Some(fork_of(1)));
    assert_eq!(
        a.store.quorum_record.as_ref().map(|quorum_record| quorum_record.leader_copy),
        Some(bootstrap_state.copy)
    );
    assert_eq!(a.store.members[&"a".into()].copy, bootstrap_state.copy);
}

#[test]
fn bootstrap_loser_clones_winner() {
    let mut b = Host::started(config("b"), PersistentState::default(), View::default(), Instance::Absent);
    let bootstrap_claim = b.take_write();
    b.write_unwatched([claim_by("a", 1)]);
    b.respond(&bootstrap_claim);
    assert_eq!((b.role(), b.op(), b.requests.len()), ("vacant", None, 0));
    b.store = store_led_by_a(2);
    b.input(Input::Watch(primacy_core::store::WatchEvent::Interrupted));
    b.settle();
    assert_eq!(b.role(), "standby");
}

#[test]
fn foreign_bootstrap_claim_is_respected_for_six_ttls() {
    let mut b = Host::started(config("b"), PersistentState::default(), claimed_by("a", 1), Instance::Absent);
    assert_eq!(b.requests, []);
    assert_eq!(b.node.deadline(b.now), Some((START + CLAIM_TIMEOUT, Timer::Election)));
    b.wake_at(START + CLAIM_TIMEOUT - us(1));
    assert_eq!(b.requests, []);
    b.wake_at(START + CLAIM_TIMEOUT);
    assert_eq!(b.take_write().txn().put, [claim_by("b", 7)]);
}

#[test]
fn new_bootstrap_claim_restarts_wait() {
    let mut b = Host::started(config("b"), PersistentState::default(), claimed_by("a", 1), Instance::Absent);
    b.advance(secs(10));
    b.write_watched([claim_by("c", 1)]);
    assert_eq!(b.node.deadline(b.now), Some((START + secs(10) + CLAIM_TIMEOUT, Timer::Election)));
}

#[test]
fn own_earlier_bootstrap_claim_is_renewed_immediately() {
    let mut a = Host::started(config("a"), PersistentState::default(), claimed_by("a", 1), Instance::Absent);
    assert_eq!(a.take_write().txn().put, [claim_by("a", 7)]);
}

#[test]
fn priority_zero_does_not_bootstrap() {
    let mut settings = config("a");
    settings.priority = 0;
    assert_eq!(
        Host::started(settings, PersistentState::default(), View::default(), Instance::Absent).requests,
        []
    );
}

#[test]
fn member_that_has_seen_an_epoch_does_not_bootstrap() {
    let state = PersistentState { highest: Epoch(1), ..PersistentState::default() };
    let a = Host::started(config("a"), state, View::default(), Instance::Absent);
    assert_eq!(a.role(), "frozen", "the store has lost that epoch");
    let pending: Vec<_> = a.requests.iter().flat_map(|pending| &pending.txn().put).collect();
    assert!(matches!(pending[..], [Record::Epoch(_)]), "{pending:?}");
}

#[test]
fn no_bootstrap_while_rollback_is_unconfirmed() {
    let state = PersistentState { highest: Epoch(1), ..PersistentState::default() };
    let mut a = Host::new(config("a"), state, View::default(), Instance::Absent);
    a.input(Input::Guard(Guard::Idle));
    let (probe, read) = (a.take_operation(), a.take_read());
    a.write_watched([Record::Member(member("b", 1))]);
    a.input(Input::Response(read.id, Response::Read(Some(View::default()))));
    a.complete(&probe);
    assert_eq!((a.role(), a.requests), ("vacant", vec![]), "a watch event has overtaken the read");
}

#[test]
fn first_epoch_is_not_resumed_after_a_reported_rollback() {
    let restarted = |lost_epoch: Option<Record>| {
        let mut store = claimed_by("a", 1);
        let first =
            [Record::Lease(lease_record(1, "a")), Record::Epoch(epoch_record(1, "a", None)), heartbeat(1, 0)];
        write(&mut store, first);
        write(&mut store, lost_epoch);
        Host::started(config("a"), persistent_state("a", &[1]), store, stopped(at(1, 50)))
    };
    let claim = restarted(None).take_claim();
    assert!(
        claim.txn().compare.iter().any(|(key, _)| *key == Key::Initialize),
        "a report makes the claim fail"
    );
    assert_eq!(restarted(Some(Record::Epoch(epoch_record(2, "", None)))).role(), "standby");
}

/// A data directory that `initdb` created and no epoch has used.
fn unused_data_dir() -> Instance {
    Instance::Stopped { data: data(at(1, 50)), clean: true, signal: false }
}

fn bootstrap_state() -> PersistentState {
    PersistentState { copy: data_dir_id("a"), ..PersistentState::default() }
}

#[test]
fn interrupted_bootstrap_reuses_data_dir() {
    let mut a = Host::started(config("a"), bootstrap_state(), claimed_by("a", 1), unused_data_dir());
    assert_eq!(a.role(), "vacant");
    let read = a.take_read();
    a.respond(&read);
    let bootstrap_claim = a.take_write();
    a.respond(&bootstrap_claim);
    assert_eq!(a.take_claim().lease_record().epoch, Epoch(1));
    assert_eq!(a.op(), None, "no second initdb");
}

#[test]
fn unused_bootstrap_data_dir_is_not_started() {
    let is_unused = |state: PersistentState, store: View| {
        let mut a = Host::started(config("a"), state, store, unused_data_dir());
        a.role() == "vacant" && a.in_flight.take().is_none()
    };
    assert!(is_unused(bootstrap_state(), View::default()));
    assert!(!is_unused(PersistentState::default(), View::default()), "its origin is unknown");
    assert!(!is_unused(persistent_state("a", &[1]), claimed_by("a", 1)), "it has been used in an epoch");
    let mut won = View::default();
    let system = Some(SYSTEM);
    write(
        &mut won,
        [Record::Initialize(Initialize { by: "b".into(), boot: Incarnation(1), system, foreign: false })],
    );
    assert!(!is_unused(bootstrap_state(), won), "another bootstrap has completed");
    let mut with_leader = View::default();
    write(&mut with_leader, [Record::Lease(lease_record(1, "b"))]);
    assert!(!is_unused(bootstrap_state(), with_leader), "there is a leader");
}

#[test]
fn bootstrap_yields_to_other_claim_or_leader() {
    let bootstrapping = || {
        let mut a = Host::started(config("a"), PersistentState::default(), View::default(), Instance::Absent);
        let bootstrap_claim = a.take_write();
        a.respond(&bootstrap_claim);
        assert_eq!(a.role(), "bootstrap");
        a
    };
    let mut a = bootstrapping();
    a.write_watched([claim_by("b", 1)]);
    assert_eq!(a.role(), "vacant");
    let mut a = bootstrapping();
    a.write_watched([claim_by("a", 1)]);
    assert_eq!(a.role(), "vacant", "another incarnation of this member may be active");
    let mut a = bootstrapping();
    a.write_watched([Record::Lease(lease_record(1, "b"))]);
    assert_eq!(a.role(), "vacant");
}

#[test]
fn bootstrap_recovers_from_failed_initdb() {
    let bootstrapping = || {
        let mut a = Host::started(config("a"), PersistentState::default(), View::default(), Instance::Absent);
        let bootstrap_claim = a.take_write();
        a.respond(&bootstrap_claim);
        let initdb = a.take_operation();
        (a, initdb)
    };
    let (mut a, initdb) = bootstrapping();
    a.postgres = Instance::Incomplete;
    a.fail(&initdb, Failure::TimedOut);
    a.pass_retry_delay();
    assert_eq!(a.op(), Some(&Op::Quarantine));
    a.settle_until("claiming");

    let (mut a, initdb) = bootstrapping();
    a.postgres = Instance::Unknown;
    a.fail(&initdb, Failure::TimedOut);
    a.pass_retry_delay();
    assert_eq!(a.op(), Some(&Op::Probe));

    let (mut a, initdb) = bootstrapping();
    a.postgres = Instance::Foreign(primacy_core::instance::Foreign::NotPostgres);
    a.fail(&initdb, Failure::TimedOut);
    assert_eq!(a.role(), "frozen");
}

#[test]
fn first_epoch_is_not_claimed_from_stale_view() {
    let mut a = Host::started(config("a"), PersistentState::default(), View::default(), Instance::Absent);
    let bootstrap_claim = a.take_write();
    a.respond(&bootstrap_claim);
    a.input(Input::Watch(primacy_core::store::WatchEvent::Interrupted));
    let (initdb, read) = (a.take_operation(), a.take_read());
    a.time_out(&read);
    a.advance(ms(100));
    a.complete(&initdb);
    let read = a.take_read();
    assert_eq!(a.role(), "bootstrap");
    a.respond(&read);
    a.take_claim();
}

/// The member that has won epoch 1, with the operation that starts PostgreSQL in flight.
fn starting() -> Host {
    let mut a = Host::empty("a");
    a.input(Input::Guard(Guard::Idle));
    a.settle_until("promoting");
    a.acknowledge_arms();
    assert_eq!(a.op(), Some(&Op::StartInPlace));
    a
}

#[test]
fn failed_first_start_is_retried() {
    let mut a = starting();
    let start = a.take_operation();
    a.fail(&start, Failure::TimedOut);
    assert_eq!(a.role(), "promoting", "no other member has the data");
    a.pass_retry_delay();
    assert_eq!(a.op(), Some(&Op::StartInPlace));
    assert_eq!(a.node.instance().data().map(|data| data.position.lsn), Some(Lsn(50)));
}

#[test]
fn first_start_retries_back_off() {
    let mut a = starting();
    let mut pauses = Vec::new();
    for _ in 0..3 {
        let start = a.take_operation();
        a.fail(&start, Failure::TimedOut);
        let failed = a.now;
        while a.op().is_none() {
            let (time, _) = a.node.deadline(a.now).expect("the start is retried");
            a.wake_at(time);
        }
        pauses.push(a.now.since(failed));
    }
    assert_eq!(pauses, [ms(100), ms(200), ms(400)]);
}

/// A manual promotion aborts the bootstrap, because the number of its timeline could be mistaken for an
/// epoch.
#[test]
fn manual_promotion_aborts_first_epoch() {
    let manually_promoted = Instance::Stopped { data: data(at(2, 150)), clean: true, signal: false };
    let mut a = starting();
    let start = a.take_operation();
    a.postgres = manually_promoted.clone();
    a.fail(&start, Failure::TimedOut);
    a.settle();
    let mut store = View::default();
    write(&mut store, [Record::Lease(lease_record(1, "a")), heartbeat(1, 0)]);
    let b = Host::started(config("a"), persistent_state("a", &[1]), store, manually_promoted);
    for host in [a, b] {
        assert_eq!((host.role(), host.op()), ("standby", None));
        assert_eq!(host.node.needs_operator(), Some(NeedsOperator::PromotedByHand));
    }
}

#[test]
fn shutdown_during_first_start_keeps_lease() {
    let mut a = starting();
    a.command(Command::Shutdown);
    let kill = a.take_operation();
    assert_eq!(kill.operation.op, Op::Kill);
    a.complete(&kill);
    assert!(a.exited);
    assert_eq!(a.store.lease.as_ref().unwrap().released, None, "no other member could take the lease");
}

#[test]
fn uninitialized_member_probes_and_cleans_up_first() {
    let mut a = Host::started(config("a"), PersistentState::default(), claimed_by("b", 1), Instance::Absent);
    a.observe(Instance::Unknown);
    assert_eq!(a.op(), Some(&Op::Probe));
    let mut a = Host::started(config("a"), PersistentState::default(), claimed_by("b", 1), Instance::Absent);
    a.observe(Instance::Incomplete);
    assert_eq!(a.op(), Some(&Op::Quarantine));
    let mut a = Host::started(config("a"), PersistentState::default(), claimed_by("b", 1), Instance::Absent);
    a.observe(in_recovery(at(1, 50)));
    assert_eq!(a.role(), "standby");
}

#[test]
fn timed_out_initdb_is_recognized_from_persistent_state() {
    let mut a = Host::started(config("a"), PersistentState::default(), View::default(), Instance::Absent);
    let bootstrap_claim = a.take_write();
    a.respond(&bootstrap_claim);
    let initdb = a.take_operation();
    a.complete_but_time_out(&initdb);
    assert_eq!(*a.node.persistent_state(), initdb.operation.saved);
    // Another member wins the bootstrap. An unused data directory is quarantined; a used one would need an
    // operator.
    let claim =
        Initialize { by: "b".into(), boot: Incarnation(1), system: Some(SystemId(78)), foreign: false };
    a.write_watched([Record::Initialize(claim), Record::Lease(lease_record(1, "b"))]);
    assert_eq!(a.node.needs_operator(), None);
    a.pass_retry_delay();
    assert_eq!(a.op(), Some(&Op::Quarantine));
}
