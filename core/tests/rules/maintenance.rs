//! Maintenance mode: the actions that it suspends, and how fencing is switched off and on again.

use crate::host::*;
use primacy_core::event::{Eligibility, NeedsOperator};
use primacy_core::instance::{Instance, Op};
use primacy_core::output::Reply;
use primacy_core::pause::{FOREVER, NEVER};
use primacy_core::policy::rename;
use primacy_core::store::{LeaseRecord, Record, Released, View};
use primacy_core::{Command, Epoch, Event, Guard, Input, Output, Span, Time, Timer};

/// The lease of `a` in epoch 2 during maintenance mode. It never expires.
fn infinite_lease() -> LeaseRecord {
    LeaseRecord { ttl: FOREVER, ..lease_record(2, "a") }
}

fn armed_deadlines(effects: &[Output]) -> Vec<Time> {
    let until = |effect: &Output| if let Output::Arm { until, .. } = effect { Some(*until) } else { None };
    effects.iter().filter_map(until).collect()
}

/// Primary `a` of epoch 2, with maintenance mode in effect.
fn paused() -> Host {
    let mut a = Host::primary();
    a.command(Command::Pause(true));
    a.settle();
    assert_eq!(a.take_events(), [Event::FencingDisabled]);
    a
}

/// Standby `b` in maintenance mode, whose leader has also entered it.
fn paused_standby() -> Host {
    let mut b = Host::standby();
    b.command(Command::Pause(true));
    b.write_watched([Record::Lease(infinite_lease()), heartbeat(2, 200)]);
    b.settle();
    b
}

#[test]
fn fencing_stops_only_after_lease_is_infinite() {
    let mut a = Host::primary();
    assert_eq!(armed_deadlines(&a.command(Command::Pause(true))), []);
    assert!(!a.node.is_paused(), "not in effect yet");
    let heartbeat = a.take_heartbeat();
    assert_eq!((heartbeat.lease_record().ttl, heartbeat.lease_record().suspect_after), (FOREVER, Span::ZERO));
    a.time_out(&heartbeat);
    assert_eq!(a.lease_deadline(), a.kill_deadline() + ms(500));
    assert!(a.lease_deadline() < NEVER, "the outcome of the write is unknown");
    a.pass_retry_delay();
    let again = a.take_heartbeat();
    let effects = a.respond(&again);
    assert_eq!(armed_deadlines(&effects).last(), Some(&NEVER));
    assert!(a.node.is_paused());
    assert_eq!(a.lease_deadline(), NEVER);
    a.acknowledge_arms();
    a.advance(secs(100_000));
    assert!(a.node.is_leader(a.now) && a.node.is_primary(a.now), "no store access is needed");
}

#[test]
fn finite_lease_is_written_only_after_guard_is_armed() {
    let mut a = paused();
    a.advance(secs(100));
    let effects = a.command(Command::Pause(false));
    let kill_deadline = a.now + ms(4_490);
    assert_eq!((armed_deadlines(&effects), a.kill_deadline()), (vec![kill_deadline], kill_deadline));
    a.pending_arms.clear();
    let epoch = Epoch(2);
    a.input(Input::Guard(Guard::Armed { epoch, until: NEVER }));
    a.input(Input::Guard(Guard::Armed { epoch, until: kill_deadline - us(1) }));
    let plain = a.take_heartbeat();
    assert_eq!(plain.txn().put.len(), 1, "an outdated acknowledgement does not count");
    a.respond(&plain);
    a.input(Input::Guard(Guard::Armed { epoch, until: kill_deadline }));
    let heartbeat = a.take_heartbeat();
    assert_eq!(heartbeat.lease_record().ttl, secs(5));
    assert_eq!(a.take_events(), []);
    assert!(a.node.is_paused(), "paused until the lease is written");
    a.respond(&heartbeat);
    assert!(!a.node.is_paused());
    assert_eq!(a.take_events(), [Event::FencingEnabled]);
    assert_eq!(a.lease_deadline(), heartbeat.sent + ms(4_990));
}

#[test]
fn resume_restores_early_failover() {
    let mut a = Host::primary_with(primacy_core::Config { suspect_after: ms(900), ..config("a") });
    a.command(Command::Pause(true));
    a.settle();
    assert_eq!(a.store.lease.as_ref().unwrap().suspect_after, Span::ZERO);
    a.command(Command::Pause(false));
    a.settle();
    assert_eq!(a.store.lease.as_ref().unwrap().suspect_after, ms(900));
}

