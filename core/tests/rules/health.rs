//! Detection of a hung primary, and when the leader gives up its lease for it.

use crate::host::*;
use crate::sync_replication::{restarted_leader, sync_config, sync_primary, sync_quorum, sync_standbys};
use primacy_core::instance::{Failure, Foreign, Instance, Observation, Op, OperationResult};
use primacy_core::quorum::SyncStandbys;
use primacy_core::store::{Record, Released, Request};
use primacy_core::{Command, Config, Epoch, Event, Guard, Input, Span, Time, Timer};

/// The `health_age` in these tests: how long a primary may go without a successful probe.
pub(crate) const AGE: Span = secs(3);

/// A primary that has just been probed successfully, with these electable standbys.
pub(crate) fn primary(electable: &[&str]) -> Host {
    let mut a = Host::primary_with(Config { health_age: AGE, ..config("a") });
    a.write_watched([Record::Quorum(quorum_record(2, "a", electable))]);
    let streams: Vec<(&str, u64)> = electable.iter().map(|name| (*name, 200)).collect();
    a.observe(writable(at(2, 200), &streams));
    a.settle();
    a.take_events();
    a
}

/// Advances to `until`, confirming every heartbeat on the way.
pub(crate) fn heartbeat_until(a: &mut Host, until: Time) {
    while let Some((time, why)) = a.node.deadline(a.now).filter(|(time, _)| *time < until) {
        a.wake_at(time);
        if why == Timer::Heartbeat {
            let heartbeat = a.take_heartbeat();
            a.respond(&heartbeat);
            a.acknowledge_arms();
        }
    }
    a.now = until;
}

/// Advances by the health timeout without a successful probe.
pub(crate) fn expire_health_timeout(mut a: Host) -> Host {
    let until = a.now + AGE;
    heartbeat_until(&mut a, until);
    a.input(Input::Wake);
    a
}

#[test]
fn hung_primary_yields_to_successor() {
    let mut a = primary(&["b"]);
    let probed = a.now;
    heartbeat_until(&mut a, probed + AGE - us(1));
    a.input(Input::Wake);
    assert_eq!(a.op(), None);
    assert_eq!(a.node.deadline(a.now), Some((probed + AGE, Timer::Health)));
    a.wake_for(Timer::Health);
    assert_eq!(a.take_events(), [Event::PrimaryHangs { unproved: AGE }]);
    let kill = a.take_operation();
    assert_eq!((a.role(), &kill.operation.op), ("leaving", &Op::Kill));
    a.postgres = Instance::Stopped { data: data(at(2, 200)), clean: false, signal: false };
    a.fail(&kill, Failure::TimedOut);
    let release = a.take_heartbeat();
    assert_eq!(
        release.lease_record().released,
        Some(Released { end: None, to: None }),
        "the stop was not clean"
    );
}

#[test]
fn successful_probe_resets_health_timeout() {
    let mut a = primary(&["b"]);
    let later = a.now + ms(2_100);
    heartbeat_until(&mut a, later);
    a.observe(writable(at(2, 210), &[("b", 210)]));
    let later = later + AGE - us(1);
    heartbeat_until(&mut a, later);
    a.input(Input::Wake);
    assert_eq!(a.role(), "primary");
    a.wake_for(Timer::Health);
    assert_eq!(a.role(), "leaving");
}

#[test]
fn stalled_agent_probes_again_before_giving_up() {
    let mut a = primary(&["b"]);
    let probed = a.now;
    heartbeat_until(&mut a, probed + ms(1_300));
    let thawed = a.kill_deadline() - secs(1) - us(1);
    assert!(thawed > probed + AGE);
    a.wake_at(thawed);
    assert_eq!(a.role(), "primary", "PostgreSQL may have worked all the time");
    let heartbeat = a.take_heartbeat();
    a.respond(&heartbeat);
    a.acknowledge_arms();
    heartbeat_until(&mut a, thawed + secs(1) - us(1));
    assert_eq!(a.role(), "primary");
    a.wake_for(Timer::Health);
    assert_eq!(a.role(), "leaving", "there has been no successful probe since");

    let mut a = primary(&["b"]);
    let probed = a.now;
    heartbeat_until(&mut a, probed + ms(1_700));
    let (due, _) = a.node.deadline(a.now).unwrap();
    a.wake_at(due + ms(500));
    let heartbeat = a.take_heartbeat();
    a.respond(&heartbeat);
    a.acknowledge_arms();
    assert!(a.now > probed + secs(2), "a stall at this point would defer the timeout");
    heartbeat_until(&mut a, probed + AGE);
    a.input(Input::Wake);
    assert_eq!(a.role(), "leaving", "a wake-up 500 ms late is not a stall");
}

