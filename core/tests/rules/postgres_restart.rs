//! Restarting PostgreSQL at an operator's request.

use crate::host::*;
use crate::maintenance::paused_store;
use crate::sync_replication::{restarted_leader, sync_config, sync_primary, sync_quorum, sync_standbys};
use primacy_core::instance::{Failure, Instance, Op};
use primacy_core::output::Reply;
use primacy_core::pause::NEVER;
use primacy_core::store::{EpochRecord, Record, Refusal, Switchover};
use primacy_core::{Command, Config, Epoch, Event, Guard, Input, MachineId, Name, Nonce, RequestId, Timer};

fn restarting(mut host: Host) -> Host {
    host.command(Command::Restart);
    host
}

/// Lets all effects succeed and returns the only reply.
fn final_reply(host: &mut Host) -> Reply {
    host.settle();
    let mut replies = host.take_replies();
    assert_eq!(replies.len(), 1, "{replies:?}");
    replies.remove(0).1
}

/// Asserts that `op` is in flight and completes it.
fn complete_op(host: &mut Host, op: &Op) {
    let in_flight = host.take_operation();
    assert_eq!(&in_flight.operation.op, op);
    host.complete(&in_flight);
}

fn paused(mut host: Host) -> Host {
    host.command(Command::Pause(true));
    host.settle();
    host.take_events();
    host
}

#[test]
fn standby_restarts_and_follows_again() {
    let mut b = restarting(Host::standby());
    assert_eq!(b.take_events(), [Event::Restarts]);
    for op in [Op::Stop, Op::StartStandby] {
        assert!(b.node.is_restarting());
        complete_op(&mut b, &op);
    }
    assert!(!b.node.is_restarting());
    assert_eq!(b.op(), Some(&Op::Follow("a".into())));
    assert_eq!(final_reply(&mut b), Reply::Restarted);
    assert_eq!((b.op(), b.role()), (None, "standby"), "restarted only once");
}

#[test]
fn primary_restart_keeps_lease_and_timeline() {
    let mut a = Host::primary();
    for _ in 0..5 {
        a.command(Command::Restart);
        for op in [Op::Checkpoint, Op::Stop, Op::StartInPlace] {
            assert_eq!(a.role(), "primary");
            complete_op(&mut a, &op);
        }
        assert_eq!(final_reply(&mut a), Reply::Restarted);
        assert_eq!(a.take_events(), [Event::Restarts], "the restart is not counted as a crash");
    }
    assert_eq!(a.node.lease().map(|lease| lease.epoch), Some(Epoch(2)));
}

#[test]
fn failed_checkpoint_does_not_abort_restart() {
    let mut a = restarting(Host::primary());
    let checkpoint = a.take_operation();
    a.fail(&checkpoint, Failure::TimedOut);
    a.pass_retry_delay();
    assert_eq!(a.op(), Some(&Op::Stop));
    // A switchover request waits until the restart is complete.
    a.write_watched([Record::Switchover(Switchover::new(Epoch(2), None))]);
    assert_eq!(a.op(), Some(&Op::Stop));
    assert_eq!(final_reply(&mut a), Reply::Restarted);
}

#[test]
fn failed_start_is_handled_as_crash() {
    let mut a = restarting(Host::primary());
    complete_op(&mut a, &Op::Checkpoint);
    complete_op(&mut a, &Op::Stop);
    let start = a.take_operation();
    a.fail(&start, Failure::TooLate);
    assert_eq!(a.take_replies(), [], "the guard must be re-armed first");
    a.pass_retry_delay();
    let start = a.take_operation();
    a.fail(&start, Failure::Other("no such setting".into()));
    assert_eq!(a.take_replies()[0].1, Reply::NotStarted(Failure::Other("no such setting".into())));
    a.take_events();
    a.pass_retry_delay();
    assert_eq!(a.take_events(), [Event::PrimaryDied { restart: 1 }]);
    assert_eq!(a.op(), Some(&Op::StartInPlace));
}

