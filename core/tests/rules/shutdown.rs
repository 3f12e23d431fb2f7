//! Agent shutdown and the release of the lease.

use crate::host::*;
use primacy_core::instance::{Failure, Foreign, Instance, Op};
use primacy_core::store::{
    Key, Record, Refusal, Released, Response, Switchover, TxnResult, View, WatchEvent,
};
use primacy_core::{Command, Epoch, Event, Input, Lsn, Output, Timer};

#[test]
fn primary_stops_releases_lease_and_exits() {
    let mut a = Host::primary();
    a.command(Command::Shutdown);
    let checkpoint = a.take_operation();
    assert_eq!(checkpoint.operation.op, Op::Checkpoint, "the checkpoint shortens the stop");
    assert_eq!(a.role(), "primary");
    a.complete(&checkpoint);
    let stop = a.take_operation();
    assert_eq!((&stop.operation.op, stop.operation.until), (&Op::Stop, a.now + secs(60)));
    a.complete(&stop);
    assert!(!a.exited);
    let release = a.take_heartbeat();
    assert_eq!(
        release.lease_record().released,
        Some(Released { end: Some(Lsn(100)), to: None }),
        "no successor is named"
    );
    let compared: Vec<_> = release.txn().compare.iter().map(|(key, _)| key).collect();
    assert!(compared.contains(&&Key::Quorum), "the release must compare the quorum record: {compared:?}");
    let effects = a.respond(&release);
    let events = [Event::Released { clean: true }, Event::Stopped].map(Output::Event);
    assert_eq!(effects[1..], [events[0].clone(), events[1].clone(), Output::Exit]);
    assert_eq!(a.role(), "stopped");
}

#[test]
fn lease_is_kept_while_postgres_may_run() {
    let mut a = Host::primary();
    let stop = a.shut_down();
    a.wake_for(Timer::Heartbeat);
    let heartbeat = a.take_heartbeat();
    assert_eq!(heartbeat.txn().put.len(), 1, "the lease is still renewed");
    a.respond(&heartbeat);
    a.fail(&stop, Failure::TimedOut);
    a.pass_retry_delay();
    assert_eq!(a.op(), Some(&Op::Stop), "the stop is retried");
    assert!(!a.exited);
}

#[test]
fn only_latest_operation_proves_postgres_is_down() {
    let mut a = Host::primary();
    a.observe(stopped(at(2, 100)));
    let start = a.take_operation();
    a.write_watched([Record::Lease(lease_record(3, "b")), Record::Epoch(epoch_record(3, "b", None))]);
    let kill = a.take_operation();
    assert_eq!(kill.operation.op, Op::Kill);
    a.postgres = writable(at(2, 100), &[]);
    assert_eq!(a.complete(&start), [], "the kill has replaced the start");
    assert_eq!(a.role(), "leaving", "the start may have succeeded");
    a.complete(&kill);
    assert_eq!(a.role(), "standby");
}

#[test]
fn unclean_stop_is_released_as_unclean() {
    let mut a = Host::primary();
    let stop = a.shut_down();
    a.postgres = Instance::Stopped { data: data(at(2, 100)), clean: false, signal: false };
    a.fail(&stop, Failure::TimedOut);
    let release = a.take_heartbeat();
    assert_eq!(release.lease_record().released, Some(Released { end: None, to: None }));
}

#[test]
fn missing_data_dir_is_released_as_unclean() {
    for found in [Instance::Absent, Instance::Incomplete] {
        let mut a = Host::primary();
        a.observe(found);
        let kill = a.take_operation();
        a.complete(&kill);
        assert_eq!(a.take_heartbeat().lease_record().released, Some(Released { end: None, to: None }));
    }
}

#[test]
fn foreign_data_dir_prevents_release() {
    let mut a = Host::primary();
    a.observe(Instance::Foreign(Foreign::RunsElsewhere));
    let kill = a.take_operation();
    a.complete(&kill);
    assert_eq!(a.requests, [], "an unknown server may be running");
    a.wake_at(a.kill_deadline());
    a.settle();
    assert_eq!(a.role(), "frozen");
}

/// A primary during shutdown whose release the store has applied. Also returns the request and its
/// undelivered watch event.
fn released() -> (Host, PendingRequest, Input) {
    let mut a = Host::primary();
    let stop = a.shut_down();
    a.complete(&stop);
    let release = a.take_heartbeat();
    let revision = a.apply(&release).expect("applied");
    let watch_event = WatchEvent::Changed(revision, vec![Record::Lease(release.lease_record().clone())]);
    (a, release, Input::Watch(watch_event))
}