#[test]
fn failed_probe_does_not_reset_health_timeout() {
    let mut a = primary(&["b"]);
    a.input(Input::Instance(Observation::NOTHING));
    let probe = a.take_operation();
    assert_eq!(probe.operation.op, Op::Probe);
    a.postgres = Instance::Unknown;
    a.complete(&probe);
    let a = expire_health_timeout(a);
    assert_eq!(a.op(), Some(&Op::Kill), "the kill replaces the probe");
}

#[test]
fn requested_probe_also_resets_health_timeout() {
    let mut a = primary(&["b"]);
    let later = a.now + ms(2_100);
    heartbeat_until(&mut a, later);
    a.input(Input::Instance(Observation::NOTHING));
    let probe = a.take_operation();
    a.postgres = writable(at(2, 210), &[("b", 210)]);
    a.complete(&probe);
    heartbeat_until(&mut a, later + AGE - us(1));
    a.input(Input::Wake);
    assert_eq!(a.role(), "primary");
}

#[test]
fn hung_primary_is_kept_without_successor() {
    let mut a = expire_health_timeout(primary(&[]));
    assert_eq!((a.role(), a.op()), ("primary", None));
    assert!(
        a.node.deadline(a.now).is_none_or(|(_, why)| why != Timer::Health),
        "no health timer is needed without a successor"
    );
    a.observe(writable(at(2, 200), &[("b", 200)]));
    a.settle();
    assert_eq!(a.role(), "primary", "it was only slow");
    assert_eq!(expire_health_timeout(a).role(), "leaving");
}

#[test]
fn hung_primary_is_kept_if_successor_has_full_disk() {
    let mut a = primary(&["b"]);
    a.write_watched([Record::Member(member("b", 0))]);
    a.settle();
    let a = expire_health_timeout(a);
    assert_eq!((a.role(), a.op()), ("primary", None));
}

#[test]
fn zero_health_age_disables_timeout() {
    let mut a = Host::primary_of(&[("b", 200)]);
    let until = a.now + secs(60);
    heartbeat_until(&mut a, until);
    a.input(Input::Wake);
    assert_eq!((a.role(), a.op()), ("primary", None));
}

#[test]
fn running_operation_suspends_health_timeout() {
    let mut a = primary(&["b"]);
    a.command(Command::Shutdown);
    let checkpoint = a.take_operation();
    assert_eq!(checkpoint.operation.op, Op::Checkpoint);
    let mut a = expire_health_timeout(a);
    assert_eq!((a.role(), a.op()), ("primary", None), "a checkpoint may take long");
    a.complete(&checkpoint);
    let stop = a.take_operation();
    assert_eq!(stop.operation.op, Op::Stop, "a completed checkpoint shows that PostgreSQL works");
}

#[test]
fn crash_recovery_is_given_up_only_after_the_start_timeout_and_for_a_live_successor() {
    for (needed, live) in [(0, true), (1, true), (1, false)] {
        let config = Config { health_age: AGE, acks: needed, ..sync_config() };
        let sync_setting = if needed > 0 { sync_standbys(1, &["b"]) } else { SyncStandbys::default() };
        let mut a = restarted_leader(
            config,
            sync_quorum(needed, &["b"]),
            sync_primary(200, &[("b", 200)], sync_setting),
        );
        a.settle();
        a.peers.retain(|_, _| live);
        a.observe(stopped(at(2, 200)));
        let (start, timeout) = (a.take_operation().operation, a.now + secs(300));
        assert!(start.op == Op::StartInPlace && start.until > timeout);
        heartbeat_until(&mut a, timeout - us(1));
        a.input(Input::Wake);
        assert_eq!(a.role(), "primary");
        a.wake_at(timeout);
        assert_eq!(a.role(), if live { "leaving" } else { "primary" });
    }
}

#[test]
fn hung_primary_is_killed_not_stopped() {
    let mut a = primary(&["b"]);
    a.command(Command::Shutdown);
    let checkpoint = a.take_operation();
    let mut a = expire_health_timeout(a);
    a.postgres = Instance::Unknown;
    a.fail(&checkpoint, Failure::TimedOut);
    a.pass_retry_delay();
    assert_eq!(a.op(), Some(&Op::Kill));

    let mut alone = expire_health_timeout(primary(&[]));
    while alone.op().is_none() {
        let (time, _) = alone.node.deadline(alone.now).expect("the kill deadline");
        alone.wake_at(time);
    }
    assert_eq!(alone.now, alone.kill_deadline() - secs(1));
    assert_eq!(alone.op(), Some(&Op::Kill), "also shortly before the kill deadline");
}

#[test]
fn crashed_primary_restarts_regardless_of_health_timeout() {
    let mut a = primary(&["b"]);
    let later = a.now + AGE - us(1);
    heartbeat_until(&mut a, later);
    a.observe(stopped(at(2, 200)));
    let start = a.take_operation();
    assert_eq!(start.operation.op, Op::StartInPlace);
    let mut a = expire_health_timeout(a);
    assert_eq!(a.role(), "primary");
    a.postgres = writable(at(2, 200), &[]);
    a.complete(&start);
    let until = a.now + AGE - us(1);
    heartbeat_until(&mut a, until);
    assert_eq!(a.role(), "primary", "a successful start resets the timeout");
}

