//! Data from backups: a cluster that begins on a later timeline, and standbys that were copied or restored.

use crate::host::*;
use primacy_core::instance::{Data, Instance, Op, PersistentState};
use primacy_core::policy::copied::{self, Mismatch};
use primacy_core::store::{Key, LeaseRecord, Member, Record, Released, View};
use primacy_core::{Config, DataDirId, Epoch, Guard, Input, Lsn, Nonce, Position, SystemId, lineage};
use std::sync::Arc;

fn started(name: &str, store: View, set: fn(&mut Config)) -> Host {
    let mut config = config(name);
    set(&mut config);
    let mut host = Host::new(config, PersistentState::default(), store, Instance::Absent);
    host.input(Input::Guard(Guard::Idle));
    host.complete_startup();
    host
}

/// A host that is about to claim the first epoch, with a backup that it has recovered onto `timeline`.
fn recovered(timeline: u32) -> Host {
    let durable = PersistentState { copy: data_dir_id("a"), ..PersistentState::default() };
    let data = data(at(timeline, u64::from(timeline) * 100));
    Host::started(
        config("a"),
        durable,
        View::default(),
        Instance::Stopped { data, clean: true, signal: false },
    )
}

/// The state that the agent reports for a base backup of the data directory of `source`.
fn backup_of(source: &str, lineage: &[u32]) -> PersistentState {
    PersistentState { copy: DataDirId(0), ..persistent_state(source, lineage) }
}

/// A store whose leader `a` has shut down cleanly at this LSN of epoch 2.
fn released_at(end: u64) -> View {
    let (mut store, released) = (store_led_by_a(2), Some(Released { end: Some(Lsn(end)), to: None }));
    write(&mut store, [Record::Lease(LeaseRecord { released, ..lease_record(2, "a") })]);
    store
}

fn assert_never_claims(host: &mut Host) {
    for _ in 0..20 {
        host.wake_at(host.now + secs(1));
        host.settle();
    }
    assert_eq!((host.role(), host.store.epoch()), ("standby", Epoch(2)));
}

#[test]
fn restored_cluster_begins_on_its_timeline_and_publishes_the_earlier_ones() {
    for timeline in [2, 150] {
        let mut a = recovered(timeline);
        a.settle();
        assert_eq!((a.role(), a.store.epoch()), ("primary", Epoch(timeline)));
        assert_eq!(lineage::path(&a.store, Epoch(timeline)).as_ref(), Some(&a.durable.lineage));
        assert_eq!(a.durable.lineage.len(), timeline as usize);
    }
}

#[test]
fn interrupted_first_epoch_of_a_restored_cluster_is_resumed() {
    let mut a = recovered(3);
    a.settle_until("promoting");
    let mut store = a.store.clone();
    let lease = LeaseRecord {
        boot: primacy_core::Incarnation(1),
        ..LeaseRecord::clone(store.lease.as_ref().unwrap())
    };
    write(&mut store, [Record::Lease(lease)]);
    let mut again = Host::started(config("a"), a.durable.clone(), store, a.postgres.clone());
    again.settle();
    assert_eq!((again.role(), again.store.epoch()), ("primary", Epoch(3)));
}

#[test]
fn bootstrap_claim_is_renewed_only_during_a_restore() {
    let sets: [fn(&mut Config); 2] = [|_| (), |config| config.bootstrap_from_backup = true];
    for (set, renewals) in sets.into_iter().zip([0, 10]) {
        let mut a = started("a", View::default(), set);
        a.settle_until("bootstrap");
        let before = a.store.revision(&Key::Initialize);
        while let Some((due, _)) = a.node.deadline(a.now).filter(|(due, _)| *due <= START + secs(50)) {
            a.wake_at(due);
            let renewal = a.take_write();
            a.respond(&renewal);
        }
        assert_eq!((a.op(), a.store.revision(&Key::Initialize).0 - before.0), (Some(&Op::Initdb), renewals));
    }
}

#[test]
fn replica_is_restored_without_a_leader_only_on_request_and_is_not_elected() {
    assert_eq!(started("b", released_at(200), |_| ()).op(), None);
    let mut b = started("b", released_at(200), |config| config.clone_without_leader = true);
    assert_eq!(b.op(), Some(&Op::Clone("".into())));
    assert_never_claims(&mut b);
}

#[test]
fn restored_backup_does_not_inherit_the_place_of_its_data_directory() {
    for member in ["a", "b"] {
        let mut host =
            Host::started(config(member), backup_of(member, &[1, 2]), released_at(200), stopped(at(2, 200)));
        assert_never_claims(&mut host);
        assert!(![DataDirId(0), data_dir_id(member)].contains(&host.store.members[&member.into()].copy));
    }
}

