//! Storage has lost or damaged flushed WAL.

use crate::host::*;
use crate::sync_replication::{restarted_leader, sync_config, sync_primary, sync_quorum, sync_standbys};
use primacy_core::event::Eligibility;
use primacy_core::inquiry::{Answer, WalEnd};
use primacy_core::instance::{Instance, Op};
use primacy_core::rebuild::KeptFor;
use primacy_core::status::Blocked;
use primacy_core::store::{EpochRecord, Heartbeat, Record, View, WalSeal};
use primacy_core::{Command, Config, Epoch, Event, Lsn, Nonce};

/// The store of a leader `a` whose commits wait for `acks` of `b` and `c`.
fn store(acks: usize, end: u64, replicated: u64) -> View {
    let mut store = store_led_by_a(2);
    let heartbeat = Heartbeat { replicated: Lsn(replicated), ..Heartbeat::new(Epoch(2), Lsn(end), Nonce(0)) };
    write(&mut store, [Record::Quorum(sync_quorum(acks, &["b", "c"])), Record::Heartbeat(heartbeat)]);
    store
}

fn member_at(name: &str, store: View, end: u64) -> Host {
    let config = Config { acks: 1, ..config(name) };
    Host::started(config, persistent_state(name, &[1, 2]), store, in_recovery(at(2, end)))
}

fn primary() -> Host {
    let server = sync_primary(200, &[("b", 200), ("c", 150)], sync_standbys(1, &["b", "c"]));
    let mut a = restarted_leader(sync_config(), sync_quorum(1, &["b", "c"]), server);
    a.settle();
    a.answering_by_hand()
}

fn crash_at(end: u64) -> Instance {
    Instance::Stopped { data: data(at(2, end)), clean: false, signal: false }
}

fn wal_end(name: &str, end: u64) -> Answer {
    Answer::WalEnd(Some(WalEnd { data_dir: data_dir_id(name), position: at(2, end), is_streaming: false }))
}

#[test]
fn a_leader_that_lacks_a_published_record_needs_seals() {
    let grounds = |published, end| member_at("a", store(1, published, 0), end).node.eligibility().unwrap().0;
    assert_eq!(grounds(208, 200), Eligibility::Sealed);
    assert_eq!(grounds(208, 208), Eligibility::Leader);
    assert_eq!(grounds(8192, 200), Eligibility::Leader, "a page may end within a record");
}

#[test]
fn that_leader_is_elected_if_no_standby_has_more() {
    for (standbys, leads) in [(190, true), (204, false)] {
        let mut a = member_at("a", store(1, 208, 190), 200);
        a.write_watched(["b", "c"].map(|name| Record::WalSeal(wal_seal(name, 2, at(2, standbys)))));
        for seconds in [5, 10] {
            a.wake_at(START + secs(seconds));
            a.settle_until("promoting");
        }
        assert_eq!(a.store.epoch() > Epoch(2), leads);
    }
}

#[test]
fn the_heartbeat_keeps_the_replicated_position() {
    let mut a = primary();
    for followers in [&[("b", 200), ("c", 150)][..], &[("b", 8192), ("c", 150)], &[("b", 120), ("c", 150)]] {
        a.observe(sync_primary(8192, followers, sync_standbys(1, &["b", "c"])));
        a.wake_at(a.now + ms(1_250));
        a.settle();
        assert_eq!(a.store.heartbeat.as_ref().unwrap().replicated, Lsn(200));
    }
}

#[test]
fn a_standby_that_lacks_replicated_wal_waits_for_every_other_copy() {
    let mut b = member_at("b", store(2, 300, 300), 200);
    for seconds in [5, 20] {
        b.wake_at(START + secs(seconds));
        b.settle();
    }
    let missing = Blocked::WalMissing { replicated: Lsn(300), absent: vec!["a".into(), "c".into()] };
    assert_eq!((b.role(), b.node.status(b.now).blocked), ("candidate", Some(missing)));
    b.write_watched([Record::WalSeal(wal_seal("c", 2, at(2, 190)))]);
    assert_eq!(b.role(), "candidate");
    b.write_watched([Record::WalSeal(wal_seal("a", 2, at(2, 190)))]);
    assert_eq!(b.role(), "claiming", "no member has more");
}

