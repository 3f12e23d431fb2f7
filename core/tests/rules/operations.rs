//! PostgreSQL operations: their deadlines, ordering, retries and persistent state.

use crate::host::*;
use primacy_core::instance::{Failure, Instance, Observation, Op, PersistentState};
use primacy_core::store::Record;
use primacy_core::{Config, Epoch, Event, Input, Output, Timer};

#[test]
fn operation_carries_deadlines_and_persistent_state() {
    let mut b = Host::standby();
    let effects = b.observe(stopped(at(2, 200)));
    let start = b.take_operation();
    let operation = primacy_core::instance::Operation {
        op: Op::StartStandby,
        epoch: Epoch(2),
        start_by: b.now + secs(24 * 3_600),
        until: b.now + secs(24 * 3_600),
        saved: persistent_state("b", &[1, 2]),
        left: None,
    };
    assert_eq!(effects, [Output::Postgres(start.id, operation)]);
}

#[test]
fn kill_timeout_is_twice_kill_budget() {
    let mut b = Host::standby();
    b.observe(writable(at(3, 1), &[]));
    assert_eq!(b.take_operation().operation.until, b.now + secs(1));
}

#[test]
fn standby_stop_uses_stop_timeout() {
    let mut b = Host::standby();
    b.command(primacy_core::Command::Shutdown);
    let stop = b.take_operation();
    assert_eq!((&stop.operation.op, stop.operation.until), (&Op::Stop, b.now + secs(60)));
}

#[test]
fn operation_epoch_is_held_or_highest_seen() {
    let mut a = Host::primary();
    a.observe(Instance::Unknown);
    assert_eq!(a.take_operation().operation.epoch, Epoch(2));
    let state = PersistentState { highest: Epoch(2), ..persistent_state("b", &[1]) };
    let mut b = Host::new(config("b"), state, store_led_by_a(2), stopped(at(1, 100)));
    b.input(Input::Wake);
    assert_eq!(b.take_operation().operation.epoch, Epoch(2));
}

#[test]
fn one_operation_in_flight_and_result_counts_once() {
    let mut b = Host::standby();
    b.observe(stopped(at(2, 200)));
    let start = b.take_operation();
    assert_eq!(b.input(Input::Wake), []);
    b.complete(&start);
    let follow = b.take_operation();
    b.postgres = Instance::Absent;
    assert_eq!(b.fail(&start, Failure::TimedOut), [], "the result belongs to an earlier operation");
    b.postgres = in_recovery(at(2, 200));
    b.complete(&follow);
    assert_eq!((b.role(), b.op()), ("standby", None));
}

#[test]
fn effect_ids_are_unique() {
    let mut b = Host::standby();
    b.observe(stopped(at(2, 200)));
    b.input(Input::Watch(primacy_core::store::WatchEvent::Interrupted));
    let (start, read) = (b.take_operation(), b.take_read());
    assert_ne!(start.id, read.id);
}

#[test]
fn observation_during_operation_is_ignored() {
    let mut b = Host::standby();
    b.observe(stopped(at(2, 200)));
    let start = b.take_operation();
    assert_eq!(
        b.input(Input::Instance(Observation { instance: Instance::Absent, ..Observation::NOTHING })),
        []
    );
    b.complete(&start);
    assert!(b.node.instance().is_running());
}

#[test]
fn failed_operation_is_reported_and_retried() {
    let mut b = Host::standby();
    b.observe(stopped(at(2, 200)));
    let start = b.take_operation();
    let why = Failure::TimedOut;
    let events = Event::Failed { op: Op::StartStandby, why: why.clone() };
    assert_eq!(b.fail(&start, why), [Output::Event(events)]);
    assert_eq!(b.node.deadline(b.now), Some((b.now + ms(100), Timer::Retry)));
    b.wake_at(b.now + ms(100) - us(1));
    assert_eq!(b.op(), None);
    b.wake_at(b.now + us(1));
    assert_eq!(b.op(), Some(&Op::StartStandby));
}

