//! Requests failsafe grants from other members while etcd is unreachable.
//!
//! A member that gives a grant will not become a candidate for one `ttl`. With enough grants no election can succeed, so the
//! leader can stay primary without renewing its lease.

use super::client::PeerClient;
use crate::config::Endpoint;
use crate::host::clock::{duration, now};
use crate::telemetry::rate_limit::LogRateLimiter;
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use hyper::Method;
use primacy_core::policy::retry::{FAILSAFE_OFFSETS, FAILSAFE_TIMEOUT, FailsafeRetries, POLL_INTERVAL};
use primacy_core::{Command, Epoch, FailsafeGrant, FailsafeRequest, Lsn, Name, Nonce, Span};
use primacy_postgres::format;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use tokio::time::{sleep, timeout};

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
        Command::Promise { epoch: self.epoch, nonce: self.nonce, ttl: self.ttl, end: self.end }
    }

    /// The body of a positive reply. Agents of all releases compare it byte for byte, so its wording is protocol.
    pub fn accepted(&self) -> String {
        format!("Accepted: {} does not stand against {}", self.member, self.nonce)
    }
}

/// The member that was asked, and its grant or the reason why it gave none.
type Outcome = (Name, Result<FailsafeGrant, String>);

/// Sends failsafe requests. Requests in flight are kept here, so that they outlive a call of
/// [`next_grant`](Self::next_grant).
pub struct FailsafeClient {
    client: Rc<PeerClient>,
    retries: RefCell<FailsafeRetries>,
    warnings: RefCell<BTreeMap<Name, LogRateLimiter>>,
    in_flight: RefCell<FuturesUnordered<LocalBoxFuture<'static, Outcome>>>,
}

impl FailsafeClient {
    /// Creates an idle client.
    pub fn new(client: Rc<PeerClient>) -> FailsafeClient {
        FailsafeClient {
            client,
            retries: RefCell::default(),
            warnings: RefCell::default(),
            in_flight: RefCell::default(),
        }
    }

    /// Sends requests for as long as `needed` returns one, and returns the next grant. `endpoint` locates a member's REST API.
    pub async fn next_grant(
        &self,
        needed: impl Fn() -> Option<FailsafeRequest>,
        endpoint: impl Fn(&Name) -> Option<Endpoint>,
    ) -> FailsafeGrant {
        loop {
            if let Some(grant) = self.poll_responses().await {
                return grant;
            }
            let Some(request) = needed() else { continue };
            for member in &request.members {
                if let Some(endpoint) = endpoint(member)
                    && self.retries.borrow_mut().try_start(member, now())
                {
                    self.start(&request, member.clone(), endpoint);
                }
            }
        }
    }

    fn start(&self, request: &FailsafeRequest, member: Name, endpoint: Endpoint) {
        let FailsafeRequest { epoch, nonce, ttl, end, .. } = *request;
        let client = Rc::clone(&self.client);
        let request = Request { scope: client.scope.clone(), member: member.clone(), epoch, nonce, ttl, end };
        // The leader counts the grant from this time. It is read before any attempt, so that the grant
        // expires earlier for the leader than for the member, and together with the request, so that a later
        // change of `ttl` cannot extend the grant.
        let asked = now();
        let outcome = async move {
            let result = timeout(duration(FAILSAFE_TIMEOUT), send(&client, &endpoint, &request)).await;
            let result = result.unwrap_or_else(|_| Err(format!("no response within {FAILSAFE_TIMEOUT}")));
            let result = result.map_err(|error| format!("{endpoint}: {error}"));
            (member.clone(), result.map(|()| FailsafeGrant { member, epoch, asked }))
        };
        self.in_flight.borrow_mut().push(outcome.boxed_local());
    }

    /// Drives the requests in flight for up to [`POLL_INTERVAL`], and returns the first grant.
    async fn poll_responses(&self) -> Option<FailsafeGrant> {
        let mut interval = pin!(sleep(duration(POLL_INTERVAL)));
        poll_fn(|cx| {
            while let Poll::Ready(Some((member, result))) = self.in_flight.borrow_mut().poll_next_unpin(cx) {
                if let Some(grant) = self.finish(&member, result) {
                    return Poll::Ready(Some(grant));
                }
            }
            interval.as_mut().poll(cx).map(|()| None)
        })
        .await
    }

    fn finish(&self, member: &Name, result: Result<FailsafeGrant, String>) -> Option<FailsafeGrant> {
        self.retries.borrow_mut().finish(member, now(), result.is_ok());
        let mut warnings = self.warnings.borrow_mut();
        match &result {
            Ok(_) => drop(warnings.remove(member)),
            Err(why) => {
                if warnings.entry(member.clone()).or_default().is_due(now(), why).is_some() {
                    tracing::warn!(%member, %why, "etcd is unreachable and {member} gave no failsafe grant; retrying");
                }
            }
        }
        result.ok()
    }
}

