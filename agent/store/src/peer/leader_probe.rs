//! Probes a leader whose heartbeats are late. In synchronous mode, an unresponsive leader is replaced before its lease
//! expires.
//!
//! The leader counts as responsive if its kernel accepts a connection to the agent or to PostgreSQL. The kernel does that however busy
//! the host is, so a slow leader keeps its whole `ttl`. A hung server is replaced by its own agent, and a hung agent by lease expiry.

use super::dns;
use crate::records::directory::Member;
use futures_util::StreamExt as _;
use futures_util::future::join;
use futures_util::stream::FuturesUnordered;
use primacy_core::Span;
use primacy_core::inquiry::Answer;
use primacy_core::policy::retry::{PROBE_AGENT_OFFSETS, PROBE_POSTGRES_OFFSETS};
use primacy_member::host::clock::duration;
use std::future::ready;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// PostgreSQL's `SSLRequest` message, which the server answers before it authenticates or checks connection limits.
const SSL_REQUEST: &[u8] = &[0, 0, 0, 8, 4, 210, 22, 47];

/// Probes the leader for at most `limit`, after resolving its name. A failed lookup says nothing about the leader.
pub(super) async fn probe(leader: &Member, limit: Span) -> Answer {
    let agent = leader.api_endpoint().map(|endpoint| endpoint.address);
    let (agent, postgres) = join(dns::resolve(agent), dns::resolve(leader.address())).await;
    if agent.is_empty() && postgres.is_empty() {
        return Answer::Unknown;
    }
    Answer::Liveness(is_responsive(&agent, &postgres, limit).await)
}

async fn is_responsive(agent: &[SocketAddr], postgres: &[SocketAddr], limit: Span) -> bool {
    let to_agent = PROBE_AGENT_OFFSETS.map(|offset| (offset, agent));
    let to_postgres = PROBE_POSTGRES_OFFSETS.map(|offset| (offset, postgres));
    let attempts = to_agent.into_iter().chain(to_postgres).flat_map(|(offset, addresses)| {
        addresses.iter().map(move |address| async move {
            sleep(duration(offset)).await;
            // The timeout starts with the attempt, so that a delay of this agent does not count against the leader.
            matches!(timeout(duration(limit - offset), TcpStream::connect(address)).await, Ok(Ok(_)))
        })
    });
    let attempts: FuturesUnordered<_> = attempts.collect();
    attempts.any(ready).await
}

/// Whether a PostgreSQL server responds at one of `addresses`. The caller sets the timeout.
pub(super) async fn postgres_responds(addresses: Vec<SocketAddr>) -> bool {
    let attempts: FuturesUnordered<_> = addresses.into_iter().map(responds).collect();
    attempts.any(ready).await
}

async fn responds(address: SocketAddr) -> bool {
    let Ok(mut stream) = TcpStream::connect(address).await else { return false };
    // A write or read error means that the server closed the connection, so it is running.
    if stream.write_all(SSL_REQUEST).await.is_ok() {
        drop(stream.read(&mut [0]).await);
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::policy::retry::PROBE_TIMEOUT;
    use tokio::net::TcpListener;

    async fn listening() -> (TcpListener, u16) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        (listener, port)
    }

    /// Probes a member with the given agent and PostgreSQL ports. Port 1 is closed.
    async fn probe_ports(agent: u16, postgres: u16) -> bool {
        let conn_url = format!("postgres://127.0.0.1:{postgres}/postgres");
        let api_url = format!("http://127.0.0.1:{agent}/patroni");
        let member = Member { conn_url, api_url, ..Member::default() };
        let Answer::Liveness(answered) = probe(&member, PROBE_TIMEOUT).await else { panic!("no result") };
        answered
    }

    /// No process accepts these connections.
    #[tokio::test(flavor = "current_thread")]
    async fn a_handshake_on_either_port_suffices() {
        let (_listener, port) = listening().await;
        assert!(probe_ports(port, 1).await);
        assert!(probe_ports(1, port).await);
        assert!(!probe_ports(1, 1).await);
    }

    /// `localhost`, for example, often resolves to both an IPv4 and an IPv6 address.
    #[tokio::test(flavor = "current_thread")]
    async fn response_at_one_address_suffices() {
        let (_listener, port) = listening().await;
        let nowhere: SocketAddr = "127.0.0.1:1".parse().expect("an address");
        let addresses = [nowhere, SocketAddr::from(([127, 0, 0, 1], port))];
        assert!(is_responsive(&addresses, &[], PROBE_TIMEOUT).await);
        assert!(is_responsive(&[], &addresses, PROBE_TIMEOUT).await);
        assert!(!is_responsive(&[nowhere], &[nowhere], PROBE_TIMEOUT).await);
    }

    #[tokio::test(flavor = "current_thread")]
    async fn unresolvable_name_gives_no_result() {
        let member =
            || Member { api_url: "http://unknown.invalid:8008/patroni".to_owned(), ..Member::default() };
        assert_eq!(probe(&member(), PROBE_TIMEOUT).await, Answer::Unknown);
    }
}
