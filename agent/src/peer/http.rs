//! One request to one member.

use crate::config::Rest;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::http::request::Builder;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use primacy_tls::Client;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long a member may take to be there.
const CONNECT_WITHIN: Duration = Duration::from_secs(2);

/// A little longer than a member waits for the outcome of a switchover.
const ANSWER_WITHIN: Duration = Duration::from_secs(25);

/// Why there is no answer.
#[derive(Debug)]
pub enum Error {
    /// The request never left.
    NotSent(String),
    /// It may have been taken.
    Unknown(String),
}

/// A connection to a member, with TLS if its address begins with `https://`.
async fn connect(rest: &Rest, address: &str) -> Result<SendRequest<Full<Bytes>>, Error> {
    let connected = async {
        let place = address.trim_start_matches("https://");
        let tls = (place != address).then(|| Client::new(rest.ask.clone(), rest.check, "http/1.1"));
        let tls = tls.transpose().map_err(not_sent)?;
        over(tls.as_ref(), address, TcpStream::connect(place).await.map_err(not_sent)?).await
    };
    timeout(CONNECT_WITHIN, connected).await.map_err(not_sent)?
}

/// The same over a connection that is there.
pub async fn over(
    tls: Option<&Client>,
    address: &str,
    stream: TcpStream,
) -> Result<SendRequest<Full<Bytes>>, Error> {
    let Some(tls) = tls else { return begin(stream).await };
    let address = address.trim_start_matches("https://");
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    begin(tls.connect(host, stream).await.map_err(not_sent)?).await
}

async fn begin(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<SendRequest<Full<Bytes>>, Error> {
    let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(not_sent)?;
    // Its end shows in the answer.
    tokio::spawn(connection);
    Ok(sender)
}

fn not_sent(error: impl std::fmt::Display) -> Error {
    Error::NotSent(error.to_string())
}

/// The answer, whose body may have no end.
pub async fn get(rest: &Rest, address: &str, path: &str) -> Result<Response<Incoming>, Error> {
    let mut sender = connect(rest, address).await?;
    let request = Request::get(path)
        .header("host", address.trim_start_matches("https://"))
        .body(Full::default())
        .map_err(not_sent)?;
    match timeout(ANSWER_WITHIN, sender.send_request(request)).await {
        Ok(answer) => answer.map_err(|error| Error::Unknown(error.to_string())),
        Err(_) => Err(Error::Unknown("no answer in time".to_owned())),
    }
}

/// What a member says of itself, if it answers.
pub async fn status(rest: &Rest, address: &str) -> Option<serde_json::Value> {
    let body = get(rest, address, "/patroni").await.ok()?.into_body().collect();
    serde_json::from_slice(&timeout(ANSWER_WITHIN, body).await.ok()?.ok()?.to_bytes()).ok()
}

/// The code and the body of the answer.
pub async fn post(rest: &Rest, address: &str, path: &str, body: &str) -> Result<(u16, String), Error> {
    send(connect(rest, address).await?, rest, address, path, body).await
}

/// The same for what may take longer than others.
pub async fn post_within(
    rest: &Rest,
    address: &str,
    path: &str,
    body: &str,
    within: Duration,
) -> Result<(u16, String), Error> {
    ask(connect(rest, address).await?, rest, address, Request::post(path), body, within).await
}

/// The same, to take something back.
pub async fn delete(rest: &Rest, address: &str, path: &str) -> Result<(u16, String), Error> {
    ask(connect(rest, address).await?, rest, address, Request::delete(path), "", ANSWER_WITHIN).await
}

/// The same as [`post`] over a connection that is there.
pub async fn send(
    sender: SendRequest<Full<Bytes>>,
    rest: &Rest,
    address: &str,
    path: &str,
    body: &str,
) -> Result<(u16, String), Error> {
    ask(sender, rest, address, Request::post(path), body, ANSWER_WITHIN).await
}

async fn ask(
    mut sender: SendRequest<Full<Bytes>>,
    rest: &Rest,
    address: &str,
    request: Builder,
    body: &str,
    within: Duration,
) -> Result<(u16, String), Error> {
    let mut request = request
        .header("host", address.trim_start_matches("https://"))
        .header("content-type", "application/json");
    if let Some(words) = &rest.asks_as {
        request = request.header("authorization", words);
    }
    let request = request.body(Full::new(Bytes::copy_from_slice(body.as_bytes()))).map_err(not_sent)?;
    let answer = async {
        let response = sender.send_request(request).await?;
        let code = response.status().as_u16();
        let body = response.into_body().collect().await?.to_bytes();
        Ok::<_, hyper::Error>((code, String::from_utf8_lossy(&body).into_owned()))
    };
    match timeout(within, answer).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(error)) => Err(Error::Unknown(error.to_string())),
        Err(_) => Err(Error::Unknown("no answer in time".to_owned())),
    }
}
