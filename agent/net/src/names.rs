//! The table of names.

use crate::lookup::{self, Outcome};
use crate::name_servers::NameServers;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::timeout;

/// How long the result of a lookup is used without starting another.
pub(crate) const FRESH: Duration = Duration::from_secs(1);

/// How long a lookup is awaited before the previous result is used. It leaves time for a handshake within a store's request timeout.
const PATIENCE: Duration = Duration::from_millis(100);

/// How long after its start a lookup is awaited for an access decision.
pub(crate) const ACCESS_PATIENCE: Duration = Duration::from_secs(1);

/// For this long after a lookup has exceeded [`ACCESS_PATIENCE`], access decisions await the next one only for [`PATIENCE`].
pub(crate) const OUTAGE_MEMORY: Duration = Duration::from_secs(60);

/// How long the C library may take for a name without addresses, before all name servers are asked.
const DIRECT_QUERY_DELAY: Duration = Duration::from_millis(200);

/// A lookup that takes this long is logged. It is the shortest timeout that `resolv.conf` can set.
const SLOW: Duration = Duration::from_secs(1);

/// The shortest time between two warnings about one name.
const WARNING_INTERVAL: Duration = Duration::from_secs(300);

static NAMES: Mutex<BTreeMap<String, watch::Sender<Name>>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
pub(crate) struct Name {
    /// The last known addresses, with port 0. Those that a new answer repeats keep their order.
    addresses: Vec<SocketAddr>,
    /// The addresses and ports that have failed, the most recent one last.
    demoted: Vec<SocketAddr>,
    /// Why the last lookup has failed.
    error: Option<String>,
    /// Whether the hosts file listed one of the addresses when they were found.
    is_from_hosts_file: bool,
    /// Whether the name is deleted. Only a lookup that finds addresses resets it.
    is_withdrawn: bool,
    /// Whether the last finished lookup has exceeded [`ACCESS_PATIENCE`].
    was_late: bool,
    /// The start of the running lookup. There is at most one, because the C library cannot be interrupted.
    started: Option<Instant>,
    finished: Option<Instant>,
    warned: Option<Instant>,
}

impl Name {
    fn has_result(&self) -> bool {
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
    fn finish(&mut self, outcome: Outcome) -> Option<String> {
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

fn literal(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

pub(crate) fn entry(host: &str) -> watch::Sender<Name> {
    NAMES.lock().unwrap_or_else(PoisonError::into_inner).entry(host.to_owned()).or_default().clone()
}

/// Starts a lookup of `host` in the background, unless one is running or has just finished.
pub fn refresh(host: &str) {
    if literal(host).is_none() && start_lookup(host, lookup::system) && known(host, 0).is_empty() {
        let host = host.to_owned();
        // Without this thread, the C library's answer is awaited.
        drop(thread::Builder::new().name("dns".to_owned()).spawn(move || ask_name_servers(&host)));
    }
}

/// Returns whether a lookup was due. It has its own thread, because the caller's runtime may end first, or have all its threads
/// blocked by storage.
pub(crate) fn start_lookup(host: &str, look_up: impl FnOnce(&str) -> Outcome + Send + 'static) -> bool {
    let is_due = entry(host).send_if_modified(|name| {
        let is_due = name.started.is_none() && name.finished.is_none_or(|at| at.elapsed() >= FRESH);
        name.started = name.started.or(is_due.then(Instant::now));
        is_due
    });
    if is_due {
        let name = host.to_owned();
        let spawned =
            thread::Builder::new().name("dns".to_owned()).spawn(move || finish(&name, look_up(&name)));
        if let Err(error) = spawned {
            finish(host, Outcome::Failed(error));
        }
    }
    is_due
}

fn finish(host: &str, outcome: Outcome) {
    let mut problem = None;
    entry(host).send_modify(|name| problem = name.finish(outcome));
    if let Some(problem) = problem {
        tracing::warn!(
            host,
            problem,
            "DNS is slow or fails, so the host's last known addresses are used; check its record and the name servers"
        );
    }
}

/// Supplies addresses until the C library's answer replaces them. That waits 5 s for each lost name server and search domain.
fn ask_name_servers(host: &str) {
    thread::sleep(DIRECT_QUERY_DELAY);
    let (name, is_awaited) = (entry(host), |name: &Name| name.started.is_some() && name.addresses.is_empty());
    if !is_awaited(&name.borrow()) {
        return;
    }
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else { return };
    let Some(found) = runtime.block_on(NameServers::system().addresses(host)) else { return };
    name.send_modify(|name| {
        if is_awaited(name) {
            (name.addresses, name.error) = (found.into_iter().map(|ip| (ip, 0).into()).collect(), None);
        }
    });
}

/// The addresses of `host`, in the order in which to try them. Only the first lookup of a name is awaited for long.
///
/// # Errors
/// If no lookup has ever found an address.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Some(ip) = literal(host) {
        return Ok(vec![(ip, port).into()]);
    }
    refresh(host);
    await_addresses(host, port, PATIENCE).await
}

/// The addresses of `host` that may be granted access; none if the name [is withdrawn](is_withdrawn).
///
/// A result that is older than 1 s is renewed first. The last known addresses count if that lookup fails, or is still running 1 s
/// after its start. For a minute after such a late lookup, the next one gets only 100 ms, so that an outage does not delay every
/// request. Only the first lookup of a name is awaited for longer, so the caller sets a timeout.
///
/// # Errors
/// If no lookup has ever found an address.
pub async fn resolve_for_access(host: &str) -> io::Result<Vec<IpAddr>> {
    if let Some(ip) = literal(host) {
        return Ok(vec![ip]);
    }
    refresh(host);
    await_access(host).await
}

/// Like [`resolve_for_access`], for a name whose lookup has been started.
pub(crate) async fn await_access(host: &str) -> io::Result<Vec<IpAddr>> {
    let entry = entry(host);
    let patience = entry.borrow().access_patience(Instant::now());
    await_addresses(host, 0, patience).await?;
    // One borrow reads both fields, so that they belong to the same lookup.
    let name = entry.borrow();
    if name.is_withdrawn {
        return Ok(Vec::new());
    }
    Ok(name.addresses.iter().map(SocketAddr::ip).collect())
}

/// Awaits the running lookup until it is `patience` old, or for longer if there is no earlier result.
async fn await_addresses(host: &str, port: u16, patience: Duration) -> io::Result<Vec<SocketAddr>> {
    let mut name = entry(host).subscribe();
    let remaining = name.borrow().started.and_then(|at| patience.checked_sub(at.elapsed()));
    if let Some(remaining) = remaining {
        drop(timeout(remaining, name.wait_for(|name| !name.is_running())).await);
    }
    drop(name.wait_for(Name::has_result).await);
    Some(known(host, port)).filter(|addresses| !addresses.is_empty()).ok_or_else(|| {
        io::Error::other(dns_problem(host).unwrap_or_else(|| format!("DNS has no address for {host}")))
    })
}

/// Like [`resolve`], without a lookup. The result may be empty.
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
