//! Holding and balancing connections that ask for TLS.

use crate::rig::*;
use primacy_forwarder::Balance;
use std::time::Duration;

/// Lets the proxy's probe receive `answer` to its SSLRequest.
fn probe(rig: &Rig, answer: &[u8]) {
    let server = Fake::new("probed");
    std::thread::scope(|scope| {
        scope.spawn(|| server.accept(SSL_REQUEST).send(answer));
        block_on(rig.proxy.probe(server.backend.clone())).unwrap();
    });
}

#[test]
fn an_ssl_request_is_answered_without_a_working_server() {
    let unreachable = Fake::unreachable("a");
    let frozen = Fake::new("b");
    let new = Fake::new("c");
    let waiting = [&[][..], &[&unreachable], &[&frozen]].map(|route| {
        let rig = Rig::new();
        rig.route(route);
        let client = rig.client(SSL_REQUEST);
        probe(&rig, b"S");
        (rig, client)
    });
    for (rig, mut client) in waiting {
        client.expect(b"S");
        client.send(CLIENT_HELLO);
        rig.route(&[&new]);
        let mut backend = new.accept(SSL_REQUEST);
        backend.send(b"S");
        backend.expect(CLIENT_HELLO);
        backend.tell(&mut client, b"\x16hello");
    }
}

#[test]
fn the_latest_answer_of_a_server_is_repeated() {
    let rig = Rig::new();
    let server = Fake::new("a");
    probe(&rig, b"S");
    rig.route(&[&server]);
    let mut earlier = rig.client(SSL_REQUEST);
    server.accept(SSL_REQUEST).tell(&mut earlier, b"N");
    rig.route(&[]);
    let mut client = rig.client(SSL_REQUEST);
    client.expect(b"N");
    client.send(STARTUP);
    rig.route(&[&server]);
    server.admit(&mut client);
}

#[test]
fn the_unencrypted_attempt_after_a_tls_alert_is_not_held_again() {
    let rig = Rig::with(|limits| limits.hold_timeout = Duration::from_millis(200));
    assert_eq!(rig.client(CLIENT_HELLO).rest()[0], 21);
    rig.client(STARTUP).expect_error("57P03", "hold_timeout");
    assert_eq!(rig.stats().held_total, 1);
}

#[test]
fn sticky_balancing_keeps_only_encrypted_connections_together() {
    for (answer, packet, expected) in [
        (b"S", SSL_REQUEST, [0, 4]),
        (b"S", CLIENT_HELLO, [0, 4]),
        (b"S", STARTUP, [2, 2]),
        (b"N", SSL_REQUEST, [2, 2]),
    ] {
        let rig = Rig::balanced(Balance::Sticky, |_| {});
        let first = Fake::new("a");
        let second = Fake::new("b");
        probe(&rig, answer);
        rig.route(&[&first, &second]);
        let _clients = [(); 4].map(|()| rig.client(packet));
        rig.wait_sessions(4);
        let mut sessions: Vec<_> = rig.stats().sessions.into_iter().map(|(_, count)| count).collect();
        sessions.sort();
        assert_eq!(sessions, expected, "{}", packet.escape_ascii());
    }
}

#[test]
fn an_encrypted_connection_follows_the_oldest_query_after_sessions_have_moved() {
    let rig = Rig::balanced(Balance::Sticky, |_| {});
    let old = Fake::new("a");
    let new = Fake::new("b");
    let connect = |server: &Fake| {
        let mut client = rig.client(CLIENT_HELLO);
        let mut backend = server.accept(CLIENT_HELLO);
        backend.tell(&mut client, b"\x16hello");
        (client, backend)
    };
    rig.route(&[&old]);
    let (mut client, mut backend) = connect(&old);
    rig.proxy.publish(0, route(&[&new], &[&old]));
    let [(mut moved, mut its_backend), _second, _third] = [&new; 3].map(connect);
    rig.route(&[&old, &new]);
    client.tell(&mut backend, b"query");
    moved.tell(&mut its_backend, b"later query");
    connect(&old);
    backend.tell(&mut client, b"cancelled");
    connect(&new);
}
