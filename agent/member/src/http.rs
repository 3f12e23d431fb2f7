//! The agent's HTTP/1.1 client. Except for repeated polls and a [`Pool`], each request uses its own connection.
//!
//! Errors distinguish a request that was not sent from one whose outcome is unknown, because only the former is safe to
//! repeat.

mod connections;
mod outcome;
mod pool;
pub mod privacy;
pub mod server;

pub use outcome::{Answer, Outcome};
pub use pool::Pool;

use crate::settings::{Address, Endpoint, Rest};
use crate::status::MemberStatus;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use hyper::http::request;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use primacy_tls::Client;
use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Timeout for the TCP and TLS handshakes with a member.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Default timeout for a response. It exceeds the 20 s for which a member waits for the outcome of a switchover.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(25);

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request was not sent, so it had no effect.
    #[error("{0}")]
    NotSent(String),
    /// The server may have received and executed the request.
    #[error("{0}")]
    Unknown(String),
}

fn not_sent(error: impl Display) -> Error {
    Error::NotSent(error.to_string())
}

fn unknown(error: impl Display) -> Error {
    Error::Unknown(error.to_string())
}

/// Loads the TLS files for requests to other members. This blocks on file I/O.
///
/// # Errors
/// If a file is missing or invalid.
pub fn tls_client(rest: &Rest) -> Result<Client, primacy_tls::Error> {
    Client::new(rest.client_tls.clone(), rest.check, "http/1.1")
}

/// An open connection. Its methods have no timeout; the caller sets one.
pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
    /// The value of the `Host` header.
    authority: String,
    peer: SocketAddr,
}

impl Connection {
    /// Connects to the first address of `endpoint` that responds, with TLS if `tls` is given.
    pub async fn open(tls: Option<&Client>, endpoint: &Endpoint) -> Result<Connection, Error> {
        let Address { host, port } = &endpoint.address;
        if tls.is_none() {
            let stream = primacy_net::connect_responsive(host, *port).await.map_err(not_sent)?;
            return Connection::over(None, endpoint, stream).await;
        }
        let handshake = |address| async move {
            Connection::over(tls, endpoint, TcpStream::connect(address).await?)
                .await
                .map_err(io::Error::other)
        };
        primacy_net::race(host, *port, handshake).await.map_err(not_sent)
    }

    /// Like [`open`](Self::open), for a caller that has resolved `endpoint` and connected to it.
    pub async fn over(
        tls: Option<&Client>,
        endpoint: &Endpoint,
        stream: TcpStream,
    ) -> Result<Connection, Error> {
        let peer = stream.peer_addr().map_err(not_sent)?;
        // Otherwise a request that follows the TLS handshake, or has two segments, can wait 40 ms for a delayed ACK.
        stream.set_nodelay(true).map_err(not_sent)?;
        let sender = match tls {
            Some(tls) => start(tls.connect(&endpoint.address.host, stream).await.map_err(not_sent)?).await?,
            None => start(stream).await?,
        };
        Ok(Connection { sender, authority: endpoint.address.to_string(), peer })
    }

    /// Connects to a member's REST API within [`CONNECT_TIMEOUT`].
    async fn to_member(rest: &Rest, endpoint: &Endpoint) -> Result<Connection, Error> {
        let tls = endpoint.tls.then(|| tls_client(rest)).transpose().map_err(not_sent)?;
        let opened = timeout(CONNECT_TIMEOUT, Connection::open(tls.as_ref(), endpoint)).await;
        opened.map_err(|_| not_sent(primacy_net::timed_out(&endpoint.address.host)))?
    }

    /// Sends a request and returns the response as soon as its header has arrived. `body` is JSON, and `authorization`
    /// is the value of the `Authorization` header.
    pub async fn send(
        mut self,
        method: Method,
        path: &str,
        authorization: Option<&str>,
        body: &str,
    ) -> Result<Response<Incoming>, Error> {
        let has_body = method != Method::GET;
        let mut request = Request::builder().method(method).uri(path).header(HOST, &self.authority);
        if has_body {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        if let Some(authorization) = authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let request = request.body(Full::new(Bytes::copy_from_slice(body.as_bytes()))).map_err(not_sent)?;
        self.sender.send_request(request).await.map_err(unknown)
    }

    /// Like [`send`](Self::send), but reads the whole response and returns its status code and body.
    pub async fn fetch(
        self,
        method: Method,
        path: &str,
        authorization: Option<&str>,
        body: &str,
    ) -> Result<(u16, String), Error> {
        let response = self.send(method, path, authorization, body).await?;
        read_response(response).await
    }

    /// Like [`fetch`](Self::fetch) for a `GET`, but keeps the connection for another request.
    pub async fn get(&mut self, path: &str) -> Result<(u16, String), Error> {
        let response = self.exchange(Request::get(path), String::new()).await?;
        Ok((response.status().as_u16(), response.into_body()))
    }

    /// Sends any request and reads the whole response. The connection can then be used again.
    pub async fn exchange(
        &mut self,
        request: request::Builder,
        body: String,
    ) -> Result<Response<String>, Error> {
        let request = request.header(HOST, &self.authority).body(Full::from(body)).map_err(not_sent)?;
        self.sender.ready().await.map_err(not_sent)?;
        let (head, body) = self.sender.send_request(request).await.map_err(unknown)?.into_parts();
        let body = body.collect().await.map_err(unknown)?.to_bytes();
        Ok(Response::from_parts(head, String::from_utf8_lossy(&body).into_owned()))
    }

    /// Whether the server has closed the connection.
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }
}

