//! Starts lookups, and waits for their results.

use crate::lookup;
use crate::name_servers::NameServers;
use crate::table::{Name, Outcome, PATIENCE, dns_problem, entry, known, literal};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::thread;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// How long the result of a lookup is used without starting another.
pub(crate) const FRESH: Duration = Duration::from_secs(1);

/// How long the C library may take for a name without addresses, before all name servers are asked.
const DIRECT_QUERY_DELAY: Duration = Duration::from_millis(200);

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
    let name = entry(host);
    let is_awaited = |name: &Name| name.started.is_some() && name.addresses.is_empty();
    if !is_awaited(&name.borrow()) {
        return;
    }
    let Ok(Some(found)) = primacy_os::runtime::block_on(NameServers::system().addresses(host)) else {
        return;
    };
    name.send_modify(|name| {
        if is_awaited(name) {
            name.addresses = found.into_iter().map(|ip| (ip, 0).into()).collect();
            name.error = None;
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

/// The addresses of `host` that may be granted access; none if the name [is withdrawn](crate::is_withdrawn).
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
