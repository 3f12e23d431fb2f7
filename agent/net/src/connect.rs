//! Connections that treat each address of a name as a server.

use crate::names::resolve;
use crate::table::{demote, dns_problem, entry, known, timed_out};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout};

/// The time for which an address is tried alone, before the next one is tried too.
const HEAD_START: Duration = Duration::from_millis(100);

/// How long a server that does not react is passed over in favour of the other addresses.
const REACTION_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs `attempt` for the addresses of `host` in turn, without abandoning the earlier attempts, and returns the first success. The
/// addresses of a late DNS answer take part. The caller sets the timeout.
///
/// # Errors
/// If all attempts fail. The kind is `ConnectionRefused` only if DNS works and every address with a route has refused.
pub async fn race<T, F>(host: &str, port: u16, attempt: impl Fn(SocketAddr) -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    resolve(host, port).await?;
    let mut tried = Vec::new();
    let mut errors = Vec::new();
    let mut attempts = FuturesUnordered::new();
    let mut name = entry(host).subscribe();
    let mut due = Instant::now();
    loop {
        let next = known(host, port).into_iter().find(|address| !tried.contains(address));
        if let Some(address) = next.filter(|_| Instant::now() >= due) {
            // This is done at once, so that a caller with a short timeout gets further in its next call.
            tried.last().inspect(|previous| demote(host, **previous));
            tried.push(address);
            let result = attempt(address);
            attempts.push(async move { (address, result.await) });
            due = Instant::now() + HEAD_START;
            continue;
        }
        if attempts.is_empty() {
            return Err(failure(host, errors));
        }
        tokio::select! {
            biased;
            Some((address, result)) = attempts.next() => match result {
                Ok(value) => {
                    let others = known(host, port).into_iter().take_while(|other| *other != address);
                    others.for_each(|other| demote(host, other));
                    return Ok(value);
                }
                Err(error) => {
                    errors.push(error);
                    due = Instant::now();
                }
            },
            () = sleep_until(due), if next.is_some() => {}
            _ = name.changed() => {}
        }
    }
}

fn failure(host: &str, errors: Vec<io::Error>) -> io::Error {
    let relevance = |error: &io::Error| match error.kind() {
        // A host without IPv6 reports these for the IPv6 addresses of any name.
        ErrorKind::NetworkUnreachable | ErrorKind::AddrNotAvailable => 0,
        ErrorKind::ConnectionRefused => 1,
        _ => 2,
    };
    let error = errors.into_iter().max_by_key(relevance).unwrap_or_else(|| ErrorKind::NotFound.into());
    match dns_problem(host) {
        Some(problem) => io::Error::other(format!("{error} at the last known address ({problem})")),
        None => error,
    }
}

/// Connects to the first address of `host` that accepts.
///
/// # Errors
/// As for [`race`].
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    race(host, port, TcpStream::connect).await
}

/// Like [`connect`], with a time limit.
///
/// # Errors
/// As for [`race`], or [`timed_out`].
pub async fn connect_within(host: &str, port: u16, limit: Duration) -> io::Result<TcpStream> {
    timeout(limit, connect(host, port)).await.map_err(|_| timed_out(host))?
}

/// Like [`connect`], but among several addresses it prefers one whose server closes an empty connection. The kernel accepts
/// connections for a frozen server too. With TLS, [`race`] the handshakes instead.
///
/// # Errors
/// As for [`race`].
pub async fn connect_responsive(host: &str, port: u16) -> io::Result<TcpStream> {
    let attempt = |address| async move {
        if known(host, port).len() > 1 {
            let mut probe = TcpStream::connect(address).await?;
            probe.shutdown().await?;
            drop(timeout(REACTION_TIMEOUT, probe.read(&mut [0])).await);
        }
        TcpStream::connect(address).await
    };
    race(host, port, attempt).await
}
