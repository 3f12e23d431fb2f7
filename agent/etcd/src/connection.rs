//! A single connection to one member, used until the client retires it.

use std::time::Duration;

use tokio::sync::{OnceCell, watch};
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use tonic::transport::{Channel, Endpoint as Transport};

use crate::connect::{Connector, Once};
use crate::login::{Link, Login, Token};
use crate::proto::etcdserverpb as pb;
use crate::{Cause, Endpoint, Error, Header};
use pb::cluster_client::ClusterClient;
use pb::maintenance_client::MaintenanceClient;

/// The HTTP/2 keepalive interval. etcd closes connections that ping more often than every 5 s.
const PING_INTERVAL: Duration = Duration::from_secs(6);
const PING_TIMEOUT: Duration = Duration::from_secs(3);

/// A lazily connected channel to one member, over a single TCP connection.
///
/// After the connection is retired, requests in progress may still use it, but its watches end and the client
/// hands out a new one.
#[derive(Debug)]
pub(crate) struct Connection {
    endpoint: Endpoint,
    channel: Channel,
    once: Once,
    cluster: OnceCell<u64>,
    retired: watch::Sender<Option<String>>,
    /// Whether the client looks for another member, because a response on this connection is overdue.
    pub(crate) is_suspected: watch::Sender<bool>,
}

impl Connection {
    pub(crate) fn new(endpoint: Endpoint, tls: Option<primacy_tls::Client>) -> Connection {
        let once = Once::default();
        // Ping only while a stream is open: etcd also closes idle connections that ping.
        let transport = Transport::from(endpoint.uri().clone())
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(false);
        let connector = Connector { once: once.clone(), tls };
        let channel = transport.connect_with_connector_lazy(connector);
        Connection {
            endpoint,
            channel,
            once,
            cluster: OnceCell::new(),
            retired: watch::Sender::new(None),
            is_suspected: watch::Sender::new(false),
        }
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    pub(crate) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// The ID of the member's cluster.
    ///
    /// It is queried only once, because a member never changes its cluster and the channel never reconnects. No
    /// request is sent before the ID is known, so every error is [`Error::NotSent`].
    pub(crate) async fn cluster(&self, login: &Login, end: Instant) -> Result<u64, Error> {
        let queries = self.cluster.get_or_try_init(|| cluster(self, login));
        match timeout_at(end, queries).await {
            Ok(Ok(id)) => Ok(*id),
            Ok(Err(status)) => Err(Error::from_status(self.endpoint.clone(), status).into_not_sent()),
            Err(_) => {
                let reason = match self.once.address() {
                    Some(_) => "connected, but the response timed out".to_owned(),
                    None => primacy_net::timed_out(self.endpoint.host()).to_string(),
                };
                Err(Error::NotSent { endpoint: self.endpoint.clone(), reason })
            }
        }
    }

    /// Waits until `end` for the result of a request over this connection, and classifies any error.
    pub(crate) async fn send<T>(
        &self,
        end: Instant,
        request: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Error> {
        match timeout_at(end, request).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(status)) => Err(Error::from_status(self.endpoint.clone(), status)),
            Err(_) => Err(Error::Unknown { endpoint: self.endpoint.clone(), cause: Cause::Timeout }),
        }
    }

    /// Makes the next connection prefer another member, if the endpoint's name has several addresses.
    pub(crate) fn demote(&self) {
        if let Some(address) = self.once.address() {
            primacy_net::demote(self.endpoint.host(), address);
        }
    }

    /// Ends the watches of this connection.
    pub(crate) fn retire(&self, reason: String) {
        self.retired.send_replace(Some(reason));
    }

    /// Waits until the connection is retired.
    pub(crate) async fn retired(&self) {
        // The sender lives as long as `self`.
        drop(self.retirement().wait_for(Option::is_some).await);
    }

    /// A receiver that gets the reason when the connection is retired.
    pub(crate) fn retirement(&self) -> watch::Receiver<Option<String>> {
        self.retired.subscribe()
    }
}

/// Queries the cluster ID with a request that every user may make.
///
/// The first try carries no credentials. Older etcd versions answer it anyway, so the password is not sent to a
/// foreign cluster.
async fn cluster(connection: &Connection, login: &Login) -> Result<u64, Status> {
    let channel = connection.channel();
    let mut token = Token::default();
    for _ in 0..2 {
        match cluster_by(token.on(channel.clone())).await {
            // The member requires a token, or the current one has expired.
            Err(status) if login.requires_token(&status) => {
                token = login.token(connection.endpoint(), channel.clone(), Some(&token)).await?;
            }
            result => return result,
        }
    }
    cluster_by(token.on(channel)).await
}

async fn cluster_by(link: Link) -> Result<u64, Status> {
    let request = pb::MemberListRequest { linearizable: false };
    match ClusterClient::new(link.clone()).member_list(request).await?.into_inner().header {
        Some(header) => Ok(header.cluster_id),
        // etcd's gRPC proxy omits the header from the member list, so take the cluster ID from a status
        // request instead.
        None => {
            let status = MaintenanceClient::new(link).status(pb::StatusRequest {}).await?.into_inner();
            Ok(Header::read(status.header)?.cluster_id)
        }
    }
}
