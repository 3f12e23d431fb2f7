//! Members whose data volume is full.

use crate::host::*;
use primacy_core::instance::{Instance, Op};
use primacy_core::output::Reply;
use primacy_core::policy::disk_space::Level;
use primacy_core::store::{Member, Record};
use primacy_core::{ClusterFacts, Command, Conditions, Epoch, Event, Guard, Input, Span, Timer};

/// Reports a probe of primary `a` with these streaming standbys.
fn probe(a: &mut Host, followers: &[(&str, u64)]) {
    a.observe(writable(at(2, 200), followers));
}

#[test]
fn full_primary_switches_over() {
    let mut a = Host::primary_of(&[("b", 200)]);
    a.fill_disk();
    probe(&mut a, &[("b", 200)]);
    assert_eq!(a.take_events(), [Event::DiskFull { to: "b".into() }]);
    assert_eq!(a.op(), Some(&Op::Stop), "a checkpoint would fail for lack of space");
}

#[test]
fn full_primary_stays_without_successor() {
    let mut a = Host::primary_of(&[]);
    a.fill_disk();
    probe(&mut a, &[]);
    assert_eq!(a.take_events(), []);
    assert_eq!((a.role(), a.op()), ("primary", None));
    probe(&mut a, &[("b", 200)]);
    assert_eq!(a.op(), Some(&Op::Stop), "as soon as a successor exists");
}

#[test]
fn full_primary_waits_for_a_stalled_standby() {
    let mut a = Host::primary_of(&[("b", 200)]);
    a.wake_for(Timer::Heartbeat);
    a.settle();
    a.fill_disk();
    a.take_events();
    probe(&mut a, &[("b", 199)]);
    assert_eq!((a.take_events(), a.op()), (vec![], None), "the shutdown may fail before it sends the rest");
    probe(&mut a, &[("b", 200)]);
    assert_eq!(a.op(), Some(&Op::Stop));
}

#[test]
fn full_member_publishes_priority_zero() {
    let mut b = Host::standby();
    b.fill_disk();
    let instance = b.postgres.clone();
    b.observe(instance.clone());
    let Record::Member(Member { priority, .. }) = b.take_write().txn().put[0].clone() else {
        panic!("expected a member record")
    };
    assert_eq!(priority, 0);
    assert_eq!(b.node.deadline(b.now).map(|(_, timer)| timer), None, "no election is pending");
    b.measure_space(Level::Ample);
    b.observe(instance);
    assert!(matches!(b.node.deadline(b.now), Some((_, Timer::Election))));
}

#[test]
fn full_last_leader_is_still_elected() {
    let mut a = Host::last_leader(config("a"));
    a.fill_disk();
    a.settle();
    assert_eq!(a.role(), "primary", "it may have the only copy of some commits");
}

#[test]
fn full_primary_stops_without_checkpoint() {
    let mut a = Host::primary_of(&[]);
    a.fill_disk();
    probe(&mut a, &[]);
    a.command(Command::Shutdown);
    assert_eq!(
        a.op(),
        Some(&Op::Stop),
        "a failed checkpoint would crash PostgreSQL before the standbys have all WAL"
    );
}

/// Primary `a`, whose disk is full, switches over to `b`. That standby streams but has no agent, so `a` is
/// elected again.
fn failed_handover(a: &mut Host) {
    assert_eq!(a.take_events(), [Event::DiskFull { to: "b".into() }]);
    a.settle();
    assert_eq!(a.role(), "standby");
    a.wake_at(a.now + secs(2));
    a.settle();
    assert_eq!(a.role(), "primary");
    a.take_events();
}

/// Advances by `span` while `a` is the primary, with one probe and one heartbeat per second.
fn lead_for(a: &mut Host, span: Span) {
    let end = a.now + span;
    while a.now < end && a.role() == "primary" {
        a.advance(secs(1));
        let epoch = a.node.lease().expect("a lease").epoch.0;
        a.observe(writable(at(epoch, 200), &[("b", 200)]));
        if a.role() == "primary" {
            a.settle();
        }
    }
}