#[test]
fn lease_is_not_renewed_while_kill_is_unconfirmed() {
    let mut a = expire_health_timeout(primary(&["b"]));
    a.take_events();
    let kill = a.take_operation();
    a.postgres = Instance::Unknown;
    a.fail(&kill, Failure::TimedOut);
    let next = a.node.lease().map(|lease| lease.authority).unwrap() - secs(3);
    while a.now < next {
        let Some((time, _)) = a.node.deadline(a.now).filter(|(time, _)| *time < next) else { break };
        a.wake_at(time);
        assert_eq!(a.requests, [], "no heartbeat");
        if a.in_flight.is_some() {
            let kill = a.take_operation();
            assert_eq!(kill.operation.op, Op::Kill, "the kill is retried");
            a.fail(&kill, Failure::TimedOut);
        }
    }
    a.pass_retry_delay();
    let kill = a.take_operation();
    a.postgres = stopped(at(2, 200));
    a.complete(&kill);
    assert!(
        a.take_heartbeat().lease_record().released.is_some(),
        "the lease is released once the kill is confirmed"
    );
}

#[test]
fn lease_is_released_after_kill_despite_unknown_data() {
    let mut a = expire_health_timeout(primary(&["b"]));
    let kill = a.take_operation();
    a.postgres = Instance::Unknown;
    a.complete(&kill);
    let release = a.take_heartbeat();
    assert_eq!(release.lease_record().released, Some(Released { end: None, to: None }));
    a.respond(&release);
    assert_eq!((a.role(), a.node.lease()), ("standby", None));
}

/// Runs the node until it has no lease or `until` is reached, confirming heartbeats and completing probes and
/// kills. Each wake-up is delayed by `late`.
fn run_while_leader(a: &mut Host, until: Time, late: Span) {
    while a.node.lease().is_some() && a.now < until {
        let (time, _) = a.node.deadline(a.now).expect("at least the kill deadline");
        a.wake_at(time + late);
        while a.requests.iter().any(|pending| matches!(&pending.request, Request::Transact(_))) {
            let heartbeat = a.take_heartbeat();
            a.respond(&heartbeat);
            a.acknowledge_arms();
        }
        if a.op() == Some(&Op::Probe) {
            let probe = a.take_operation();
            a.complete(&probe);
        } else if a.op() == Some(&Op::Kill) {
            let kill = a.take_operation();
            if a.postgres == Instance::Unknown {
                a.postgres = stopped(at(2, 200));
            }
            a.complete(&kill);
        }
    }
}

#[test]
fn foreign_data_dir_ends_lease() {
    let mut a = primary(&["b"]);
    a.observe(Instance::Foreign(Foreign::Damaged));
    let kill = a.take_operation();
    a.complete(&kill);
    let until = a.now + secs(5);
    run_while_leader(&mut a, until, Span::ZERO);
    assert_eq!(a.node.lease(), None, "the lease has expired");
    a.settle();
    assert!(a.node.needs_operator().is_some(), "the reason is reported");
}

#[test]
fn unobservable_promotion_times_out() {
    let mut a = Host::last_leader(Config { health_age: AGE, ..config("a") });
    a.settle_until("promoting");
    a.acknowledge_arms();
    let promote = a.take_operation();
    assert_eq!(promote.operation.op, Op::Promote);
    a.postgres = Instance::Unknown;
    a.input(Input::Performed(
        promote.id,
        OperationResult { failure: None, found: Observation::NOTHING, recovered_to: None },
    ));
    let until = a.now + AGE + secs(2);
    run_while_leader(&mut a, until, Span::ZERO);
    assert_eq!(a.node.lease(), None);
    assert!(a.take_events().iter().any(|event| matches!(event, Event::PrimaryHangs { .. })));
}

#[test]
fn repeated_late_wakes_do_not_defer_timeout() {
    let mut a = primary(&["b"]);
    let until = a.now + AGE + secs(4);
    run_while_leader(&mut a, until, ms(501));
    assert_eq!(a.node.lease(), None);
}

#[test]
fn activated_first_epoch_behaves_like_others() {
    let config = Config { health_age: AGE, ..config("a") };
    let mut a = Host::new(
        config,
        persistent_state("a", &[1]),
        store_led_by_a(1),
        writable(at(1, 100), &[("b", 100)]),
    );
    a.input(Input::Guard(Guard::Armed { epoch: Epoch(1), until: a.now + secs(3) }));
    a.complete_startup();
    let claim = a.take_claim();
    a.observe(stopped(at(1, 100)));
    a.respond(&claim);
    a.acknowledge_arms();
    assert_eq!(a.take_events().last(), Some(&Event::PrimaryGivenUp));
    assert_eq!(a.op(), Some(&Op::Kill));
}
