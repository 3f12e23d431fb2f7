//! The order in which standbys take over from a leader that has shut down cleanly.

use crate::host::*;
use primacy_core::inquiry::Answer;
use primacy_core::instance::Op;
use primacy_core::store::{LeaseRecord, Member, Record, Released};
use primacy_core::{Command, DataDirId, Lsn, Span};

/// How long standby `b`, which has priority 1 and all WAL, waits after a clean release to `successor`.
fn wait_of_b(others: &[Member], successor: Option<&str>) -> Span {
    let mut b = Host::standby();
    b.write_watched([Record::Quorum(quorum_record(2, "a", &["b", "c", "d", "e"]))]);
    b.write_watched(others.iter().cloned().map(Record::Member));
    let released = Some(Released { end: Some(Lsn(200)), to: successor.map(Into::into) });
    b.write_watched([Record::Lease(LeaseRecord { released, ..lease_record(2, "a") })]);
    b.node.eligibility().expect("b has all WAL").1.since(b.now)
}

#[test]
fn standby_waits_one_turn_for_each_higher_priority() {
    let wait = |c, d, e| wait_of_b(&[member("c", c), member("d", d), member("e", e)], None);
    assert_eq!(wait(1, 1, 0), Span::ZERO);
    assert_eq!(wait(2, 2, 1), secs(1));
    assert_eq!(wait(2, 3, 1), secs(2));
    assert_eq!(wait(2, 3, 4), secs(2), "standbys that lack WAL start an election after 3 s");
}

#[test]
fn standby_does_not_wait_for_members_that_cannot_be_elected() {
    let recloned = Member { copy: DataDirId(1), ..member("c", 2) };
    assert_eq!(wait_of_b(&[recloned, member("a", 2), member("unlisted", 2)], None), Span::ZERO);
}

#[test]
fn named_successor_goes_before_any_priority() {
    let others = [member("c", 2), member("d", 3), member("e", 1)];
    assert_eq!(wait_of_b(&others, Some("b")), Span::ZERO);
    assert_eq!(wait_of_b(&others[..1], Some("c")), secs(1));
    let (behind_one, behind_two) = (wait_of_b(&others, Some("c")), wait_of_b(&others, Some("e")));
    assert!(secs(1) < behind_one && behind_one < behind_two && behind_two < secs(2));
}

#[test]
fn returning_leader_waits_only_if_a_standby_could_take_over() {
    for (standbys, wait) in [(&["b"][..], secs(2)), (&[], Span::ZERO)] {
        let mut store = store_led_by_a(1);
        let released = Some(Released { end: Some(Lsn(100)), to: None });
        write(&mut store, [Record::Quorum(quorum_record(1, "a", standbys))]);
        write(&mut store, [Record::Lease(LeaseRecord { released, ..lease_record(1, "a") })]);
        let a = Host::started(config("a"), persistent_state("a", &[1]), store, in_recovery(at(1, 100)));
        assert_eq!(a.node.eligibility().map(|(_, from)| from.since(START)), Some(wait));
    }
}

#[test]
fn exiting_leader_lists_a_standby_that_it_first_sees_after_its_checkpoint() {
    for store_answers in [true, false] {
        let mut a = Host::primary_of(&[("b", 200), ("c", 200)]);
        a.write_watched([Record::Member(member("d", 2))]);
        a.has_pooler = true;
        a.command(Command::Shutdown);
        a.settle();
        // After a long drain, the last step before the shutdown is a checkpoint.
        a.advance(Span::millis(1_100));
        a.answer(Answer::Unknown);
        a.has_pooler = false;
        let checkpoint = a.take_operation();
        a.postgres = writable(at(2, 200), &[("b", 200), ("c", 200), ("d", 200)]);
        a.complete(&checkpoint);
        let heartbeat = a.take_heartbeat();
        assert!(heartbeat.put().contains(&Record::Quorum(quorum_record(2, "a", &["b", "c", "d"]))));
        if store_answers {
            a.respond(&heartbeat);
        }
        let checkpoint = a.take_operation();
        a.complete(&checkpoint);
        assert_eq!(a.op(), Some(&Op::Stop), "{store_answers}");
    }
}
