//! Cancel requests.

use crate::rig::*;
use std::time::Duration;

#[test]
fn a_request_goes_to_every_server_and_waits_for_them() {
    let rig = Rig::new();
    let open = Fake::new("a");
    let kept = Fake::new("b");
    rig.proxy.publish(0, route(&[&open], &[&kept]));
    for key_length in [4, 32, 256] {
        let request = cancel_request(key_length);
        let mut client = rig.client(&request);
        drop(open.accept(&request));
        let slow = kept.accept(&request);
        client.expect_silence();
        drop(slow);
        assert_eq!(client.rest(), b"");
    }
    assert_eq!(rig.stats().cancel_requests_total, 3);
}

#[test]
fn dead_servers_do_not_keep_a_request_from_the_others() {
    let rig = Rig::with(|limits| limits.connect_timeout = Duration::from_secs(2));
    let unreachable = Fake::unreachable("a");
    let refusing = Fake::refusing("b");
    let working = Fake::new("c");
    rig.route(&[&unreachable, &refusing, &working]);
    let request = cancel_request(4);
    let mut clients: Vec<_> = (0..20).map(|_| rig.client(&request)).collect();
    clients.iter().for_each(|_| drop(working.accept(&request)));
    clients.iter_mut().for_each(|client| assert_eq!(client.rest(), b""));
}

#[test]
fn a_request_after_declined_encryption_goes_to_every_server() {
    let rig = Rig::new();
    let open = Fake::new("a");
    let kept = Fake::new("b");
    rig.proxy.publish(0, route(&[&open], &[&kept]));
    let mut client = rig.client(SSL_REQUEST);
    let request = cancel_request(32);
    open.accept(SSL_REQUEST).tell(&mut client, b"N");
    client.send(&request);
    drop((open.accept(&request), kept.accept(&request)));
    assert_eq!(client.rest(), b"");
}

#[test]
fn requests_pass_at_the_connection_limit() {
    let rig = Rig::with(|limits| limits.max_connections = 1);
    let server = Fake::new("a");
    rig.route(&[&server]);
    let _session = rig.session(&server);
    let request = cancel_request(4);
    let _plain = rig.client(&request);
    server.accept(&request);
    let mut prefers_tls = rig.client(SSL_REQUEST);
    prefers_tls.expect(b"N");
    prefers_tls.send(&request);
    server.accept(&request);
    assert_eq!(rig.stats().refused_limit_total, 0);
}

#[test]
fn sessions_and_requests_come_from_the_source_address() {
    let source = [127, 0, 0, 9].into();
    let rig = Rig::with(|limits| limits.source_address = Some(source));
    let server = Fake::new("a");
    rig.route(&[&server]);
    assert_eq!(rig.session(&server).1.0.peer_addr().unwrap().ip(), source);
    let _client = rig.client(&cancel_request(4));
    assert_eq!(server.accept(&cancel_request(4)).0.peer_addr().unwrap().ip(), source);
}

/// Keeps the sessions on `primary`, whose confirmation lasts for `time`, and on `others`.
fn confirm(rig: &Rig, primary: &Fake, time: Duration, others: &[&Fake]) {
    let mut route = route(&[], &[&[primary], others].concat());
    route.primary = Some((primary.backend.clone(), primacy_forwarder::boottime() + time));
    rig.proxy.publish(0, route);
}

#[test]
fn an_unconfirmed_primary_loses_the_waiting_session_instead() {
    let rig = Rig::with(|limits| limits.connect_timeout = Duration::from_secs(2));
    let primary = Fake::new("a");
    let standby = Fake::new("b");
    let request = cancel_request(4);
    rig.route(&[&primary]);
    let mut idle = rig.session(&primary);
    let (mut client, mut backend) = rig.session(&primary);
    round_trip(&mut idle);
    client.tell(&mut backend, b"commit");
    confirm(&rig, &primary, Duration::ZERO, &[&standby]);
    let mut canceller = rig.client(&request);
    standby.accept(&request);
    assert_eq!(canceller.rest(), b"");
    assert!(primary.try_accept().is_none());
    assert_eq!(client.rest(), b"");
    round_trip(&mut idle);
}

#[test]
fn a_request_waits_for_a_late_confirmation_or_a_failover() {
    let rig = Rig::new();
    let primary = Fake::new("a");
    let request = cancel_request(4);
    for is_confirmed in [true, false] {
        confirm(&rig, &primary, Duration::ZERO, &[]);
        let mut canceller = rig.client(&request);
        canceller.expect_silence();
        assert!(primary.try_accept().is_none());
        if is_confirmed {
            confirm(&rig, &primary, NEVER, &[]);
            primary.accept(&request);
        } else {
            rig.route(&[]);
        }
        assert_eq!(canceller.rest(), b"");
        assert!(primary.try_accept().is_none());
    }
}
