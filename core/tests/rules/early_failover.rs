//! Early failover: in synchronous mode, an unresponsive leader is replaced before its lease expires.

use crate::host::*;
use primacy_core::event::Eligibility;
use primacy_core::instance::{Instance, Op};
use primacy_core::quorum::SyncStandbys;
use primacy_core::store::{Key, LeaseRecord, Record};
use primacy_core::{Command, Config, Epoch, Event, Name, ProbeTarget, Span, Timer};
use std::collections::BTreeSet;

/// The `suspect_after` in these tests: the time without a heartbeat after which the leader may be replaced.
const SUSPECT_AFTER: Span = secs(1);

/// Standby `b` of leader `a`, in a cluster where `acks` standbys must acknowledge each commit.
fn follower_under(acks: usize, suspect_after: Span) -> Host {
    let mut store = store_led_by_a(2);
    let mut quorum_record = quorum_record(2, "a", &["b", "c"]);
    quorum_record.quorum.acks = acks;
    write(
        &mut store,
        [Record::Quorum(quorum_record), Record::Lease(LeaseRecord { suspect_after, ..lease_record(2, "a") })],
    );
    let mut b =
        Host::new(Config { acks, ..config("b") }, persistent_state("b", &[1, 2]), store, stopped(at(2, 200)));
    b.start();
    assert_eq!(b.role(), "standby");
    b.take_events();
    // Let the epoch age, because a newly activated leader is not replaced early.
    b.advance(secs(10));
    b.write_watched([heartbeat(2, 200)]);
    b
}

pub(crate) fn follower() -> Host {
    follower_under(1, SUSPECT_AFTER)
}

/// Reports the result of a probe of the current leader.
fn report_probe(host: &mut Host, answered: bool) {
    host.deliver_probe(host.store.epoch(), host.now, answered);
}

/// Fails a probe of the leader, so that `b` becomes a candidate and stores its WAL seal.
fn become_candidate(b: &mut Host) {
    report_probe(b, false);
    b.wake_for(Timer::Election);
    let read = b.take_read();
    b.respond(&read);
    assert_eq!(b.role(), "candidate");
    assert!(matches!(b.take_events()[..], [Event::LeaderUnresponsive { .. }]));
    let close = b.take_operation();
    assert_eq!(close.operation.op, Op::CloseSources);
    b.complete(&close);
    let wal_seal = b.take_write();
    b.respond(&wal_seal);
}

#[test]
fn unresponsive_leader_is_replaced_by_sealed_quorum() {
    let mut b = follower();
    let heartbeat = b.now;
    become_candidate(&mut b);
    assert_eq!(b.now, heartbeat + SUSPECT_AFTER, "the lease would expire only after 5 s");
    assert!(b.requests.is_empty(), "one seal is not enough");
    b.write_watched([Record::WalSeal(wal_seal("c", 2, at(2, 190)))]);
    let claim = b.take_claim();
    let elector_keys = ["b", "c"].map(Name::from).map(|name| [Key::WalSeal(name.clone()), Key::Member(name)]);
    for key in [Key::Lease, Key::Heartbeat, Key::Quorum].into_iter().chain(elector_keys.into_iter().flatten())
    {
        assert!(claim.txn().compare.contains(&(key.clone(), b.store.revision(&key))), "{key:?}");
    }
    assert!(
        b.take_events()
            .iter()
            .any(|events| matches!(events, Event::ClaimsLease { right: Eligibility::Sealed, .. }))
    );
}

#[test]
fn heartbeat_clears_suspicion() {
    let mut b = follower();
    report_probe(&mut b, false);
    b.write_watched([heartbeat(2, 210)]);
    b.wake_at(b.now + SUSPECT_AFTER);
    assert_eq!((b.role(), b.requests.len()), ("standby", 0), "the probe preceded the heartbeat");
    b.write_watched([heartbeat(2, 220)]);
    become_candidate(&mut b);
    b.write_watched([heartbeat(2, 230)]);
    assert!(matches!(b.take_events()[..], [Event::LeaderAlive { .. }]));
    b.settle();
    assert_eq!(b.role(), "standby");
}

#[test]
fn probe_older_than_heartbeat_is_ignored() {
    let mut b = follower();
    let (epoch, asked) = (b.store.epoch(), b.now);
    b.advance(ms(10));
    b.write_watched([heartbeat(2, 210)]);
    b.deliver_probe(epoch, asked, false);
    b.wake_at(b.now + SUSPECT_AFTER);
    assert_eq!((b.role(), b.requests.len()), ("standby", 0));
}

/// Asserts that `b` stays a standby until the lease expires, despite a failed probe.
fn assert_waits_for_expiry(mut b: Host) {
    report_probe(&mut b, false);
    b.wake_at(b.node.unchanged_since() + secs(5) - us(1));
    b.settle();
    assert_eq!(b.role(), "standby");
}