#[test]
fn lease_is_released_once() {
    let (mut a, _, watch_event) = released();
    a.input(watch_event);
    assert_eq!(a.requests, []);
    assert!(a.exited);
}

#[test]
fn no_heartbeat_follows_unconfirmed_release() {
    let (mut a, release, watch_event) = released();
    a.time_out(&release);
    a.advance(secs(1));
    a.input(watch_event);
    assert_eq!(a.requests, [], "a heartbeat would make the next claim fail");
    assert!(a.exited);
}

/// The store as restored to just before the release, after another member has recorded that epoch 3 existed.
fn restored_before_release(a: &Host) -> View {
    let mut store = a.store.clone();
    write(
        &mut store,
        [Record::Epoch(epoch_record(3, "", None)), Record::Quorum(quorum_record(2, "a", &["b", "c"]))],
    );
    store
}

/// A leader whose release has an unknown outcome, and the store as restored to before that release.
fn possibly_released() -> (Host, View) {
    let mut a = Host::primary();
    let stop = a.shut_down();
    let restored = restored_before_release(&a);
    a.complete(&stop);
    let release = a.take_heartbeat();
    a.time_out(&release);
    a.take_events();
    (a, restored)
}

#[test]
fn possibly_released_lease_is_dropped_after_store_rollback() {
    let (mut a, restored) = possibly_released();
    a.store = restored.clone();
    a.wake_for(Timer::Heartbeat);
    let again = a.take_heartbeat();
    assert!(a.apply(&again).is_none(), "the quorum record was rewritten with the epoch record");
    a.input(Input::Response(again.id, Response::Transact(TxnResult::Refused(restored))));
    assert_eq!(a.take_events(), [Event::LostLease { to: None }]);
    assert_eq!(a.requests, [], "a heartbeat would contradict the record of the later epoch");
}

#[test]
fn possibly_released_lease_is_dropped_on_watch_of_later_epoch() {
    let (mut a, _) = possibly_released();
    a.write_watched([
        Record::Epoch(epoch_record(3, "", None)),
        Record::Quorum(quorum_record(2, "a", &["b", "c"])),
    ]);
    assert_eq!(a.take_events(), [Event::LostLease { to: None }]);
    a.pass_retry_delay();
    assert_eq!(a.requests, []);
}

#[test]
fn possibly_released_lease_is_not_renewed_after_rollback() {
    let (mut a, restored) = possibly_released();
    a.observe(Instance::Unknown);
    a.store = restored;
    a.wake_for(Timer::Heartbeat);
    let heartbeat = a.take_heartbeat();
    assert_eq!(heartbeat.txn().put.len(), 1, "the lease cannot be released in this state");
    assert!(a.apply(&heartbeat).is_none());
}

#[test]
fn rejected_release_is_retried_despite_later_epoch() {
    let mut a = Host::primary();
    let stop = a.shut_down();
    let restored = restored_before_release(&a);
    a.complete(&stop);
    let release = a.take_heartbeat();
    a.input(Input::Response(release.id, Response::Transact(TxnResult::Refused(restored))));
    assert!(a.take_heartbeat().lease_record().released.is_some(), "no other member can have taken the lease");
}

#[test]
fn leader_with_unknown_postgres_kills_before_release() {
    let mut a = Host::primary();
    let stop = a.shut_down();
    a.postgres = Instance::Unknown;
    a.fail(&stop, Failure::TimedOut);
    assert_eq!((a.role(), a.exited), ("leaving", false));
    a.pass_retry_delay();
    assert_eq!(a.op(), Some(&Op::Kill), "the kill ensures that nothing runs");
}

#[test]
fn non_writable_primary_is_killed_not_stopped() {
    let mut a = Host::primary();
    a.observe(stopped(at(2, 100)));
    let start = a.take_operation();
    a.fail(&start, Failure::Other("no such setting".into()));
    a.wake_at(a.kill_deadline() - secs(1));
    assert_eq!(a.op(), Some(&Op::Kill));
}

#[test]
fn shutdown_honors_earlier_switchover_request() {
    let mut a = Host::primary_of(&[("b", 200)]);
    a.write_watched([Record::Switchover(Switchover::new(Epoch(2), None))]);
    a.command(Command::Shutdown);
    assert_eq!(a.op(), Some(&Op::Checkpoint));
    let checkpoint = a.take_operation();
    a.complete(&checkpoint);
    a.settle();
    let to = a.store.lease.as_ref().and_then(|lease_record| lease_record.released.as_ref()?.to.clone());
    assert_eq!(to, Some("b".into()));
    assert!(a.exited);
}

