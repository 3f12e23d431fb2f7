//! Connections that no server has answered yet: holding, retrying, balancing and refusing.

use crate::rig::*;
use primacy_forwarder::{Balance, Route, boottime};
use std::time::Duration;

const SHORT: Duration = Duration::from_millis(200);

#[test]
fn a_connection_is_held_until_there_is_a_route() {
    let rig = Rig::new();
    let server = Fake::new("a");
    let mut client = rig.client(STARTUP);
    rig.wait_held(1);
    block_on(rig.proxy.attention());
    rig.route(&[&server]);
    server.admit(&mut client);
    let stats = rig.stats();
    assert_eq!((stats.held, stats.held_total, stats.routed_total), (0, 1, 1));
}

#[test]
fn a_held_client_that_leaves_frees_its_place() {
    let rig = Rig::new();
    let client = rig.client(SSL_REQUEST);
    rig.wait_held(1);
    drop(client);
    rig.wait_held(0);
}

#[test]
fn the_hold_timeout_gives_the_reason_after_declining_encryption() {
    let rig = Rig::with(|limits| limits.hold_timeout = SHORT);
    let route = Route { reason: "the cluster has\0no leader".into(), ..Route::default() };
    rig.proxy.publish(0, route);
    let mut client = rig.client(GSS_REQUEST);
    for next in [SSL_REQUEST, STARTUP] {
        client.expect(b"N");
        client.send(next);
    }
    client.expect_error("57P03", "the cluster has no leader (hold_timeout is 200ms)");
    assert_eq!(rig.client(CLIENT_HELLO).rest(), [21, 3, 3, 0, 2, 2, 80]);
    assert_eq!(rig.stats().refused_unavailable_total, 2);
}

#[test]
fn the_hold_timeout_begins_after_a_planned_pause() {
    let rig = Rig::with(|limits| limits.hold_timeout = SHORT);
    let paused = Route { is_paused: true, ..Route::default() };
    rig.proxy.publish(0, paused);
    let mut client = rig.client(STARTUP);
    rig.wait_held(1);
    std::thread::sleep(SHORT * 3);
    assert_eq!(rig.stats().refused_unavailable_total, 0);
    rig.proxy.publish(0, Route::default());
    client.expect_error("57P03", "hold_timeout is 200ms");
}

#[test]
fn max_held_and_a_refusing_route_end_the_wait() {
    let rig = Rig::with(|limits| limits.max_held = 1);
    let mut held = rig.client(STARTUP);
    rig.wait_held(1);
    rig.client(STARTUP).expect_error("57P03", "max_held is 1");
    let route = Route { refuse: true, reason: "no standby".into(), ..Route::default() };
    rig.proxy.publish(0, route);
    held.expect_error("57P03", "no standby");
}

#[test]
fn an_expired_route_holds_new_connections_and_cuts_none() {
    let rig = Rig::new();
    let server = Fake::new("a");
    let publish = |deadline| {
        let mut route = route(&[&server], &[]);
        route.valid_until = Some(deadline);
        rig.proxy.publish(0, route);
    };
    publish(boottime() + NEVER);
    let mut session = rig.session(&server);
    let mut client = rig.client(STARTUP);
    let mut late = server.accept(STARTUP);
    publish(boottime() + SHORT);
    std::thread::sleep(SHORT);
    late.send(AUTHENTICATION_OK);
    rig.wait_held(1);
    client.expect_silence();
    round_trip(&mut session);
    publish(boottime() + NEVER);
    server.admit(&mut client);
}

#[test]
fn a_refused_connection_is_retried() {
    let rig = Rig::new();
    let server = Fake::refusing("a");
    rig.route(&[&server]);
    let mut clients: Vec<_> = (0..5).map(|_| rig.client(STARTUP)).collect();
    rig.wait_held(5);
    server.listen();
    let mut backends = Vec::new();
    for _ in &clients {
        backends.push(server.accept(STARTUP));
        backends.last_mut().unwrap().send(AUTHENTICATION_OK);
    }
    clients.iter_mut().for_each(|client| client.expect(AUTHENTICATION_OK));
    assert!(rig.stats().connect_failures_total > 0);
}

#[test]
fn held_connections_share_the_attempts_on_a_failing_server() {
    let rig = Rig::new();
    let server = Fake::refusing("a");
    rig.route(&[&server]);
    let _clients: Vec<_> = (0..50).map(|_| rig.client(STARTUP)).collect();
    rig.wait_held(50);
    let start = std::time::Instant::now();
    let before = rig.stats().connect_failures_total;
    wait_until("further attempts fail", || rig.stats().connect_failures_total >= before + 5);
    assert!(start.elapsed() >= Duration::from_millis(150));
}

#[test]
fn a_new_route_interrupts_a_connect_that_hangs() {
    let rig = Rig::new();
    let old = Fake::unreachable("a");
    let new = Fake::new("b");
    rig.route(&[&old]);
    let mut client = rig.client(STARTUP);
    rig.wait_sessions(1);
    rig.route(&[&new]);
    new.admit(&mut client);
}