#[test]
fn paused_primary_is_fenced_during_restart() {
    let mut a = restarting(paused(Host::primary()));
    complete_op(&mut a, &Op::Checkpoint);
    assert_eq!(a.op(), None);
    a.acknowledge_arms();
    let heartbeat = a.take_heartbeat();
    assert_eq!((heartbeat.lease_record().ttl, a.op()), (secs(5), None), "the lease is finite again");
    a.respond(&heartbeat);
    assert!(a.kill_deadline() < NEVER);
    assert_eq!(a.take_events(), [Event::Restarts, Event::FencingEnabled]);
    for op in [Op::Stop, Op::StartInPlace] {
        complete_op(&mut a, &op);
    }
    assert_eq!(final_reply(&mut a), Reply::Restarted);
    assert_eq!((a.take_events(), a.lease_deadline()), (vec![Event::FencingDisabled], NEVER));
}

#[test]
fn paused_restart_is_cancelled_by_store_outage() {
    let mut a = restarting(paused(Host::primary()));
    let checkpoint = a.take_operation();
    a.wake_for(Timer::Heartbeat);
    let heartbeat = a.take_heartbeat();
    a.time_out(&heartbeat);
    a.complete(&checkpoint);
    assert_eq!(a.take_replies()[0].1, Reply::NoStore);
    assert_eq!((a.op(), a.lease_deadline()), (None, NEVER));
}

#[test]
fn paused_shutdown_cancels_restart_at_checkpoint() {
    let mut a = restarting(paused(Host::primary()));
    let checkpoint = a.take_operation();
    a.command(Command::Shutdown);
    assert_eq!(a.take_replies()[0].1, Reply::Unknown);
    a.complete(&checkpoint);
    a.settle();
    assert!(a.exited && a.postgres.is_running());
}

#[test]
fn pause_during_restart_does_not_prevent_start() {
    let mut a = restarting(Host::primary());
    complete_op(&mut a, &Op::Checkpoint);
    complete_op(&mut a, &Op::Stop);
    let start = a.take_operation();
    a.fail(&start, Failure::TooLate);
    a.command(Command::Pause(true));
    a.pass_retry_delay();
    assert_eq!(final_reply(&mut a), Reply::Restarted);
}

#[test]
fn paused_standby_restart_causes_no_election() {
    let mut b = paused(Host::standby());
    b.wake_at(b.now + secs(60));
    b.settle();
    assert_eq!(b.role(), "standby", "there is no automatic failover in maintenance mode");
    for _ in 0..2 {
        b.command(Command::Restart);
        assert_eq!(b.op(), Some(&Op::Stop));
        assert_eq!(final_reply(&mut b), Reply::Restarted);
        b.input(Input::Wake);
        b.settle();
        assert_eq!(b.role(), "standby");
    }
}

#[test]
fn sync_mode_restart_causes_no_failover() {
    let config = Config { health_age: secs(3), acks: 1, ..sync_config() };
    let mut a = restarted_leader(
        config,
        sync_quorum(1, &["b"]),
        sync_primary(200, &[("b", 200)], sync_standbys(1, &["b"])),
    );
    a.settle();
    a.command(Command::Restart);
    for op in [Op::Checkpoint, Op::Stop] {
        complete_op(&mut a, &op);
    }
    let long = a.now + secs(10);
    while a.now < long {
        a.wake_for(Timer::Heartbeat);
        let heartbeat = a.take_heartbeat();
        a.respond(&heartbeat);
        a.acknowledge_arms();
    }
    assert_eq!((a.role(), a.op()), ("primary", Some(&Op::StartInPlace)));
}

#[test]
fn paused_primary_refuses_restart_without_store() {
    let mut a = paused(Host::primary());
    a.wake_for(Timer::Heartbeat);
    let heartbeat = a.take_heartbeat();
    a.time_out(&heartbeat);
    a.command(Command::Restart);
    assert_eq!(a.take_replies()[0].1, Reply::NoStore);
    assert_eq!((a.op(), a.lease_deadline()), (None, NEVER));
}