#[test]
fn resume_completes_before_next_pause() {
    let mut a = paused();
    a.command(Command::Pause(false));
    a.command(Command::Pause(true));
    assert_eq!(a.lease_deadline(), a.now + ms(4_990));
    a.settle();
    assert_eq!(a.take_events(), [Event::FencingEnabled, Event::FencingDisabled]);
}

#[test]
fn paused_shutdown_leaves_primary_running() {
    let mut a = Host::primary();
    a.command(Command::Pause(true));
    a.command(Command::Shutdown);
    assert!(!a.exited && a.op().is_none(), "maintenance mode is about to take effect");
    let heartbeat = a.take_heartbeat();
    a.respond(&heartbeat);
    assert!(!a.exited, "the guard must acknowledge first");
    a.acknowledge_arms();
    assert!(a.exited && a.op().is_none());
    assert_eq!(a.take_events(), [Event::FencingDisabled, Event::Detached]);
    assert_eq!(a.store.lease.as_ref().unwrap().released, None);
}

#[test]
fn unconfirmed_pause_does_not_block_clean_shutdown() {
    let mut a = Host::primary();
    a.command(Command::Pause(true));
    a.command(Command::Shutdown);
    let heartbeat = a.take_heartbeat();
    a.time_out(&heartbeat);
    let checkpoint = a.take_operation();
    assert_eq!(checkpoint.operation.op, Op::Checkpoint);
    a.complete(&checkpoint);
    assert_eq!(a.op(), Some(&Op::Stop));
}

#[test]
fn paused_shutdown_leaves_standby_running() {
    let mut b = paused_standby();
    b.command(Command::Shutdown);
    assert!(b.exited && b.op().is_none());
}

#[test]
fn restarted_agent_stays_unfenced() {
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Lease(infinite_lease())]);
    let config = primacy_core::Config { paused: true, ..config("a") };
    let mut a = Host::new(config, persistent_state("a", &[1, 2]), store, writable(at(2, 234), &[("b", 200)]));
    a.input(Input::Guard(Guard::Armed { epoch: Epoch(2), until: NEVER }));
    a.settle();
    assert_eq!((a.role(), a.lease_deadline()), ("primary", NEVER));
    assert_eq!(a.store.lease.as_ref().unwrap().ttl, FOREVER);
    a.command(Command::Pause(false));
    a.settle();
    assert_eq!(a.store.lease.as_ref().unwrap().ttl, secs(5));
}

#[test]
fn renamed_agent_resumes_only_the_lease_of_its_own_data_directory() {
    for (owner, resumes) in [("a", true), ("d", false)] {
        let mut store = store_led_by_a(2);
        write(&mut store, [Record::Lease(infinite_lease())]);
        let renamed = rename::records(&store, &"a".into(), &"x".into(), data_dir_id(owner)).unwrap();
        write(&mut store, renamed);
        assert_eq!(store.lease.as_ref().unwrap().holder.as_str(), if resumes { "x" } else { "a" });
        let config = primacy_core::Config { me: "x".into(), paused: true, ..config("a") };
        let mut x = Host::new(config, persistent_state(owner, &[1, 2]), store, writable(at(2, 234), &[]));
        x.input(Input::Guard(Guard::Armed { epoch: Epoch(2), until: NEVER }));
        x.settle();
        assert_eq!(x.role() == "primary", resumes);
    }
}

#[test]
fn agent_that_missed_resume_restores_fencing() {
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Lease(infinite_lease())]);
    let mut a =
        Host::new(config("a"), persistent_state("a", &[1, 2]), store, writable(at(2, 234), &[("b", 200)]));
    a.input(Input::Guard(Guard::Armed { epoch: Epoch(2), until: NEVER }));
    a.settle();
    assert_eq!((a.role(), a.store.lease.as_ref().unwrap().ttl), ("primary", secs(5)));
    assert!(a.lease_deadline() < NEVER);
}