#[test]
fn failed_handovers_back_off() {
    let mut a = Host::primary_of(&[("b", 200)]);
    a.fill_disk();
    probe(&mut a, &[("b", 200)]);
    let first = a.now;
    failed_handover(&mut a);
    lead_for(&mut a, secs(60));
    assert_eq!(a.now, first + secs(30));
    failed_handover(&mut a);
    lead_for(&mut a, secs(90));
    assert_eq!(a.now, first + secs(30 + 60));
}

#[test]
fn free_space_resets_handover_backoff() {
    let mut a = Host::primary_of(&[("b", 200)]);
    a.fill_disk();
    probe(&mut a, &[("b", 200)]);
    failed_handover(&mut a);
    a.measure_space(Level::Ample);
    lead_for(&mut a, secs(1));
    a.fill_disk();
    lead_for(&mut a, secs(1));
    assert_eq!(a.take_events(), [Event::DiskFull { to: "b".into() }]);
}

#[test]
fn manual_failover_can_promote_full_member() {
    let mut b = Host::standby();
    b.fill_disk();
    let instance = b.postgres.clone();
    b.observe(instance);
    b.settle();
    b.command(Command::Failover { consent: true });
    b.wake_for(Timer::Election);
    b.settle();
    assert_eq!(b.role(), "primary", "all others may be gone");
}

fn measure(host: &mut Host, space: Level, other: (&str, Level)) -> Vec<Event> {
    let mut conditions = Conditions { space, has_reserve: true, ..Conditions::default() };
    conditions.others.insert(other.0.into(), other.1);
    host.step(Input::Conditions(conditions))
}

#[test]
fn a_primary_counts_as_full_only_after_a_delay_and_beside_ample_space() {
    for (standby, expected) in [(Level::Ample, Some(&Op::Stop)), (Level::Tight, None)] {
        let mut a = Host::primary_of(&[("b", 200)]);
        measure(&mut a, Level::Low, ("b", standby));
        let due = a.now + Span::secs(3);
        while a.now <= due {
            probe(&mut a, &[("b", 200)]);
            assert_eq!(a.op(), None, "a sort may fill the volume briefly");
            a.wake_for(Timer::Heartbeat);
            a.settle();
        }
        probe(&mut a, &[("b", 200)]);
        assert_eq!(a.op(), expected);
    }
}

#[test]
fn an_exhausted_standby_is_stopped_until_an_election_needs_it() {
    let mut b = Host::standby();
    assert_eq!(measure(&mut b, Level::Exhausted, ("a", Level::Ample)), [Event::StoppedForSpace]);
    b.settle();
    assert!(matches!(b.node.instance(), Instance::Stopped { .. }) && b.op().is_none());
    b.command(Command::Restart);
    assert!(matches!(b.take_replies()[..], [(_, Reply::NotStarted(_))]));
    b.wake_at(b.now + b.node.config().ttl.times(2));
    assert_eq!(b.op(), Some(&Op::StartStandby));
}

#[test]
fn standby_leader_that_could_not_release_its_lease_repeats_the_handover_without_a_delay() {
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Quorum(quorum_record(0, "a", &["b"]))]);
    let mut a = Host::new(config("a"), persistent_state("a", &[1, 2]), store, in_recovery(at(2, 200)));
    a.node = a.node.clone().with_cluster(ClusterFacts { standby_cluster: true, ..ClusterFacts::default() });
    a.input(Input::Guard(Guard::Idle));
    a.complete_startup();
    a.settle();
    a.fill_disk();
    a.observe(a.postgres.clone());
    assert!(a.take_events().contains(&Event::DiskFull { to: "b".into() }));
    while a.node.lease().is_some() {
        a.wake_at(a.now + ms(500));
        for request in std::mem::take(&mut a.requests) {
            a.time_out(&request);
        }
    }
    a.wake_at(a.now + secs(2));
    a.settle();
    let events = a.take_events();
    assert!(events.contains(&Event::Resumed { epoch: Epoch(2) }), "{events:?}");
    assert!(events.contains(&Event::DiskFull { to: "b".into() }), "{events:?}");
}