#[test]
fn restart_that_cannot_begin_expires() {
    let mut store = store_led_by_a(3);
    write(
        &mut store,
        [Record::Epoch(EpochRecord { checkpointed: false, ..epoch_record(3, "a", Some(at(2, 200))) })],
    );
    let mut b =
        restarting(Host::started(config("b"), persistent_state("b", &[1, 2]), store, stopped(at(2, 300))));
    assert_eq!(b.op(), None, "it needs a rewind, which is not possible yet");
    for _ in 0..20 {
        assert_eq!(b.take_replies(), []);
        b.write_watched([heartbeat(3, 300)]);
        b.advance(secs(1));
    }
    b.wake_at(b.now);
    assert_eq!(b.take_replies()[0].1, Reply::Unknown);
}

#[test]
fn paused_restart_of_stopped_postgres_is_tried_once() {
    for mut host in [paused(Host::primary()), paused(Host::standby())] {
        let (down, leads) = (stopped(host.postgres.data().expect("data").position), host.role() == "primary");
        host.observe(down);
        host.settle();
        assert_eq!(host.op(), None);
        host.command(Command::Restart);
        let start = if leads { Op::StartInPlace } else { Op::StartStandby };
        while host.op().is_none() {
            host.acknowledge_arms();
            let pending = host.requests.remove(0);
            host.respond(&pending);
        }
        let failing = host.take_operation();
        assert_eq!(failing.operation.op, start);
        host.fail(&failing, Failure::TimedOut);
        host.pass_retry_delay();
        assert_eq!(final_reply(&mut host), Reply::NotStarted(Failure::TimedOut));
        assert!(!host.postgres.is_running(), "the start is not retried automatically");
        host.command(Command::Restart);
        assert_eq!(final_reply(&mut host), Reply::Restarted);
        assert!(host.postgres.is_running());
    }
}

#[test]
fn busy_member_refuses_restart_and_shutdown_cancels_it() {
    let mut b = Host::standby();
    b.observe(stopped(at(2, 200)));
    let start = b.take_operation();
    b.command(Command::Restart);
    assert_eq!(b.take_replies()[0].1, Reply::Busy, "it is about to be started");
    b.complete(&start);
    b.settle();
    b.command(Command::Restart);
    b.command(Command::Restart);
    assert_eq!(b.take_replies()[0].1, Reply::Busy, "one at a time");
    b.command(Command::Shutdown);
    assert_eq!(final_reply(&mut b), Reply::Unknown);
}

#[test]
fn running_restart_does_not_expire() {
    let mut a = restarting(Host::primary());
    let wait_30_seconds = |a: &mut Host| {
        let long = a.now + secs(30);
        while a.now < long {
            a.wake_for(Timer::Heartbeat);
            let heartbeat = a.take_heartbeat();
            a.respond(&heartbeat);
            a.acknowledge_arms();
        }
        assert!(a.node.is_restarting());
    };
    wait_30_seconds(&mut a);
    complete_op(&mut a, &Op::Checkpoint);
    complete_op(&mut a, &Op::Stop);
    let start = a.take_operation();
    wait_30_seconds(&mut a);
    a.fail(&start, Failure::TooLate);
    a.pass_retry_delay();
    assert_eq!(final_reply(&mut a), Reply::Restarted);
}

#[test]
fn paused_switchover_takes_precedence_over_restart() {
    let mut a = Host::primary_of(&[("b", 200)]);
    a.command(Command::Pause(true));
    a.settle();
    a.command(Command::Restart);
    a.write_watched([Record::Switchover(Switchover::new(Epoch(2), Some("b".into())))]);
    assert_eq!(final_reply(&mut a), Reply::Unknown);
    a.write_watched([
        Record::Lease(lease_record(3, "b")),
        Record::Epoch(epoch_record(3, "b", Some(at(2, 200)))),
    ]);
    a.settle();
    assert!(matches!(a.postgres, Instance::Standby { .. }), "{:?}", a.postgres);
}