#[test]
fn dead_standbys_are_skipped() {
    let rig = Rig::with(|limits| limits.connect_timeout = Duration::from_secs(1));
    let frozen = Fake::new("c");
    let working = Fake::new("d");
    let refusing = Fake::refusing("a");
    let unreachable = Fake::unreachable("b");
    rig.route(&[&refusing, &unreachable, &frozen, &working]);
    let _sessions: Vec<_> = (0..3).map(|_| rig.session(&working)).collect();
    assert!(rig.stats().connect_failures_total >= 3);
}

#[test]
fn only_the_startup_packet_is_repeated_on_the_next_server() {
    let rig = Rig::new();
    let old = Fake::new("a");
    let new = Fake::new("b");
    rig.route(&[&old]);
    let mut client = rig.client(&[STARTUP, b"early query"].concat());
    let mut abandoned = old.accept(STARTUP);
    rig.proxy.publish(0, route(&[&new], &[&old]));
    new.admit(&mut client).expect(b"early query");
    assert_eq!(abandoned.rest(), b"");
}

#[test]
fn a_tls_handshake_moves_until_the_server_has_answered_it() {
    let rig = Rig::new();
    let old = Fake::new("a");
    let new = Fake::new("b");
    rig.route(&[&old]);
    let mut client = rig.client(SSL_REQUEST);
    let mut abandoned = old.accept(SSL_REQUEST);
    abandoned.tell(&mut client, b"S");
    client.tell(&mut abandoned, CLIENT_HELLO);
    rig.route(&[&new]);
    let mut backend = new.accept(SSL_REQUEST);
    backend.send(b"S");
    backend.expect(CLIENT_HELLO);
    backend.tell(&mut client, b"\x16hello");
    round_trip(&mut (client, backend));
}

#[test]
fn a_server_that_is_starting_or_stopping_is_hidden_from_the_client() {
    let rig = Rig::new();
    let server = Fake::new("a");
    rig.route(&[&server]);
    let mut client = rig.client(SSL_REQUEST);
    let mut backend = server.accept(SSL_REQUEST);
    backend.tell(&mut client, b"N");
    client.tell(&mut backend, STARTUP);
    error("57P03").chunks(1).for_each(|byte| backend.send(byte));
    let negotiation = b"v\0\0\0\x0c\0\x03\0\0\0\0\0\0";
    server.accept(STARTUP).send(&[&negotiation[..], &error("57P03")].concat());
    server.accept(STARTUP).send(&error("57P01"));
    drop(server.accept(STARTUP));
    server.accept(STARTUP).tell(&mut client, &[negotiation, AUTHENTICATION_OK].concat());
}

#[test]
fn other_errors_reach_the_client() {
    let rig = Rig::new();
    let server = Fake::new("a");
    rig.route(&[&server]);
    for answer in [error("28000"), error("53300"), b"Ecould not fork\0".to_vec(), b"E\0\0\0\x04".to_vec()] {
        let mut client = rig.client(STARTUP);
        server.accept(STARTUP).send(&answer);
        assert_eq!(client.rest(), answer);
    }
    assert_eq!(rig.stats().connect_failures_total, 0);
}

#[test]
fn a_packet_that_the_server_rejects_silently_does_not_mark_it_as_failing() {
    let rig = Rig::new();
    let server = Fake::new("a");
    rig.route(&[&server]);
    let mut client = rig.client(CLIENT_HELLO);
    (0..3).for_each(|_| drop(server.accept(CLIENT_HELLO)));
    assert_eq!(client.rest(), b"");
    assert_eq!(rig.stats().connect_failures_total, 0);
}

#[test]
fn a_host_name_is_resolved() {
    let rig = Rig::new();
    let mut server = Fake::new("a");
    server.backend.host = "localhost".into();
    rig.route(&[&server]);
    (0..2).for_each(|_| round_trip(&mut rig.session(&server)));
}

#[test]
fn the_server_with_the_fewest_sessions_is_chosen() {
    let rig = Rig::new();
    let first = Fake::new("a");
    let second = Fake::new("b");
    rig.route(&[&first]);
    let _old: Vec<_> = (0..3).map(|_| rig.session(&first)).collect();
    rig.route(&[&first, &second]);
    let _new: Vec<_> = (0..3).map(|_| rig.session(&second)).collect();
    assert_eq!(rig.stats().sessions, [(first.backend, 3), (second.backend, 3)]);
}

#[test]
fn source_balancing_chooses_the_same_server_in_every_proxy() {
    let [a, b, c] = ["a", "b", "c"].map(Fake::new);
    let mut clients = Vec::new();
    let chosen = [[&a, &b, &c], [&c, &a, &b]].map(|order| {
        let rig = Rig::balanced(Balance::Source, |_| {});
        rig.route(&order);
        clients.extend((0..4).map(|_| rig.client(SSL_REQUEST)));
        rig.wait_sessions(4);
        rig.stats().sessions.into_iter().find(|(_, sessions)| *sessions == 4).expect("sessions were spread")
    });
    assert_eq!(chosen[0], chosen[1]);
}
