//! Promotion of a standby, and restarts of a crashed primary.

use crate::host::*;
use primacy_core::instance::{Failure, Instance, Op};
use primacy_core::store::{Key, LeaseRecord, Record, Released};
use primacy_core::{Command, Config, Epoch, Event, Guard, Input, Timer};

/// Member `a`, elected for epoch 2, with the promotion in flight.
fn promoting() -> Host {
    let mut a = Host::elected();
    a.acknowledge_arms();
    assert_eq!(a.op(), Some(&Op::Promote));
    a
}

/// The release information in the stored lease record.
fn released(a: &Host) -> Released {
    let lease_record: &LeaseRecord = a.store.lease.as_ref().expect("a lease record");
    lease_record.released.clone().expect("the lease is released")
}

#[test]
fn manual_promotion_under_armed_guard_is_killed() {
    let mut a = Host::elected();
    assert_eq!(a.op(), None, "the guard has not acknowledged yet");
    a.observe(writable(at(2, 101), &[]));
    assert!(a.take_events().contains(&Event::UnorderedPromotion { position: at(2, 101) }));
    let kill = a.take_operation();
    assert_eq!(kill.operation.op, Op::Kill);
    a.complete(&kill);
    a.settle();
    assert_eq!(released(&a).end, None);
    assert_eq!((a.role(), a.op()), ("standby", None), "an operator must inspect it");
    assert_eq!(a.store.epochs[&Epoch(2)].fork, None);
}

#[test]
fn promotion_completes_with_quorum_and_epoch_records() {
    let mut a = promoting();
    let promote = a.take_operation();
    assert_eq!(promote.operation.until, a.now + secs(24 * 3_600), "as long as replay makes progress");
    a.complete(&promote);
    assert_eq!(a.role(), "promoting");
    assert!(!a.node.is_primary(a.now), "the epoch is not activated yet");
    let heartbeat = a.take_heartbeat();
    let keys: Vec<_> = heartbeat.txn().put.iter().map(Record::key).collect();
    assert_eq!(keys, [Key::Heartbeat, Key::Quorum, Key::Epoch(Epoch(2))]);
    a.respond(&heartbeat);
    assert_eq!(a.store.epochs[&Epoch(2)].fork, Some(at(1, 100)));
    assert_eq!(a.take_events(), [Event::BecamePrimary { epoch: Epoch(2), fork: at(1, 100) }]);
    assert!(a.node.is_primary(a.now));
}

#[test]
fn primary_records_missing_switch_points() {
    let mut store = store_led_by_a(3);
    for record in
        [epoch_record(1, "a", Some(fork_of(1))), epoch_record(2, "b", None), epoch_record(3, "a", None)]
    {
        write(&mut store, [Record::Epoch(record)]);
    }
    let mut a = Host::new(config("a"), persistent_state("a", &[1, 2, 3]), store, stopped(at(3, 300)));
    a.start();
    assert_eq!(a.role(), "primary");
    let forks: Vec<_> = a.store.epochs.values().map(|record| record.fork).collect();
    let own = Some(at(3, 300));
    assert_eq!(forks, [Some(fork_of(1)), Some(fork_of(2)), Some(fork_of(3)), own]);
}

#[test]
fn switch_point_with_other_nonce_is_not_recorded() {
    let mut store = store_led_by_a(3);
    write(&mut store, [Record::Epoch(epoch_record(2, "b", None))]);
    let mut state = persistent_state("a", &[1, 2, 3]);
    state.lineage[1].1.0 += 1;
    let mut a = Host::new(config("a"), state, store, stopped(at(3, 300)));
    a.start();
    assert_eq!(a.role(), "primary");
    assert_eq!(a.store.epochs[&Epoch(2)].fork, None);
}

#[test]
fn promotion_to_wrong_timeline_is_killed() {
    let mut a = promoting();
    let promote = a.take_operation();
    a.postgres = writable(at(3, 100), &[]);
    a.fail(&promote, Failure::WrongTimeline);
    assert_eq!(a.role(), "leaving");
    a.pass_retry_delay();
    assert_eq!(a.op(), Some(&Op::Kill));
}

#[test]
fn wrong_timeline_is_killed_regardless_of_origin() {
    let mut a = Host::elected();
    a.observe(writable(at(3, 100), &[]));
    assert_eq!(a.take_events(), [Event::WrongTimeline { found: Epoch(3), wanted: Epoch(2) }]);
    assert_eq!(a.op(), Some(&Op::Kill));
}

