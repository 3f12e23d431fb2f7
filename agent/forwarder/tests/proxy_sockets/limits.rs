//! Invalid input, slow clients and the limits on connections and open files.

use crate::rig::*;
use primacy_forwarder::Limits;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs::File;
use std::time::Duration;

#[test]
fn garbage_never_reaches_a_server() {
    let rig = Rig::new();
    let server = Fake::new("a");
    rig.route(&[&server]);
    let mut session = rig.session(&server);
    let wrong_lengths: [&[u8]; 6] = [
        b"GET / HTTP/1.1\r\n\r\n",
        b"\0\0\0\0",
        b"\xff\xff\xff\xff",
        b"\0\0\0\x09\x04\xd2\x16\x2f\0",
        &cancel_request(0),
        &cancel_request(257),
    ];
    for bytes in wrong_lengths {
        rig.client(bytes).expect_error("08P01", "invalid length");
    }
    rig.client(b"\0\0\0\x08\0\x02\0\0").expect_error("08P01", "unsupported frontend protocol");
    for bytes in [&b"\x16\x03\x01\0\0"[..], b"\x16\x03\x01\xff\xff", b"\x16\x03\x01\0\x01\x02", b"\x16abcd"] {
        rig.client(bytes).expect_error("08P01", "invalid TLS");
    }
    round_trip(&mut session);
    assert!(server.try_accept().is_none());
    assert_eq!(rig.stats().invalid_total, 11);
}

#[test]
fn encryption_is_negotiated_once() {
    let rig = Rig::new();
    let server = Fake::new("a");
    rig.route(&[&server]);
    // A StartupMessage after `S` must not be sent to a server in plain text.
    for (answer, next) in [(b"N", SSL_REQUEST), (b"N", CLIENT_HELLO), (b"S", STARTUP)] {
        let mut client = rig.client(&[SSL_REQUEST, next].concat());
        let mut backend = server.accept(SSL_REQUEST);
        backend.tell(&mut client, answer);
        assert_eq!(backend.rest(), b"");
        assert!(!client.rest().is_empty());
    }
    assert_eq!(rig.stats().invalid_total, 3);
}

#[test]
fn an_incomplete_startup_packet_times_out() {
    let rig = Rig::with(|limits| limits.startup_timeout = Duration::from_millis(100));
    for bytes in [b"", &STARTUP[..10], &CLIENT_HELLO[..9]] {
        rig.client(bytes).expect_error("08P01", "startup timeout");
    }
}

#[test]
fn silent_clients_make_room_for_others() {
    let rig = Rig::with(|limits| limits.max_connections = 2);
    let server = Fake::new("a");
    rig.route(&[&server]);
    let mut session = rig.session(&server);
    let mut silent: Vec<_> = (0..200).map(|_| rig.client(b"\0")).collect();
    round_trip(&mut rig.session(&server));
    round_trip(&mut session);
    assert_eq!(silent[0].rest(), b"");
    silent[199].expect_silence();
}

#[test]
fn the_connection_limit_refuses_with_a_reason_until_a_session_ends() {
    let rig = Rig::with(|limits| limits.max_connections = 2);
    let server = Fake::new("a");
    rig.route(&[&server]);
    let mut first = rig.session(&server);
    let second = rig.session(&server);
    let mut client = rig.client(SSL_REQUEST);
    client.expect(b"N");
    client.send(STARTUP);
    client.expect_error("53300", "max_connections is 2");
    round_trip(&mut first);
    drop(second);
    rig.wait_sessions(1);
    let _second = rig.session(&server);
    rig.client(STARTUP).expect_error("53300", "max_connections is 2");
    let limits = Limits { max_connections: 3, hold_timeout: Duration::MAX, ..Limits::default() };
    rig.proxy.set_limits(limits);
    round_trip(&mut rig.session(&server));
    assert_eq!(rig.stats().refused_limit_total, 2);
}

/// Returns whether this process runs only the test `name`. If not, runs that test in a new process.
///
/// The limit on open files applies to a whole process.
fn runs_alone(name: &str) -> bool {
    const MARKER: &str = "PRIMACY_TEST_ALONE";
    if std::env::var_os(MARKER).is_some() {
        return true;
    }
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    let output = command.args(["--exact", name]).env(MARKER, "1").output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("1 passed"), "{text}");
    false
}

#[test]
fn running_out_of_file_descriptors_only_delays_new_clients() {
    if !runs_alone("limits::running_out_of_file_descriptors_only_delays_new_clients") {
        return;
    }
    setrlimit(Resource::Nofile, Rlimit { current: Some(64), maximum: Some(300) }).unwrap();
    let rig = Rig::new();
    let server = Fake::new("a");
    assert_eq!((getrlimit(Resource::Nofile).current, rig.proxy.max_connections()), (Some(300), 22));
    rig.route(&[&server]);
    let mut session = rig.session(&server);
    let mut files: Vec<_> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    files.pop();
    let mut client = rig.client(STARTUP);
    client.expect_silence();
    round_trip(&mut session);
    // One descriptor is enough to accept the client, but not to connect to the server.
    files.pop();
    rig.wait_held(1);
    drop(files);
    server.admit(&mut client);
    assert_eq!(rig.stats().connect_failures_total, 0);
}
