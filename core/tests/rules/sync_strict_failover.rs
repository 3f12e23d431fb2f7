//! A failover in strict mode that leaves too few standbys.

use crate::host::*;
use crate::sync_replication::{run_until, stored_quorum, sync_quorum, sync_standbys};
use primacy_core::instance::Instance;
use primacy_core::quorum::SyncStandbys;
use primacy_core::status::Blocked;
use primacy_core::store::{Member, Record, View};
use primacy_core::{Config, DataDirId, Epoch, Lsn, Name, Position, Strict};

fn strict(acks: usize) -> Config {
    Config { acks, strict: Strict::On, ..config("b") }
}

/// A store in which `a` leads epoch 2 and waits for all of these standbys.
fn store_with(standbys: &[&str]) -> View {
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Quorum(sync_quorum(standbys.len(), standbys))]);
    store
}

/// Member `b`, just promoted after the lease has expired.
fn promoted_from(config: Config, store: View, lineage: &[u32], position: Position) -> Host {
    let mut b = Host::new(config, persistent_state("b", lineage), store, stopped(position));
    b.start();
    b.wake_at(START + secs(5));
    run_until(&mut b, |b| matches!(b.postgres, Instance::Primary { .. }));
    b
}

fn promoted(config: Config, standbys: &[&str]) -> Host {
    promoted_from(config, store_with(standbys), &[1, 2], at(2, 200))
}

fn run_for_two_seconds(b: &mut Host) {
    let end = b.now + secs(2);
    run_until(b, |b| b.now >= end);
}

/// Reports one streaming standby that has flushed up to `flushed`.
fn streams(b: &mut Host, name: &str, flushed: u64) {
    let mut instance = b.postgres.clone();
    if let Instance::Primary { followers, .. } = &mut instance {
        *followers = [(name.into(), Lsn(flushed))].into();
    }
    b.observe(instance);
}

fn setting(b: &Host) -> SyncStandbys {
    let Instance::Primary { acks, .. } = &b.postgres else { panic!("PostgreSQL is not a primary") };
    acks.clone()
}

fn assert_rejects_clients(b: &mut Host) {
    run_for_two_seconds(b);
    assert_eq!((setting(b), b.node.is_primary(b.now)), (SyncStandbys::block_commits(), false));
}

#[test]
fn new_primary_serves_reads_and_waits_for_former_leader() {
    for chosen in [false, true] {
        let mut b = promoted(Config { chosen, ..strict(1) }, &["b"]);
        run_for_two_seconds(&mut b);
        let record = stored_quorum(&b);
        assert_eq!((record.epoch, record.quorum.acks), (Epoch(3), 1));
        assert_eq!(record.quorum.members, [(Name::from("a"), data_dir_id("a"))].into());
        assert_eq!((setting(&b), b.node.is_primary(b.now)), (sync_standbys(1, &["a"]), true));
        let missing = Blocked::SyncStandbysMissing { required: 1, streaming: 0 };
        assert_eq!(b.node.status(b.now).blocked, Some(missing));

        streams(&mut b, "c", 200);
        run_for_two_seconds(&mut b);
        assert_eq!(setting(&b), sync_standbys(1, &["c"]), "any standby replaces the former leader");
        assert_eq!(b.node.status(b.now).blocked, None);
    }
}

#[test]
fn former_leader_fills_only_one_place() {
    assert_rejects_clients(&mut promoted(strict(2), &["b", "c"]));

    let mut b = promoted(strict(2), &["b", "c"]);
    streams(&mut b, "c", 199);
    assert_rejects_clients(&mut b);
    streams(&mut b, "c", 200);
    run_until(&mut b, |b| setting(b) == sync_standbys(2, &["a", "c"]));
}

#[test]
fn former_leader_is_not_listed_beside_enough_standbys() {
    let mut b = promoted(strict(1), &["b"]);
    streams(&mut b, "c", 199);
    assert_rejects_clients(&mut b);
    streams(&mut b, "c", 200);
    run_for_two_seconds(&mut b);
    assert_eq!(setting(&b), sync_standbys(1, &["c"]));
}

#[test]
fn former_leader_that_streams_must_catch_up() {
    let mut b = promoted(strict(1), &["b"]);
    streams(&mut b, "a", 199);
    assert_rejects_clients(&mut b);
}

#[test]
fn recloned_or_excluded_former_leader_does_not_count() {
    for changed in [Member { copy: DataDirId(9), ..member("a", 1) }, member("a", 0)] {
        let mut b = promoted(strict(1), &["b"]);
        b.write_watched([Record::Member(changed)]);
        assert_rejects_clients(&mut b);
        assert_eq!(stored_quorum(&b).epoch, Epoch(2));
    }
}

#[test]
fn former_leader_lacks_wal_of_unactivated_epoch() {
    let mut store = store_with(&["b"]);
    let epoch = Record::Epoch(epoch_record(3, "c", Some(fork_of(3))));
    write(&mut store, [epoch, Record::Lease(lease_record(3, "c")), heartbeat(3, 300)]);
    assert_rejects_clients(&mut promoted_from(strict(1), store, &[1, 2, 3], at(3, 300)));
}

/// The restart reveals commits that were waiting for the former leader.
#[test]
fn former_leader_does_not_count_after_a_restart() {
    let mut b = promoted(strict(1), &["b"]);
    run_until(&mut b, |b| b.node.is_primary(b.now));
    b.observe(Instance::Stopped { data: data(at(3, 250)), clean: false, signal: false });
    assert_rejects_clients(&mut b);
}

#[test]
fn former_leader_is_not_awaited_outside_strict_mode() {
    let mut b = promoted(Config { strict: Strict::Off, ..strict(1) }, &["b"]);
    run_for_two_seconds(&mut b);
    assert_eq!((setting(&b), b.node.is_primary(b.now)), (SyncStandbys::default(), true));
}
