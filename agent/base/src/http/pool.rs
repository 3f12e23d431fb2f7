//! Connections to one server that are kept between requests.

use super::{Connection, Error};
use crate::config::Endpoint;
use hyper::Response;
use hyper::http::request;
use primacy_tls::Client;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The most connections that are kept for later requests.
const IDLE_MAX: usize = 4;

/// Clones share the connections. No method has a timeout.
#[derive(Clone)]
pub struct Pool {
    endpoint: Endpoint,
    tls: Option<Client>,
    idle: Arc<Mutex<Vec<Connection>>>,
}

/// Closes the idle connections when a request fails or is abandoned, because their server has probably failed too.
struct Pending<'a>(&'a Pool);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.idle().clear();
    }
}

impl Pool {
    /// A pool without connections, which uses TLS if `tls` is given.
    pub fn new(endpoint: Endpoint, tls: Option<Client>) -> Pool {
        Pool { endpoint: Endpoint { tls: tls.is_some(), ..endpoint }, tls, idle: Arc::default() }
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

    /// Removes a connection from the pool, or opens one.
    pub async fn take(&self) -> Result<Connection, Error> {
        let kept = std::iter::from_fn(|| self.idle().pop()).find(|connection| !connection.is_closed());
        match kept {
            Some(connection) => Ok(connection),
            None => Connection::open(self.tls.as_ref(), &self.endpoint).await,
        }
    }

    /// Sends a request and reads the whole response.
    pub async fn exchange(&self, request: request::Builder, body: String) -> Result<Response<String>, Error> {
        let pending = Pending(self);
        let mut connection = self.take().await?;
        let response = connection.exchange(request, body).await?;
        std::mem::forget(pending);
        let mut idle = self.idle();
        if idle.len() < IDLE_MAX {
            idle.push(connection);
        }
        Ok(response)
    }
}
