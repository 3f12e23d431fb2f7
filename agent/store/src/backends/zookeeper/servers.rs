//! Connections to single servers.

use super::tunnel::Tunnel;
use crate::backend::{Server, StoreError};
use futures_util::future::join_all;
use primacy_member::settings::{Address, Endpoint, StoreSettings, ZooKeeper};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use zookeeper_client::{Client, Error};

/// The time limit for opening a session. The first TLS handshake of a JVM is slow.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The configured servers.
#[derive(Clone, Debug)]
pub(super) struct Servers {
    pub store: StoreSettings,
    pub zookeeper: ZooKeeper,
}

/// Parses an entry of `zookeeper.hosts`.
pub(super) fn parse(server: &str) -> Address {
    server.parse::<Endpoint>().expect("the configuration has checked the address").address
}

impl Servers {
    /// Opens a session at one `address` of `server`. One with a `ttl` outlasts its client, like a lease in etcd.
    pub(super) async fn connect(
        &self,
        server: &str,
        address: SocketAddr,
        ttl: Option<Duration>,
    ) -> Result<Client, StoreError> {
        let failed = |reason: String| StoreError::new(format!("ZooKeeper at {server}: {reason}"), false);
        let mut connector = Client::connector().with_fail_eagerly();
        if let Some(ttl) = ttl {
            connector = connector.with_session_timeout(ttl).with_detached();
        }
        for (scheme, credential) in &self.zookeeper.credentials {
            connector = connector.with_auth(scheme, credential.0.as_bytes());
        }
        let tunnel = timeout(CONNECT_TIMEOUT, self.tunnel(server, address)).await;
        let tunnel =
            tunnel.map_err(|_| failed("no answer".to_owned()))?.map_err(|it| failed(it.to_string()))?;
        let entrance = tunnel.as_ref().map_or(address, |tunnel| tunnel.entrance);
        let url = format!("tcp://{entrance}{}", self.zookeeper.chroot);
        let reason = match timeout(CONNECT_TIMEOUT, connector.connect(&url)).await {
            Ok(Ok(client)) => {
                if let Some(tunnel) = tunnel {
                    tunnel.keep_for(&client);
                }
                return Ok(client);
            }
            Ok(Err(Error::AuthFailed)) => {
                return Err(StoreError::lasting(
                    "ZooKeeper rejects the credentials; correct zookeeper.auth_data".to_owned(),
                ));
            }
            // The library does not tell why a connection has failed.
            Ok(Err(Error::NoHosts)) => match self.mode(server, address).await {
                Err(reason) => reason,
                Ok(None) => "it has no quorum".to_owned(),
                Ok(Some(_)) => {
                    "it closed the connection; check zookeeper.use_ssl, zookeeper.cert and its log".to_owned()
                }
            },
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no answer".to_owned(),
        };
        Err(failed(reason))
    }

    /// Opens a tunnel if the servers use TLS.
    async fn tunnel(&self, server: &str, address: SocketAddr) -> io::Result<Option<Tunnel>> {
        let Some(tls) = &self.store.tls else { return Ok(None) };
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Tunnel::open(tls.connect(&parse(server).host, stream).await?).await.map(Some)
    }

    /// The role of a server, such as `leader`, according to the command `srvr`. `None` if it serves no requests.
    async fn mode(&self, server: &str, address: SocketAddr) -> Result<Option<String>, String> {
        async fn ask(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<String> {
            stream.write_all(b"srvr").await?;
            let mut text = Vec::new();
            let read = stream.take(4_096).read_to_end(&mut text).await;
            // The server closes the connection without ending TLS.
            read.or_else(|error| if text.is_empty() { Err(error) } else { Ok(0) })?;
            Ok(String::from_utf8_lossy(&text).into_owned())
        }
        let request = async {
            let stream = TcpStream::connect(address).await?;
            let Some(tls) = &self.store.tls else { return ask(stream).await };
            ask(tls.connect(&parse(server).host, stream).await?).await
        };
        let text =
            timeout(STATUS_TIMEOUT, request).await.map_err(|_| "no answer")?.map_err(|it| it.to_string())?;
        let mode = text.lines().find_map(|line| line.strip_prefix("Mode: ")).unwrap_or_default();
        Ok((!text.contains("not currently serving")).then(|| mode.to_owned()))
    }

    /// The name and the mode of each server behind an entry of `zookeeper.hosts`.
    async fn modes(&self, server: &str) -> Vec<(String, Result<Option<String>, String>)> {
        let Address { host, port } = parse(server);
        let Ok(Ok(mut addresses)) = timeout(STATUS_TIMEOUT, primacy_net::resolve(&host, port)).await else {
            return vec![(server.to_owned(), Err("no address".to_owned()))];
        };
        addresses.sort();
        let modes = join_all(addresses.iter().map(|address| self.mode(server, *address))).await;
        let mut all: Vec<_> = addresses.into_iter().zip(modes).collect();
        // A server with an IPv4 and an IPv6 address counts once.
        let is_ipv4 = all.iter().find(|(_, mode)| mode.is_ok()).unwrap_or(&all[0]).0.is_ipv4();
        all.retain(|(address, _)| address.is_ipv4() == is_ipv4);
        let is_single = all.len() == 1;
        let name = |address: SocketAddr| if is_single { server.to_owned() } else { address.to_string() };
        all.into_iter().map(|(address, mode)| (name(address), mode)).collect()
    }

    pub(super) async fn describe(&self) -> Vec<Server> {
        let modes = join_all(self.store.endpoints.iter().map(|server| self.modes(server))).await;
        let describe = |(name, mode): (String, Result<Option<String>, String>)| {
            let role = mode.clone().ok().flatten();
            Server {
                name,
                is_leader: matches!(role.as_deref(), Some("leader" | "standalone")),
                is_learner: role.as_deref() == Some("observer"),
                answers: mode.is_ok(),
                has_leader: role.is_some(),
                alarms: Vec::new(),
            }
        };
        modes.into_iter().flatten().map(describe).collect()
    }
}