async fn read_response(response: Response<Incoming>) -> Result<(u16, String), Error> {
    let code = response.status().as_u16();
    let body = response.into_body().collect().await.map_err(unknown)?.to_bytes();
    Ok((code, String::from_utf8_lossy(&body).into_owned()))
}

async fn start(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<SendRequest<Full<Bytes>>, Error> {
    let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(not_sent)?;
    // A connection error also fails the request, so the task's result is not needed.
    tokio::spawn(connection);
    Ok(sender)
}

async fn with_timeout<T>(limit: Duration, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    timeout(limit, work).await.map_err(|_| unknown(format!("no response within {} s", limit.as_secs())))?
}

/// Sends `GET path` to a member. The timeout does not cover the body, which may be an endless stream.
pub async fn get(rest: &Rest, endpoint: &Endpoint, path: &str) -> Result<Response<Incoming>, Error> {
    let connection = Connection::to_member(rest, endpoint).await?;
    with_timeout(RESPONSE_TIMEOUT, connection.send(Method::GET, path, None, "")).await
}

/// Like [`get`], with the credentials, without which a member hides the errors of other programs.
pub async fn get_as_operator(
    rest: &Rest,
    endpoint: &Endpoint,
    path: &str,
) -> Result<Response<Incoming>, Error> {
    let connection = Connection::to_member(rest, endpoint).await?;
    let authorization = rest.client_authorization.as_deref();
    with_timeout(RESPONSE_TIMEOUT, connection.send(Method::GET, path, authorization, "")).await
}

/// Returns a member's `GET /patroni` document, or `None` if the member does not respond with JSON.
pub async fn status(rest: &Rest, endpoint: &Endpoint) -> Option<serde_json::Value> {
    let body = get(rest, endpoint, "/patroni").await.ok()?.into_body().collect();
    serde_json::from_slice(&timeout(RESPONSE_TIMEOUT, body).await.ok()?.ok()?.to_bytes()).ok()
}

/// Like [`status`], but `None` also if the JSON is not a status document.
pub async fn member_status(rest: &Rest, endpoint: &Endpoint) -> Option<MemberStatus> {
    MemberStatus::from_json(&status(rest, endpoint).await?)
}

/// Like [`member_status`], with the credentials.
pub async fn status_for_operator(rest: &Rest, endpoint: &Endpoint) -> Option<MemberStatus> {
    let (_, body) = query(rest, endpoint, "/patroni", RESPONSE_TIMEOUT).await.ok()?;
    MemberStatus::from_json(&serde_json::from_str(&body).ok()?)
}

/// Sends an authenticated `POST` to a member, and waits up to `limit` for its answer.
pub async fn command(
    rest: &Rest,
    endpoint: &Endpoint,
    path: &str,
    body: &str,
    limit: Duration,
) -> Result<Answer, Error> {
    let connection = Connection::to_member(rest, endpoint).await?;
    with_timeout(limit, async {
        let response =
            connection.send(Method::POST, path, rest.client_authorization.as_deref(), body).await?;
        let code = response.status();
        let header = response.headers().get(Outcome::HEADER).cloned();
        Ok(Answer::received(code, header.as_ref(), read_response(response).await?.1))
    })
    .await
}

/// Sends an authenticated `POST` to a member. The timeout does not cover the body of the response, which may be large.
pub async fn download(
    rest: &Rest,
    endpoint: &Endpoint,
    path: &str,
    body: &str,
) -> Result<Response<Incoming>, Error> {
    let connection = Connection::to_member(rest, endpoint).await?;
    with_timeout(
        RESPONSE_TIMEOUT,
        connection.send(Method::POST, path, rest.client_authorization.as_deref(), body),
    )
    .await
}

/// Sends an authenticated `GET` to a member, and waits up to `limit` for the status code and body.
pub async fn query(
    rest: &Rest,
    endpoint: &Endpoint,
    path: &str,
    limit: Duration,
) -> Result<(u16, String), Error> {
    let connection = Connection::to_member(rest, endpoint).await?;
    with_timeout(limit, connection.fetch(Method::GET, path, rest.client_authorization.as_deref(), "")).await
}

/// Sends an authenticated `DELETE` to a member and returns the status code and body.
pub async fn delete(rest: &Rest, endpoint: &Endpoint, path: &str) -> Result<(u16, String), Error> {
    let connection = Connection::to_member(rest, endpoint).await?;
    with_timeout(
        RESPONSE_TIMEOUT,
        connection.fetch(Method::DELETE, path, rest.client_authorization.as_deref(), ""),
    )
    .await
}