#[test]
fn shutdown_ignores_refused_switchover() {
    let mut a = Host::primary();
    let refused = Some(Refusal::NoCandidate);
    a.write_watched([Record::Switchover(Switchover { refused, ..Switchover::new(Epoch(2), None) })]);
    assert_eq!(a.shut_down().operation.op, Op::Stop);
}

#[test]
fn standby_stops_cleanly_and_exits() {
    let mut b = Host::standby();
    let effects = b.command(Command::Shutdown);
    let stop = b.take_operation();
    assert_eq!(effects.len(), 1);
    assert_eq!(stop.operation.op, Op::Stop);
    assert_eq!(b.complete(&stop), [Output::Event(Event::Stopped), Output::Exit]);
    assert_eq!(b.input(primacy_core::Input::Wake), [], "no effects after the exit");
}

#[test]
fn exiting_member_starts_nothing() {
    let mut b =
        Host::new(config("b"), persistent_state("b", &[1, 2]), store_led_by_a(2), stopped(at(2, 200)));
    b.command(Command::Shutdown);
    b.settle();
    assert!(b.exited, "the agent exits after its first probe");
    assert!(!b.postgres.is_running());
}

#[test]
fn writable_postgres_without_lease_is_killed_before_exit() {
    let mut b =
        Host::new(config("b"), persistent_state("b", &[1, 2]), store_led_by_a(2), writable(at(2, 200), &[]));
    b.command(Command::Shutdown);
    let probe = b.take_operation();
    b.complete(&probe);
    assert_eq!(b.op(), Some(&Op::Kill));
    b.settle();
    assert!(b.exited);
}

#[test]
fn shutdown_preempts_running_operation() {
    let mut b =
        Host::new(config("b"), persistent_state("b", &[1, 2]), store_led_by_a(2), stopped(at(2, 200)));
    b.input(primacy_core::Input::Wake);
    let (probe, read) = (b.take_operation(), b.take_read());
    b.complete(&probe);
    b.respond(&read);
    assert_eq!(b.op(), Some(&Op::StartStandby));
    b.command(Command::Shutdown);
    assert_eq!(b.op(), Some(&Op::Kill));
    assert!(!b.exited);
    b.settle();
    assert!(b.exited);
}

#[test]
fn shutdown_waits_for_one_claim_response() {
    let mut a = Host::last_leader(config("a"));
    a.settle_until("claiming");
    a.command(Command::Shutdown);
    assert_eq!(a.role(), "claiming", "the claim may have succeeded");
    let claim = a.take_claim();
    a.time_out(&claim);
    let stop = a.take_operation();
    assert_eq!(stop.operation.op, Op::Stop);
    a.complete(&stop);
    assert!(a.exited);
}

#[test]
fn empty_member_exits_immediately() {
    let mut b = Host::new(config("b"), Default::default(), Default::default(), Instance::Absent);
    b.input(primacy_core::Input::Wake);
    let probe = b.take_operation();
    b.complete(&probe);
    b.command(Command::Shutdown);
    assert!(b.exited);
}

#[test]
fn blocked_member_keeps_standby_until_shutdown() {
    let mut b = Host::standby();
    b.store = Default::default();
    b.input(primacy_core::Input::Watch(primacy_core::store::WatchEvent::Interrupted));
    b.settle();
    assert_eq!(b.role(), "frozen");
    assert!(b.postgres.is_running());
    assert_eq!(b.op(), None);
    b.command(Command::Shutdown);
    let stop = b.take_operation();
    assert_eq!(stop.operation.op, Op::Stop);
    b.complete(&stop);
    assert!(b.exited);
}

#[test]
fn blocked_member_kills_writable_postgres() {
    let mut b = Host::standby();
    b.store = Default::default();
    b.input(primacy_core::Input::Watch(primacy_core::store::WatchEvent::Interrupted));
    b.settle();
    b.observe(writable(at(2, 200), &[]));
    assert_eq!(b.op(), Some(&Op::Kill));
}

