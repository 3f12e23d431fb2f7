//! Opens TCP and TLS connections to members. No other module of this crate opens sockets.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::Uri;
use tower_service::Service;

use crate::coalesce::Coalescing;

/// The time limit for establishing a connection, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A plain or TLS byte stream. The channel's URI is always `http://`, because with `https://` tonic would
/// apply its own TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl Stream for TcpStream {}
impl Stream for primacy_tls::ClientStream {}

type Io = TokioIo<Coalescing<Box<dyn Stream>>>;

/// Opens the single connection of a channel.
#[derive(Clone, Debug)]
pub(crate) struct Connector {
    pub(crate) once: Once,
    pub(crate) tls: Option<primacy_tls::Client>,
}

impl Service<Uri> for Connector {
    type Response = Io;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Io>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Connector { once, tls } = self.clone();
        Box::pin(async move {
            let host = uri.host().unwrap_or_default();
            let port = uri.port_u16().unwrap_or_default();
            // tonic keeps connecting after the caller has timed out, so the attempt needs its own time limit.
            let opened = timeout(CONNECT_TIMEOUT, open(host, port, tls.as_ref())).await;
            let (address, stream) = opened.map_err(|_| primacy_net::timed_out(host))??;
            match once.take(address) {
                true => Ok(TokioIo::new(Coalescing::new(stream))),
                false => Err(io::Error::new(io::ErrorKind::NotConnected, "the connection was lost")),
            }
        })
    }
}

/// Connects to the first address of `host` that responds. Without `TCP_NODELAY`, each request would wait about 40 ms for a delayed ACK.
async fn open(
    host: &str,
    port: u16,
    tls: Option<&primacy_tls::Client>,
) -> io::Result<(SocketAddr, Box<dyn Stream>)> {
    let Some(tls) = tls else {
        let stream = primacy_net::connect_responsive(host, port).await?;
        stream.set_nodelay(true)?;
        return Ok((stream.peer_addr()?, Box::new(stream)));
    };
    let handshake = |address| async move {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok((address, tls.connect(host, stream).await?))
    };
    let (address, stream) = primacy_net::race(host, port, handshake).await?;
    Ok((address, Box::new(stream)))
}

/// Prevents a channel from reconnecting. The cluster ID is verified once per connection, and after a
/// reconnect the same address could belong to another cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Once {
    address: Arc<OnceLock<SocketAddr>>,
}

impl Once {
    /// Records a new connection. Returns whether it is the channel's first.
    fn take(&self, address: SocketAddr) -> bool {
        self.address.set(address).is_ok()
    }

    /// The member's address, if the channel has ever connected.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.address.get().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_channel_has_one_connection() {
        let once = Once::default();
        let address = ([127, 0, 0, 1], 1).into();
        assert_eq!(once.address(), None);
        assert_eq!([once.take(address), once.take(address)], [true, false]);
        assert_eq!(once.address(), Some(address));
    }
}