#[test]
fn shutdown_without_store_leaves_unfenced_primary_running() {
    for (until, left) in [(NEVER, true), (START + secs(4), false)] {
        let postgres = writable(at(2, 234), &[]);
        let mut a = Host::new(config("a"), persistent_state("a", &[1, 2]), View::default(), postgres);
        a.input(Input::Guard(Guard::Armed { epoch: Epoch(2), until }));
        let probe = a.take_operation();
        a.complete(&probe);
        a.command(Command::Shutdown);
        assert_eq!((a.exited, a.op()), (left, (!left).then_some(&Op::Kill)));
    }
}

#[test]
fn paused_member_claims_only_released_lease() {
    let mut b = Host::standby();
    b.command(Command::Pause(true));
    b.advance(secs(60));
    b.input(Input::Wake);
    assert_eq!((b.role(), b.node.deadline(b.now)), ("standby", None));
    let released = Some(Released { end: Some(primacy_core::Lsn(200)), to: Some("b".into()) });
    b.write_watched([Record::Lease(LeaseRecord { released, ..infinite_lease() })]);
    b.settle();
    assert_eq!(b.role(), "primary", "a switchover must be able to complete");
}

#[test]
fn pause_ends_candidacy() {
    let mut b = Host::standby();
    b.wake_for(Timer::Election);
    let read = b.take_read();
    b.respond(&read);
    assert_eq!(b.role(), "candidate");
    b.command(Command::Pause(true));
    let close = b.take_operation();
    b.complete(&close);
    assert_eq!(b.role(), "standby");
}

#[test]
fn unfenced_leader_is_replaced_only_by_manual_failover() {
    let mut b = paused_standby();
    b.command(Command::Pause(false));
    b.take_events();
    b.wake_for(Timer::Election);
    let reported_at = b.now;
    assert_eq!(b.take_events(), [Event::LeaderMissing { holder: "a".into() }]);
    assert_eq!(b.node.needs_operator(), Some(NeedsOperator::Deserted));
    b.advance(secs(1_000));
    b.input(Input::Wake);
    assert_eq!((b.role(), b.take_events()), ("standby", vec![]), "reported once");
    b.write_watched([heartbeat(2, 201)]);
    assert_eq!(b.node.needs_operator(), None, "the leader is back");
    assert!(b.now >= reported_at + secs(1_000));
    b.command(Command::Failover { consent: true });
    assert_eq!(b.take_replies(), []);
    b.wake_for(Timer::Election);
    b.settle();
    let eligibilities = b.take_events().into_iter().filter_map(|event| match event {
        Event::ClaimsLease { right, .. } => Some(right),
        _ => None,
    });
    assert_eq!(eligibilities.collect::<Vec<_>>(), [Eligibility::Consented]);
    assert_eq!(b.role(), "primary");
    assert!(b.take_replies().iter().any(|(_, reply)| *reply == Reply::SwitchedTo("b".into())));
}

#[test]
fn manual_failover_is_refused_while_leader_heartbeats() {
    let mut b = paused_standby();
    b.command(Command::Failover { consent: true });
    b.advance(secs(4));
    b.write_watched([heartbeat(2, 300)]);
    assert_eq!(
        b.take_replies().into_iter().map(|(_, reply)| reply).collect::<Vec<_>>(),
        [Reply::LeaderAlive]
    );
}

#[test]
fn earlier_failover_request_is_void_once_leader_is_unfenced() {
    let mut b = Host::standby();
    b.command(Command::Failover { consent: true });
    b.write_watched([Record::Lease(infinite_lease()), heartbeat(2, 200)]);
    assert_eq!(
        b.take_replies().into_iter().map(|(_, reply)| reply).collect::<Vec<_>>(),
        [Reply::LeaderAlive]
    );
}

#[test]
fn manually_stopped_standby_stays_down_until_resume() {
    let mut b = paused_standby();
    b.observe(stopped(at(2, 200)));
    assert_eq!(b.op(), None);
    b.command(Command::Pause(false));
    assert_eq!(b.op(), Some(&Op::StartStandby));
}

#[test]
fn stopped_primary_restarts_only_under_confirmed_lease() {
    let mut a = paused();
    a.observe(Instance::Stopped { data: data(at(2, 210)), clean: true, signal: false });
    assert_eq!((a.op(), a.role()), (None, "primary"));
    assert!(!a.node.is_primary(a.now));
    a.command(Command::Pause(false));
    a.acknowledge_arms();
    assert_eq!(a.op(), None, "a manual failover may have happened");
    let heartbeat = a.take_heartbeat();
    a.respond(&heartbeat);
    assert_eq!(a.op(), Some(&Op::StartInPlace));
}

