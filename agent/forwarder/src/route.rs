//! The routing decisions that the proxy enforces.

use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// A PostgreSQL server. Two values denote the same server only if all fields are equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backend {
    /// The member's name.
    pub name: String,
    /// An IP address without brackets, or a host name, which the proxy resolves.
    pub host: String,
    /// PostgreSQL's port.
    pub port: u16,
    /// Distinguishes successive roles of one member, such as its epochs as primary.
    pub generation: u64,
}

impl Backend {
    /// Describes the server of the member `name`.
    pub fn new(name: impl Into<String>, host: impl Into<String>, port: u16) -> Self {
        Self { name: name.into(), host: host.into(), port, generation: 0 }
    }
}

/// Where the connections of one port go.
///
/// Sessions on a server that is in neither `backends` nor `keep` are cut. Cancel requests go to both lists, subject to
/// `primary`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// Servers that receive new connections.
    pub backends: Vec<Backend>,
    /// Further servers on which established sessions continue.
    pub keep: Vec<Backend>,
    /// The [`boottime`] from which new connections are held. Established sessions continue.
    pub valid_until: Option<Duration>,
    /// The server that may be writable, and the [`boottime`] until which it is confirmed. From then on it gets no cancel
    /// request, and the sessions that a request may be meant for are cut instead.
    pub primary: Option<(Backend, Duration)>,
    /// Whether a connection that finds no server is refused at once instead of held.
    pub refuse: bool,
    /// The lack of a server is planned. The `hold_timeout` of held connections begins when that ends.
    pub is_paused: bool,
    /// Why `backends` is empty or has expired. Refused clients see this text, before authentication.
    pub reason: String,
}

impl Route {
    /// Creates a route to `backends` that has no deadline and cuts the sessions on all other servers.
    pub fn to(backends: Vec<Backend>) -> Self {
        Self { backends, ..Self::default() }
    }
}

/// Reads `CLOCK_BOOTTIME`, which also advances while the host is suspended.
pub fn boottime() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