#[test]
fn copy_follows_the_leader_under_an_id_of_its_own() {
    let copies = [PersistentState::default(), backup_of("a", &[1]), persistent_state("c", &[1, 2])];
    for (saved, acks) in copies.into_iter().flat_map(|saved| [(saved.clone(), 0), (saved, 1)]) {
        let mut b =
            Host::started(Config { acks, ..config("b") }, saved, store_led_by_a(2), stopped(at(1, 90)));
        assert_eq!(b.op(), Some(&Op::Probe), "the new ID is saved first");
        b.settle();
        assert!(matches!(b.postgres, Instance::Standby { streaming: true, .. }));
        assert_eq!(b.postgres.data().unwrap().position, at(1, 90), "it was not re-cloned");
        assert!(["a", "b", "c"].iter().all(|name| data_dir_id(name) != b.durable.copy));
        assert_eq!(b.store.members[&"b".into()].copy, b.durable.copy);
    }
}

#[test]
fn copy_does_not_keep_an_id_that_only_the_quorum_record_still_lists() {
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Member(Member { copy: DataDirId(77), ..member("c", 1) })]);
    let mut b = Host::started(config("b"), persistent_state("c", &[1, 2]), store, stopped(at(1, 90)));
    b.settle();
    assert!(matches!(b.postgres, Instance::Standby { streaming: true, .. }));
    assert_ne!(b.durable.copy, data_dir_id("c"));
}

#[test]
fn copy_is_not_quarantined_once_a_leader_has_all_its_wal() {
    let mut b =
        Host::started(config("b"), PersistentState::default(), store_led_by_a(2), stopped(at(1, 101)));
    let operation = b.take_operation().operation;
    assert!(operation.op == Op::Quarantine && b.node.may_quarantine(&operation, b.now));
    let (epoch, quorum) = (epoch_record(3, "c", Some(at(1, 101))), quorum_record(3, "c", &[]));
    b.write_watched([
        Record::Epoch(epoch),
        Record::Quorum(quorum),
        Record::Lease(lease_record(3, "c")),
        heartbeat(3, 101),
    ]);
    assert!(!b.node.may_quarantine(&operation, b.now));
}

#[test]
fn copy_without_a_lineage_is_quarantined_unless_it_is_a_standby_of_this_history() {
    let former_primary = Instance::Stopped { data: data(at(2, 150)), clean: true, signal: false };
    for postgres in [stopped(at(1, 101)), former_primary] {
        let b = Host::started(config("b"), PersistentState::default(), store_led_by_a(2), postgres);
        assert_eq!(b.op(), Some(&Op::Quarantine));
    }
}

#[test]
fn backup_is_checked_against_the_system_and_the_history() {
    let (store, none) = (store_led_by_a(2), PersistentState::default());
    let elected = Ok(persistent_state("a", &[1, 2]).lineage);
    assert_eq!(copied::verify(&store, &none, &data(at(1, 100))), elected);
    let without_history_file =
        Data { forks: Arc::new([(Epoch(2), Position::default())].into()), ..data(at(2, 150)) };
    assert_eq!(copied::verify(&store, &none, &without_history_file), elected);

    assert_eq!(copied::verify(&store, &none, &data(at(1, 101))), Err(Mismatch::OtherHistory(at(1, 101))));
    let twin =
        PersistentState { lineage: vec![(Epoch(1), nonce_of(1)), (Epoch(2), Nonce(5))], ..none.clone() };
    assert_eq!(copied::verify(&store, &twin, &data(at(2, 150))), Err(Mismatch::OtherHistory(at(2, 150))));
    let other = Data { system: SystemId(1), ..data(at(1, 50)) };
    assert_eq!(
        copied::verify(&store, &none, &other),
        Err(Mismatch::OtherSystem { found: SystemId(1), expected: SYSTEM })
    );
}

#[test]
fn backup_of_the_previous_cluster_is_usable_up_to_the_recovery_target() {
    let mut a = recovered(3);
    a.settle();
    let old = backup_of("a", &[1, 2]);
    assert_eq!(copied::verify(&a.store, &old, &data(at(2, 200))), Ok(a.durable.lineage.clone()));
    assert!(copied::verify(&a.store, &old, &data(at(2, 201))).is_err());
}

#[test]
fn leader_does_not_list_a_copy_for_the_position_of_its_predecessor() {
    let mut a = Host::primary_of(&[("b", 250)]);
    let (probed, copy) = (a.postgres.clone(), DataDirId(999));
    let is_listed =
        |a: &Host| a.store.quorum_record.as_ref().unwrap().quorum.members.get(&"b".into()) == Some(&copy);
    a.write_watched([Record::Member(Member { copy, ..member("b", 1) })]);
    a.settle();
    assert!(!is_listed(&a));
    a.observe(probed);
    a.settle();
    assert!(is_listed(&a));
}

#[test]
fn copy_of_another_member_gets_its_id_in_maintenance_mode_but_stays_stopped() {
    let mut b =
        Host::new(config("b"), persistent_state("a", &[1, 2]), store_led_by_a(2), stopped(at(2, 200)));
    b.command(primacy_core::Command::Pause(true));
    b.input(Input::Guard(Guard::Idle));
    b.complete_startup();
    b.settle();
    assert_ne!(b.durable.copy, data_dir_id("a"));
    assert!(!b.node.instance().is_running());
}
