//! Requests failsafe grants from other members while etcd is unreachable.
//!
//! A member that gives a grant will not become a candidate for one `ttl`. With enough grants no election can succeed, so the
//! leader can stay primary without renewing its lease.

use super::client::PeerClient;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use hyper::Method;
use primacy_core::inquiry::Release;
use primacy_core::policy::retry::FAILSAFE_OFFSETS;
use primacy_core::{Command, Epoch, Lsn, Name, Nonce, Span};
use primacy_member::host::clock::duration;
use primacy_member::settings::Endpoint;
use primacy_os::format;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use tokio::time::timeout;

/// The body of `POST /failsafe`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The cluster's name. The receiver checks it and `member`, because its address may have been reassigned.
    pub scope: String,
    /// The intended receiver.
    pub member: Name,
    /// The epoch of the requesting leader.
    pub epoch: Epoch,
    /// The nonce of the leader's lease.
    pub nonce: Nonce,
    /// The duration of the grant, in microseconds.
    pub ttl: Span,
    /// The end of the leader's WAL.
    pub end: Lsn,
}

impl Request {
    /// The command for the receiver's node.
    pub fn command(&self) -> Command {
        Command::FailsafeRequest { epoch: self.epoch, nonce: self.nonce, ttl: self.ttl, end: self.end }
    }

    /// The body of a positive reply. Agents of all releases compare it byte for byte, so its wording is protocol.
    pub fn accepted(&self) -> String {
        format!("Accepted: {} does not stand against {}", self.member, self.nonce)
    }
}

/// A [`Request`] with the optional fields of `POST /failsafe`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Body {
    /// The fields that all releases know.
    #[serde(flatten)]
    pub request: Request,
    /// The leader has stopped PostgreSQL, and asks the receiver to release its lease. The grant's duration is then zero.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<Release>,
}

/// Asks for a grant. The error says why the member has given none within `limit`.
pub(super) async fn ask(
    client: &PeerClient,
    endpoint: &Endpoint,
    request: &Body,
    limit: Span,
) -> Result<(), String> {
    let result = timeout(duration(limit), send(client, endpoint, request)).await;
    result
        .unwrap_or_else(|_| Err(format!("no response within {limit}")))
        .map_err(|error| format!("{endpoint}: {error}"))
}

/// Sends the request to every address of `endpoint`. Succeeds as soon as one attempt does.
async fn send(client: &PeerClient, endpoint: &Endpoint, request: &Body) -> Result<(), String> {
    let addresses = client.resolve(endpoint).await;
    let mut attempts: FuturesUnordered<_> =
        addresses.iter().map(|address| attempt(client, endpoint, *address, request)).collect();
    let mut last_error = "could not resolve the host name".to_owned();
    while let Some(result) = attempts.next().await {
        match result {
            Ok(()) => return Ok(()),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

async fn attempt(
    client: &PeerClient,
    endpoint: &Endpoint,
    address: SocketAddr,
    request: &Body,
) -> Result<(), String> {
    let connection = client.connect(endpoint, address, &FAILSAFE_OFFSETS).await?;
    let body = serde_json::to_string(&format::versioned(request)).unwrap_or_default();
    match connection.fetch(Method::POST, "/failsafe", client.authorization().as_deref(), &body).await {
        Ok((200, reply)) if reply == request.request.accepted() => Ok(()),
        Ok((code, reply)) => Err(format!("HTTP {code}: {reply}")),
        Err(error) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::client::Credentials;
    use primacy_member::settings::Settings;
    use std::cell::Cell;
    use std::time::Duration;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    fn request(member: &str) -> Request {
        Request {
            scope: "x".into(),
            member: member.into(),
            epoch: Epoch(2),
            nonce: Nonce(7),
            ttl: Span::secs(5),
            end: Lsn(9),
        }
    }

    /// Responds on every connection after `delay`, and counts them.
    async fn fake_member(
        listener: &TcpListener,
        delay: Duration,
        code: u16,
        body: &str,
        connections: &Cell<usize>,
    ) {
        loop {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            connections.set(connections.get() + 1);
            let answer = format!("HTTP/1.1 {code} x\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            tokio::spawn(async move {
                assert!(stream.read(&mut [0; 1_000]).await.expect("a request") > 0);
                tokio::time::sleep(delay).await;
                stream.write_all(answer.as_bytes()).await.expect("the client is connected");
            });
        }
    }

    /// Requests a grant from a fake member `b`. Returns whether it was given, and the number of connections.
    async fn request_grant(delay: Duration, code: u16, body: &str) -> (bool, usize) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let file = "{scope: x, name: a, restapi: {listen: '127.0.0.1:8008'}, etcd3: {host: 127.0.0.1}, \
                    postgresql: {listen: '127.0.0.1:5432', data_dir: /data}}";
        let credentials = Credentials::load(&Settings::parse(file).expect("a valid file").rest);
        let client = PeerClient::new("x", tokio::sync::watch::channel(credentials).1);
        let endpoint = address.parse().expect("an endpoint");
        let request = Body { request: request("b"), release: None };
        let connections = Cell::new(0);
        let grant = tokio::select! {
            () = fake_member(&listener, delay, code, body, &connections) => unreachable!(),
            grant = ask(&client, &endpoint, &request, Span::secs(20)) => grant.is_ok(),
        };
        (grant, connections.get())
    }

    #[tokio::test(flavor = "current_thread")]
    async fn only_the_addressed_member_can_grant() {
        let mine = request("b").accepted();
        let others = request("c").accepted();
        assert!(request_grant(Duration::ZERO, 200, &mine).await.0);
        for (code, body) in [(200, others.as_str()), (200, "Accepted"), (409, mine.as_str())] {
            assert!(!request_grant(Duration::ZERO, code, body).await.0);
        }
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_slow_member_gets_one_request() {
        assert_eq!(request_grant(Duration::from_millis(400), 200, &request("b").accepted()).await, (true, 1));
    }
}
