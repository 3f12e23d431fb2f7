//! Maintenance of the election quorum record, which lists the members that may be elected next.

use crate::host::*;
use primacy_core::store::{Member, QuorumRecord, Record};
use primacy_core::{DataDirId, Epoch, Timer};

/// The quorum record that primary `a` stores while these standbys stream from it.
fn quorum_with(a: &mut Host, followers: &[(&str, u64)]) -> QuorumRecord {
    a.observe(writable(at(2, 200), followers));
    a.settle();
    a.store.quorum_record.as_ref().expect("a quorum record").value.as_ref().clone()
}

#[test]
fn keeps_listed_members_and_adds_streaming_ones() {
    let mut a = Host::primary();
    a.write_watched([Record::Member(member("d", 1))]);
    assert_eq!(
        quorum_with(&mut a, &[("d", 99)]),
        quorum_record(2, "a", &["b", "c"]),
        "d may lack commits that were acknowledged in an earlier epoch"
    );
    assert_eq!(quorum_with(&mut a, &[("d", 100)]), quorum_record(2, "a", &["b", "c", "d"]));
}

#[test]
fn new_leader_lists_predecessor_but_not_itself() {
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Lease(lease_record(2, "b")), Record::Quorum(quorum_record(2, "b", &["a"]))]);
    let mut a = Host::new(config("a"), persistent_state("a", &[1, 2]), store, in_recovery(at(2, 200)));
    a.start();
    a.wake_at(START + secs(5));
    a.settle();
    assert_eq!(a.role(), "primary");
    assert_eq!(**a.store.quorum_record.as_ref().expect("a quorum record"), quorum_record(3, "a", &["b"]));
}

#[test]
fn leader_never_lists_itself() {
    let mut a = Host::primary();
    assert_eq!(quorum_with(&mut a, &[]), quorum_record(2, "a", &["b", "c"]));
}

#[test]
fn recloned_member_is_listed_once_streaming() {
    let mut a = Host::primary();
    let copy = DataDirId(1);
    a.write_watched([Record::Member(Member { copy, ..member("b", 1) })]);
    assert_eq!(quorum_with(&mut a, &[]), quorum_record(2, "a", &["c"]));
    let mut with_b = quorum_record(2, "a", &["c"]);
    with_b.quorum.members.insert("b".into(), copy);
    assert_eq!(quorum_with(&mut a, &[("b", 200)]), with_b);
}

#[test]
fn priority_zero_member_is_not_added() {
    let mut a = Host::primary();
    a.write_watched([Record::Member(member("d", 0))]);
    assert_eq!(quorum_with(&mut a, &[("c", 200), ("d", 200)]), quorum_record(2, "a", &["b", "c"]));
}

#[test]
fn temporarily_full_member_stays_electable() {
    let mut a = Host::primary();
    a.write_watched([Record::Member(member("b", 0))]);
    quorum_with(&mut a, &[("b", 200)]);
    let mut b = Host::started(config("b"), persistent_state("b", &[1]), a.store, in_recovery(at(1, 100)));
    b.settle();
    b.wake_for(Timer::Election);
    b.settle();
    b.wake_for(Timer::Election);
    b.settle();
    assert_eq!(b.role(), "primary");
}

#[test]
fn standby_without_member_record_is_not_added() {
    let mut a = Host::primary();
    assert_eq!(quorum_with(&mut a, &[("x", 200)]), quorum_record(2, "a", &["b", "c"]));
}

#[test]
fn listed_member_without_member_record_stays() {
    let mut a = Host::primary();
    let mut before = quorum_record(2, "a", &["b", "c", "x"]);
    before.epoch = Epoch(2);
    a.write_watched([Record::Quorum(before.clone())]);
    assert_eq!(quorum_with(&mut a, &[]), before);
}

#[test]
fn unchanged_quorum_is_not_rewritten() {
    let mut a = Host::primary();
    quorum_with(&mut a, &[("b", 1)]);
    assert_eq!(a.observe(writable(at(2, 201), &[("b", 201)])), []);
}
