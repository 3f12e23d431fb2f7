//! Endpoints that never respond. These tests need no etcd.

use std::io::Read;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use primacy_etcd::{Client, Config, Error, Instant};
use primacy_tls::{Files, ServerVerification};

use crate::cluster::soon;

/// A client of one address, with a short timeout.
fn client_of(address: SocketAddr, tls: Option<primacy_tls::Client>) -> Client {
    let try_timeout = Duration::from_millis(50);
    Client::new(Config { try_timeout, tls, ..Config::new([address.to_string()]) }).expect("a client")
}

#[tokio::test]
async fn timed_out_attempts_leak_no_connections() {
    let unchecked = primacy_tls::Client::new(Files::default(), ServerVerification::Nothing, "h2")
        .expect("no file is needed");
    for tls in [None, Some(unchecked)] {
        let listener = TcpListener::bind("127.0.0.1:0").expect("listen");
        let client = client_of(listener.local_addr().expect("an address"), tls);
        for _ in 0..10 {
            let error = client.range("/a", soon()).await.expect_err("the endpoint never responds");
            assert!(matches!(error, Error::NotSent { .. }), "the cluster ID is unknown: {error:?}");
        }
        // Wait for the client's own time limit on pending handshakes.
        tokio::time::sleep(Duration::from_secs(4)).await;
        for _ in 0..10 {
            let (mut stream, _) = listener.accept().expect("a connection");
            stream.set_read_timeout(Some(Duration::from_secs(5))).expect("a timeout");
            stream.read_to_end(&mut Vec::new()).expect("the client has closed it");
        }
    }
}

#[tokio::test]
async fn connect_timeout_is_not_sent() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("listen");
    let address = listener.local_addr().expect("an address");
    // Fill the accept queue. The kernel then drops further connection attempts, like an unreachable host.
    let timeout = Duration::from_millis(200);
    let mut queue = Vec::new();
    while let Ok(stream) = TcpStream::connect_timeout(&address, timeout) {
        queue.push(stream);
    }
    let error = client_of(address, None).put("/a", "1", None, soon()).await.expect_err("no connection");
    assert!(matches!(error, Error::NotSent { .. }), "{error:?}");
}

#[tokio::test]
async fn expired_deadline_neither_sends_nor_rotates() {
    let endpoints = ["127.0.0.1:1", "127.0.0.1:2"];
    let client = Client::new(Config::new(endpoints)).expect("a client");
    let error = client.put("/a", "1", None, Instant::now()).await.expect_err("too late");
    assert!(matches!(error, Error::NotSent { .. }), "{error:?}");
    assert_eq!(client.current_endpoint().to_string(), endpoints[0]);
}
