//! Configuration changes on a running node.

use crate::host::*;
use primacy_core::instance::Op;
use primacy_core::pause::{FOREVER, NEVER};
use primacy_core::store::{LeaseRecord, Record};
use primacy_core::{Command, Config, Epoch, Event, Guard, Input, MachineId, Span, Timer};

fn with_ttl(name: &str, ttl: u64) -> Config {
    Config { health_age: Span::ZERO, machine: config(name).machine, ..Config::new(name.into(), secs(ttl)) }
}

fn stored_lease(host: &Host) -> &LeaseRecord {
    host.store.lease.as_ref().expect("a lease record")
}

fn heartbeat_once(host: &mut Host) {
    host.wake_for(Timer::Heartbeat);
    host.settle();
}

#[test]
fn start_timeout_zero_applies_to_the_next_crash() {
    let mut a = Host::primary_of(&[("b", 200)]);
    a.reconfigure(Config { restarts_max: 0, ..config("a") });
    a.observe(stopped(at(2, 200)));
    assert_eq!((a.role(), a.take_events()), ("leaving", vec![Event::PrimaryGivenUp]));
}

#[test]
fn a_new_priority_is_published_without_a_role_change() {
    let mut b = Host::standby();
    b.reconfigure(Config { priority: 0, ..config("b") });
    b.settle();
    assert_eq!((b.role(), b.store.members[&"b".into()].priority, b.take_events()), ("standby", 0, vec![]));
}

#[test]
fn identity_and_maintenance_mode_are_not_changed() {
    let mut a = Host::primary();
    let before = a.node.clone();
    let effects =
        a.reconfigure(Config { me: "z".into(), machine: MachineId(99), paused: true, ..config("a") });
    assert_eq!((effects, a.node), (vec![], before));
}

#[test]
fn a_standby_applies_a_new_ttl_at_once_but_waits_for_the_published_one() {
    let mut b = Host::standby_with(with_ttl("b", 30));
    let expiry = b.node.eligibility();
    b.reconfigure(with_ttl("b", 10));
    assert_eq!((b.node.config().ttl, b.node.eligibility()), (secs(10), expiry));
}

#[test]
fn a_longer_ttl_applies_only_after_the_store_has_it() {
    let mut a = Host::primary();
    let deadline = a.lease_deadline();
    a.reconfigure(with_ttl("a", 30));
    let lost = a.take_heartbeat();
    a.time_out(&lost);
    assert_eq!((a.node.config().ttl, a.lease_deadline()), (secs(5), deadline));
    assert!(a.node.status(a.now).is_config_pending);

    heartbeat_once(&mut a);
    assert_eq!((stored_lease(&a).ttl, a.node.config().ttl), (secs(30), secs(30)));
    assert_eq!(a.lease_deadline(), a.now + ms(29_940));
    assert!(a.node.is_primary(a.now) && !a.node.status(a.now).is_config_pending);
}

#[test]
fn a_shorter_ttl_is_published_only_after_the_guard_has_caught_up() {
    let mut a = Host::primary_with(with_ttl("a", 30));
    let old_kill_deadline = a.kill_deadline();
    a.reconfigure(with_ttl("a", 5));
    a.settle();
    assert_eq!((a.node.config().ttl, a.lease_deadline()), (secs(5), a.now + ms(4_990)));
    while a.kill_deadline() < old_kill_deadline {
        assert_eq!(stored_lease(&a).ttl, secs(30));
        heartbeat_once(&mut a);
    }
    assert_eq!((stored_lease(&a).ttl, a.role(), a.take_events()), (secs(5), "primary", vec![]));
}

#[test]
fn a_slow_heartbeat_does_not_switch_to_a_shorter_ttl() {
    let mut a = Host::primary_with(Config { store_timeout: secs(5), ..with_ttl("a", 30) });
    a.reconfigure(with_ttl("a", 5));
    let slow = a.take_heartbeat();
    a.advance(secs(4));
    a.respond(&slow);
    assert_eq!((a.node.config().ttl, a.role()), (secs(30), "primary"));
    heartbeat_once(&mut a);
    assert_eq!(a.node.config().ttl, secs(5));
}

#[test]
fn a_reverted_ttl_change_restores_the_lease_record() {
    let mut a = Host::primary();
    a.reconfigure(with_ttl("a", 30));
    a.reconfigure(config("a"));
    a.settle();
    assert_eq!((stored_lease(&a).ttl, a.node.config().ttl), (secs(5), secs(5)));
}

