//! The TCP sockets, routes and addresses of this host.

use crate::proc::{self, FileTarget};
use std::collections::BTreeSet;
use std::fs::read_to_string;
use std::io;
use std::net::Ipv4Addr;

/// A row of the kernel's table of TCP sockets.
#[derive(Clone, Copy, Debug)]
pub struct TcpSocket {
    /// The local port.
    pub port: u16,
    /// Whether it accepts connections.
    pub is_listening: bool,
    /// The bytes that the peer has not acknowledged.
    pub unacknowledged: u32,
    /// How often the oldest packet was sent again.
    pub retransmissions: u32,
    inode: u64,
}

impl TcpSocket {
    /// `procfs` omits the retransmissions.
    fn parse(line: &str) -> Option<TcpSocket> {
        const LISTEN: &str = "0A";
        let columns: Vec<&str> = line.split_whitespace().collect();
        let [_, local, _, state, queues, _, retransmissions, _, _, inode, ..] = columns[..] else {
            return None;
        };
        Some(TcpSocket {
            port: u16::from_str_radix(local.split_once(':')?.1, 16).ok()?,
            is_listening: state == LISTEN,
            unacknowledged: u32::from_str_radix(queues.split_once(':')?.0, 16).ok()?,
            retransmissions: u32::from_str_radix(retransmissions, 16).ok()?,
            inode: inode.parse().ok()?,
        })
    }
}

/// The TCP sockets in the network namespace of a process.
fn visible_sockets(pid: u32) -> Vec<TcpSocket> {
    let tables =
        ["tcp", "tcp6"].map(|name| read_to_string(format!("/proc/{pid}/net/{name}")).unwrap_or_default());
    tables.iter().flat_map(|table| table.lines()).filter_map(TcpSocket::parse).collect()
}

fn socket_inodes(pid: u32) -> io::Result<BTreeSet<u64>> {
    let files = proc::open_files(pid)?.into_iter();
    Ok(files
        .filter_map(|file| if let FileTarget::Socket(inode) = file.target { Some(inode) } else { None })
        .collect())
}

/// The TCP sockets that a process has open.
///
/// # Errors
/// As [`proc::open_files`].
pub fn sockets_of(pid: u32) -> io::Result<Vec<TcpSocket>> {
    let inodes = socket_inodes(pid)?;
    Ok(visible_sockets(pid).into_iter().filter(|socket| inodes.contains(&socket.inode)).collect())
}

/// The processes that listen on a TCP port. Only root can see those of other users.
pub fn listeners(port: u16) -> Vec<u32> {
    let mut sockets = visible_sockets(std::process::id());
    sockets.retain(|socket| socket.is_listening && socket.port == port);
    let mut pids = proc::pids().unwrap_or_default();
    pids.retain(|pid| {
        socket_inodes(*pid).is_ok_and(|open| sockets.iter().any(|socket| open.contains(&socket.inode)))
    });
    pids
}

/// An IPv4 route.
#[derive(Clone, Debug)]
pub struct Route {
    /// The name of its interface.
    pub interface: String,
    /// The destination.
    pub network: Ipv4Addr,
    /// The destination's mask, which is 0 for a default route.
    pub mask: Ipv4Addr,
    /// Of two routes, the one with the lower number is used.
    pub metric: u32,
}

/// The IPv4 routes of this host.
pub fn routes() -> Vec<Route> {
    let entries = procfs::net::route().unwrap_or_default().into_iter();
    entries
        .map(|entry| Route {
            interface: entry.iface,
            network: entry.destination,
            mask: entry.mask,
            metric: entry.metrics,
        })
        .collect()
}

/// The IPv4 addresses of this host.
pub fn local_addresses() -> BTreeSet<Ipv4Addr> {
    let mut found = BTreeSet::new();
    let mut leaf = None;
    // The routes of an address follow the line with that address.
    for line in read_to_string("/proc/net/fib_trie").unwrap_or_default().lines().map(str::trim) {
        if let Some(address) = line.strip_prefix("|-- ") {
            leaf = address.parse::<Ipv4Addr>().ok();
        } else if line == "/32 host LOCAL" {
            found.extend(leaf);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_loopback_address_and_a_socket_on_it() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let own = sockets_of(std::process::id()).expect("its own sockets");
        assert!(own.iter().any(|socket| socket.is_listening && socket.port == port));
        assert!(listeners(port).contains(&std::process::id()));
        assert!(local_addresses().contains(&Ipv4Addr::LOCALHOST));
    }
}
