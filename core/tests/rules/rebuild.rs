//! Rebuilding the store's records from one member's data directory.

use crate::host::*;
use primacy_core::event::{Eligibility, NeedsOperator};
use primacy_core::instance::{Op, PersistentState};
use primacy_core::output::Reply;
use primacy_core::rebuild::{MARGIN, adopted, corrects_last, records};
use primacy_core::store::{Record, View};
use primacy_core::{Command, Epoch, Event, Nonce, Position};

/// An empty store after a rebuild from the data directory of `a` at this position.
fn rebuilt(saved: &PersistentState, position: Position) -> Option<View> {
    let mut view = View::default();
    let records = records(&view, &"a".into(), saved, &data(position), secs(5), Nonce(9_999))?;
    write(&mut view, records);
    Some(view)
}

#[test]
fn rebuild_source_leads_beyond_all_possible_epochs() {
    let store = rebuilt(&persistent_state("a", &[1, 2]), at(2, 250)).unwrap();
    let mut a = Host::started(config("a"), persistent_state("a", &[1, 2]), store, stopped(at(2, 250)));
    a.settle();
    assert_eq!(a.op(), None);
    a.wake_for(primacy_core::Timer::Election);
    a.settle();
    let stood = a.take_events().into_iter().find(|event| matches!(event, Event::ClaimsLease { .. }));
    let epoch = Epoch(2 + MARGIN + 1);
    assert_eq!(stood, Some(Event::ClaimsLease { epoch, right: Eligibility::Leader, position: at(2, 250) }));
    assert_eq!(a.role(), "primary");
}

#[test]
fn other_members_wait_for_rebuild_source() {
    let store = rebuilt(&persistent_state("a", &[1, 2]), at(2, 250)).unwrap();
    let mut b =
        Host::started(config("b"), persistent_state("b", &[1, 2]), store.clone(), stopped(at(2, 240)));
    b.settle();
    assert_eq!((b.role(), b.node.needs_operator()), ("standby", None));
    let (next, fork) = (2 + MARGIN + 1, at(2, 250));
    b.write_watched([
        Record::Lease(lease_record(next, "a")),
        Record::Epoch(epoch_record(next, "a", Some(fork))),
    ]);
    assert_eq!(b.op(), Some(&Op::Follow("a".into())));

    let mut empty = Host::started(
        config("c"),
        PersistentState::default(),
        store,
        primacy_core::instance::Instance::Absent,
    );
    empty.settle();
    assert_eq!(empty.op(), None, "no second cluster is bootstrapped");
}

/// The first epoch after a rebuild from epoch 2.
const REBUILT: u32 = 2 + MARGIN + 1;

/// The store once `a`, whose WAL ended at byte 250 of timeline 2, leads after a rebuild.
fn led_after_rebuild() -> View {
    let mut store = rebuilt(&persistent_state("a", &[1, 2]), at(2, 250)).unwrap();
    let epoch = epoch_record(REBUILT, "a", Some(at(2, 250)));
    write(&mut store, [Record::Lease(lease_record(REBUILT, "a")), Record::Epoch(epoch)]);
    store
}

fn returns_after_rebuild(lineage: &[u32], end: Position) -> Host {
    let mut b = Host::started(config("b"), persistent_state("b", lineage), led_after_rebuild(), stopped(end));
    b.settle();
    b
}

#[test]
fn wal_that_a_rebuild_left_out_is_discarded_only_with_consent() {
    for (lineage, end, from) in [(&[1, 2][..], at(2, 251), at(2, 250)), (&[1, 2, 3], at(3, 210), at(2, 200))]
    {
        let mut b = returns_after_rebuild(lineage, end);
        assert_eq!((&b.postgres, b.op()), (&stopped(end), None));
        assert_eq!(b.node.status(b.now).kept_wal.map(|wal| (wal.from, wal.end)), Some((Some(from), end)));
        b.command(Command::Reinit { consent: false });
        assert!(matches!(b.take_replies()[..], [(_, Reply::MayLose { .. })]) && b.op().is_none());
        b.command(Command::Reinit { consent: true });
        assert_eq!((b.op(), b.node.status(b.now).kept_wal), (Some(&Op::Quarantine), None));
    }
}

#[test]
fn left_out_wal_without_commits_needs_no_consent() {
    let is_kept = |commit_free: (Position, Position)| {
        let mut b = returns_after_rebuild(&[1, 2], at(2, 260));
        let effects = b.effects(primacy_core::Input::Found(primacy_core::Finding::CommitFreeWal(
            commit_free.0,
            commit_free.1,
        )));
        assert_eq!(b.node.status(b.now).kept_wal.is_some(), effects.is_empty(), "{effects:?}");
        effects.is_empty()
    };
    assert!(!is_kept((at(2, 250), at(2, 260))));
    assert!(is_kept((at(2, 250), at(2, 255))) && is_kept((at(2, 255), at(2, 260))), "not all of it was read");
}