/// Fails the operation in flight and returns the milliseconds until it is retried.
fn retry_delay(b: &mut Host, op: &Op) -> u64 {
    let failing = b.take_operation();
    assert_eq!(&failing.operation.op, op);
    b.fail(&failing, Failure::TimedOut);
    let before = b.now;
    while b.op().is_none() {
        let (time, _) = b.node.deadline(b.now).expect("the operation is retried");
        b.wake_at(time);
    }
    b.now.since(before).0 / 1_000
}

#[test]
fn repeated_failures_back_off() {
    let copy = Op::Clone("a".into());
    let mut b = Host::started(config("b"), persistent_state("b", &[]), store_led_by_a(2), Instance::Absent);
    let delays: Vec<_> = (0..7).map(|_| retry_delay(&mut b, &copy)).collect();
    assert_eq!(delays, [100, 200, 400, 800, 1_600, 1_600, 1_600]);

    let failing = b.take_operation();
    b.fail(&failing, Failure::TimedOut);
    b.write_watched([
        Record::Lease(lease_record(3, "c")),
        Record::Epoch(epoch_record(3, "c", Some(fork_of(3)))),
    ]);
    b.pass_retry_delay();
    assert_eq!(retry_delay(&mut b, &Op::Clone("c".into())), 100, "another source resets the backoff");
}

#[test]
fn new_epoch_resets_backoff() {
    let copy = Op::Clone("a".into());
    let mut b = Host::started(config("b"), persistent_state("b", &[]), store_led_by_a(2), Instance::Absent);
    assert_eq!([100, 200, 400].map(|_| retry_delay(&mut b, &copy)), [100, 200, 400]);
    let failing = b.take_operation();
    b.fail(&failing, Failure::TimedOut);
    b.write_watched([
        Record::Lease(lease_record(3, "a")),
        Record::Epoch(epoch_record(3, "a", Some(fork_of(3)))),
    ]);
    b.pass_retry_delay();
    assert_eq!(retry_delay(&mut b, &copy), 100);
}

#[test]
fn success_resets_backoff() {
    let mut b = Host::standby();
    b.observe(stopped(at(2, 200)));
    assert_eq!((retry_delay(&mut b, &Op::StartStandby), retry_delay(&mut b, &Op::StartStandby)), (100, 200));
    let start = b.take_operation();
    b.postgres = in_recovery(at(2, 200));
    b.complete(&start);
    b.settle();
    b.observe(stopped(at(2, 200)));
    assert_eq!(retry_delay(&mut b, &Op::StartStandby), 100);
}

#[test]
fn probes_do_not_back_off() {
    let mut b = Host::new(config("b"), persistent_state("b", &[1, 2]), store_led_by_a(2), Instance::Unknown);
    b.input(Input::Guard(primacy_core::Guard::Idle));
    let read = b.take_read();
    b.respond(&read);
    let delays: Vec<_> = (0..4).map(|_| retry_delay(&mut b, &Op::Probe)).collect();
    assert_eq!(delays, [100; 4]);
}

#[test]
fn backoff_can_be_disabled() {
    let copy = Op::Clone("a".into());
    let settings = Config { retry_longest: ms(100), ..config("b") };
    let mut b = Host::started(settings, persistent_state("b", &[]), store_led_by_a(2), Instance::Absent);
    let delays: Vec<_> = (0..4).map(|_| retry_delay(&mut b, &copy)).collect();
    assert_eq!(delays, [100; 4]);
}

#[test]
fn other_successful_operation_keeps_backoff() {
    let copy = Op::Clone("a".into());
    let mut b = Host::started(config("b"), persistent_state("b", &[]), store_led_by_a(2), Instance::Absent);
    assert_eq!(retry_delay(&mut b, &copy), 100);
    let failing = b.take_operation();
    b.postgres = Instance::Incomplete;
    b.fail(&failing, Failure::TimedOut);
    let before = b.now;
    b.pass_retry_delay();
    let quarantine = b.take_operation();
    assert_eq!(quarantine.operation.op, Op::Quarantine);
    b.postgres = Instance::Absent;
    b.complete(&quarantine);
    assert_eq!(b.op(), None);
    b.wake_at(before + ms(200));
    assert_eq!(b.op(), Some(&copy));
}

