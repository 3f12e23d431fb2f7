//! Opens TCP and TLS connections to members. No other module of this crate opens sockets.

use std::future::Future;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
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
    pub(crate) resolver: Resolver,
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
        let Connector { once, resolver, tls } = self.clone();
        let connected = async move {
            let address = uri.authority().map_or("", |authority| authority.as_str());
            let stream = TcpStream::connect(&*resolver.resolve(address).await?).await?;
            // Without TCP_NODELAY, each request waits about 40 ms for a delayed ACK.
            stream.set_nodelay(true)?;
            let stream: Box<dyn Stream> = match tls {
                Some(tls) => Box::new(tls.connect(uri.host().unwrap_or_default(), stream).await?),
                None => Box::new(stream),
            };
            match once.take() {
                true => Ok(TokioIo::new(Coalescing::new(stream))),
                false => Err(io::Error::new(io::ErrorKind::NotConnected, "the connection was lost")),
            }
        };
        // tonic keeps connecting after the caller has timed out, so the attempt needs its own time limit.
        Box::pin(async { timeout(CONNECT_TIMEOUT, connected).await.unwrap_or_else(|late| Err(late.into())) })
    }
}

/// Prevents a channel from reconnecting. The cluster ID is verified once per connection, and after a
/// reconnect the same address could belong to another cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Once {
    taken: Arc<AtomicBool>,
}

impl Once {
    /// Records a new connection. Returns whether it is the channel's first.
    fn take(&self) -> bool {
        !self.taken.swap(true, Ordering::AcqRel)
    }

    /// Whether the channel has ever connected.
    pub(crate) fn is_taken(&self) -> bool {
        self.taken.load(Ordering::Acquire)
    }
}

/// Resolves one endpoint's host name, with at most one lookup at a time.
///
/// The system resolver cannot be interrupted, so with a dead name server each attempt would otherwise leave
/// another blocked thread behind.
#[derive(Clone, Debug)]
pub(crate) struct Resolver {
    permit: Arc<Semaphore>,
}

impl Default for Resolver {
    fn default() -> Resolver {
        Resolver { permit: Arc::new(Semaphore::new(1)) }
    }
}

impl Resolver {
    async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        match address.parse() {
            Ok(address) => Ok(vec![address]),
            Err(_) => {
                let address = address.to_owned();
                self.look_up(move || address.to_socket_addrs().map(Iterator::collect)).await
            }
        }
    }

    /// Runs a blocking lookup. The permit is held until the lookup ends, even if the caller has stopped
    /// waiting.
    async fn look_up<T: Send + 'static>(
        &self,
        look_up: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let permit = self.permit.clone().acquire_owned().await.map_err(io::Error::other)?;
        let looked_up = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            look_up()
        });
        looked_up.await.map_err(io::Error::other)?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn a_channel_has_one_connection() {
        let once = Once::default();
        assert!(!once.is_taken());
        assert_eq!([once.take(), once.take()], [true, false]);
        assert!(once.is_taken());
    }

    #[tokio::test]
    async fn abandoned_lookup_blocks_the_next() {
        let resolver = Resolver::default();
        let (begun, begins) = tokio::sync::oneshot::channel();
        let (response, responses) = mpsc::channel::<()>();
        let dead = resolver.look_up(move || {
            let _ = begun.send(());
            let _ = responses.recv();
            Ok(1)
        });
        tokio::select! {
            _ = dead => panic!("the lookup must still be blocked"),
            begun = begins => begun.expect("the lookup starts"),
        }
        assert_eq!(resolver.permit.available_permits(), 0, "the abandoned lookup must keep the permit");
        let (second, seconds) = mpsc::channel();
        let mut next = Box::pin(resolver.look_up(move || second.send(()).map_err(io::Error::other)));
        tokio::select! {
            biased;
            _ = &mut next => panic!("the second lookup must wait for the first"),
            () = std::future::ready(()) => {}
        }
        assert_eq!(seconds.try_recv(), Err(mpsc::TryRecvError::Empty));
        drop(response);
        next.await.expect("the second lookup runs");
        assert_eq!(seconds.try_recv(), Ok(()));
    }

    #[tokio::test]
    async fn an_address_needs_no_look_up() {
        let resolver = Resolver::default();
        let _permit = resolver.permit.clone().acquire_owned().await.expect("the permit is free");
        let address = "[::1]:2379".parse().expect("an address");
        assert_eq!(resolver.resolve("[::1]:2379").await.expect("resolved"), [address]);
    }
}