/// Sends the request to every address of `endpoint`. Succeeds as soon as one attempt does.
async fn send(client: &PeerClient, endpoint: &Endpoint, request: &Request) -> Result<(), String> {
    let addresses = client.resolve(endpoint).await;
    let attempts = addresses.iter().flat_map(|address| FAILSAFE_OFFSETS.map(|offset| (*address, offset)));
    let mut attempts: FuturesUnordered<_> = attempts
        .map(|(address, offset)| async move {
            sleep(duration(offset)).await;
            attempt(client, endpoint, address, request).await
        })
        .collect();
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
    request: &Request,
) -> Result<(), String> {
    let connection = client.connect(endpoint, address).await?;
    let body = serde_json::to_string(&format::versioned(request)).unwrap_or_default();
    match connection.fetch(Method::POST, "/failsafe", client.authorization().as_deref(), &body).await {
        Ok((200, reply)) if reply == request.accepted() => Ok(()),
        Ok((code, reply)) => Err(format!("HTTP {code}: {reply}")),
        Err(error) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;
    use crate::peer::client::Credentials;
    use std::cell::Cell;
    use std::time::Duration;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    const NEEDED: FailsafeRequest = FailsafeRequest {
        epoch: Epoch(2),
        nonce: Nonce(7),
        ttl: Span::secs(5),
        end: Lsn(9),
        members: Vec::new(),
    };

    fn request(member: &str) -> Request {
        let FailsafeRequest { epoch, nonce, ttl, end, .. } = NEEDED;
        Request { scope: "x".into(), member: member.into(), epoch, nonce, ttl, end }
    }

    /// Responds on every connection except the first `ignored` ones, and counts all of them.
    async fn fake_member(
        listener: &TcpListener,
        ignored: usize,
        code: u16,
        body: &str,
        connections: &Cell<usize>,
    ) {
        let mut open = Vec::new();
        loop {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            connections.set(connections.get() + 1);
            if connections.get() > ignored {
                let read = stream.read(&mut [0; 1_000]).await.expect("a request");
                assert!(read > 0);
                let answer = format!("HTTP/1.1 {code} x\r\ncontent-length: {}\r\n\r\n{body}", body.len());
                stream.write_all(answer.as_bytes()).await.expect("the client is connected");
            }
            open.push(stream);
        }
    }

    /// Requests a grant for 600 ms from a fake member `b`. Returns the grant and the number of connections.
    async fn request_grant(ignored: usize, code: u16, body: &str) -> (Option<FailsafeGrant>, usize) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let file = "{scope: x, name: a, restapi: {listen: '127.0.0.1:8008'}, etcd3: {host: 127.0.0.1}, \
                    postgresql: {listen: '127.0.0.1:5432', data_dir: /data}}";
        let credentials = Credentials::load(&Settings::parse(file).expect("a valid file").rest);
        let client =
            FailsafeClient::new(Rc::new(PeerClient::new("x", tokio::sync::watch::channel(credentials).1)));
        let needed = || Some(FailsafeRequest { members: vec!["b".into()], ..NEEDED });
        let connections = Cell::new(0);
        let grant = tokio::select! {
            () = fake_member(&listener, ignored, code, body, &connections) => unreachable!(),
            grant = timeout(Duration::from_millis(600), client.next_grant(needed, |_| address.parse().ok())) => grant.ok(),
        };
        (grant, connections.get())
    }

    #[tokio::test(flavor = "current_thread")]
    async fn only_the_addressed_member_can_grant() {
        let (mine, others) = (request("b").accepted(), request("c").accepted());
        let (grant, _) = request_grant(0, 200, &mine).await;
        assert_eq!(grant.map(|grant| (grant.member, grant.epoch)), Some(("b".into(), Epoch(2))));
        for (code, body) in [(200, others.as_str()), (200, "Accepted"), (409, mine.as_str())] {
            let (grant, connections) = request_grant(0, code, body).await;
            assert_eq!(grant, None);
            assert!(
                (1..=6).contains(&connections),
                "{connections} connections in 600 ms, at two per request"
            );
        }
    }

    #[tokio::test(flavor = "current_thread")]
    async fn second_attempt_covers_a_lost_request() {
        let (grant, connections) = request_grant(1, 200, &request("b").accepted()).await;
        assert!(grant.is_some() && connections == 2, "{connections}");
    }
}
