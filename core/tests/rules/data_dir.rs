//! Which leader a standby follows, and how an incompatible data directory is replaced.

use crate::host::*;
use primacy_core::event::NeedsOperator;
use primacy_core::instance::{Data, Failure, Foreign, Instance, Op, Operation, PersistentState};
use primacy_core::store::{Initialize, LeaseRecord, Record, Released, View, WalSeal, WatchEvent};
use primacy_core::{Config, DataDirId, Epoch, Event, Guard, Incarnation, Input, Nonce, SystemId};
use std::sync::Arc;

/// Member `b` after its first probe and store read, with `pg_rewind` disabled.
fn standby_without_rewind(saved: PersistentState, store: View, postgres: Instance) -> Host {
    Host::started(Config { rewind: false, ..config("b") }, saved, store, postgres)
}

/// The event for a data directory that extends one byte past the timeline switch point.
fn diverged() -> Event {
    Event::CannotRewind { epoch: Epoch(2), position: at(1, 101), left: Some(at(1, 100)) }
}

fn released() -> Record {
    Record::Lease(LeaseRecord { released: Some(Released { end: None, to: None }), ..lease_record(2, "a") })
}

#[test]
fn compatible_data_dir_starts_as_standby_and_follows_leader() {
    let mut b =
        standby_without_rewind(persistent_state("b", &[1, 2]), store_led_by_a(2), stopped(at(2, 150)));
    let start = b.take_operation();
    assert_eq!(start.operation.op, Op::StartStandby);
    b.complete(&start);
    assert_eq!(b.take_events(), [Event::Follows { source: "a".into(), epoch: Epoch(2) }]);
    let follow = b.take_operation();
    assert_eq!(follow.operation.op, Op::Follow("a".into()));
    b.complete(&follow);
    assert_eq!(b.op(), None);
}

#[test]
fn epoch_enters_lineage_before_its_wal_arrives() {
    let mut b =
        standby_without_rewind(persistent_state("b", &[1]), store_led_by_a(2), in_recovery(at(1, 100)));
    let follow = b.take_operation();
    assert_eq!(follow.operation.op, Op::Follow("a".into()));
    assert_eq!(follow.operation.saved, persistent_state("b", &[1, 2]));
    assert_eq!(b.node.persistent_state(), &persistent_state("b", &[1, 2]));
    b.fail(&follow, Failure::TimedOut);
    b.pass_retry_delay();
    assert_eq!(
        b.take_operation().operation.saved,
        persistent_state("b", &[1, 2]),
        "the epoch is added only once"
    );
}

#[test]
fn epochs_missed_while_down_are_added_to_lineage() {
    let mut b =
        standby_without_rewind(persistent_state("b", &[1]), store_led_by_a(3), in_recovery(at(1, 100)));
    let follow = b.take_operation();
    assert_eq!(follow.operation.op, Op::Follow("a".into()));
    assert_eq!(
        follow.operation.saved,
        persistent_state("b", &[1, 2, 3]),
        "the WAL of epoch 2 comes from the same source"
    );
    b.complete(&follow);
    let source = Some(("a".into(), Epoch(3)));
    b.observe(Instance::Standby {
        data: data(at(3, 250)),
        source,
        streaming: true,
        ready: true,
        starved: false,
    });
    assert_eq!((b.op(), b.node.persistent_state()), (None, &persistent_state("b", &[1, 2, 3])));
}

#[test]
fn epoch_without_received_wal_does_not_cause_divergence() {
    let mut store = store_led_by_a(3);
    write(
        &mut store,
        [Record::Epoch(epoch_record(4, "a", Some(at(2, 230)))), Record::Lease(lease_record(4, "a"))],
    );
    let mut data = data(at(4, 250));
    Arc::make_mut(&mut data.forks).remove(&Epoch(3));
    let found = Instance::Stopped { data, clean: true, signal: true };
    let b = standby_without_rewind(persistent_state("b", &[1, 2, 3, 4]), store, found);
    assert_eq!(b.op(), Some(&Op::StartStandby));
}