#[test]
fn a_crashed_primary_restarts_only_if_no_standby_has_more() {
    for (end, restarts) in [(200, true), (208, false)] {
        let mut a = primary();
        a.observe(crash_at(200));
        a.answer(Answer::Unknown);
        assert_eq!(a.op(), None);
        let notices = a.answer(wal_end("c", end));
        assert_eq!(a.op() == Some(&Op::StartInPlace), restarts);
        assert_eq!(notices.contains(&Event::LacksWal { end: at(2, 200), flushed: Lsn(end) }), !restarts);
    }
}

#[test]
fn new_wal_does_not_hide_that_recovery_has_ended_early() {
    for (recovered_to, leads) in [(200, true), (192, false)] {
        let mut a = primary();
        a.observe(crash_at(200));
        a.answer(wal_end("b", 200));
        a.answer(wal_end("c", 150));
        let restart = a.take_operation();
        a.recovered_to = Some(Lsn(recovered_to));
        a.complete(&restart);
        assert!(a.postgres.data().unwrap().position.lsn >= Lsn(200));
        assert_eq!(a.role() == "primary", leads);
    }
}

#[test]
fn a_standby_that_does_not_know_its_position_is_awaited_briefly() {
    let mut a = primary();
    a.observe(crash_at(200));
    let crash = a.now;
    while a.op().is_none() {
        a.answer(wal_end("b", 200));
        a.answer(Answer::WalEnd(None));
        a.wake_at(a.now + ms(100));
    }
    assert_eq!((a.op(), a.now), (Some(&Op::StartInPlace), crash + secs(2)));
}

#[test]
fn a_promotion_that_ends_before_the_own_seal_publishes_that_position() {
    let mut b = member_at("b", store(1, 200, 150), 200);
    b.write_watched([Record::WalSeal(wal_seal("c", 2, at(2, 150)))]);
    b.wake_at(START + secs(5));
    b.settle_until("promoting");
    b.postgres = in_recovery(at(2, 192));
    b.settle();
    b.wake_at(b.now + ms(1_250));
    b.settle();
    assert_eq!(b.store.heartbeat.as_ref().unwrap().replicated, Lsn(200));
    assert_eq!(b.store.quorum_record.as_ref().unwrap().epoch, Epoch(2));
    assert_ne!(b.role(), "promoting");
}

/// The store after `holder` has begun timeline 3 at byte 200 of the timeline of `a`.
fn continued_by(holder: &str) -> View {
    let mut store = store(1, 200, 0);
    let epoch =
        Record::Epoch(EpochRecord { checkpointed: true, ..epoch_record(3, holder, Some(fork_of(3))) });
    write(&mut store, [epoch, Record::Lease(lease_record(3, holder)), heartbeat(3, 200)]);
    store
}

#[test]
fn a_standby_keeps_the_wal_that_its_leader_has_lost() {
    let mut b = member_at("b", continued_by("a"), 208);
    b.settle();
    assert_eq!(b.node.status(b.now).kept_wal.map(|wal| wal.cause), Some(KeptFor::LostWal));
    assert_eq!(b.node.persistent_state().copy, data_dir_id("b"));
    let report = WalSeal { held: false, ..wal_seal("b", 3, at(2, 208)) };
    assert_eq!(*b.store.wal_seals[&"b".into()].value, report);
    b.command(Command::Reinit { consent: true });
    assert_eq!(b.node.status(b.now).kept_wal, None);
}

#[test]
fn that_wal_is_also_kept_after_a_forced_failover_to_another_member() {
    let mut store = continued_by("a");
    let forced = EpochRecord { checkpointed: true, ..epoch_record(4, "c", Some(at(2, 204))) };
    write(&mut store, [Record::Epoch(forced), Record::Lease(lease_record(4, "c")), heartbeat(4, 204)]);
    let mut b = member_at("b", store, 208);
    b.settle();
    assert_eq!(b.node.status(b.now).kept_wal.map(|wal| wal.cause), Some(KeptFor::LostWal));
}

#[test]
fn a_standby_is_rewound_after_an_ordinary_failover() {
    let mut b = member_at("b", continued_by("c"), 208);
    let stop = b.take_operation();
    b.complete(&stop);
    assert_eq!(b.op(), Some(&Op::Rewind("c".into())));
}

#[test]
fn a_new_leader_yields_to_a_standby_that_reports_more_wal() {
    let mut a = member_at("a", store(1, 200, 0), 200);
    a.settle();
    assert_eq!(a.role(), "promoting");
    a.write_watched([Record::WalSeal(WalSeal { held: false, ..wal_seal("b", 3, at(2, 208)) })]);
    assert_eq!(a.role(), "leaving");
}
