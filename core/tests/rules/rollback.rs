//! A store that was restored within one epoch, and a data directory that was reverted to a snapshot.

use crate::host::*;
use primacy_core::event::NeedsOperator;
use primacy_core::instance::Op;
use primacy_core::store::{Key, Record, View};
use primacy_core::{Command, Epoch, Event, Guard, Incarnation, Input, Node, Timer};

const WENT_BACK: NeedsOperator = NeedsOperator::StoreWentBack { seen: Epoch(2), found: Epoch(2) };

/// A backup of the store, and a standby that has seen the leader rewrite its epoch record since.
fn backup_and_witness() -> (View, Host) {
    let mut b = Host::standby();
    let backup = b.store.clone();
    b.write_watched([heartbeat(2, 260), Record::Epoch(epoch_record(2, "a", Some(fork_of(2))))]);
    (backup, b)
}

fn restart(before: &Host, store: View) -> Host {
    let mut b = Host::new(config("b"), persistent_state("b", &[1, 2]), store, stopped(at(2, 260)));
    b.node = Node::new(config("b").into(), Incarnation(8), b.durable.clone(), before.node.last_seen());
    b.input(Input::Guard(Guard::Idle));
    b.complete_startup();
    b
}

#[test]
fn restarted_member_reports_a_restore_although_revisions_are_reused() {
    let (mut backup, before) = backup_and_witness();
    assert_eq!(restart(&before, before.store.clone()).node.needs_operator(), None);
    while backup.as_of <= before.store.as_of {
        write(&mut backup, [Record::Member(member("c", 1))]);
    }
    let mut b = restart(&before, backup);
    b.settle();
    assert_eq!(b.node.needs_operator(), Some(WENT_BACK));
    let mut c = Host::started(config("c"), persistent_state("c", &[1, 2]), b.store, stopped(at(2, 200)));
    c.settle();
    assert_eq!((c.node.needs_operator(), c.node.eligibility()), (Some(WENT_BACK), None));
}

#[test]
fn wal_is_kept_only_if_the_leader_was_elected_from_a_restored_store() {
    let (backup, before) = backup_and_witness();
    for (mut store, op) in [(backup, None), (before.store.clone(), Some(Op::Rewind("c".into())))] {
        write(
            &mut store,
            [
                Record::Lease(lease_record(3, "c")),
                Record::Epoch(epoch_record(3, "c", Some(at(2, 200)))),
                Record::Quorum(quorum_record(3, "c", &[])),
            ],
        );
        let b = restart(&restart(&before, store.clone()), store);
        assert_eq!((b.op(), b.node.status(b.now).kept_wal.is_some()), (op.as_ref(), op.is_none()));
    }
}

#[test]
fn epoch_record_is_rewritten_only_for_new_wal_and_not_by_every_heartbeat() {
    let mut a = Host::primary();
    let mut rewrites = |end| {
        a.observe(writable(at(2, end), &[]));
        let before = a.store.revision(&Key::Epoch(Epoch(2)));
        a.wake_for(Timer::Heartbeat);
        a.settle();
        a.store.revision(&Key::Epoch(Epoch(2))) > before
    };
    assert_eq!([300, 301, 302, 302, 302].map(&mut rewrites), [false, false, false, true, false]);
    assert_eq!([302; 10].map(rewrites), [false; 10]);
}

#[test]
fn reverted_primary_is_killed_and_releases_the_lease_after_maintenance() {
    for has_overtaken in [false, true] {
        let mut a = Host::primary();
        a.observe(writable(at(2, 300), &[]));
        a.command(Command::Pause(true));
        a.settle();
        a.observe(stopped(at(2, 250)));
        a.observe(writable(at(2, if has_overtaken { 400 } else { 251 }), &[]));
        if has_overtaken {
            assert_eq!(
                a.step(Input::Reverted(data_dir_id("a"))),
                [Event::RevertedPrimary, Event::LostLease { to: None }]
            );
        }
        assert_eq!(a.op(), Some(&Op::Kill));
        a.settle();
        a.advance(secs(10));
        a.settle();
        let is_released = |a: &Host| a.store.lease.as_ref().is_some_and(|lease| lease.released.is_some());
        assert!(!is_released(&a) && a.node.needs_operator().is_some());
        a.command(Command::Pause(false));
        a.settle();
        assert!(is_released(&a) && !a.postgres.is_running());
    }
}

#[test]
fn reverted_standby_runs_until_maintenance_ends() {
    let mut b = Host::standby();
    b.command(Command::Pause(true));
    b.step(Input::Reverted(data_dir_id("b")));
    assert_eq!(b.op(), None);
    b.command(Command::Pause(false));
    assert_eq!((b.op(), b.node.eligibility()), (Some(&Op::Stop), None));
}