#[test]
fn diverged_data_dir_is_quarantined_and_recloned() {
    let mut b = standby_without_rewind(persistent_state("b", &[1]), store_led_by_a(2), stopped(at(1, 101)));
    assert_eq!(b.take_events(), [diverged()]);
    let quarantine = b.take_operation();
    assert_eq!(quarantine.operation.op, Op::Quarantine);
    b.input(Input::Wake);
    assert_eq!(b.take_events(), [], "reported once");
    assert_eq!(
        quarantine.operation.saved,
        PersistentState { highest: Epoch(1), ..PersistentState::default() }
    );
    b.complete(&quarantine);
    assert_eq!(b.node.persistent_state().copy, DataDirId(0), "there is no data directory now");
    let copy = b.take_operation();
    assert_eq!(copy.operation.op, Op::Clone("a".into()));
    let new = copy.operation.saved.clone();
    assert_eq!(new.lineage, [(Epoch(1), nonce_of(1)), (Epoch(2), nonce_of(2))]);
    assert_eq!(new.highest, Epoch(2));
    assert!(new.copy != DataDirId(0) && new.copy != data_dir_id("b"), "the clone has a new ID");
    b.complete(&copy);
    b.settle();
    assert_eq!(
        (new.sealed, b.node.persistent_state()),
        (Epoch(0), &new),
        "in asynchronous mode no election depends on an earlier WAL seal"
    );
    assert_eq!(b.store.members[&"b".into()].copy, new.copy, "the new ID is published");
}

#[test]
fn sync_mode_clone_inherits_possible_wal_seal() {
    let sync_setting = Config { acks: 1, ..config("b") };
    let mut b = Host::started(sync_setting, PersistentState::default(), store_led_by_a(2), Instance::Absent);
    let copy = b.take_operation();
    let new = copy.operation.saved.clone();
    assert_eq!((&copy.operation.op, new.sealed), (&Op::Clone("a".into()), Epoch(2)));
    b.complete(&copy);
    b.settle();
    assert_eq!(
        b.node.persistent_state(),
        &PersistentState { sealed: Epoch(0), ..new },
        "the store no longer holds a WAL seal"
    );
}

#[test]
fn postgres_stops_before_quarantine() {
    let mut b =
        standby_without_rewind(persistent_state("b", &[1]), store_led_by_a(2), in_recovery(at(1, 101)));
    let stop = b.take_operation();
    assert_eq!(stop.operation.op, Op::Stop);
    assert_eq!(b.take_events(), []);
    b.complete(&stop);
    assert_eq!(b.take_events(), [diverged()]);
    let quarantine = b.take_operation();
    assert_eq!((&quarantine.operation.op, quarantine.operation.left), (&Op::Quarantine, Some(at(1, 100))));
    b.fail(&quarantine, Failure::TimedOut);
    b.take_events();
    b.input(Input::Wake);
    assert_eq!(b.take_events(), [], "not reported during the retry delay");
    b.pass_retry_delay();
    assert_eq!(b.op(), Some(&Op::Quarantine));
    assert_eq!(b.take_events(), [diverged()], "reported again with the next attempt");
}

#[test]
fn no_quarantine_without_verified_primary() {
    let assert_kept = |record: Record| {
        let mut store = store_led_by_a(2);
        write(&mut store, [record]);
        let mut b = standby_without_rewind(persistent_state("b", &[1]), store, stopped(at(1, 101)));
        let start = b.take_operation();
        assert_eq!(start.operation.op, Op::StartStandby);
        b.complete(&start);
        b.settle();
        assert!(matches!(b.postgres, Instance::Standby { source: None, .. }), "{:?}", b.postgres);
    };
    assert_kept(Record::Epoch(epoch_record(2, "a", None)));
    assert_kept(released());
    assert_kept(Record::Lease(lease_record(2, "b")));
}

#[test]
fn does_not_follow_epoch_below_highest_seen() {
    let mut state = persistent_state("b", &[1, 2]);
    state.highest = Epoch(3);
    let mut b = Host::new(config("b"), state, store_led_by_a(2), in_recovery(at(2, 150)));
    b.start();
    assert!(matches!(b.postgres, Instance::Standby { source: None, .. }));
}

#[test]
fn outdated_wal_source_is_replaced() {
    let follows = |source: Option<(&str, u32)>| {
        let source = source.map(|(name, epoch)| (name.into(), Epoch(epoch)));
        let standby = Instance::Standby {
            data: data(at(2, 150)),
            source,
            streaming: true,
            ready: true,
            starved: false,
        };
        standby_without_rewind(persistent_state("b", &[1, 2]), store_led_by_a(2), standby).op().is_some()
    };
    assert!(!follows(Some(("a", 2))));
    assert!(follows(Some(("a", 1))), "the source was set in an earlier epoch");
    assert!(follows(Some(("c", 2))));
    assert!(follows(None));
}