#[test]
fn no_early_failover_if_async_or_disabled() {
    assert_waits_for_expiry(follower_under(0, SUSPECT_AFTER));
    assert_waits_for_expiry(follower_under(1, Span::ZERO));
}

#[test]
fn unactivated_leader_keeps_full_lease() {
    let mut b = follower();
    let lease_record = LeaseRecord { suspect_after: SUSPECT_AFTER, ..lease_record(3, "c") };
    b.write_watched([
        Record::Epoch(epoch_record(3, "c", None)),
        Record::Lease(lease_record),
        heartbeat(3, 200),
    ]);
    assert_waits_for_expiry(b);
}

#[test]
fn manual_failover_still_waits_for_expiry() {
    let mut b = follower();
    become_candidate(&mut b);
    b.command(Command::Failover { consent: true });
    b.settle();
    assert_eq!(b.store.epoch(), Epoch(2), "other standbys may still acknowledge commits of the old primary");
    b.wake_at(b.node.unchanged_since() + secs(5));
    b.settle();
    assert_eq!(b.store.epoch(), Epoch(3));
}

#[test]
fn member_excluded_after_manual_failover_request_only_seals() {
    let mut b = follower();
    become_candidate(&mut b);
    b.command(Command::Failover { consent: true });
    b.reconfigure(Config { acks: 1, priority: 0, ..config("b") });
    for wait in [secs(1), secs(5)] {
        b.wake_at(b.now + wait);
        b.settle();
        assert_eq!((b.role(), b.store.epoch()), ("candidate", Epoch(2)));
    }
}

/// Early failover is delayed after a new leader is activated. Otherwise hosts that all stall occasionally
/// would fail over repeatedly.
#[test]
fn newly_activated_primary_gets_more_time() {
    let mut b = follower();
    let mut newer = quorum_record(3, "c", &["a", "b"]);
    newer.quorum.acks = 1;
    let lease_record = LeaseRecord { suspect_after: SUSPECT_AFTER, ..lease_record(3, "c") };
    b.write_watched([
        Record::Epoch(epoch_record(3, "c", Some(fork_of(3)))),
        Record::Lease(lease_record),
        Record::Quorum(newer),
    ]);
    let activated = b.now;
    for (seen, due_after) in [(secs(4), secs(9)), (secs(8), secs(10)), (secs(12), secs(13))] {
        b.wake_at(activated + seen - us(1));
        b.settle();
        b.now = activated + seen;
        b.write_watched([heartbeat(3, 200)]);
        report_probe(&mut b, false);
        assert_eq!(b.next_wake_for(Timer::Election), activated + due_after);
    }
}

#[test]
fn successful_or_outdated_probe_prevents_early_failover() {
    let mut b = follower();
    become_candidate(&mut b);
    report_probe(&mut b, true);
    assert_eq!(b.role(), "standby");
    let mut b = follower();
    b.deliver_probe(Epoch(1), b.now, false);
    b.wake_at(b.now + SUSPECT_AFTER.times(2));
    assert_eq!((b.role(), b.requests.len()), ("standby", 0));
}

/// The response to the withdrawal of an earlier seal must not be taken for the withdrawal of the new one.
#[test]
fn new_seal_survives_withdrawal_of_previous_one() {
    let mut b = follower();
    become_candidate(&mut b);
    report_probe(&mut b, true);
    let withdrawal = b.take_write();
    report_probe(&mut b, false);
    let close = b.take_operation();
    b.respond(&withdrawal);
    b.complete(&close);
    let _pledge = b.take_write();
    b.write_watched([heartbeat(2, 230)]);
    assert_eq!((b.role(), b.op()), ("standby", None), "the store may hold the new seal");
}

/// The seal is withdrawn regardless of how it got into the store.
#[test]
fn follower_withdraws_seal_found_in_store() {
    let mut b = follower();
    b.settle();
    b.write_watched([Record::WalSeal(wal_seal("b", 2, at(2, 200)))]);
    let withdrawal = b.take_write();
    assert!(matches!(&withdrawal.txn().put[..], [Record::WalSeal(wal_seal)] if !wal_seal.held));
}

#[test]
fn standby_probes_leader_after_missed_heartbeat() {
    let b = follower();
    let target = ProbeTarget { epoch: Epoch(2), holder: "a".into() };
    assert_eq!(b.node.probe_target(b.now + ms(500) - us(1)), None);
    assert_eq!(b.node.probe_target(b.now + ms(500)), Some(target));
    for unwatched in [follower_under(0, SUSPECT_AFTER), follower_under(1, Span::ZERO)] {
        assert_eq!(unwatched.node.probe_target(unwatched.now + secs(3)), None);
    }
}

