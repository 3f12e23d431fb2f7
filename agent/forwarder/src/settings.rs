//! Limits and timeouts of a proxy.

use std::net::IpAddr;
use std::time::Duration;

/// Limits and timeouts, which apply to all ports together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of sessions, including held connections. Cancel requests do not count.
    pub max_connections: usize,
    /// Maximum number of connections that wait for a server.
    pub max_held: usize,
    /// How long a connection waits for a server before it is refused.
    pub hold_timeout: Duration,
    /// How long a server may take to accept a connection before another attempt is made.
    pub connect_timeout: Duration,
    /// How long a client may take to send a startup packet, and the only server to answer it.
    pub startup_timeout: Duration,
    /// Number of threads. Zero selects one per CPU, up to eight.
    pub threads: usize,
    /// File descriptors that clients cannot use up. The threads need three each, cancel requests up to eight per
    /// backend, and the others remain for the rest of the process.
    pub reserved_files: usize,
    /// The local address of connections to servers. By default, the kernel chooses it.
    pub source_address: Option<IpAddr>,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_connections: 10_000,
            max_held: 10_000,
            hold_timeout: Duration::from_secs(30),
            connect_timeout: Duration::from_secs(2),
            startup_timeout: Duration::from_secs(10),
            threads: 0,
            reserved_files: 128,
            source_address: None,
        }
    }
}

/// How a port chooses among several backends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Balance {
    /// The backend with the fewest sessions, and equally loaded backends in turn.
    #[default]
    LeastConnections,
    /// The same backend for all connections from one client address, in every proxy.
    Source,
    /// Like `LeastConnections`, but the encrypted connections from one client address share a backend.
    ///
    /// An encrypted cancel request looks like a new session, and must reach the server that runs the query.
    Sticky,
}

/// A port on which the proxy accepts clients.
#[derive(Debug)]
pub struct Listener {
    /// Name of the port in log messages, such as `read-write`.
    pub name: String,
    /// The bound sockets, one for each address.
    pub sockets: Vec<std::net::TcpListener>,
    /// The balancing method.
    pub balance: Balance,
}

impl Listener {
    /// Creates a port with one socket and the default balancing method.
    pub fn new(name: impl Into<String>, socket: std::net::TcpListener) -> Self {
        Self { name: name.into(), sockets: vec![socket], balance: Balance::default() }
    }
}