#[test]
fn wal_seal_is_withdrawn_before_following() {
    let asked = |held: bool, epoch: u32| {
        let mut store = store_led_by_a(2);
        write(&mut store, [Record::WalSeal(WalSeal { held, ..wal_seal("b", epoch, at(2, 150)) })]);
        let mut b = standby_without_rewind(persistent_state("b", &[1, 2]), store, in_recovery(at(2, 150)));
        if b.op().is_some() {
            return false;
        }
        let withdrawal = b.take_write();
        let withdrawn = WalSeal { held: false, ..wal_seal("b", epoch, at(2, 150)) };
        assert_eq!(withdrawal.txn().put, [Record::WalSeal(withdrawn)]);
        b.respond(&withdrawal);
        assert_eq!(b.op(), Some(&Op::Follow("a".into())));
        true
    };
    assert!(asked(true, 2));
    assert!(asked(true, 3));
    assert!(!asked(true, 1), "an earlier election is over");
    assert!(!asked(false, 2));
}

#[test]
fn learns_timeline_that_postgres_followed_itself() {
    let b = standby_without_rewind(persistent_state("b", &[1]), store_led_by_a(2), in_recovery(at(2, 150)));
    assert_eq!(b.node.persistent_state(), &persistent_state("b", &[1, 2]));
    assert_eq!(b.op(), Some(&Op::Follow("a".into())));
}

#[test]
fn does_not_learn_timeline_from_stale_view() {
    let mut b = Host::standby();
    b.write_unwatched([
        Record::Lease(lease_record(3, "a")),
        Record::Epoch(epoch_record(3, "a", Some(fork_of(3)))),
        heartbeat(3, 300),
    ]);
    b.observe(Instance::Standby {
        data: data(at(3, 300)),
        source: Some(("a".into(), Epoch(2))),
        streaming: true,
        ready: true,
        starved: false,
    });
    assert_eq!(b.node.persistent_state(), &persistent_state("b", &[1, 2]));
    let read = b.take_read();
    b.respond(&read);
    assert_eq!(
        b.node.persistent_state(),
        &persistent_state("b", &[1, 2, 3]),
        "the store is read before the new epoch is accepted"
    );
}

#[test]
fn stopped_data_dir_with_unknown_epoch_waits_for_store() {
    let mut b = Host::standby();
    b.advance(secs(1));
    b.observe(stopped(at(3, 300)));
    b.take_read();
    assert_eq!(b.op(), None);
    let mut b = Host::standby();
    b.input(Input::Watch(WatchEvent::Interrupted));
    b.observe(stopped(at(2, 200)));
    assert_eq!(b.op(), Some(&Op::StartStandby), "a known epoch needs no store read");
}

/// The data directory of `b` after a manual promotion to timeline 3, while `a` leads epoch 2.
fn manually_promoted(signal: bool) -> Instance {
    Instance::Stopped { data: data(at(3, 210)), clean: true, signal }
}

#[test]
fn writable_postgres_without_lease_is_killed() {
    let mut b = Host::standby();
    b.observe(writable(at(3, 210), &[]));
    assert_eq!(b.take_events(), [Event::UnorderedPromotion { position: at(3, 210) }]);
    assert_eq!(b.op(), Some(&Op::Kill));
    b.input(Input::Wake);
    assert_eq!(b.take_events(), [], "reported once");
}

#[test]
fn manually_promoted_data_dir_is_marked_and_recloned() {
    let mut b = Host::standby();
    b.observe(writable(at(3, 210), &[]));
    assert_eq!(b.node.persistent_state().lineage.last(), Some(&(Epoch(3), Nonce(0))));
    assert_eq!(b.node.needs_operator(), Some(NeedsOperator::PromotedByHand));
    b.settle();
    assert_eq!(b.node.needs_operator(), None);
    assert_ne!(b.node.persistent_state().copy, data_dir_id("b"), "the data directory was re-cloned");
}

