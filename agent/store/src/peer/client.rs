//! Connections to other members that the event loop can open without blocking on storage or DNS.

use super::dns;
use futures_util::future::select_ok;
use primacy_core::Span;
use primacy_member::host::clock::sleep;
use primacy_member::http::{self, Connection};
use primacy_member::settings::{Endpoint, Rest};
use std::net::SocketAddr;
use tokio::net::TcpStream;
use tokio::sync::watch;

/// The TLS client and the `Authorization` header for requests to other members.
#[derive(Clone)]
pub struct Credentials {
    /// An error matters only for members that use TLS, so it is reported when one of them is contacted.
    tls: Result<primacy_tls::Client, primacy_tls::Error>,
    authorization: Option<String>,
}

impl Credentials {
    /// Reads the TLS files. This blocks, so it is done in advance: requests are often needed while storage hangs.
    pub fn load(rest: &Rest) -> Credentials {
        let authorization = rest.client_authorization.as_deref().or(rest.bearer()).map(str::to_owned);
        Credentials { tls: http::tls_client(rest), authorization }
    }
}

/// The state shared by all requests to other members.
pub struct PeerClient {
    /// The cluster's name. An address may have been reassigned to a member of another cluster.
    pub(super) scope: String,
    credentials: watch::Receiver<Credentials>,
}

impl PeerClient {
    /// Creates a client that always uses the latest `credentials`.
    pub fn new(scope: &str, credentials: watch::Receiver<Credentials>) -> PeerClient {
        PeerClient { scope: scope.to_owned(), credentials }
    }

    pub(super) fn authorization(&self) -> Option<String> {
        self.credentials.borrow().authorization.clone()
    }

    pub(super) async fn resolve(&self, endpoint: &Endpoint) -> Vec<SocketAddr> {
        dns::resolve(Some(endpoint.address.clone())).await
    }

    /// Connects to `address`, which is one of the addresses of `endpoint`. An attempt starts at each of the `offsets`, until one succeeds.
    pub(super) async fn connect(
        &self,
        endpoint: &Endpoint,
        address: SocketAddr,
        offsets: &[Span],
    ) -> Result<Connection, String> {
        let tls = endpoint.tls.then(|| self.credentials.borrow().tls.clone());
        let tls = tls.transpose().map_err(|error| error.to_string())?;
        let attempts = offsets.iter().map(|offset| {
            Box::pin(async move {
                sleep(*offset).await;
                TcpStream::connect(address).await
            })
        });
        let (stream, _) = select_ok(attempts).await.map_err(|error| error.to_string())?;
        Connection::over(tls.as_ref(), endpoint, stream).await.map_err(|error| error.to_string())
    }
}
