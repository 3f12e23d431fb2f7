//! The table of names, with the result of each one's last lookup.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// How long a lookup is awaited before the previous result is used. It leaves time for a handshake within a store's request timeout.
pub(crate) const PATIENCE: Duration = Duration::from_millis(100);

/// How long after its start a lookup is awaited for an access decision.
pub(crate) const ACCESS_PATIENCE: Duration = Duration::from_secs(1);

/// For this long after a lookup has exceeded [`ACCESS_PATIENCE`], access decisions await the next one only for [`PATIENCE`].
pub(crate) const OUTAGE_MEMORY: Duration = Duration::from_secs(60);

/// A lookup that takes this long is logged. It is the shortest timeout that `resolv.conf` can set.
const SLOW: Duration = Duration::from_secs(1);

/// The shortest time between two warnings about one name.
const WARNING_INTERVAL: Duration = Duration::from_secs(300);

static NAMES: Mutex<BTreeMap<String, watch::Sender<Name>>> = Mutex::new(BTreeMap::new());

/// The result of a lookup.
pub(crate) enum Outcome {
    /// The name has addresses.
    Found {
        /// The addresses, with port 0.
        addresses: Vec<SocketAddr>,
        /// Whether the hosts file lists one of them for the name.
        is_from_hosts_file: bool,
    },
    /// The lookup has failed, and the name may still exist.
    Failed(io::Error),
    /// The lookup has failed, and the name servers confirm that the name has no address.
    Deleted(io::Error),
}

#[derive(Default)]
pub(crate) struct Name {
    /// The last known addresses, with port 0. Those that a new answer repeats keep their order.
    pub(crate) addresses: Vec<SocketAddr>,
    /// The addresses and ports that have failed, the most recent one last.
    demoted: Vec<SocketAddr>,
    /// Why the last lookup has failed.
    pub(crate) error: Option<String>,
    /// Whether the hosts file listed one of the addresses when they were found.
    is_from_hosts_file: bool,
    /// Whether the name is deleted. Only a lookup that finds addresses resets it.
    pub(crate) is_withdrawn: bool,
    /// Whether the last finished lookup has exceeded [`ACCESS_PATIENCE`].
    was_late: bool,
    /// The start of the running lookup. There is at most one, because the C library cannot be interrupted.
    pub(crate) started: Option<Instant>,
    pub(crate) finished: Option<Instant>,
    warned: Option<Instant>,
}

impl Name {
    pub(crate) fn has_result(&self) -> bool {
        self.finished.is_some() || !self.addresses.is_empty()
    }

    /// Whether a lookup is running.
    pub(crate) fn is_running(&self) -> bool {
        self.started.is_some()
    }

    /// How long after its start a lookup is awaited for an access decision that is made at `now`.
    pub(crate) fn access_patience(&self, now: Instant) -> Duration {
        let is_recent = self.finished.is_some_and(|at| now.duration_since(at) < OUTAGE_MEMORY);
        if self.was_late && is_recent { PATIENCE } else { ACCESS_PATIENCE }
    }

    /// Records that the hosts file does not list the name. Returns whether that withdraws it.
    pub(crate) fn withdraw_if_from_hosts_file(&mut self) -> bool {
        let is_removed = self.is_from_hosts_file && !self.is_withdrawn;
        self.is_withdrawn |= is_removed;
        is_removed
    }

    /// Replaces the addresses with `found`.
    fn replace_addresses(&mut self, found: Vec<SocketAddr>) {
        self.addresses.retain(|address| found.contains(address));
        self.demoted.retain(|address| found.iter().any(|it| it.ip() == address.ip()));
        for address in found {
            if !self.addresses.contains(&address) {
                self.addresses.push(address);
            }
        }
    }

    /// Records the result of a lookup. Returns a problem that is due to be logged; callers report a name without addresses.
    pub(crate) fn finish(&mut self, outcome: Outcome) -> Option<String> {
        let took = self.started.take().map(|at| at.elapsed()).unwrap_or_default();
        self.finished = Some(Instant::now());
        self.was_late = took >= ACCESS_PATIENCE;
        match outcome {
            Outcome::Found { addresses, is_from_hosts_file } => {
                self.replace_addresses(addresses);
                self.is_from_hosts_file = is_from_hosts_file;
                self.is_withdrawn = false;
                self.error = None;
            }
            Outcome::Failed(error) => self.error = Some(error.to_string()),
            Outcome::Deleted(error) => {
                self.is_withdrawn = true;
                self.error = Some(error.to_string());
            }
        }
        let slow = (took >= SLOW).then(|| format!("the lookup took {} s", took.as_secs()));
        let is_due =
            !self.addresses.is_empty() && self.warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        self.error.clone().or(slow).filter(|_| is_due).inspect(|_| self.warned = self.finished)
    }
}

pub(crate) fn literal(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

pub(crate) fn entry(host: &str) -> watch::Sender<Name> {
    NAMES.lock().unwrap_or_else(PoisonError::into_inner).entry(host.to_owned()).or_default().clone()
}

/// Like [`resolve`](crate::resolve), without a lookup. The result may be empty.
pub fn known(host: &str, port: u16) -> Vec<SocketAddr> {
    if let Some(ip) = literal(host) {
        return vec![(ip, port).into()];
    }
    let entry = entry(host);
    let name = entry.borrow();
    let mut addresses = name.addresses.clone();
    addresses.iter_mut().for_each(|address| address.set_port(port));
    addresses.sort_by_key(|address| name.demoted.iter().position(|it| it == address));
    addresses
}

/// Makes later connections to `host` try `address` last, because its server has failed.
pub fn demote(host: &str, address: SocketAddr) {
    entry(host).send_modify(|name| {
        name.demoted.retain(|other| *other != address);
        name.demoted.push(address);
    });
}

/// Why the addresses of `host` are missing or may be outdated.
pub fn dns_problem(host: &str) -> Option<String> {
    let entry = entry(host);
    let name = entry.borrow();
    let is_late = name.started.is_some() && !name.has_result();
    let reason = name.error.as_deref().or(is_late.then_some("no name server has answered yet"))?;
    Some(format!("DNS does not resolve {host}: {reason}"))
}

/// Whether `host` had addresses and has been deleted. They are then worth a connection attempt, but must grant no access.
///
/// A name is deleted if the C library does not find it and the name servers confirm that, or if it came from `/etc/hosts` and is no
/// longer listed there. It stays withdrawn, also during an outage, until a lookup finds it again.
pub fn is_withdrawn(host: &str) -> bool {
    entry(host).borrow().is_withdrawn
}

/// The error for a connection to `host` that has exceeded its time limit.
pub fn timed_out(host: &str) -> io::Error {
    let cause = dns_problem(host).map(|problem| format!(" ({problem})")).unwrap_or_default();
    io::Error::new(io::ErrorKind::TimedOut, format!("connection timed out{cause}"))
}