#[test]
fn manual_promotion_mark_outlives_its_wal() {
    let state = PersistentState {
        lineage: vec![(Epoch(1), nonce_of(1)), (Epoch(2), nonce_of(2)), (Epoch(3), Nonce(0))],
        ..persistent_state("b", &[1])
    };
    let mut b = Host::new(config("b"), state, store_led_by_a(2), stopped(at(2, 200)));
    b.start();
    b.settle();
    assert_eq!(b.node.needs_operator(), None);
    assert_ne!(b.node.persistent_state().copy, data_dir_id("b"), "the data directory was re-cloned");
}

#[test]
fn manually_promoted_data_dir_stays_down_without_primary() {
    let mut store = store_led_by_a(2);
    write(&mut store, [released()]);
    let mut b = Host::new(config("b"), persistent_state("b", &[1, 2]), store, manually_promoted(false));
    b.start();
    assert!(!b.postgres.is_running());
    assert_eq!(
        b.node.needs_operator(),
        Some(NeedsOperator::PromotedByHand),
        "this data directory may have unique commits"
    );
}

#[test]
fn missing_standby_signal_reveals_manual_promotion() {
    let marked = |instance: Instance| {
        let mut store = store_led_by_a(2);
        write(&mut store, [released()]);
        standby_without_rewind(persistent_state("b", &[1, 2]), store, instance)
            .node
            .needs_operator()
            .is_some()
    };
    assert!(marked(manually_promoted(false)));
    assert!(!marked(manually_promoted(true)), "it was a standby");
}

#[test]
fn manual_promotion_is_marked_on_any_timeline() {
    let marks = |led: u32, lineage: &[u32], instance: Instance| {
        let mut state = PersistentState { led: Epoch(led), ..persistent_state("b", lineage) };
        state.detect_manual_promotion(&instance);
        state.lineage.iter().map(|(_, nonce)| nonce.0).collect::<Vec<_>>()
    };
    let stopped = |position| Instance::Stopped { data: data(position), clean: false, signal: false };
    assert_eq!(marks(0, &[1, 2], stopped(at(2, 200))), [10, 0], "the timeline of an epoch that it followed");
    assert_eq!(marks(0, &[1, 2], writable(at(2, 200), &[])), [10, 0], "still running");
    assert_eq!(marks(1, &[1, 2, 3], stopped(at(2, 110))), [10, 0, 30], "it was configured to follow epoch 3");
    assert_eq!(marks(3, &[1, 3], stopped(at(2, 110))), [10, 0, 30], "a timeline missing from the lineage");
    assert_eq!(marks(2, &[1, 2], stopped(at(2, 200))), [10, 20], "the agent promoted it");
    assert_eq!(
        marks(3, &[1, 2, 3], stopped(at(2, 110))),
        [10, 20, 30],
        "the agent's own promotion was interrupted"
    );
    assert_eq!(marks(0, &[1, 2], in_recovery(at(2, 200))), [10, 20], "a standby");
    assert_eq!(marks(0, &[], stopped(at(1, 50))), Vec::<u64>::new(), "created for a bootstrap");
}

#[test]
fn leadership_is_persisted_before_promotion() {
    let a = Host::primary();
    assert_eq!(a.durable.led, Epoch(2));
}

#[test]
fn standby_start_clears_intent_to_lead() {
    let led = PersistentState { led: Epoch(3), ..persistent_state("b", &[1, 2, 3]) };
    let mut store = store_led_by_a(3);
    let released = Some(Released { end: None, to: None });
    write(
        &mut store,
        [
            Record::Quorum(quorum_record(3, "a", &["c"])),
            Record::Lease(LeaseRecord { released, ..lease_record(3, "a") }),
        ],
    );
    let mut b = standby_without_rewind(led, store, stopped(at(1, 100)));
    let start = b.take_operation();
    assert_eq!(
        (start.operation.op.clone(), start.operation.saved.led),
        (Op::StartStandby, Epoch(3)),
        "not cleared before the start"
    );
    b.complete(&start);
    b.settle();
    b.observe(Instance::Stopped { data: data(at(2, 110)), clean: false, signal: false });
    assert_eq!(b.node.needs_operator(), Some(NeedsOperator::PromotedByHand));
}

#[test]
fn following_clears_intent_to_lead() {
    let led = PersistentState { led: Epoch(1), ..persistent_state("b", &[1]) };
    let b = standby_without_rewind(led, store_led_by_a(2), in_recovery(at(1, 100)));
    assert_eq!(b.op(), Some(&Op::Follow("a".into())));
    assert_eq!(b.node.persistent_state().led, Epoch(0));
}