#[test]
fn postgres_stopped_by_agent_restarts_while_paused() {
    let mut a = paused();
    a.observe(writable(at(2, 200), &[("b", 200)]));
    a.settle();
    a.switchover(Some("b"));
    a.settle();
    assert_eq!(a.store.lease.as_ref().unwrap().released.as_ref().unwrap().to, Some("b".into()));
    assert!(matches!(a.postgres, Instance::Standby { .. }), "{:?}", a.postgres);
    a.observe(stopped(at(2, 200)));
    assert_eq!(a.op(), None, "a later manual stop is respected");
}

#[test]
fn stop_begun_before_pause_is_followed_by_start() {
    let mut b = Host::standby();
    b.write_watched([
        Record::Lease(lease_record(3, "c")),
        Record::Epoch(epoch_record(3, "c", Some(at(2, 150)))),
    ]);
    let stop = b.take_operation();
    assert_eq!(stop.operation.op, Op::Stop, "stopped for the rewind");
    b.command(Command::Pause(true));
    b.complete(&stop);
    assert!(matches!(b.op(), Some(Op::Rewind(_))));
    b.settle();
    assert!(matches!(b.postgres, Instance::Standby { streaming: true, .. }));
}

#[test]
fn diverged_standby_rejoins_while_paused() {
    let mut b = paused_standby();
    b.write_watched([
        Record::Lease(lease_record(3, "c")),
        Record::Epoch(epoch_record(3, "c", Some(at(2, 150)))),
    ]);
    assert_eq!(b.op(), Some(&Op::Stop), "an operator caused this epoch and may need this standby");
    b.settle();
    assert!(matches!(b.postgres, Instance::Standby { streaming: true, .. }));
    b.observe(stopped(at(3, 200)));
    assert_eq!(b.op(), None, "a later manual stop is respected");
}

#[test]
fn missing_wal_reclone_waits_for_resume() {
    let mut b = paused_standby();
    let starves = |b: &mut Host| {
        let source = Some(("a".into(), Epoch(2)));
        let data = data(at(2, 200));
        b.observe(Instance::Standby { data, source, streaming: false, ready: true, starved: true });
        b.op().cloned()
    };
    assert_eq!([starves(&mut b), starves(&mut b)], [None, None]);
    b.command(Command::Pause(false));
    assert_eq!(starves(&mut b), Some(Op::Stop));
}

#[test]
fn requested_reclone_runs_while_paused() {
    let mut b = paused_standby();
    b.command(Command::Reinit { consent: false });
    b.settle();
    assert!(matches!(b.postgres, Instance::Standby { streaming: true, .. }));
    let events = b.take_events();
    assert!(events.iter().any(|event| matches!(event, Event::Reinitializes { .. })), "{events:?}");
    assert_ne!(b.durable.copy, data_dir_id("b"));
}

#[test]
fn empty_member_clones_on_request_while_paused() {
    let mut b = paused_standby();
    b.observe(Instance::Absent);
    b.command(Command::Reinit { consent: false });
    assert!(matches!(b.op(), Some(Op::Clone(_))));
}

#[test]
fn empty_member_stays_empty_while_paused() {
    let mut b = paused_standby();
    b.observe(Instance::Absent);
    assert_eq!(b.op(), None);
    b.command(Command::Pause(false));
    assert!(matches!(b.op(), Some(Op::Clone(_))));
}

#[test]
fn primary_survives_store_wipe_only_while_paused() {
    for pauses in [true, false] {
        let mut a = if pauses { paused() } else { Host::primary() };
        a.store = View { as_of: a.store.as_of, ..View::default() };
        a.input(Input::Watch(primacy_core::store::WatchEvent::Interrupted));
        let read = a.take_read();
        a.respond(&read);
        a.input(Input::Wake);
        assert_eq!(a.op(), (!pauses).then_some(&Op::Kill));
        assert_eq!(a.take_events().first() == Some(&Event::LeaseLostInMaintenance), pauses);
        if pauses {
            assert_eq!(a.role(), "frozen");
            a.command(Command::Shutdown);
            assert!(a.exited && a.op().is_none());
        }
    }
}

#[test]
fn unfenced_primary_is_killed_after_manual_failover() {
    let mut a = paused();
    a.write_watched([Record::Lease(lease_record(3, "b")), Record::Epoch(epoch_record(3, "b", None))]);
    assert_eq!(a.op(), Some(&Op::Kill));
}