#[test]
fn only_left_out_wal_justifies_another_rebuild() {
    let corrects = |store: &View, end| corrects_last(store, &persistent_state("b", &[1, 2]), &data(end));
    for store in [rebuilt(&persistent_state("a", &[1, 2]), at(2, 250)).unwrap(), led_after_rebuild()] {
        assert!(corrects(&store, at(2, 251)) && !corrects(&store, at(2, 250)));
    }
    assert!(!corrects(&store_led_by_a(3), at(2, 251)), "an ordinary failover");
}

#[test]
fn failover_after_a_rebuild_needs_no_consent() {
    let mut store = led_after_rebuild();
    let next = epoch_record(REBUILT + 1, "c", Some(at(2, 250)));
    write(&mut store, [Record::Lease(lease_record(REBUILT + 1, "c")), Record::Epoch(next)]);
    let mut own = data(at(2, 250));
    std::sync::Arc::make_mut(&mut own.forks).insert(Epoch(REBUILT), at(2, 250));
    own.position = at(REBUILT, 300);
    let elected = persistent_state("a", &[1, 2, REBUILT]);
    assert!(!corrects_last(&store, &elected, &own));
    let mut was_ahead = own.clone();
    std::sync::Arc::make_mut(&mut was_ahead.forks).insert(Epoch(REBUILT), at(2, 260));
    assert!(corrects_last(&store, &elected, &was_ahead), "it also has WAL from before the rebuild");
    let mut other_recovery = elected;
    other_recovery.lineage[2].1 = Nonce(1);
    assert!(corrects_last(&store, &other_recovery, &own), "a second recovery has used the same number");
}

#[test]
fn epoch_beyond_margin_needs_operator() {
    let store = rebuilt(&persistent_state("a", &[1]), at(1, 50)).unwrap();
    let copy = PersistentState { highest: Epoch(1 + MARGIN), ..persistent_state("b", &[1]) };
    let mut b = Host::started(config("b"), copy.clone(), store.clone(), stopped(at(1, 40)));
    b.settle();
    assert_eq!(b.node.needs_operator(), None);
    let mut b = Host::started(
        config("b"),
        PersistentState { highest: Epoch(2 + MARGIN), ..copy },
        store,
        stopped(at(1, 40)),
    );
    b.settle();
    let why = NeedsOperator::StoreWentBack { seen: Epoch(2 + MARGIN), found: Epoch(1 + MARGIN) };
    assert_eq!(b.node.needs_operator(), Some(why));
}

#[test]
fn unknown_lineage_cannot_rebuild_store() {
    assert!(rebuilt(&persistent_state("a", &[1, 2]), at(2, 250)).is_some());
    assert!(rebuilt(&persistent_state("a", &[1]), at(2, 250)).is_none(), "a timeline without an epoch");
    let manually_promoted = PersistentState {
        lineage: vec![(Epoch(1), nonce_of(1)), (Epoch(2), Nonce(0))],
        ..persistent_state("a", &[1])
    };
    assert!(rebuilt(&manually_promoted, at(2, 250)).is_none(), "manually promoted");
    assert!(rebuilt(&manually_promoted, at(1, 50)).is_none(), "manually promoted earlier");
    assert!(
        rebuilt(&PersistentState { highest: Epoch(u32::MAX), ..persistent_state("a", &[1]) }, at(1, 50))
            .is_none()
    );
}

#[test]
fn rebuild_respects_epochs_left_in_store() {
    let copy = persistent_state("a", &[1, 2]);
    let epoch = |store: &View| {
        let records = records(store, &"a".into(), &copy, &data(at(2, 250)), secs(5), Nonce(9));
        records.unwrap().into_iter().find_map(|record| match record {
            Record::Lease(lease_record) => Some(lease_record.epoch),
            _ => None,
        })
    };
    assert_eq!(epoch(&store_led_by_a(5)), Some(Epoch(5 + MARGIN)));
    let mut store = View::default();
    write(&mut store, [Record::Epoch(epoch_record(40, "", None))]);
    assert_eq!(epoch(&store), Some(Epoch(40 + MARGIN)), "a member has recorded that this epoch existed");
}

#[test]
fn adoption_skips_only_timeline_numbers_that_are_in_use() {
    for (used, reserved, expected) in [(0, 0, 3), (4, 0, 5), (0, 6, 7), (0, u32::MAX, 3)] {
        let (copy, position, mut store) = (persistent_state("a", &[1, 2]), at(2, 250), View::default());
        let records = adopted(Epoch(used), &"a".into(), &copy, &data(position), secs(5), Nonce(9));
        write(&mut store, records.unwrap());
        write(&mut store, [Record::WalSeal(primacy_core::archive::reservation(Epoch(reserved)))]);
        let mut a = Host::started(config("a"), copy, store, stopped(position));
        a.settle();
        a.wake_for(primacy_core::Timer::Election);
        a.settle();
        assert_eq!((a.role(), a.node.view().epoch()), ("primary", Epoch(expected)));
    }
}