#[test]
fn busy_or_blocked_member_refuses_restart() {
    let refuses = |mut host: Host| {
        host.take_replies();
        host.command(Command::Restart);
        (host.take_replies().remove(0).1, host.op().cloned())
    };
    let switchover_request = |to: &str| Switchover::new(Epoch(2), Some(Name::from(to)));
    let mut a = Host::primary_of(&[("b", 200)]);
    a.write_watched([Record::Switchover(switchover_request("b"))]);
    assert_eq!(refuses(a), (Reply::Busy, Some(Op::Checkpoint)), "a switchover is in progress");
    assert_eq!(refuses(Host::elected()).0, Reply::Busy);
    let mut frozen = Host::standby();
    frozen.observe(Instance::Foreign(primacy_core::instance::Foreign::Damaged));
    assert_eq!(refuses(frozen).0, Reply::Refused(Refusal::NotEligible));
    let mut b = Host::standby();
    b.switchover(None);
    assert_eq!(refuses(b).0, Reply::Busy, "a switchover request is pending");
}

#[test]
fn rebooted_paused_primary_leads_after_restart() {
    let config = Config { paused: true, machine: MachineId(9), ..config("a") };
    let mut a = Host::new(config, persistent_state("a", &[1, 2]), paused_store(), stopped(at(2, 200)));
    a.input(Input::Guard(Guard::Idle));
    a.complete_startup();
    assert_eq!(a.op(), None);
    a.command(Command::Restart);
    assert_eq!(final_reply(&mut a), Reply::Restarted);
    a.wake_for(Timer::Election);
    a.settle();
    assert_eq!(a.role(), "primary");
}

#[test]
fn paused_shutdown_completes_restart_first() {
    for mut host in [paused(Host::primary()), paused(Host::standby())] {
        host.command(Command::Restart);
        while host.op() != Some(&Op::Stop) {
            if host.op().is_some() {
                complete_op(&mut host, &Op::Checkpoint);
            }
            host.acknowledge_arms();
            for pending in std::mem::take(&mut host.requests) {
                host.respond(&pending);
            }
        }
        host.command(Command::Shutdown);
        assert_eq!(final_reply(&mut host), Reply::Restarted);
        assert!(host.exited && host.postgres.is_running());
    }
}

#[test]
fn paused_shutdown_proceeds_if_start_fails() {
    let mut b = restarting(paused(Host::standby()));
    complete_op(&mut b, &Op::Stop);
    b.command(Command::Shutdown);
    let start = b.take_operation();
    b.fail(&start, Failure::TimedOut);
    assert_eq!(b.take_replies()[0].1, Reply::NotStarted(Failure::TimedOut));
    assert!(b.exited);
}

#[test]
fn crash_during_restart_allows_failover() {
    let config = Config { health_age: secs(3), start_timeout: secs(3), acks: 1, ..sync_config() };
    let unclean = Instance::Stopped { data: data(at(2, 200)), clean: false, signal: false };
    for stops in [false, true] {
        let instance = sync_primary(200, &[("b", 200)], sync_standbys(1, &["b"]));
        let mut a = restarted_leader(config.clone(), sync_quorum(1, &["b"]), instance);
        a.settle();
        a.command(Command::Restart);
        let checkpoint = a.take_operation();
        if stops {
            a.complete(&checkpoint);
            let stop = a.take_operation();
            a.postgres = unclean.clone();
            a.fail(&stop, Failure::TimedOut);
        } else {
            a.postgres = unclean.clone();
            a.fail(&checkpoint, Failure::Other("the server closed the connection".into()));
        }
        a.pass_retry_delay();
        assert_eq!(a.op(), Some(&Op::StartInPlace));
        let until = a.now + secs(4);
        while a.now < until && a.role() == "primary" {
            a.wake_for(Timer::Heartbeat);
            let heartbeat = a.take_heartbeat();
            a.respond(&heartbeat);
            a.acknowledge_arms();
        }
        assert_eq!(a.role(), "leaving", "the start timeout has expired");
    }
}

