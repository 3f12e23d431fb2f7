//! Loopback ports for the servers that tests start. The tests of several crates include this file.

use std::net::TcpStream;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Reserves a port until this process exits, so that a server can start and restart on it.
///
/// The port is outside the range from which the kernel serves outgoing connections and `bind` with port 0. An abstract
/// socket that is named after it excludes the other tests, whichever process and user runs them.
pub(crate) fn reserve_port() -> u16 {
    let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let mut bounds = range.split_whitespace().filter_map(|bound| bound.parse().ok());
    let ephemeral = bounds.next().unwrap_or(32_768)..=bounds.next().unwrap_or(60_999);
    let (inside, outside): (Vec<u16>, _) = (20_000..=u16::MAX).partition(|port| ephemeral.contains(port));
    let reserve = |port: &u16| {
        let name = SocketAddr::from_abstract_name(format!("primacy-test-port-{port}"));
        // A trial listener could live on in a child that another thread is starting, so the test is a connection.
        name.and_then(|name| UnixDatagram::bind_addr(&name)).map(std::mem::forget).is_ok()
            && TcpStream::connect(("127.0.0.1", *port)).is_err()
    };
    outside.into_iter().chain(inside).find(reserve).expect("a free port")
}