#[test]
fn empty_member_clones_verified_leader() {
    let mut b = standby_without_rewind(PersistentState::default(), store_led_by_a(2), Instance::Absent);
    assert_eq!(b.role(), "vacant");
    let copy = b.take_operation();
    assert_eq!(copy.operation.op, Op::Clone("a".into()));
    assert_eq!(copy.operation.until, b.now + secs(24 * 3_600));
    b.complete(&copy);
    b.settle();
    assert_eq!(b.role(), "standby");
    assert!(matches!(b.postgres, Instance::Standby { source: Some(_), .. }));
}

#[test]
fn failed_clone_is_quarantined_and_gets_new_id() {
    let mut b = standby_without_rewind(PersistentState::default(), store_led_by_a(2), Instance::Absent);
    let copy = b.take_operation();
    b.postgres = Instance::Incomplete;
    b.fail(&copy, Failure::TimedOut);
    assert_eq!(
        b.node.persistent_state(),
        &PersistentState { highest: Epoch(2), ..PersistentState::default() }
    );
    b.pass_retry_delay();
    assert_eq!(b.op(), Some(&Op::Quarantine), "the partial clone is unusable");
    b.settle();
    assert_ne!(b.node.persistent_state().copy, copy.operation.saved.copy, "each attempt has its own ID");
    assert_eq!(b.role(), "standby");
}

#[test]
fn does_not_clone_unverified_or_released_leader() {
    for record in [Record::Epoch(epoch_record(2, "a", None)), released()] {
        let mut store = store_led_by_a(2);
        write(&mut store, [record]);
        let b = standby_without_rewind(PersistentState::default(), store, Instance::Absent);
        assert_eq!((b.op(), b.node.deadline(b.now)), (None, None));
    }
}

#[test]
fn does_not_clone_from_stale_view() {
    let mut b = Host::new(config("b"), PersistentState::default(), store_led_by_a(2), Instance::Absent);
    b.input(Input::Guard(Guard::Idle));
    let (probe, read) = (b.take_operation(), b.take_read());
    b.respond(&read);
    b.input(Input::Watch(WatchEvent::Interrupted));
    b.complete(&probe);
    assert_eq!((b.role(), b.op()), ("vacant", None));
    b.settle();
    assert_eq!(b.role(), "standby");
}

#[test]
fn incomplete_data_dir_is_quarantined_in_any_role() {
    let mut b = standby_without_rewind(PersistentState::default(), store_led_by_a(2), Instance::Incomplete);
    assert_eq!((b.role(), b.op()), ("standby", Some(&Op::Quarantine)));
    b.settle();
    assert_eq!(b.role(), "standby");
    let mut b = Host::standby();
    b.observe(Instance::Unknown);
    assert_eq!(b.op(), Some(&Op::Probe));
}

/// A data directory with another system identifier.
fn of_another_cluster(position: primacy_core::Position) -> Instance {
    let data = Data { system: SystemId(78), ..data(position) };
    Instance::Stopped { data, clean: true, signal: true }
}

#[test]
fn data_of_another_cluster_is_untouched() {
    let mut b = standby_without_rewind(
        persistent_state("b", &[1, 2]),
        store_led_by_a(2),
        of_another_cluster(at(2, 150)),
    );
    let why = NeedsOperator::OtherSystem { ours: SystemId(78), clusters: SYSTEM };
    assert_eq!(b.take_events(), [Event::Halted { why }]);
    assert_eq!((b.role(), b.op()), ("frozen", None));
    assert_eq!(b.node.needs_operator(), Some(why));
}

#[test]
fn data_dir_of_lost_bootstrap_is_quarantined() {
    let made = PersistentState { copy: data_dir_id("b"), ..PersistentState::default() };
    let mut b = standby_without_rewind(made.clone(), store_led_by_a(2), of_another_cluster(at(1, 50)));
    assert_eq!(b.op(), Some(&Op::Quarantine), "it contains no user data");
    b.settle();
    assert_eq!(b.role(), "standby");

    let mut unverified = store_led_by_a(2);
    write(&mut unverified, [Record::Epoch(epoch_record(2, "a", None))]);
    let quarantine = standby_without_rewind(made.clone(), unverified.clone(), of_another_cluster(at(1, 50)));
    assert_eq!(quarantine.op(), Some(&Op::Quarantine), "even if the current leader is unverified");
    let kept = standby_without_rewind(made.clone(), unverified, stopped(at(1, 50)));
    assert_eq!(kept.op(), Some(&Op::StartStandby), "the winner's data directory is kept");

    let Instance::Stopped { data, .. } = of_another_cluster(at(1, 50)) else { unreachable!() };
    let running = Instance::Standby { data, source: None, streaming: false, ready: true, starved: false };
    assert_eq!(
        standby_without_rewind(made, store_led_by_a(2), running).op(),
        Some(&Op::Stop),
        "stopped first"
    );
    let without_copy =
        standby_without_rewind(PersistentState::default(), store_led_by_a(2), of_another_cluster(at(1, 50)));
    assert_eq!(without_copy.role(), "frozen", "the origin of the data is unknown");
}