#[test]
fn paused_primary_ignores_hang_and_full_disk() {
    let mut a = Host::primary_with(primacy_core::Config { health_age: secs(3), ..config("a") });
    a.command(Command::Pause(true));
    a.fill_disk();
    a.observe(writable(at(2, 200), &[("b", 200)]));
    a.settle();
    a.advance(secs(60));
    a.input(Input::Wake);
    a.advance(secs(60));
    a.input(Input::Wake);
    assert_eq!(a.role(), "primary");
}

#[test]
fn lost_guard_restarts_primary_while_paused() {
    let mut a = paused();
    a.input(Input::Guard(Guard::Lost));
    let kill = a.take_operation();
    assert_eq!(kill.operation.op, Op::Kill);
    a.complete(&kill);
    a.settle();
    assert!(matches!(a.postgres, Instance::Primary { .. }));
    assert_eq!(a.lease_deadline(), NEVER);
}

/// A restarted agent of `a` in maintenance mode that finds this store, PostgreSQL and guard.
fn restarted_paused(mut config: primacy_core::Config, store: View, postgres: Instance, guard: Guard) -> Host {
    config.paused = true;
    let mut a = Host::new(config, persistent_state("a", &[1, 2]), store, postgres);
    a.input(Input::Guard(guard));
    a
}

pub(crate) fn paused_store() -> View {
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Lease(infinite_lease())]);
    store
}

#[test]
fn restarted_agent_does_not_fence_unfenced_primary() {
    let unfenced = Guard::Armed { epoch: Epoch(2), until: NEVER };
    let mut a = restarted_paused(config("a"), paused_store(), writable(at(2, 234), &[]), unfenced);
    a.complete_startup();
    let claim = a.take_claim();
    let effects = a.respond(&claim);
    assert_eq!(armed_deadlines(&effects), [NEVER]);
}

#[test]
fn infinite_lease_is_rewritten_after_store_restore() {
    let unfenced = Guard::Armed { epoch: Epoch(2), until: NEVER };
    let mut a = restarted_paused(config("a"), store_led_by_a(2), writable(at(2, 234), &[]), unfenced);
    a.complete_startup();
    assert_eq!(a.take_claim().lease_record().ttl, FOREVER);
}

#[test]
fn restored_finite_lease_rearms_guard_immediately() {
    let mut a = paused();
    let effects = a.write_watched([Record::Lease(LeaseRecord {
        boot: a.node.view().lease.as_ref().unwrap().boot,
        ..lease_before_pause(&a)
    })]);
    assert_eq!(armed_deadlines(&effects), [a.now + ms(4_490)]);
}

/// The leader's lease record as it was before maintenance mode.
fn lease_before_pause(a: &Host) -> LeaseRecord {
    LeaseRecord { ttl: secs(5), ..LeaseRecord::clone(&a.node.view().lease.as_ref().unwrap().value) }
}

#[test]
fn manually_started_primary_leads_again_after_reboot() {
    for paused in [true, false] {
        let mut a = Host::new(
            primacy_core::Config { paused, machine: primacy_core::MachineId(9), ..config("a") },
            persistent_state("a", &[1, 2]),
            paused_store(),
            stopped(at(2, 200)),
        );
        a.input(Input::Guard(Guard::Idle));
        a.complete_startup();
        assert_eq!(a.op().is_none(), paused);
        if paused {
            a.observe(writable(at(2, 201), &[]));
            a.settle();
            assert_eq!((a.role(), a.lease_deadline()), ("primary", NEVER));
        } else {
            a.settle();
            assert_eq!(a.role(), "standby", "another machine with this name may be the leader");
            let before = a.now;
            a.wake_for(Timer::Election);
            a.settle();
            assert_eq!(a.role(), "primary", "no other machine has renewed the lease");
            assert!(a.now < before + secs(6));
        }
    }
}

#[test]
fn stopped_last_leader_leads_again_on_request() {
    let mut a = restarted_paused(config("a"), paused_store(), in_recovery(at(2, 200)), Guard::Idle);
    a.complete_startup();
    a.settle();
    assert_eq!(a.role(), "standby");
    a.command(Command::Failover { consent: true });
    a.advance(secs(6));
    a.input(Input::Wake);
    a.settle();
    assert_eq!(a.role(), "primary");
}