#[test]
fn failed_promotion_releases_lease() {
    let mut a = promoting();
    let promote = a.take_operation();
    a.fail(&promote, Failure::TimedOut);
    assert_eq!(a.take_events()[0], Event::PrimaryGivenUp);
    a.pass_retry_delay();
    let kill = a.take_operation();
    assert_eq!(kill.operation.op, Op::Kill);
    a.complete(&kill);
    let release = a.take_heartbeat();
    a.respond(&release);
    assert_eq!(released(&a), Released { end: None, to: None }, "not a clean stop");
    assert_eq!(a.node.lease(), None);
    assert_eq!(a.take_events().last(), Some(&Event::Released { clean: false }));
}

#[test]
fn promotion_that_missed_its_start_is_retried() {
    let mut a = promoting();
    let promote = a.take_operation();
    a.fail(&promote, Failure::TooLate);
    assert_eq!((a.role(), a.op()), ("promoting", None));
    a.pass_retry_delay();
    assert_eq!(a.op(), Some(&Op::Promote));
}

#[test]
fn elected_member_without_running_standby_gives_up() {
    for found in [stopped(at(1, 100)), Instance::Absent, Instance::Incomplete] {
        let mut a = Host::elected();
        a.observe(found);
        assert_eq!(a.take_events()[0], Event::PrimaryGivenUp);
        assert_eq!(a.role(), "leaving");
    }
}

#[test]
fn shutdown_during_promotion_releases_lease() {
    let mut a = promoting();
    a.acknowledge_arms();
    a.command(Command::Shutdown);
    let kill = a.take_operation();
    assert_eq!(kill.operation.op, Op::Kill);
    a.postgres = Instance::Stopped { data: data(at(1, 100)), clean: false, signal: true };
    a.fail(&kill, Failure::TimedOut);
    let release = a.take_heartbeat();
    assert_eq!(release.lease_record().released, Some(Released { end: None, to: None }));
}

#[test]
fn first_epoch_is_never_promoted() {
    let mut a = Host::empty("a");
    a.input(Input::Guard(Guard::Idle));
    a.settle_until("promoting");
    a.observe(in_recovery(at(1, 50)));
    assert_eq!(a.role(), "leaving");
}

#[test]
fn foreign_data_dir_is_not_promoted() {
    let mut a = Host::elected();
    a.observe(Instance::Foreign(primacy_core::instance::Foreign::RunsElsewhere));
    assert_eq!(a.role(), "leaving");
}

#[test]
fn elected_member_probes_unknown_postgres() {
    let mut a = Host::elected();
    a.observe(Instance::Unknown);
    assert_eq!(a.op(), Some(&Op::Probe));
}

#[test]
fn crashed_primary_restarts_under_same_lease() {
    let mut a = Host::primary();
    a.observe(stopped(at(2, 100)));
    assert_eq!(a.take_events(), [Event::PrimaryDied { restart: 1 }]);
    let start = a.take_operation();
    assert_eq!(start.operation.op, Op::StartInPlace);
    assert_eq!((start.operation.epoch, start.operation.start_by), (Epoch(2), a.kill_deadline()));
    a.observe(stopped(at(2, 100)));
    assert_eq!(a.take_events(), [], "reported once");
    a.complete(&start);
    assert!(a.node.is_primary(a.now));
}

#[test]
fn fourth_crash_releases_lease() {
    let mut a = Host::primary();
    for restart in 1..=3 {
        a.observe(stopped(at(2, 100)));
        assert_eq!(a.take_events(), [Event::PrimaryDied { restart }]);
        a.pass_retry_delay();
        assert_eq!(
            (a.role(), a.op()),
            ("primary", Some(&Op::StartInPlace)),
            "the last attempt also gets its full time"
        );
        a.settle();
        assert_eq!(a.role(), "primary");
    }
    a.observe(stopped(at(2, 100)));
    assert_eq!(a.take_events()[0], Event::PrimaryGivenUp);
    assert_eq!(a.node.lease().map(|lease| lease.epoch), Some(Epoch(2)), "held until the release is written");
    a.settle_until("standby");
    assert!(released(&a).end.is_some(), "PostgreSQL was shut down cleanly");
}

#[test]
fn old_crashes_do_not_count() {
    let mut a = Host::primary();
    for _ in 0..5 {
        a.observe(stopped(at(2, 100)));
        assert_eq!(a.take_events(), [Event::PrimaryDied { restart: 1 }]);
        a.settle();
        let long = a.now + secs(600);
        while a.now < long {
            a.wake_for(Timer::Heartbeat);
            a.settle();
        }
    }
}

#[test]
fn failing_restarts_release_lease_despite_long_uptime() {
    let mut a = Host::primary();
    let long = a.now + secs(601);
    while a.now < long {
        a.wake_for(Timer::Heartbeat);
        a.settle();
    }
    a.observe(stopped(at(2, 100)));
    for _ in 0..3 {
        assert_eq!(a.role(), "primary");
        let start = a.take_operation();
        a.fail(&start, Failure::Other("no such setting".into()));
        a.pass_retry_delay();
    }
    assert_eq!(a.role(), "leaving");
}

