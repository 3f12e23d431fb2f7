//! Connections to one server that are kept between requests.

use super::{Connection, Error};
use crate::settings::{Address, Endpoint};
use hyper::http::request;
use hyper::{Response, StatusCode};
use primacy_tls::Client;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The most connections that are kept for later requests.
const IDLE_MAX: usize = 4;

/// The first and the longest pause after status 429. `Retry-After` is not used, because a leader must try several heartbeats in a `ttl`.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(800));

/// The pause that all requests observe after the server has throttled one.
#[derive(Default)]
struct Backoff {
    until: Option<Instant>,
    pause: Duration,
}

impl Backoff {
    fn record(&mut self, status: StatusCode) {
        let now = Instant::now();
        if status != StatusCode::TOO_MANY_REQUESTS {
            self.pause /= 2;
        } else if self.until.is_none_or(|until| until <= now) {
            self.pause = (self.pause * 2).clamp(PAUSES.0, PAUSES.1);
            self.until = Some(now + self.pause);
        }
    }
}

/// Clones share the connections. No method has a timeout.
#[derive(Clone)]
pub struct Pool {
    endpoint: Endpoint,
    tls: Option<Client>,
    idle: Arc<Mutex<Vec<Connection>>>,
    backoff: Arc<Mutex<Backoff>>,
}

/// Closes the idle connections when a request fails or is abandoned, because their server has probably failed too. The next
/// connection prefers another address.
struct Pending<'a>(&'a Pool, SocketAddr);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.idle().clear();
        primacy_net::demote(&self.0.endpoint.address.host, self.1);
    }
}

impl Pool {
    /// A pool without connections, which uses TLS if `tls` is given.
    pub fn new(endpoint: Endpoint, tls: Option<Client>) -> Pool {
        Pool {
            endpoint: Endpoint { tls: tls.is_some(), ..endpoint },
            tls,
            idle: Arc::default(),
            backoff: Arc::default(),
        }
    }

    /// A pool for the same server, with its own connections.
    #[must_use]
    pub fn reconnect(&self) -> Pool {
        Pool { idle: Arc::default(), ..self.clone() }
    }

    /// The server.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn backoff(&self) -> MutexGuard<'_, Backoff> {
        self.backoff.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes a connection from the pool, or opens one. It waits while the server throttles requests.
    pub async fn take(&self) -> Result<Connection, Error> {
        let paused = self.backoff().until.filter(|until| *until > Instant::now());
        if let Some(until) = paused {
            sleep_until(until).await;
        }
        let kept = std::iter::from_fn(|| self.idle().pop()).find(|connection| !connection.is_closed());
        match kept {
            Some(connection) => Ok(connection),
            None => Connection::open(self.tls.as_ref(), &self.endpoint).await,
        }
    }

    /// Sends a request and reads the whole response.
    pub async fn exchange(&self, request: request::Builder, body: String) -> Result<Response<String>, Error> {
        let mut connection = self.take().await?;
        let pending = Pending(self, connection.peer);
        let response = connection.exchange(request, body).await?;
        self.backoff().record(response.status());
        let Address { host, port } = &self.endpoint.address;
        // A server that is cut off from its cluster answers every request with an error.
        if response.status().is_server_error() && primacy_net::known(host, *port).len() > 1 {
            return Ok(response);
        }
        std::mem::forget(pending);
        let mut idle = self.idle();
        if idle.len() < IDLE_MAX {
            idle.push(connection);
        }
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

    #[tokio::test]
    async fn throttled_requests_slow_down() -> anyhow::Result<()> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let pool = Pool::new(listener.local_addr()?.to_string().parse()?, None);
        tokio::spawn(async move {
            let mut lines = BufReader::new(listener.accept().await?.0).lines();
            while let Some(line) = lines.next_line().await? {
                if line.is_empty() {
                    lines.get_mut().write_all(b"HTTP/1.1 429 \r\nContent-Length: 0\r\n\r\n").await?;
                }
            }
            anyhow::Ok(())
        });
        let started = Instant::now();
        for _ in 0..4 {
            assert_eq!(pool.exchange(hyper::Request::get("/"), String::new()).await?.status(), 429);
        }
        assert!(started.elapsed() >= PAUSES.0 * (1 + 2 + 4));
        Ok(())
    }
}