#[test]
fn paused_rejoin_completes_after_restart_expires() {
    let mut b = paused(Host::standby());
    let unready = EpochRecord { checkpointed: false, ..epoch_record(3, "c", Some(at(2, 150))) };
    b.write_watched([Record::Lease(lease_record(3, "c")), Record::Epoch(unready)]);
    complete_op(&mut b, &Op::Stop);
    b.command(Command::Restart);
    for _ in 0..21 {
        b.write_watched([heartbeat(3, 300)]);
        b.advance(secs(1));
    }
    b.input(Input::Wake);
    assert_eq!(b.take_replies()[0].1, Reply::Unknown);
    b.write_watched([Record::Epoch(epoch_record(3, "c", Some(at(2, 150)))), heartbeat(3, 300)]);
    b.settle();
    assert!(b.postgres.is_running(), "the standby follows the epoch that an operator caused");
}

#[test]
fn manually_promoted_member_refuses_restart() {
    let mut manually_promoted = persistent_state("b", &[1, 2]);
    manually_promoted.lineage.push((Epoch(3), Nonce(0)));
    let mut b = Host::started(config("b"), manually_promoted, store_led_by_a(2), in_recovery(at(3, 210)));
    b.command(Command::Restart);
    assert_eq!(b.take_replies()[0].1, Reply::Refused(Refusal::NotEligible), "it might not start again");
}

#[test]
fn paused_shutdown_waits_for_requested_start() {
    for mut host in [paused(Host::primary()), paused(Host::standby())] {
        host.observe(stopped(at(2, 200)));
        host.command(Command::Restart);
        while !matches!(host.op(), Some(Op::StartInPlace | Op::StartStandby)) {
            host.acknowledge_arms();
            let pending = host.requests.remove(0);
            host.respond(&pending);
        }
        host.command(Command::Shutdown);
        assert_eq!(final_reply(&mut host), Reply::Restarted);
        assert!(host.exited && host.postgres.is_running());
    }
}

#[test]
fn paused_shutdown_restarts_primary_after_guard_loss() {
    let mut a = paused(Host::primary());
    a.input(Input::Guard(Guard::Lost));
    let kill = a.take_operation();
    a.command(Command::Shutdown);
    a.complete(&kill);
    a.settle();
    assert!(a.exited && a.postgres.is_running());
    assert_eq!(a.store.lease.as_ref().expect("a lease record").released, None);
}

#[test]
fn paused_restart_succeeds_after_brief_store_outage() {
    let mut a = paused(Host::primary());
    a.wake_for(Timer::Heartbeat);
    let heartbeat = a.take_heartbeat();
    a.time_out(&heartbeat);
    a.observe(stopped(at(2, 200)));
    a.command(Command::Restart);
    a.pass_retry_delay();
    assert_eq!(final_reply(&mut a), Reply::Restarted);
}

#[test]
fn paused_shutdown_without_store_proceeds_if_start_fails() {
    let mut a = restarting(paused(Host::primary()));
    complete_op(&mut a, &Op::Checkpoint);
    while a.op() != Some(&Op::Stop) {
        a.acknowledge_arms();
        let pending = a.requests.remove(0);
        a.respond(&pending);
    }
    complete_op(&mut a, &Op::Stop);
    a.acknowledge_arms();
    let start = a.take_operation();
    while let Some(pending) = a.requests.pop() {
        a.respond(&pending);
    }
    a.wake_for(Timer::Heartbeat);
    let heartbeat = a.take_heartbeat();
    a.fail(&start, Failure::Other("no such setting".into()));
    a.time_out(&heartbeat);
    a.command(Command::Shutdown);
    assert!(a.exited);
}

#[test]
fn paused_restart_does_not_rewind() {
    let mut store = store_led_by_a(3);
    write(&mut store, [Record::Epoch(epoch_record(3, "a", Some(at(2, 200))))]);
    let config = Config { paused: true, ..config("b") };
    let mut b = Host::started(config, persistent_state("b", &[1, 2]), store, stopped(at(2, 300)));
    b.command(Command::Restart);
    assert_eq!(b.take_replies()[0].1, Reply::Refused(Refusal::NotEligible));
    b.settle();
    assert!(!b.postgres.is_running(), "an operator may need its diverged WAL");
}