#[test]
fn a_grant_requested_with_the_old_ttl_does_not_extend_the_lease() {
    let failsafe = |ttl| Config { failsafe: true, ..with_ttl("a", ttl) };
    let mut a = Host::primary_with(failsafe(5));
    a.write_watched([Record::Quorum(quorum_record(2, "a", &["b"]))]);
    a.settle();
    a.reconfigure(failsafe(30));
    let heartbeat = a.take_heartbeat();
    a.advance(ms(300));
    a.respond(&heartbeat);
    let (switched, deadline) = (a.now, a.lease_deadline());
    a.advance(secs(1));
    a.deliver_grant("b", switched - ms(100));
    assert_eq!(a.lease_deadline(), deadline);
    a.deliver_grant("b", switched + ms(100));
    assert_eq!(a.lease_deadline(), deadline + ms(400));
}

#[test]
fn early_failover_is_published_after_the_leader_applies_it_and_withdrawn_before() {
    let mut a = Host::primary();
    a.reconfigure(Config { suspect_after: ms(900), ..config("a") });
    let heartbeat = a.take_heartbeat();
    a.respond(&heartbeat);
    assert_eq!((a.node.config().suspect_after, stored_lease(&a).suspect_after), (ms(900), Span::ZERO));
    a.settle();
    assert_eq!(stored_lease(&a).suspect_after, ms(900));

    a.reconfigure(config("a"));
    assert_eq!(a.node.config().suspect_after, ms(900));
    a.settle();
    assert_eq!((a.node.config().suspect_after, stored_lease(&a).suspect_after), (Span::ZERO, Span::ZERO));
}

#[test]
fn a_standby_assumes_an_earlier_grant_when_early_failover_is_turned_on() {
    let mut b = Host::standby();
    let record = LeaseRecord { suspect_after: ms(900), ..stored_lease(&b).clone() };
    b.write_watched([Record::Lease(record)]);
    assert_eq!(b.node.granted_until(), b.now + secs(5));
}

#[test]
fn a_standby_that_starts_in_maintenance_mode_assumes_an_earlier_grant() {
    let mut before = Host::standby();
    let record = LeaseRecord { ttl: FOREVER, ..stored_lease(&before).clone() };
    before.write_watched([Record::Lease(record)]);
    let config = Config { suspect_after: ms(900), ..config("b") };
    let mut b = Host::started(config, before.node.persistent_state().clone(), before.store, before.postgres);
    b.settle();
    assert_eq!(b.node.granted_until(), b.now + secs(5));
}

#[test]
fn a_claim_keeps_the_ttl_that_it_was_sent_with() {
    let mut a = Host::last_leader(config("a"));
    a.settle_until("claiming");
    let claim = a.take_claim();
    a.reconfigure(with_ttl("a", 30));
    a.respond(&claim);
    assert_eq!(a.lease_deadline(), claim.sent + ms(4_990));
    a.settle();
    assert_eq!((a.role(), stored_lease(&a).ttl, a.node.config().ttl), ("primary", secs(30), secs(30)));
}

#[test]
fn a_ttl_changed_in_maintenance_mode_is_pending_until_it_ends() {
    let mut a = Host::primary();
    a.command(Command::Pause(true));
    a.settle();
    let notices = a.step(Input::Configure(with_ttl("a", 30).into()));
    assert_eq!(notices, [Event::TtlPending { current: secs(5), pending: secs(30) }]);
    a.settle();
    assert_eq!(a.step(Input::Wake), []);
    assert_eq!((stored_lease(&a).ttl, a.lease_deadline(), a.node.config().ttl), (FOREVER, NEVER, secs(5)));
    assert!(a.node.status(a.now).is_config_pending);
    a.command(Command::Pause(false));
    a.settle();
    assert_eq!((stored_lease(&a).ttl, a.lease_deadline()), (secs(30), a.now + ms(29_940)));
}

#[test]
fn heartbeats_in_maintenance_mode_suit_a_lower_pending_ttl() {
    let mut a = Host::primary_with(with_ttl("a", 30));
    a.command(Command::Pause(true));
    a.settle();
    a.reconfigure(with_ttl("a", 5));
    a.settle();
    let before = a.now;
    heartbeat_once(&mut a);
    assert_eq!((a.node.config().ttl, a.now.since(before)), (secs(30), ms(1_250)));
}