#[test]
fn leader_stopped_by_agent_leads_again_while_paused() {
    let mut a = paused();
    a.input(Input::Guard(Guard::Lost));
    let kill = a.take_operation();
    a.write_watched([Record::Lease(LeaseRecord { boot: primacy_core::Incarnation(8), ..infinite_lease() })]);
    a.complete(&kill);
    a.settle();
    a.advance(secs(6));
    a.input(Input::Wake);
    a.settle();
    assert_eq!(a.role(), "primary");
}

#[test]
fn finite_lease_waits_until_it_covers_guard_deadline() {
    let unfenced = Guard::Armed { epoch: Epoch(2), until: NEVER };
    let mut a =
        Host::new(config("a"), persistent_state("a", &[1, 2]), paused_store(), writable(at(2, 234), &[]));
    a.input(Input::Guard(unfenced));
    a.complete_startup();
    let claim = a.take_claim();
    a.respond(&claim);
    let late = a.now + secs(10);
    a.input(Input::Guard(Guard::Armed { epoch: Epoch(2), until: late }));
    for _ in 0..30 {
        a.pending_arms.clear();
        if a.requests.is_empty() {
            a.wake_for(Timer::Heartbeat);
        }
        let heartbeat = a.take_heartbeat();
        let written = heartbeat.txn().put.iter().any(|record| matches!(record, Record::Lease(_)));
        assert_eq!(written, a.kill_deadline() >= late, "at {:?}", a.now);
        if written {
            return;
        }
        a.respond(&heartbeat);
    }
    panic!("the finite lease was never written");
}

#[test]
fn unfenced_leader_without_data_releases_lease() {
    let mut a = Host::new(config("a"), persistent_state("a", &[1, 2]), paused_store(), Instance::Absent);
    a.input(Input::Guard(Guard::Idle));
    a.complete_startup();
    a.advance(secs(6));
    a.input(Input::Wake);
    let write = a.take_claim();
    assert_eq!(write.lease_record().released, Some(Released { end: None, to: None }));
}

/// The lease record that `a` writes `after` a reboot, if any. Maintenance mode has ended, but the store still
/// has the infinite lease of `a`.
fn lease_after_reboot(priority: u32, postgres: Instance, after: Span) -> Option<LeaseRecord> {
    let config = primacy_core::Config { priority, ..config("a") };
    let mut store = paused_store();
    write(&mut store, [Record::Member(member("a", priority))]);
    let mut a = Host::new(config, persistent_state("a", &[1, 2]), store, postgres);
    a.input(Input::Guard(Guard::Idle));
    a.complete_startup();
    a.advance(after);
    a.input(Input::Wake);
    a.requests.first().map(|asked| asked.lease_record().clone())
}

#[test]
fn ineligible_unfenced_leader_releases_after_start() {
    let starts = |postgres| match postgres {
        Instance::Standby { data, source, streaming, starved, .. } => {
            Instance::Standby { data, source, streaming, starved, ready: false }
        }
        other => other,
    };
    let standby = || in_recovery(at(2, 200));
    let released = Some(Released { end: None, to: None });
    assert_eq!(lease_after_reboot(0, standby(), secs(4)), None, "a previous agent may still send heartbeats");
    assert_eq!(lease_after_reboot(0, standby(), secs(6)), Some(LeaseRecord { released, ..infinite_lease() }));
    assert_eq!(lease_after_reboot(0, starts(standby()), secs(6)), None);
    assert_eq!(
        lease_after_reboot(1, standby(), secs(6))
            .map(|lease_record| (lease_record.epoch, lease_record.released)),
        Some((Epoch(3), None))
    );
}

#[test]
fn unfenced_leader_that_fails_to_start_releases_lease() {
    let mut store = paused_store();
    write(&mut store, [Record::Member(member("a", 0))]);
    let config = primacy_core::Config { priority: 0, ..config("a") };
    let mut a = Host::new(config, persistent_state("a", &[1, 2]), store, stopped(at(2, 200)));
    a.input(Input::Guard(Guard::Idle));
    a.complete_startup();
    a.advance(secs(6));
    a.input(Input::Wake);
    assert_eq!(a.requests, [], "no start has been attempted yet");
    let start = a.take_operation();
    assert_eq!(start.operation.op, Op::StartStandby);
    a.fail(&start, primacy_core::instance::Failure::TimedOut);
    assert!(a.take_claim().lease_record().released.is_some());
}

