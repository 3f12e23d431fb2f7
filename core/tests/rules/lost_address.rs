//! A member whose host has lost the address at which PostgreSQL is reached.

use crate::health::{AGE, heartbeat_until, primary};
use crate::host::*;
use crate::sync_replication::{
    promoted, restarted_leader, run_until, stored_quorum, sync_config, sync_primary, sync_quorum,
    sync_standbys,
};
use primacy_core::policy::address::{LocalAddress, Standbys, Verdict};
use primacy_core::{Config, Event, Input, Span};

/// Reports the address and a working server once a second, for `duration` or until the node has a notice.
fn report(a: &mut Host, address: LocalAddress, duration: Span) -> Vec<Event> {
    let end = a.now + duration;
    loop {
        let notices = a.step(Input::Address(address, Standbys::Disconnected));
        if !notices.is_empty() || a.now >= end {
            return notices;
        }
        a.observe(writable(at(2, 200), &[]));
        a.settle();
        let next = a.now + secs(1);
        heartbeat_until(a, next);
    }
}

#[test]
fn unreachable_primary_hands_over_although_it_answers_the_agent() {
    let mut a = primary(&["b"]);
    report(&mut a, LocalAddress::Lost, secs(5));
    assert_eq!((a.role(), a.node.address_verdict()), ("primary", Verdict::HandOver));
    let until = a.now + AGE;
    a.observe(writable(at(2, 200), &[]));
    heartbeat_until(&mut a, until);
    assert_eq!(a.role(), "leaving");
    let mut events = a.take_events();
    events.retain(|event| !matches!(event, Event::HeartbeatMissed { .. }));
    assert_eq!(events, [Event::AddressLost], "the server is not reported as hung");
}

#[test]
fn returned_address_ends_the_handover() {
    let mut a = primary(&["b"]);
    report(&mut a, LocalAddress::Lost, secs(5));
    assert_eq!(report(&mut a, LocalAddress::Present, secs(20)), []);
    assert_eq!((a.role(), a.node.address_verdict()), ("primary", Verdict::Continue));
}

#[test]
fn synchronous_standbys_stay_electable_while_the_address_is_missing() {
    let instance = |followers| sync_primary(200, followers, sync_standbys(1, &["b"]));
    let mut a = restarted_leader(sync_config(), sync_quorum(1, &["b"]), instance(&[("b", 200)]));
    a.step(Input::Address(LocalAddress::Changed, Standbys::Streaming));
    let noticed = a.now + secs(2);
    run_until(&mut a, |a| a.now >= noticed && a.op().is_none());
    a.observe(instance(&[]));
    let until = a.now + secs(3);
    run_until(&mut a, |a| a.now >= until);
    assert_eq!(stored_quorum(&a), sync_quorum(1, &["b"]));
    a.step(Input::Address(LocalAddress::Present, Standbys::Disconnected));
    run_until(&mut a, |a| stored_quorum(a) != sync_quorum(1, &["b"]));
}

#[test]
fn streaming_standby_replaces_an_absent_one_while_the_address_is_missing() {
    let instance = sync_primary(200, &[("c", 200)], sync_standbys(1, &["b"]));
    let mut a = restarted_leader(Config { chosen: true, ..sync_config() }, sync_quorum(1, &["b"]), instance);
    a.step(Input::Address(LocalAddress::Changed, Standbys::Streaming));
    run_until(&mut a, |a| stored_quorum(a) == sync_quorum(1, &["c"]));
}

#[test]
fn missing_address_does_not_delay_the_activation() {
    let mut b = promoted(sync_config());
    b.step(Input::Address(LocalAddress::Changed, Standbys::Streaming));
    run_until(&mut b, |b| b.role() == "primary");
}

#[test]
fn unreachable_standby_is_not_promoted() {
    let mut b = Host::standby();
    assert!(b.node.eligibility().is_some());
    for _ in 0..2 {
        b.step(Input::Address(LocalAddress::Lost, Standbys::Absent));
        b.now = b.now + secs(5);
    }
    let instance = b.postgres.clone();
    b.observe(instance);
    assert_eq!((b.node.address_verdict(), b.node.eligibility()), (Verdict::Unreachable, None));
}