#[test]
fn foreign_data_dir_or_cluster_needs_operator() {
    let mut b = standby_without_rewind(
        PersistentState::default(),
        store_led_by_a(2),
        Instance::Foreign(Foreign::OtherVersion),
    );
    let why = NeedsOperator::ForeignData(Foreign::OtherVersion);
    assert_eq!(b.take_events(), [Event::Halted { why }]);
    assert_eq!(b.op(), None);

    let mut store = View::default();
    let claim = Initialize { by: "x".into(), boot: Incarnation(1), system: None, foreign: true };
    write(&mut store, [Record::Initialize(claim)]);
    let mut b = standby_without_rewind(PersistentState::default(), store, Instance::Absent);
    assert_eq!(b.take_events().last(), Some(&Event::Halted { why: NeedsOperator::ForeignCluster }));
    assert_eq!(b.requests, []);
}

#[test]
fn member_publishes_its_data_dir_id() {
    let mut store = store_led_by_a(2);
    let known = write(
        &mut store,
        [Record::Member(primacy_core::store::Member { copy: DataDirId(1), ..member("b", 1) })],
    );
    let mut b = standby_without_rewind(persistent_state("b", &[1, 2]), store, in_recovery(at(2, 200)));
    let write = b.take_write();
    assert_eq!(write.txn().put, [Record::Member(member("b", 1))]);
    assert_eq!(write.txn().compare, [(primacy_core::store::Key::Member("b".into()), known)]);
    b.respond(&write);
    b.settle();
    assert_eq!(b.input(Input::Wake), [], "published once");
    b.write_watched([Record::Member(member("b", 5))]);
    assert_eq!(
        b.take_write().txn().put,
        [Record::Member(member("b", 1))],
        "republished whenever the stored record differs"
    );
}

#[test]
fn member_record_waits_for_election_and_fresh_view() {
    let mut b = Host::standby();
    b.input(Input::Watch(WatchEvent::Interrupted));
    let read = b.take_read();
    b.time_out(&read);
    b.write_watched([Record::Member(member("b", 5))]);
    b.pass_retry_delay();
    let read = b.take_read();
    b.respond(&read);
    let write = b.take_write();
    assert_eq!(write.txn().put, [Record::Member(member("b", 1))], "after the read");

    let mut b = Host::standby();
    b.wake_at(START + secs(5));
    let read = b.take_read();
    b.respond(&read);
    b.write_watched([Record::Member(member("b", 5))]);
    assert_eq!((b.role(), b.requests), ("candidate", vec![]));
}

#[test]
fn member_without_data_dir_id_publishes_nothing() {
    let b = standby_without_rewind(PersistentState::default(), store_led_by_a(2), in_recovery(at(2, 200)));
    assert_eq!((b.role(), b.requests), ("standby", vec![]));
    let mut b = standby_without_rewind(persistent_state("b", &[1, 2]), store_led_by_a(2), Instance::Unknown);
    b.write_watched([Record::Member(member("b", 5))]);
    assert_eq!(b.requests, [], "nor while the state of PostgreSQL is unknown");
}

#[test]
fn switch_points_come_from_own_history() {
    let Instance::Stopped { data, .. } = stopped(at(3, 250)) else { unreachable!() };
    assert_eq!(data.forks, Arc::new([1, 2, 3].map(|epoch| (Epoch(epoch), fork_of(epoch))).into()));
}

/// While `b` was down, the store was restored from before epoch 2, and epoch 2 was then won again with
/// another nonce.
#[test]
fn reused_epoch_number_counts_as_divergence() {
    let mut state = persistent_state("b", &[1, 2]);
    state.lineage[1].1 = Nonce(21);
    let b = standby_without_rewind(state, store_led_by_a(2), in_recovery(at(1, 100)));
    assert_eq!(b.op(), Some(&Op::Stop), "the old source could still send WAL of the other epoch 2");
}