/// A store that was restored from before the current epoch's quorum record still names the previous leader in
/// that record.
#[test]
fn last_leader_never_replaces_unfenced_leader() {
    let mut store = store_led_by_a(2);
    let infinite_lease = LeaseRecord { ttl: FOREVER, ..lease_record(3, "b") };
    write(&mut store, [Record::Epoch(epoch_record(3, "b", Some(at(2, 200)))), Record::Lease(infinite_lease)]);
    let mut a = Host::new(config("a"), persistent_state("a", &[1, 2]), store, in_recovery(at(2, 200)));
    a.input(Input::Guard(Guard::Idle));
    a.complete_startup();
    a.settle();
    a.advance(secs(100));
    a.input(Input::Wake);
    a.settle();
    assert_eq!((a.role(), a.node.needs_operator()), ("standby", Some(NeedsOperator::Deserted)));
}

#[test]
fn member_without_state_does_not_release_infinite_lease() {
    let mut a = Host::new(
        config("a"),
        primacy_core::instance::PersistentState::default(),
        paused_store(),
        Instance::Absent,
    );
    a.input(Input::Guard(Guard::Idle));
    a.complete_startup();
    a.advance(secs(60));
    a.input(Input::Wake);
    assert_eq!(a.requests, [], "another machine with this name may still be writable");
}

#[test]
fn empty_member_kills_manually_started_primary() {
    let mut b = paused_standby();
    b.observe(Instance::Absent);
    b.observe(writable(at(2, 200), &[]));
    assert_eq!(b.op(), Some(&Op::Kill), "it would be a second primary");
}

#[test]
fn manual_restart_during_agent_start_is_tolerated() {
    let unfenced = Guard::Armed { epoch: Epoch(2), until: NEVER };
    let mut a = restarted_paused(config("a"), paused_store(), writable(at(2, 234), &[]), unfenced);
    a.complete_startup();
    let claim = a.take_claim();
    a.observe(Instance::Stopped { data: data(at(2, 240)), clean: true, signal: false });
    a.respond(&claim);
    assert_eq!((a.role(), a.op()), ("primary", None));
}

#[test]
fn stopped_primary_switches_over_on_request() {
    let mut a = paused();
    a.observe(Instance::Stopped { data: data(at(2, 240)), clean: true, signal: false });
    a.advance(secs(60));
    a.input(Input::Wake);
    assert_eq!(a.requests, [], "a stopped primary sends no heartbeats, so a manual failover is possible too");
    a.switchover(Some("b"));
    a.settle();
    let released = a.store.lease.as_ref().unwrap().released.clone();
    assert_eq!(released, Some(Released { end: Some(primacy_core::Lsn(240)), to: Some("b".into()) }));
    assert!(matches!(a.postgres, Instance::Standby { .. }), "PostgreSQL restarts as a standby");
}

#[test]
fn crashed_primary_recovers_for_a_switchover_and_awaits_the_target() {
    let mut a = Host::primary_of(&[("b", 200)]);
    a.command(Command::Pause(true));
    a.settle();
    a.observe(Instance::Stopped { data: data(at(2, 240)), clean: false, signal: false });
    a.switchover(Some("b"));
    a.settle();
    assert!(matches!(a.postgres, Instance::Primary { .. }), "only a clean shutdown sends b the last commits");
    a.observe(writable(at(2, 241), &[("b", 241)]));
    a.settle();
    let released = a.store.lease.as_ref().unwrap().released.clone().unwrap();
    assert_eq!((released.end.is_some(), released.to), (true, Some("b".into())));
}

#[test]
fn epoch_begun_while_agent_was_down_is_followed_while_paused() {
    let mut store = store_led_by_a(3);
    write(
        &mut store,
        [Record::Epoch(epoch_record(3, "c", Some(at(2, 150)))), Record::Lease(lease_record(3, "c"))],
    );
    let config = primacy_core::Config { paused: true, ..config("b") };
    let mut b = Host::new(config, persistent_state("b", &[1, 2]), store, in_recovery(at(2, 200)));
    b.start();
    assert!(matches!(b.postgres, Instance::Standby { streaming: true, .. }), "{:?}", b.postgres);
}

