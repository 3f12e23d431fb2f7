use super::*;
use crate::store::{EpochRecord, Record, WalSeal};
use crate::{DataDirId, Revision};

const SIZE: u64 = 10;

fn at(epoch: u32, lsn: u64) -> Position {
    Position { epoch: Epoch(epoch), lsn: Lsn(lsn) }
}

/// Timelines 1, 4 and 60 are elected, 2 was abandoned, and all other numbers were skipped.
fn cluster() -> (View, History) {
    let mut view = View::default();
    for (epoch, fork) in [(1, at(0, 0)), (2, at(1, 35)), (4, at(1, 55)), (60, at(4, 80))] {
        let nonce = Nonce(epoch.into());
        let epoch = Epoch(epoch);
        let holder = "a".into();
        let record = EpochRecord { epoch, holder, nonce, fork: Some(fork), checkpointed: true };
        view.put(Record::Epoch(record), Revision(1));
    }
    let history = History::of(&view, Epoch(60)).unwrap();
    (view, history)
}

#[test]
fn the_segment_with_a_switch_point_belongs_to_the_new_timeline() {
    let (_, history) = cluster();
    assert_eq!([3, 4, 5, 7, 8].map(|segment| history.owner(segment, SIZE).0), [1, 1, 4, 4, 60]);
}

#[test]
fn only_an_election_after_a_rebuild_can_step_over_another_site() {
    let history = |forks: &[(u32, u32)]| {
        let mut view = View::default();
        for (epoch, parent) in forks {
            let epoch = Epoch(*epoch);
            let fork = Some(at(*parent, (*parent).into()));
            let record = EpochRecord { epoch, holder: "a".into(), nonce: Nonce(1), fork, checkpointed: true };
            view.put(Record::Epoch(record), Revision(1));
        }
        History::of(&view, Epoch(forks[forks.len() - 1].0)).unwrap()
    };
    let rebuilt_twice = history(&[(1, 0), (2, 1), (203, 2), (204, 203)]);
    assert_eq!(rebuilt_twice.step_over(Epoch(202)), Some((Epoch(2), Epoch(203))));
    assert_eq!(rebuilt_twice.step_over(Epoch(0)), None);
    assert_eq!(history(&[(1, 0), (250, 1)]).step_over(Epoch(101)), None, "a promotion");
    assert_eq!(history(&[(1, 0), (102, 1), (250, 102)]).step_over(Epoch(101)), None, "a later promotion");
}

#[test]
fn a_placeholder_is_never_the_highest_reachable_history_file() {
    let (view, history) = cluster();
    let mut missing = Ledger::merged(&view, &history, SIZE, []).missing_histories();
    let mut archive = BTreeSet::from([2, 4]);
    let mut batches = 0;
    while !missing.is_empty() {
        // Ascending is the worst order within a batch.
        for number in history.next_files(&view, &missing).into_iter().rev() {
            missing.remove(&number);
            archive.insert(number.0);
            for backup in [1, 4] {
                let latest = (backup..99).find(|number| !archive.contains(&(number + 1))).unwrap();
                assert!([2, 4, 60].contains(&latest), "{latest} after {number}");
            }
        }
        batches += 1;
    }
    assert_eq!((archive.len(), batches), (59, 9));
}

#[test]
fn an_abandoned_timeline_keeps_its_true_history_file() {
    let (view, history) = cluster();
    assert_eq!(history.file(&view, Epoch(2)), [at(1, 35)]);
    assert_eq!(history.file(&view, Epoch(3)), [at(1, 55)]);
    assert_eq!(history.file(&view, Epoch(5)), [at(1, 55), at(4, 80)]);
}

#[test]
fn archived_wal_of_another_history_does_not_count() {
    let (view, history) = cluster();
    let last = |timeline, nonce| {
        let timeline = Epoch(timeline);
        let nonce = Nonce(nonce);
        let segments = (0..20).collect();
        let ledger = Ledger { timeline, nonce, segments, ..Ledger::default() };
        Ledger::merged(&view, &history, SIZE, [&ledger]).segments.last()
    };
    assert_eq!([last(1, 1), last(2, 2), last(60, 60), last(60, 7)], [Some(4), Some(2), Some(19), None]);
}

#[test]
fn a_timeline_that_another_branch_has_not_read_stays_unconfirmed() {
    // Timeline 3 leaves timeline 2 out, or branches in its first segment. A forced failover then continues timeline 2.
    for fork in [at(1, 45), at(2, 38)] {
        let mut view = View::default();
        for (epoch, fork) in [(1, at(0, 0)), (2, at(1, 35)), (3, fork), (4, at(2, 55))] {
            let epoch = Epoch(epoch);
            let holder = "a".into();
            let nonce = Nonce(1);
            let record = EpochRecord { epoch, holder, nonce, fork: Some(fork), checkpointed: true };
            view.put(Record::Epoch(record), Revision(1));
        }
        let timeline = Epoch(3);
        let history = History::of(&view, Epoch(4)).unwrap();
        let nonce = Nonce(1);
        let accepted = Some(timeline);
        let other = Ledger { timeline, nonce, histories: timeline, accepted, ..Ledger::default() };
        let merged = Ledger::merged(&view, &history, SIZE, [&other]);
        assert_eq!(merged.unconfirmed(&history, SIZE), [Epoch(2), Epoch(4)], "{fork:?}");
    }
}

