//! A minimal HTTP client for the agents' REST API and etcd's JSON gateway. Each request uses a new connection.

use std::time::Duration;

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE, HOST};
use hyper_util::rt::TokioIo;
use primacy_tls::ServerVerification;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::network::Host;

/// An HTTP response with its complete body.
#[derive(Clone, Debug)]
pub struct Response {
    /// The HTTP status code.
    pub code: u16,
    /// The body parsed as JSON; `Null` if it is not JSON.
    pub body: Value,
    /// The body as text.
    pub text: String,
}

/// Sends a GET request to a lab host, or a POST request if there is a body.
pub async fn call(
    host: Host,
    port: u16,
    path: &str,
    body: Option<&Value>,
    timeout: Duration,
) -> Result<Response> {
    let method = if body.is_some() { "POST" } else { "GET" };
    let address = format!("{}:{port}", host.address());
    tokio::time::timeout(timeout, send(&address, method, path, None, body.map(Value::to_string)))
        .await
        .with_context(|| format!("{host} did not respond within {:.1} s", timeout.as_secs_f64()))?
}

/// Sends a request to `address` (`host:port`), without a timeout.
///
/// `login` is the user name and password for basic authentication. The body is declared as JSON but not validated.
pub(crate) async fn send(
    address: &str,
    method: &str,
    path: &str,
    login: Option<(&str, &str)>,
    body: Option<String>,
) -> Result<Response> {
    exchange(TcpStream::connect(address).await?, address, method, path, login, body).await
}

/// Like [`send`], with TLS. The server's certificate is not verified.
pub(crate) async fn send_with_tls(
    address: &str,
    method: &str,
    path: &str,
    login: Option<(&str, &str)>,
    body: Option<String>,
) -> Result<Response> {
    let tls = primacy_tls::Client::new(Default::default(), ServerVerification::Nothing, "http/1.1")?;
    let stream = tls.connect("localhost", TcpStream::connect(address).await?).await?;
    exchange(stream, address, method, path, login, body).await
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    address: &str,
    method: &str,
    path: &str,
    login: Option<(&str, &str)>,
    body: Option<String>,
) -> Result<Response> {
    let mut request =
        Request::builder().method(method).uri(path).header(HOST, address).header(CONNECTION, "close");
    if let Some((user, password)) = login {
        request = request
            .header(AUTHORIZATION, format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}"))));
    }
    if body.is_some() {
        request = request.header(CONTENT_TYPE, "application/json");
    }
    let request = request.body(Full::new(Bytes::from(body.unwrap_or_default())))?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let exchange = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let text = String::from_utf8_lossy(&body.collect().await?.to_bytes()).into_owned();
        Ok(Response {
            code: head.status.as_u16(),
            body: serde_json::from_str(&text).unwrap_or(Value::Null),
            text,
        })
    };
    // The connection is polled here instead of in a task, so that a timeout also closes the socket. A connection
    // error that affects the request is reported by `exchange`.
    tokio::join!(exchange, connection).0
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};

    use super::*;

    /// Sends a GET request to a loopback server that replies with exactly these bytes.
    async fn get(reply: &'static str) -> Result<Response> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?.to_string();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept()?;
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            stream.write_all(reply.as_bytes())
        });
        send(&address, "GET", "/primary", None, None).await
    }

    #[tokio::test]
    async fn reads_status_code_and_body() {
        for reply in [
            "HTTP/1.0 503 Service Unavailable\r\nA: b\r\n\r\n{\"state\": \"running\"}",
            "HTTP/1.1 503 X\r\nTransfer-Encoding: chunked\r\n\r\n13\r\n{\"state\":\"running\"}\r\n0\r\n\r\n",
        ] {
            let response = get(reply).await.expect(reply);
            assert_eq!((response.code, response.body["state"].as_str()), (503, Some("running")));
        }
        assert!(get("garbage").await.is_err());
    }
}
