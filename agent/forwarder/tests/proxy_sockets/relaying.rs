//! Established sessions: copying, closing, cutting and draining.

use crate::rig::*;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

fn started() -> (Rig, Fake) {
    let rig = Rig::new();
    let server = Fake::new("a");
    rig.route(&[&server]);
    (rig, server)
}

/// Writes until the sockets on the way are full, and returns the bytes written.
fn fill(peer: &mut Peer) -> Vec<u8> {
    let data: Vec<u8> = (0..64 << 20).map(|index: u32| (index % 251) as u8).collect();
    peer.0.set_write_timeout(Some(Duration::from_millis(300))).unwrap();
    let mut written = 0;
    while let Ok(count) = peer.0.write(&data[written..]) {
        written += count;
        assert!(written < data.len(), "the proxy buffers without limit");
    }
    data[..written].to_vec()
}

#[test]
fn direct_tls_and_gss_encryption_pass_through() {
    let (rig, server) = started();
    for (request, answer) in [(CLIENT_HELLO, &b"\x16hello"[..]), (GSS_REQUEST, b"G")] {
        let mut client = rig.client(b"");
        request.chunks(1).for_each(|byte| client.send(byte));
        let mut backend = server.accept(request);
        backend.tell(&mut client, answer);
        round_trip(&mut (client, backend));
    }
}

#[test]
fn a_peer_that_does_not_read_stalls_only_its_own_direction() {
    let (rig, server) = started();
    let (mut client, mut backend) = rig.session(&server);
    let result = fill(&mut backend);
    client.tell(&mut backend, b"query");
    let copy = fill(&mut client);
    let mut others: Vec<_> = (0..4).map(|_| rig.session(&server)).collect();
    others.iter_mut().for_each(round_trip);
    client.expect(&result);
    backend.expect(&copy);
}

#[test]
fn a_client_that_closes_its_half_still_gets_the_result() {
    let (rig, server) = started();
    let (mut client, mut backend) = rig.session(&server);
    client.send(b"query");
    client.0.shutdown(Shutdown::Write).unwrap();
    assert_eq!(backend.rest(), b"query");
    let result = fill(&mut backend);
    drop(backend);
    assert!(client.rest() == result);
    rig.wait_sessions(0);
}

/// Otherwise each session would leave one of the proxy's local ports in TIME_WAIT.
#[test]
fn the_server_gets_time_to_close_first() {
    let (rig, server) = started();
    let (client, mut backend) = rig.session(&server);
    let start = std::time::Instant::now();
    drop(client);
    assert_eq!(backend.rest(), b"");
    assert!(start.elapsed() >= Duration::from_millis(200));
}

#[test]
fn the_last_message_of_a_server_reaches_a_client_that_is_still_sending() {
    let (rig, server) = started();
    let (mut client, mut backend) = rig.session(&server);
    fill(&mut client);
    backend.send(&error("57P01"));
    drop(backend);
    client.expect_error("57P01", "not now");
    // The session ends although the client keeps its socket.
    rig.wait_sessions(0);
}

#[test]
fn a_client_that_resets_its_connection_ends_the_session() {
    let (rig, server) = started();
    let (client, mut backend) = rig.session(&server);
    fill(&mut backend);
    drop(client);
    assert_eq!(backend.rest(), b"");
    rig.wait_sessions(0);
}

#[test]
fn a_route_cuts_exactly_the_sessions_on_servers_that_it_omits() {
    let (rig, deposed) = started();
    let kept = Fake::new("b");
    let mut idle = rig.session(&deposed);
    let mut stalled = rig.session(&deposed);
    let queued = fill(&mut stalled.0);
    rig.proxy.publish(0, route(&[&kept], &[&deposed]));
    let mut other = rig.session(&kept);
    round_trip(&mut idle);
    rig.proxy.publish(0, route(&[], &[&kept]));
    assert_eq!(idle.0.rest(), b"");
    assert_eq!(idle.1.0.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    wait_until("both sessions are cut", || rig.stats().cut_total == 2);
    assert!(stalled.1.rest().len() < queued.len());
    round_trip(&mut other);
}

#[test]
fn no_byte_is_forwarded_after_a_cut() {
    let (rig, mut server) = started();
    for _ in 0..20 {
        let (mut client, mut backend) = rig.session(&server);
        server.backend.generation += 1;
        rig.route(&[&server]);
        // The proxy's thread may be inside its last read for a moment.
        std::thread::sleep(Duration::from_millis(1));
        let _ = client.0.write(b"commit");
        assert_eq!(backend.rest(), b"");
    }
}

#[test]
fn a_drain_closes_the_port_and_waits_for_sessions_and_held_clients() {
    let (rig, server) = started();
    let mut session = rig.session(&server);
    rig.proxy.publish(0, route(&[], &[&server]));
    let mut held = rig.client(STARTUP);
    rig.wait_held(1);
    std::thread::scope(|scope| {
        let drain = scope.spawn(|| block_on(rig.proxy.drain(NEVER)));
        wait_until("the port is closed", || TcpStream::connect(rig.address).is_err());
        round_trip(&mut session);
        rig.route(&[&server]);
        let backend = server.admit(&mut held);
        assert!(!drain.is_finished());
        drop((session, held, backend));
        assert_eq!(drain.join().unwrap(), 0);
    });
}

#[test]
fn the_drain_timeout_cuts_sessions_and_refuses_held_clients() {
    let (rig, server) = started();
    let (mut client, _backend) = rig.session(&server);
    rig.proxy.publish(0, route(&[], &[&server]));
    let mut held = rig.client(STARTUP);
    rig.wait_held(1);
    assert_eq!(block_on(rig.proxy.drain(Duration::from_millis(100))), 2);
    assert_eq!(client.rest(), b"");
    held.expect_error("57P03", "shutting down");
}

#[test]
fn dropping_the_proxy_closes_everything() {
    let (rig, server) = started();
    let (mut client, mut backend) = rig.session(&server);
    let address = rig.address;
    block_on(async { drop(rig) });
    assert!(client.rest().is_empty() && backend.rest().is_empty());
    wait_until("the port is closed", || TcpStream::connect(address).is_err());
}