#[test]
fn observed_data_dir_does_not_lower_highest_epoch() {
    let mut store = store_led_by_a(2);
    write(&mut store, [released()]);
    let mut b = standby_without_rewind(persistent_state("b", &[1, 2]), store, stopped(at(1, 50)));
    let start = b.take_operation();
    b.durable = PersistentState { copy: DataDirId(99), ..persistent_state("b", &[1]) };
    b.fail(&start, Failure::TimedOut);
    assert_eq!(
        (b.node.persistent_state().copy, b.node.persistent_state().highest),
        (DataDirId(99), Epoch(2))
    );
}

#[test]
fn older_state_on_disk_does_not_overwrite_memory() {
    let mut b = Host::standby();
    let known = b.node.persistent_state().clone();
    b.durable = persistent_state("b", &[1]);
    assert_ne!(b.durable, known);
    b.observe(b.postgres.clone());
    assert_eq!(*b.node.persistent_state(), known);
}

#[test]
fn quarantine_is_called_off_once_an_early_failover_is_possible() {
    let mut store = store_led_by_a(2);
    let suspect_after = ms(900);
    write(&mut store, [Record::Lease(LeaseRecord { suspect_after, ..lease_record(2, "a") })]);
    let mut record = quorum_record(2, "a", &["b", "c"]);
    record.quorum.acks = 1;
    write(&mut store, [Record::Quorum(record)]);
    let mut b = standby_without_rewind(persistent_state("b", &[1]), store, stopped(at(1, 101)));
    let operation = b.take_operation().operation;
    assert!(b.node.may_quarantine(&operation, b.now + suspect_after - ms(1)));
    assert!(!b.node.may_quarantine(&operation, b.now + suspect_after));
}

#[test]
fn quarantine_requires_live_leader() {
    let mut b = standby_without_rewind(persistent_state("b", &[1]), store_led_by_a(2), stopped(at(1, 101)));
    let operation = b.take_operation().operation;
    assert_eq!(operation.op, Op::Quarantine);
    let expiry = b.now + b.node.config().ttl;
    assert!(b.node.may_quarantine(&operation, expiry - ms(1)));
    assert!(
        !b.node.may_quarantine(&operation, expiry),
        "with the lease expired, this may be the best remaining data"
    );
    let less = Operation { left: None, ..operation.clone() };
    assert!(!b.node.may_quarantine(&less, b.now), "the loss would exceed what the operation reports");
    b.write_watched([released()]);
    assert!(!b.node.may_quarantine(&operation, b.now), "there is no leader");

    let half = standby_without_rewind(persistent_state("b", &[1]), View::default(), Instance::Incomplete);
    assert!(half.node.may_quarantine(&operation, half.now), "an incomplete data directory has no value");
}

#[test]
fn unknown_data_is_untouched_without_cluster() {
    let mut b = standby_without_rewind(PersistentState::default(), View::default(), stopped(at(1, 100)));
    assert_eq!(b.op(), None);
    b.settle();
    assert_eq!((b.role(), &b.postgres), ("frozen", &stopped(at(1, 100))), "the data is untouched");
    assert_eq!(b.node.needs_operator(), Some(NeedsOperator::UnknownData));

    let b = standby_without_rewind(PersistentState::default(), store_led_by_a(2), stopped(at(1, 101)));
    assert_eq!(b.op(), Some(&Op::Quarantine), "an existing cluster has a primary to clone from");

    let ours = PersistentState { copy: DataDirId(7), ..PersistentState::default() };
    let mut b = standby_without_rewind(ours, View::default(), stopped(at(1, 0)));
    b.settle();
    assert_eq!(b.node.needs_operator(), None, "created for a bootstrap");

    let mut empty_store = View::default();
    write(&mut empty_store, [Record::Epoch(epoch_record(3, "a", None))]);
    let mut b = standby_without_rewind(PersistentState::default(), empty_store, stopped(at(1, 100)));
    b.settle();
    let went_back = NeedsOperator::StoreWentBack { seen: Epoch(3), found: Epoch(0) };
    assert_eq!(b.node.needs_operator(), Some(went_back), "a cluster has existed");
}
