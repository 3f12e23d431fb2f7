//! A minimal HTTP client for the agents' REST API and etcd's JSON gateway. Each request uses a new connection.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE, HOST};
use hyper_util::rt::TokioIo;
use primacy_tls::{Files, ServerVerification};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::lab::Lab;
use crate::network::Host;
use crate::system::paths;

/// The port of the agents' REST API.
pub const REST_PORT: u16 = 8008;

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

/// A client for the hosts of one lab. It uses TLS and credentials if `primacy init` has created the cluster.
#[derive(Clone, Debug, Default)]
pub struct Http {
    /// The directory of the certificate and the REST password. They change whenever the cluster is created again.
    credentials: Option<PathBuf>,
}

impl Http {
    /// A client for `lab`.
    pub fn new(lab: &Lab) -> Http {
        Http { credentials: lab.uses_init().then(|| paths::lab_dir(&lab.name)) }
    }

    /// Sends a GET request, or a POST request if there is a body.
    pub async fn call(
        &self,
        host: Host,
        port: u16,
        path: &str,
        body: Option<&Value>,
        timeout: Duration,
    ) -> Result<Response> {
        let method = if body.is_some() { "POST" } else { "GET" };
        let (address, body) = (format!("{}:{port}", host.address()), body.map(Value::to_string));
        let request = async {
            let Some(directory) = &self.credentials else {
                return send(&address, method, path, None, body).await;
            };
            if port == REST_PORT {
                let password = std::fs::read_to_string(directory.join("rest-password"))?;
                return send_with_tls(&address, method, path, Some(("primacy", &password)), body).await;
            }
            let [certificate, key] = ["member.crt", "member.key"].map(|name| Some(directory.join(name)));
            let stream = connect_with_tls(&address, Files { certificate, key, ..Files::default() }).await?;
            exchange(stream, &address, method, path, None, body).await
        };
        tokio::time::timeout(timeout, request)
            .await
            .with_context(|| format!("{host} did not respond within {:.1} s", timeout.as_secs_f64()))?
    }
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
    exchange(connect_with_tls(address, Files::default()).await?, address, method, path, login, body).await
}

async fn connect_with_tls(address: &str, files: Files) -> Result<primacy_tls::ClientStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(primacy_tls::Client::new(files, ServerVerification::Nothing, "http/1.1")?
        .connect("localhost", stream)
        .await?)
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