#[test]
fn a_gap_is_a_segment_that_no_member_holds() {
    let (view, history) = cluster();
    let mut ledger = Ledger::merged(&view, &history, SIZE, []);
    ledger.record(&history, SIZE, Epoch(4), 5, &BTreeSet::new());
    ledger.record(&history, SIZE, Epoch(60), 11, &BTreeSet::from([9, 12]));
    assert_eq!(ledger.segments, Segments::from_iter([11, 5, 10, 8]));
    assert_eq!(ledger.gaps(&Segments::from_iter([1, 7, 14])), Segments::from_iter([6, 9]));
}

#[test]
fn segments_that_an_upgrade_has_skipped_are_no_gap() {
    let (mut view, history) = cluster();
    let before = History::of(&view, Epoch(1)).unwrap();
    let mut old = Ledger::merged(&view, &before, SIZE, []);
    old.record(&before, SIZE, Epoch(1), 4, &BTreeSet::new());
    let member = restore::RESTORED.into();
    let position = at(4, 80);
    view.put(
        Record::WalSeal(WalSeal { member, epoch: Epoch(4), held: false, position, copy: DataDirId(1) }),
        Revision(2),
    );
    let mut ledger = Ledger::merged(&view, &history, SIZE, [&old]);
    ledger.record(&history, SIZE, Epoch(60), 11, &BTreeSet::from([9]));
    assert_eq!(ledger.gaps(&Segments::default()), Segments::from_iter([9]));
}

#[test]
fn one_holder_of_a_segment_is_responsible() {
    let held = [("a", 2..9), ("b", 1..9), ("c", 3..9)].map(|(name, held)| (name.into(), held.collect()));
    let archives = |me: &str, segment| is_responsible(&me.into(), &"c".into(), segment, &held);
    assert!(archives("b", 1) && archives("a", 2) && archives("c", 3));
    assert!(!archives("b", 2) && !archives("a", 3));
}

#[test]
fn retention_leaves_half_of_the_space_free() {
    assert_eq!(retain_from(None, 100, 0), 100);
    assert_eq!(retain_from(Some(60), 100, 40), 60);
    assert_eq!(retain_from(Some(60), 100, 10), 75);
}

#[test]
fn a_lost_ledger_ends_no_refusal() {
    let (_, history) = cluster();
    for (refused, unconfirmed) in [(None, &[Epoch(60)][..]), (Some(Epoch(4)), &[Epoch(4), Epoch(60)])] {
        let mut ledger = Ledger::default();
        ledger.lead(&history, refused);
        assert_eq!(ledger.unconfirmed(&history, SIZE), unconfirmed);
    }
}

#[test]
fn a_timeline_that_an_older_agent_has_archived_is_not_doubted() {
    let (_, history) = cluster();
    let mut ledger = Ledger { accepted: Some(Epoch(1)), ..Ledger::default() };
    ledger.segments.insert(0..7);
    assert_eq!(ledger.unconfirmed(&history, SIZE), [Epoch(60)]);
}

/// A cluster that wrote timeline 1, was demoted, and is promoted from the other site's timeline 150 to 300.
fn promoted_again() -> (View, History) {
    let mut view = View::default();
    for (epoch, fork) in [(1, at(0, 0)), (150, at(1, 50)), (300, at(150, 90))] {
        let nonce = Nonce(epoch.into());
        let epoch = Epoch(epoch);
        let holder = "a".into();
        let record = EpochRecord { epoch, holder, nonce, fork: Some(fork), checkpointed: true };
        view.put(Record::Epoch(record), Revision(1));
    }
    let history = History::of(&view, Epoch(300)).unwrap();
    (view, history)
}

#[test]
fn a_promoted_site_archives_wal_before_its_placeholders() {
    for ((view, history), is_promoted) in [(promoted_again(), true), (cluster(), false)] {
        let mut ledger = Ledger::merged(&view, &history, SIZE, []);
        assert!(!ledger.may_open_early(&history), "its own history file comes first");
        ledger.accept(&history, SIZE, history.timeline());
        assert_eq!(ledger.may_open_early(&history), is_promoted);
    }
}

#[test]
fn the_wal_of_the_other_site_is_no_gap() {
    let (view, history) = promoted_again();
    let first = History::of(&view, Epoch(1)).unwrap();
    let mut old = Ledger::merged(&view, &first, SIZE, []);
    old.record(&first, SIZE, Epoch(1), 4, &BTreeSet::new());
    let mut ledger = Ledger::merged(&view, &history, SIZE, [&old]);
    ledger.record(&history, SIZE, Epoch(300), 12, &BTreeSet::from([10]));
    let ledger = Ledger::merged(&view, &history, SIZE, [&old, &ledger]);
    let gaps = ledger.gaps(&Segments::default());
    assert_eq!(gaps.ranges().flatten().collect::<Vec<_>>(), [10]);
}

#[test]
fn a_standby_before_a_recovery_to_an_earlier_point_needs_the_archive() {
    let cluster = |holder_of_2: &str, recovered_to: u64| {
        let mut view = View::default();
        for (epoch, holder, fork) in [(2, holder_of_2, at(1, 50)), (3, "a", at(2, recovered_to))] {
            let epoch = Epoch(epoch);
            let holder = holder.into();
            let record = EpochRecord { epoch, holder, nonce: Nonce(1), fork: Some(fork), checkpointed: true };
            view.put(Record::Epoch(record), Revision(1));
        }
        view
    };
    assert!(precedes_recovery(&cluster("", 40), Epoch(3), Epoch(1)));
    assert!(!precedes_recovery(&cluster("", 40), Epoch(3), Epoch(2)));
    assert!(!precedes_recovery(&cluster("", 60), Epoch(3), Epoch(1)));
    assert!(!precedes_recovery(&cluster("b", 40), Epoch(3), Epoch(1)));
}