#[test]
fn standby_knows_how_long_leader_is_current() {
    let current_for = |b: &Host| {
        let is_current = |span: &u64| b.node.is_leader_current(b.now + ms(*span));
        ms((0..9_000).find(|span| !is_current(span)).expect("the period ends"))
    };
    let mut b = follower();
    assert_eq!(current_for(&b), SUSPECT_AFTER);
    b.advance(ms(900));
    report_probe(&mut b, true);
    assert_eq!(current_for(&b), ms(500));
    b.advance(ms(500));
    report_probe(&mut b, true);
    assert_eq!(current_for(&b), ms(0), "the leader may have been replaced meanwhile");
    assert_eq!(current_for(&follower_under(0, SUSPECT_AFTER)), secs(5), "in asynchronous mode");
}

/// A primary with early failover enabled, whose commits wait for `acks` standbys.
pub(crate) fn early_failover_primary(acks: usize) -> Host {
    early_failover_primary_with(acks, config("a"))
}

pub(crate) fn early_failover_primary_with(acks: usize, config: Config) -> Host {
    let mut a = Host::primary_with(Config { suspect_after: SUSPECT_AFTER, ..config });
    let members = if acks > 0 { ["b", "c", "d"].map(Name::from).into() } else { BTreeSet::new() };
    let mut instance = writable(at(2, 200), &[("b", 200), ("c", 200), ("e", 200)]);
    if let Instance::Primary { acks: wanted, .. } = &mut instance {
        *wanted = SyncStandbys { members, needed: acks };
    }
    a.observe(instance);
    let mut quorum_record = quorum_record(a.store.epoch().0, "a", &["b", "c"]);
    quorum_record.quorum.acks = acks;
    a.write_watched([Record::Quorum(quorum_record)]);
    a.in_flight = None;
    a.wake_for(Timer::Heartbeat);
    let heartbeat = a.take_heartbeat();
    a.respond(&heartbeat);
    a.refuse_inquiries();
    a
}

/// The time for which `a` reports itself as the primary after its last heartbeat.
fn primary_duration(a: &Host) -> Span {
    let leads = |span: &u64| a.node.is_primary(a.now + ms(*span));
    ms((0..6_000).find(|span| !leads(span)).expect("the lease ends"))
}

#[test]
fn replaceable_leader_reports_primary_only_until_suspicion() {
    assert_eq!(primary_duration(&early_failover_primary(0)), ms(4_990));
    assert_eq!(primary_duration(&early_failover_primary(1)), ms(998));
}

#[test]
fn grants_extend_primary_status_past_suspicion() {
    let mut a = early_failover_primary(1);
    let sent = a.now;
    assert!(a.asked_at(sent + ms(650) - us(1)).is_empty());
    assert_eq!(a.asked_at(sent + ms(650)), ["b", "c"], "a heartbeat is overdue");
    assert_eq!(a.node.probe_target(sent + ms(625)), None, "the leader does not probe itself");
    a.now = sent + ms(900);
    a.deliver_grant("c", sent + ms(800));
    let until = sent + ms(4_990);
    assert!(a.node.is_primary(until - us(1)) && !a.node.is_primary(until), "even with failsafe_mode off");
}

#[test]
fn heartbeat_interval_tolerates_one_loss() {
    for (acks, pause) in [(0, ms(1_250)), (1, ms(500))] {
        let mut a = early_failover_primary(acks);
        let sent = a.now;
        a.wake_for(Timer::Heartbeat);
        assert_eq!(a.now.since(sent), pause, "{acks}");
    }
}

/// A new agent behaves as if it had just given a grant. If no election is possible without its seal, the
/// leader cannot be replaced until that grant expires.
#[test]
fn required_grantor_knows_leader_is_current() {
    for (acks, pledged, certain) in [(1, false, true), (2, false, false), (1, true, false)] {
        let mut store = store_led_by_a(2);
        let mut quorum_record = quorum_record(2, "a", &["b", "c"]);
        quorum_record.quorum.acks = acks;
        let lease_record = LeaseRecord { suspect_after: SUSPECT_AFTER, ..lease_record(2, "a") };
        let wal_seal = pledged.then(|| Record::WalSeal(wal_seal("b", 2, at(2, 200))));
        write(
            &mut store,
            [Record::Quorum(quorum_record), Record::Lease(lease_record)].into_iter().chain(wal_seal),
        );
        let config = Config { acks, ..config("b") };
        let b = Host::started(config, persistent_state("b", &[1, 2]), store, stopped(at(2, 200)));
        assert_eq!(b.node.is_leader_current(b.now + secs(3)), certain, "{acks} {pledged}");
    }
}

#[test]
fn leader_that_may_have_been_replaced_drops_its_lease_when_a_rollback_is_reported() {
    for (silence, keeps_lease) in [(Span::ZERO, true), (SUSPECT_AFTER, false)] {
        let mut a = early_failover_primary(1);
        a.advance(silence);
        a.write_watched([Record::Epoch(epoch_record(3, "", None))]);
        assert_eq!(a.node.lease().is_some(), keeps_lease);
    }
}