#[test]
fn primary_crashing_during_shutdown_recovers_first() {
    let mut a = Host::primary();
    a.command(Command::Shutdown);
    let checkpoint = a.take_operation();
    a.postgres = Instance::Stopped { data: data(at(2, 200)), clean: false, signal: false };
    a.fail(&checkpoint, Failure::TimedOut);
    a.pass_retry_delay();
    assert_eq!((a.op(), a.role()), (Some(&Op::StartInPlace), "primary"));
}

/// A standby whose agent is shutting down while PostgreSQL cannot be probed.
fn unobservable_standby() -> Host {
    let mut b = Host::standby();
    b.observe(Instance::Unknown);
    b.command(Command::Shutdown);
    b
}

#[test]
fn unobservable_postgres_is_killed_before_exit() {
    let mut b = unobservable_standby();
    let probe = b.take_operation();
    assert_eq!(probe.operation.op, Op::Probe);
    b.postgres = Instance::Unknown;
    b.complete(&probe);
    assert!(!b.exited);
    b.pass_retry_delay();
    let kill = b.take_operation();
    assert_eq!(kill.operation.op, Op::Kill, "the probe is attempted only once");
    b.fail(&kill, Failure::TimedOut);
    b.pass_retry_delay();
    assert!(!b.exited, "processes may remain");
    let kill = b.take_operation();
    b.complete(&kill);
    assert!(b.exited, "the kill is confirmed");
}

#[test]
fn successful_probe_allows_clean_stop() {
    let mut b = unobservable_standby();
    let probe = b.take_operation();
    b.postgres = in_recovery(at(2, 200));
    b.complete(&probe);
    assert_eq!(b.op(), Some(&Op::Stop));
}

#[test]
fn deposed_leader_becomes_standby_after_confirmed_kill() {
    let mut a = Host::primary();
    a.write_watched([Record::Lease(lease_record(3, "b"))]);
    let kill = a.take_operation();
    assert_eq!(kill.operation.op, Op::Kill);
    a.postgres = Instance::Unknown;
    a.fail(&kill, Failure::TimedOut);
    assert_eq!(a.role(), "leaving");
    a.pass_retry_delay();
    let kill = a.take_operation();
    a.complete(&kill);
    assert_eq!(a.role(), "standby");
}

#[test]
fn successful_probe_resets_shutdown_attempts() {
    let mut b = unobservable_standby();
    let probe = b.take_operation();
    b.postgres = Instance::Unknown;
    b.complete(&probe);
    b.pass_retry_delay();
    let kill = b.take_operation();
    b.postgres = in_recovery(at(2, 200));
    b.fail(&kill, Failure::TimedOut);
    b.pass_retry_delay();
    let stop = b.take_operation();
    assert_eq!(stop.operation.op, Op::Stop);
    b.postgres = Instance::Unknown;
    b.fail(&stop, Failure::TimedOut);
    assert!(!b.exited);
    b.pass_retry_delay();
    assert_eq!(b.op(), Some(&Op::Kill), "the failed stop left the state unknown");
}

#[test]
fn confirmed_kill_allows_exit_without_probe() {
    let mut b = Host::standby();
    b.observe(Instance::Unknown);
    b.input(primacy_core::Input::Guard(primacy_core::Guard::Lost));
    let kill = b.take_operation();
    assert_eq!(kill.operation.op, Op::Kill);
    b.postgres = Instance::Unknown;
    b.complete(&kill);
    b.observe(Instance::Unknown);
    b.command(Command::Shutdown);
    assert!(b.exited);
}

#[test]
fn exit_waits_for_a_running_standby_that_a_backend_crash_has_disconnected() {
    for (running, stops) in [("b", false), ("x", true)] {
        let mut a = Host::primary_of(&[("b", 190)]);
        a.step(Input::RunningMembers(vec![running.into()]));
        a.command(Command::Shutdown);
        let checkpoint = a.take_operation();
        a.postgres = writable(at(2, 200), &[]);
        a.complete(&checkpoint);
        assert_eq!(a.op(), stops.then_some(&Op::Stop));
        if !stops {
            let replayed = a.now + secs(31);
            while a.now < replayed {
                a.wake_for(Timer::Heartbeat);
                a.settle();
                a.observe(writable(at(2, 200), &[]));
                assert_eq!((a.role(), a.op()), ("primary", None));
            }
            a.observe(writable(at(2, 210), &[("b", 190)]));
            assert_eq!(a.op(), None, "the standby is connected, but stalled");
            a.observe(writable(at(2, 220), &[("b", 200)]));
            a.settle_until("leaving");
            assert_eq!(a.op(), Some(&Op::Stop));
        }
    }
}