#[test]
fn paused_shutdown_leaves_restarted_postgres_running() {
    let config = Config { paused: true, machine: MachineId(9), ..config("a") };
    let mut a = Host::new(config, persistent_state("a", &[1, 2]), paused_store(), stopped(at(2, 200)));
    a.input(Input::Guard(Guard::Idle));
    a.complete_startup();
    a.command(Command::Restart);
    a.settle();
    a.command(Command::Shutdown);
    assert!(a.exited && a.postgres.is_running(), "it was about to lead again");
}

#[test]
fn paused_guard_loss_does_not_start_stopped_postgres() {
    let mut a = paused(Host::primary());
    a.observe(stopped(at(2, 200)));
    a.input(Input::Guard(Guard::Lost));
    complete_op(&mut a, &Op::Kill);
    a.settle();
    assert!(!a.postgres.is_running());
    a.command(Command::Shutdown);
    assert!(a.exited, "a stopped PostgreSQL needs no guard acknowledgement");
}

#[test]
fn paused_shutdown_without_store_proceeds_after_guard_loss() {
    let mut a = Host::primary_with(Config { failsafe: true, ..config("a") });
    a.write_watched([Record::Quorum(quorum_record(2, "a", &[]))]);
    let mut a = paused(a);
    a.input(Input::Guard(Guard::Lost));
    a.wake_for(Timer::Heartbeat);
    let heartbeat = a.take_heartbeat();
    a.time_out(&heartbeat);
    let kill = a.take_operation();
    a.command(Command::Shutdown);
    a.complete(&kill);
    assert!(a.exited, "the lease is not released, because that would allow a failover");
}

#[test]
fn paused_stopped_primary_is_not_released_without_store() {
    let mut a = paused(Host::primary());
    a.observe(stopped(at(2, 200)));
    a.command(Command::Restart);
    let until = a.now + secs(6);
    while a.now < until {
        for pending in std::mem::take(&mut a.requests) {
            let releases = |record: &Record| matches!(record, Record::Lease(lease_record) if lease_record.released.is_some());
            assert!(!pending.put().iter().any(releases));
            a.time_out(&pending);
        }
        a.acknowledge_arms();
        if a.op().is_some() {
            let operation = a.take_operation();
            a.complete(&operation);
        }
        let Some((time, _)) = a.node.deadline(a.now) else { break };
        a.wake_at(time);
    }
    assert_eq!(a.node.lease(), None, "the lease has expired anyway");
}

#[test]
fn paused_start_waits_for_lease_renewal() {
    let mut a = paused(Host::primary());
    a.observe(stopped(at(2, 200)));
    a.command(Command::Restart);
    a.acknowledge_arms();
    let finite_lease = a.take_heartbeat();
    a.apply(&finite_lease);
    a.time_out(&finite_lease);
    a.wake_at(a.kill_deadline() - ms(500));
    assert_eq!(final_reply(&mut a), Reply::Restarted);
    assert_eq!(a.store.epoch(), Epoch(2));
}

#[test]
fn paused_lease_expiry_does_not_start_stopped_postgres() {
    let mut a = Host::primary();
    a.command(Command::Pause(true));
    let infinite_lease = a.take_heartbeat();
    a.time_out(&infinite_lease);
    a.observe(stopped(at(2, 200)));
    a.wake_at(a.kill_deadline());
    a.settle();
    assert!(!a.postgres.is_running());
}

#[test]
fn paused_postgres_restarts_after_fencing() {
    let mut a = Host::primary();
    a.command(Command::Pause(true));
    let infinite_lease = a.take_heartbeat();
    a.time_out(&infinite_lease);
    a.wake_at(a.kill_deadline());
    complete_op(&mut a, &Op::Kill);
    a.settle();
    assert!(a.postgres.is_running());
}

#[test]
fn shutdown_cancels_restart_at_checkpoint() {
    let mut a = restarting(Host::primary());
    assert_eq!(a.op(), Some(&Op::Checkpoint));
    a.command(Command::Shutdown);
    assert!(!a.node.is_restarting());
}