#[test]
fn stops_and_promotions_never_back_off() {
    let backs_off = |op: Op| op.is_deferrable();
    let (a, urgent) =
        (|| "a".into(), [Op::Probe, Op::CloseSources, Op::Promote, Op::StartInPlace, Op::Stop, Op::Kill]);
    assert!(!urgent.into_iter().any(backs_off) && !backs_off(Op::Checkpoint));
    let deferrable =
        [Op::Initdb, Op::Clone(a()), Op::Rewind(a()), Op::Quarantine, Op::StartStandby, Op::Follow(a())];
    assert!(deferrable.into_iter().all(backs_off) && backs_off(Op::FinishPromotion));
}

#[test]
fn kill_preempts_operation_and_is_issued_once() {
    let mut a = Host::primary();
    assert_eq!(a.shut_down().operation.op, Op::Stop);
    a.write_watched([Record::Lease(lease_record(3, "b"))]);
    assert_eq!(a.op(), Some(&Op::Kill), "the kill replaces the stop");
    a.in_flight = None;
    a.input(Input::Wake);
    assert_eq!(a.op(), None);
}

#[test]
fn failed_kill_is_retried_after_delay() {
    let mut b = Host::standby();
    b.observe(writable(at(3, 1), &[]));
    let kill = b.take_operation();
    b.fail(&kill, Failure::TimedOut);
    assert_eq!(b.op(), None);
    b.pass_retry_delay();
    assert_eq!(b.op(), Some(&Op::Kill));
}

#[test]
fn retry_delay_defers_other_operations_and_events() {
    let mut b = Host::standby();
    b.observe(stopped(at(2, 200)));
    let start = b.take_operation();
    b.fail(&start, Failure::TimedOut);
    b.take_events();
    b.observe(in_recovery(at(2, 200)));
    assert_eq!((b.take_events(), b.op()), (vec![], None));
    b.pass_retry_delay();
    assert_eq!(b.take_events(), [Event::Follows { source: "a".into(), epoch: Epoch(2) }]);
}

#[test]
fn highest_epoch_persists_without_data_dir() {
    let mut b =
        Host::new(config("b"), persistent_state("b", &[1, 2]), store_led_by_a(2), Instance::Incomplete);
    b.input(Input::Wake);
    let probe = b.take_operation();
    b.complete(&probe);
    let read = b.take_read();
    b.respond(&read);
    let quarantine = b.take_operation();
    assert_eq!(
        quarantine.operation.saved,
        PersistentState { highest: Epoch(2), ..PersistentState::default() }
    );
    assert_eq!(
        b.node.persistent_state(),
        &persistent_state("b", &[1, 2]),
        "unchanged until the operation completes"
    );
    b.complete(&quarantine);
    assert_eq!(
        b.node.persistent_state(),
        &PersistentState { highest: Epoch(2), ..PersistentState::default() }
    );
}

#[test]
fn failed_probe_is_retried_after_delay() {
    let mut b = Host::standby();
    b.observe(Instance::Unknown);
    let probe = b.take_operation();
    assert_eq!(probe.operation.op, Op::Probe);
    b.complete(&probe);
    assert_eq!(b.op(), None);
    b.pass_retry_delay();
    assert_eq!(b.op(), Some(&Op::Probe));
}

#[test]
fn only_sql_operations_need_running_server() {
    let from: primacy_core::Name = "a".into();
    let by_statements = [
        Op::Follow(from.clone()),
        Op::CloseSources,
        Op::Promote,
        Op::FinishPromotion,
        Op::Checkpoint,
        Op::Stop,
    ];
    assert!(by_statements.iter().all(Op::needs_running_server));
    let others = [Op::Probe, Op::Initdb, Op::Clone(from), Op::Quarantine, Op::StartStandby, Op::Kill];
    assert!(!others.iter().any(Op::needs_running_server));
}