#[test]
fn a_standby_never_shortens_the_timeout_of_a_lease_that_never_expires() {
    let mut b = Host::standby();
    let normal = stored_lease(&b).clone();
    b.write_watched([Record::Lease(LeaseRecord { ttl: FOREVER, ..normal.clone() })]);
    let expiry = b.now + secs(30);
    assert_eq!(b.step(Input::Configure(with_ttl("b", 30).into())), []);
    let notices = b.step(Input::Configure(with_ttl("b", 10).into()));
    assert_eq!(notices, [Event::TtlPending { current: secs(30), pending: secs(10) }]);
    assert_eq!(b.node.lease_expiry(stored_lease(&b)), expiry);
    b.write_watched([Record::Lease(normal)]);
    assert_eq!(b.node.config().ttl, secs(10));
}

#[test]
fn grants_from_maintenance_mode_rule_out_no_early_failover() {
    let mut a = Host::primary_of(&[("b", 200)]);
    a.reconfigure(Config { acks: 1, suspect_after: ms(900), ..config("a") });
    a.settle();
    a.command(Command::Pause(true));
    a.settle();
    a.command(Command::Pause(false));
    a.acknowledge_arms();
    let (resume, late) = (a.take_heartbeat(), a.now + secs(1));
    a.advance(ms(100));
    let asked = a.now;
    a.deliver_grant("b", asked);
    assert!(a.node.is_primary(a.now) && !a.node.is_primary(late), "the store may have a normal lease");
    a.advance(ms(100));
    a.respond(&resume);
    assert!(a.node.is_primary(a.now) && !a.node.is_primary(late), "the grant is dropped");
    a.deliver_grant("b", asked);
    assert!(!a.node.is_primary(late), "so is an open request");
    a.advance(ms(100));
    a.deliver_grant("b", a.now);
    assert!(a.node.is_primary(late));
}

#[test]
fn synchronous_mode_is_turned_on_in_place() {
    let mut a = Host::primary_of(&[("b", 200)]);
    a.reconfigure(Config { acks: 1, ..config("a") });
    assert!(matches!(a.in_flight.as_ref().map(|pending| &pending.operation.op), Some(Op::Require(_))));
    a.settle();
    let quorum = &a.store.quorum_record.as_ref().expect("a quorum record").quorum;
    assert_eq!((a.role(), quorum.acks, quorum.members.len()), ("primary", 1, 1));
}

#[test]
fn turning_synchronous_mode_on_sends_a_heartbeat_and_no_failsafe_request() {
    let base = Config { failsafe: true, suspect_after: ms(900), ..config("a") };
    let mut a = Host::primary_with(base.clone());
    a.advance(secs(1));
    a.reconfigure(Config { acks: 1, ..base });
    assert!(a.node.awaits_heartbeat());
    assert_eq!(a.questions_at(a.now + ms(500)), []);
    assert_ne!(a.questions_at(a.now + ms(600)), []);
}

#[test]
fn enabling_the_health_check_starts_its_timeout() {
    let mut a = Host::primary_of(&[("b", 200)]);
    a.reconfigure(Config { health_age: secs(3), ..config("a") });
    a.peers.clear();
    let timeout = a.now + secs(3);
    crate::health::heartbeat_until(&mut a, timeout - us(1));
    assert_eq!(a.questions_at(a.now), []);
    assert_ne!(a.questions_at(timeout), []);
}

#[test]
fn a_resumed_lease_accepts_a_deadline_from_a_smaller_kill_budget() {
    let old = Host::primary();
    let larger = Config { stop_budget: ms(1_500), ..config("a") };
    let mut a = Host::new(larger, old.durable.clone(), old.store.clone(), old.postgres.clone());
    a.input(Input::Guard(Guard::Armed { epoch: Epoch(2), until: old.kill_deadline() }));
    a.settle();
    assert_eq!(a.role(), "primary");
}

#[test]
fn adjustments_survive_a_reload_and_end_with_the_reloaded_settings() {
    let early = |ttl| Config {
        acks: 1,
        suspect_after: Span::millis(900),
        health_age: secs(3),
        ttl: secs(ttl),
        ..config("b")
    };
    let timings = |b: &Host| (b.node.config().ttl, b.node.config().suspect_after, b.node.config().health_age);
    let mut b = Host::standby_with(early(5));
    b.step(Input::Absence(Some(secs(10))));
    b.reconfigure(early(8));
    assert_eq!((timings(&b), b.node.config().validate()), ((secs(15), Span::ZERO, secs(3)), Ok(())));
    assert_eq!(b.node.config().drift, Span(early(8).drift.0 * 15 / 8));
    b.step(Input::Absence(None));
    assert_eq!(*b.node.config(), early(8));
}