#[test]
fn pause_before_release_does_not_prevent_start() {
    let mut a = Host::primary();
    a.wake_at(a.kill_deadline() - ms(500));
    complete_op(&mut a, &Op::Stop);
    assert_eq!((a.role(), a.op()), ("leaving", None));
    assert!(paused(a).postgres.is_running());
}

#[test]
fn restart_request_skips_start_backoff() {
    let mut b = Host::standby();
    b.observe(stopped(at(2, 200)));
    for _ in 0..3 {
        let start = b.take_operation();
        b.fail(&start, Failure::Other("no such setting".into()));
        b.write_watched([heartbeat(2, 200)]);
        b.wake_at(b.now + secs(2));
    }
    let start = b.take_operation();
    b.fail(&start, Failure::Other("no such setting".into()));
    b.command(Command::Restart);
    b.pass_retry_delay();
    assert_eq!(b.op(), Some(&Op::StartStandby));
}

#[test]
fn slow_stop_leaves_time_for_start() {
    let mut b = restarting(Host::standby());
    b.advance(b.node.config().stop_timeout);
    let stop = b.take_operation();
    b.complete_but_time_out(&stop);
    assert!(b.op().is_none() && b.node.is_restarting());
}

#[test]
fn paused_standby_shutdown_skips_start_after_guard_loss() {
    let mut b = paused(Host::standby());
    b.input(Input::Guard(Guard::Lost));
    let kill = b.take_operation();
    b.command(Command::Shutdown);
    b.complete(&kill);
    b.settle();
    assert!(b.exited && !b.postgres.is_running());
}

/// Standby b is the only synchronous one, and c could replace it.
fn synchronous_standby() -> Host {
    let mut b = Host::standby_with(Config { acks: 1, chosen: true, ..config("b") });
    b.write_watched([Record::Quorum(sync_quorum(1, &["b"])), Record::Member(member("c", 1))]);
    let Instance::Standby { data, source, .. } = b.postgres.clone() else { panic!("{:?}", b.postgres) };
    b.observe(Instance::Standby { data, source, streaming: true, ready: true, starved: false });
    b.settle();
    b
}

fn sync_priority(b: &Host) -> u32 {
    b.node.view().members[&Name::from("b")].sync_priority
}

#[test]
fn synchronous_standby_hands_its_role_over_before_a_restart() {
    let mut b = restarting(synchronous_standby());
    let request = b.take_write();
    b.respond(&request);
    assert_eq!((sync_priority(&b), b.op()), (0, None));
    b.write_watched([Record::Quorum(sync_quorum(1, &["c"]))]);
    assert_eq!(b.op(), Some(&Op::Stop));
    assert_eq!((final_reply(&mut b), sync_priority(&b)), (Reply::Restarted, 1));
}

#[test]
fn only_a_requested_restart_proceeds_if_the_leader_keeps_the_standby() {
    for is_requested in [true, false] {
        let mut b = synchronous_standby();
        let restart = Input::Command(RequestId(1), Command::Restart);
        b.step(if is_requested { restart } else { Input::SlotCopyAwaitsRestart });
        assert!(b.node.is_restarting());
        for _ in 0..5 {
            b.settle();
            b.advance(secs(1));
            b.write_watched([heartbeat(2, 100)]);
        }
        assert_eq!((b.op() == Some(&Op::Stop), b.node.is_restarting()), (is_requested, is_requested));
    }
}

#[test]
fn low_limits_restart_only_a_standby() {
    let (mut a, mut b) = (Host::primary(), Host::standby());
    assert_eq!((a.step(Input::LimitsTooLow), a.op()), (vec![], None));
    assert_eq!(
        (b.step(Input::LimitsTooLow), b.op()),
        (vec![Event::Restarts, Event::LimitsRestart], Some(&Op::Stop))
    );
    assert_eq!(b.step(Input::LimitsTooLow), [], "the agent repeats its report");
}