#[test]
fn start_timeout_applies_only_with_successor() {
    let mut a = Host::primary_with(Config { start_timeout: secs(70), ..config("a") });
    a.observe(stopped(at(2, 100)));
    let start = a.take_operation();
    assert_eq!(start.operation.until, a.now + secs(70));
    a.fail(&start, Failure::TimedOut);
    assert_eq!((a.role(), a.take_events().last()), ("leaving", Some(&Event::PrimaryGivenUp)));

    let mut alone = Host::primary();
    alone.write_watched([Record::Quorum(quorum_record(2, "a", &[]))]);
    alone.observe(stopped(at(2, 100)));
    assert_eq!(
        alone.take_operation().operation.until,
        alone.now + secs(24 * 3_600),
        "as long as it makes progress"
    );
}

#[test]
fn failed_restart_is_retried() {
    let mut a = Host::primary();
    a.observe(stopped(at(2, 100)));
    let start = a.take_operation();
    a.take_events();
    a.fail(&start, Failure::Other("no such setting".into()));
    assert_eq!((a.role(), a.op()), ("primary", None));
    a.pass_retry_delay();
    assert_eq!(a.op(), Some(&Op::StartInPlace));
    assert_eq!(a.take_events().last(), Some(&Event::PrimaryDied { restart: 2 }));
}

#[test]
fn primary_in_unexpected_state_gives_up() {
    let foreign = Instance::Foreign(primacy_core::instance::Foreign::NotPostgres);
    let found =
        [in_recovery(at(2, 100)), writable(at(3, 100), &[]), Instance::Absent, Instance::Incomplete, foreign];
    for instance in found {
        let mut a = Host::primary();
        a.observe(instance.clone());
        assert_eq!(a.take_events()[0], Event::PrimaryGivenUp, "{instance:?}");
        assert_eq!(a.role(), "leaving");
    }
}

#[test]
fn primary_probes_unknown_postgres() {
    let mut a = Host::primary();
    a.observe(Instance::Unknown);
    assert_eq!((a.role(), a.op()), ("primary", Some(&Op::Probe)));
}

#[test]
fn heartbeat_publishes_wal_end_of_stopped_primary() {
    let mut a = Host::primary();
    a.observe(stopped(at(2, 123)));
    a.wake_for(Timer::Heartbeat);
    assert_eq!(a.take_heartbeat().put(), [heartbeat(2, 123)]);
}

#[test]
fn failed_promotions_back_off_until_success() {
    let mut a = promoting();
    let mut delays = Vec::new();
    for _ in 0..7 {
        let promote = a.take_operation();
        assert_eq!(promote.operation.op, Op::Promote);
        a.fail(&promote, Failure::TimedOut);
        delays.push(time_to_next_promotion(&mut a));
    }
    assert_eq!(delays, [2_100, 3_200, 6_400, 12_800, 25_600, 32_000, 32_000]);
    a.settle();
    assert_eq!(a.role(), "primary");
    let position = a.postgres.data().expect("data").position;
    a.observe(stopped(position));
    for _ in 0..3 {
        let start = a.take_operation();
        assert_eq!(start.operation.op, Op::StartInPlace);
        a.fail(&start, Failure::Other("no such setting".into()));
        a.pass_retry_delay();
    }
    assert_eq!(time_to_next_promotion(&mut a), 2_000, "the successful epoch has reset the backoff");
    let promote = a.take_operation();
    a.fail(&promote, Failure::TimedOut);
    assert_eq!(time_to_next_promotion(&mut a), 2_100, "the backoff starts over");
}

/// Runs the node until it is promoting again, and returns the elapsed milliseconds.
fn time_to_next_promotion(a: &mut Host) -> u64 {
    let started = a.now;
    loop {
        a.settle_until("promoting");
        if a.role() == "promoting" {
            a.acknowledge_arms();
            return a.now.since(started).0 / 1_000;
        }
        let (time, _) = a.node.deadline(a.now).expect("the node becomes a candidate again");
        a.wake_at(time);
    }
}

#[test]
fn manual_failover_skips_promotion_backoff() {
    let mut a = promoting();
    for _ in 0..7 {
        let promote = a.take_operation();
        a.fail(&promote, Failure::TimedOut);
        time_to_next_promotion(&mut a);
    }
    let promote = a.take_operation();
    a.fail(&promote, Failure::TimedOut);
    a.pass_retry_delay();
    a.settle();
    a.command(Command::Failover { consent: true });
    assert_eq!(time_to_next_promotion(&mut a), 2_000, "the request would expire during the full backoff");
}