#[test]
fn manual_start_after_reboot_needs_infinite_lease() {
    let config = primacy_core::Config { paused: true, machine: primacy_core::MachineId(9), ..config("a") };
    let mut a = Host::new(config, persistent_state("a", &[1, 2]), store_led_by_a(2), stopped(at(2, 200)));
    a.input(Input::Guard(Guard::Idle));
    a.complete_startup();
    a.observe(writable(at(2, 201), &[]));
    assert_eq!(a.op(), Some(&Op::Kill), "a standby may be waiting for this lease to expire");
}

/// Whether the agent of `a` leaves a writable PostgreSQL running that it finds after a reboot.
fn keeps_running(paused: bool, guard: Guard, lease_record: LeaseRecord) -> bool {
    let config = primacy_core::Config { machine: primacy_core::MachineId(9), ..config("a") };
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Lease(lease_record)]);
    let mut a = restarted_paused(config, store, writable(at(2, 201), &[]), guard);
    if !paused {
        a.command(Command::Pause(false));
    }
    a.complete_startup();
    a.op().is_none()
}

#[test]
fn unfenced_primary_is_kept_only_in_its_own_epoch() {
    let unfenced = Guard::Armed { epoch: Epoch(2), until: NEVER };
    let released = Some(Released { end: None, to: None });
    for paused in [true, false] {
        assert!(keeps_running(paused, unfenced, infinite_lease()));
        assert!(
            !keeps_running(paused, unfenced, LeaseRecord { nonce: nonce_of(7), ..infinite_lease() }),
            "the lease has another nonce"
        );
        assert!(
            !keeps_running(paused, unfenced, LeaseRecord { ttl: secs(5), ..infinite_lease() }),
            "a standby may be waiting for this lease to expire"
        );
        assert!(!keeps_running(
            paused,
            unfenced,
            LeaseRecord { released: released.clone(), ..infinite_lease() }
        ));
    }
}

#[test]
fn manually_started_primary_is_kept_only_on_paused_leader() {
    let released = Some(Released { end: None, to: None });
    assert!(keeps_running(true, Guard::Idle, infinite_lease()));
    assert!(!keeps_running(false, Guard::Idle, infinite_lease()));
    assert!(!keeps_running(true, Guard::Idle, LeaseRecord { released, ..infinite_lease() }));
    assert!(
        !keeps_running(true, Guard::Idle, LeaseRecord { holder: "b".into(), ..infinite_lease() }),
        "the lease belongs to another member"
    );
}

#[test]
fn restarted_agent_stays_fenced_until_pause_is_confirmed() {
    let fenced = Guard::Armed { epoch: Epoch(2), until: START + secs(4) };
    let mut a = restarted_paused(config("a"), store_led_by_a(2), writable(at(2, 234), &[]), fenced);
    a.complete_startup();
    let claim = a.take_claim();
    a.respond(&claim);
    assert_eq!(a.lease_deadline(), claim.sent + ms(4_990));
    a.settle();
    assert_eq!(a.lease_deadline(), NEVER);
}

#[test]
fn store_outage_is_silent_while_paused() {
    let mut a = paused();
    a.wake_for(Timer::Heartbeat);
    let heartbeat = a.take_heartbeat();
    a.time_out(&heartbeat);
    for _ in 0..50 {
        let (time, why) = a.node.deadline(a.now).expect("a retry");
        assert_ne!(why, Timer::Fence, "there is no kill deadline");
        a.wake_at(time);
    }
    assert_eq!(a.take_events(), []);
}

#[test]
fn manually_stopped_standby_stays_down_under_new_leader() {
    let mut b = paused_standby();
    b.observe(stopped(at(2, 200)));
    b.write_watched([
        Record::Lease(lease_record(3, "c")),
        Record::Epoch(epoch_record(3, "c", Some(at(2, 200)))),
    ]);
    assert_eq!(b.op(), None);
}

#[test]
fn reclone_request_survives_running_operation() {
    let mut b = paused_standby();
    b.write_watched([
        Record::Lease(lease_record(3, "c")),
        Record::Epoch(epoch_record(3, "c", Some(at(2, 200)))),
    ]);
    let follow = b.take_operation();
    assert!(matches!(follow.operation.op, Op::Follow(_)));
    b.command(Command::Reinit { consent: false });
    b.complete(&follow);
    assert_eq!(b.op(), Some(&Op::Stop));
}
