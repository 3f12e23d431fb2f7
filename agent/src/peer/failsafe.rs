//! Asks other members for the promises that this one's node needs while the store doesn't answer.

use crate::config::Rest;
use crate::host::clock::now;
use crate::http::{Connection, Error};
use crate::peer::leader_probe::DnsCache;
use crate::telemetry::rate_limit::LogRateLimiter;
use futures_util::FutureExt as _;
use futures_util::future::{LocalBoxFuture, ready};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use primacy_core::{Command, Epoch, FailsafeGrant, FailsafeRequest, Lsn, Name, Nonce, Span, Time};
use primacy_postgres::format;
use primacy_tls::Client;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// The pause before it is looked whether somebody is to be asked.
const PAUSE: Duration = Duration::from_millis(50);

/// So long may an answer take. A packet may get lost, so it is asked twice meanwhile.
const PATIENCE: Duration = Duration::from_millis(700);
const ONCE_MORE: Duration = Duration::from_millis(150);

/// Whoever has refused, or didn't answer, isn't asked again before that.
const AGAIN: Span = Span::millis(200);

/// What is sent to `POST /failsafe`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The cluster. Somebody else may be at an address by now.
    pub scope: String,
    /// Who is asked.
    pub member: Name,
    /// The reign of the member that asks.
    pub epoch: Epoch,
    /// Its mark.
    pub nonce: Nonce,
    /// For how long, in microseconds.
    pub ttl: Span,
    /// How far its WAL goes.
    pub end: Lsn,
}

impl Request {
    /// What it asks of the node.
    pub fn command(&self) -> Command {
        Command::Promise { epoch: self.epoch, nonce: self.nonce, ttl: self.ttl, end: self.end }
    }

    /// The body of a positive reply. Agents of all releases compare it byte for byte, so its wording is protocol.
    pub fn accepted(&self) -> String {
        format!("Accepted: {} does not stand against {}", self.member, self.nonce)
    }
}

/// The ways to the other members.
struct Ways {
    scope: String,
    rest: Rest,
    tls: Result<Client, primacy_tls::Error>,
    places: Rc<DnsCache>,
}

/// What is asked of a member.
#[derive(Default)]
struct Asked {
    /// Not before this time; none while it is being asked.
    again: Option<Time>,
    complaint: LogRateLimiter,
}

/// Questions under way.
pub struct FailsafeClient {
    ways: Rc<Ways>,
    asked: RefCell<BTreeMap<Name, Asked>>,
    answers: RefCell<FuturesUnordered<LocalBoxFuture<'static, Answer>>>,
}

/// From whom, and when it was asked; or why it doesn't promise.
type Answer = (Name, Result<FailsafeGrant, String>);

impl FailsafeClient {
    /// None yet.
    pub fn new(scope: &str, rest: Rest, places: Rc<DnsCache>) -> FailsafeClient {
        // Read here: the loop that keeps the lease doesn't wait for files.
        let tls = Client::new(rest.client_tls.clone(), rest.check, "http/1.1");
        let ways = Rc::new(Ways { scope: scope.to_owned(), rest, tls, places });
        FailsafeClient { ways, asked: RefCell::default(), answers: RefCell::default() }
    }

    /// Waits until there is somebody to ask, asks, and says who has promised. `address` is where a member's REST interface is.
    pub async fn promised(
        &self,
        plea: impl Fn() -> Option<FailsafeRequest>,
        address: impl Fn(&Name) -> Option<String>,
    ) -> FailsafeGrant {
        loop {
            if let Some(promise) = self.answer().await {
                return promise;
            }
            let Some(plea) = plea() else { continue };
            for member in &plea.members {
                if let Some(address) = address(member).filter(|_| self.may_ask(member)) {
                    self.ask(&plea, member.clone(), address);
                }
            }
        }
    }

    fn may_ask(&self, member: &Name) -> bool {
        self.asked.borrow().get(member).is_none_or(|asked| asked.again.is_some_and(|again| now() >= again))
    }

    fn ask(&self, plea: &FailsafeRequest, member: Name, address: String) {
        let FailsafeRequest { epoch, nonce, ttl, end, .. } = *plea;
        let (scope, name) = (self.ways.scope.clone(), member.clone());
        let request = Request { scope, member: name, epoch, nonce, ttl, end };
        self.asked.borrow_mut().entry(member.clone()).or_default().again = None;
        let ways = Rc::clone(&self.ways);
        let answer = async move {
            let answer = timeout(PATIENCE, ways.ask(&address, &request)).await;
            let promise = answer.unwrap_or_else(|_| Err(format!("no answer from {address} in time")));
            (member.clone(), promise.map(|asked| FailsafeGrant { member, epoch, asked }))
        };
        self.answers.borrow_mut().push(answer.boxed_local());
    }

    /// The next promise; none after a while.
    async fn answer(&self) -> Option<FailsafeGrant> {
        let mut pause = pin!(sleep(PAUSE));
        poll_fn(|cx| {
            while let Poll::Ready(Some((member, answer))) = self.answers.borrow_mut().poll_next_unpin(cx) {
                if let Some(promise) = self.note(&member, answer) {
                    return Poll::Ready(Some(promise));
                }
            }
            pause.as_mut().poll(cx).map(|()| None)
        })
        .await
    }

    fn note(&self, member: &Name, answer: Result<FailsafeGrant, String>) -> Option<FailsafeGrant> {
        let mut all = self.asked.borrow_mut();
        let asked = all.entry(member.clone()).or_default();
        let pause = if answer.is_ok() { Span::ZERO } else { AGAIN };
        asked.again = Some(now() + pause);
        match answer {
            Ok(promise) => {
                asked.complaint.forget();
                Some(promise)
            }
            Err(why) => {
                if asked.complaint.is_due(now(), &why).is_some() {
                    tracing::warn!(%member, why, "the store doesn't answer, and this member gives no promise not to stand");
                }
                None
            }
        }
    }
}

impl Ways {
    /// Asks a member at all places where it may be, each twice. Says when it was asked who has promised.
    async fn ask(&self, address: &str, request: &Request) -> Result<Time, String> {
        let plain = address.trim_start_matches("https://");
        let (host, port) = plain.rsplit_once(':').unwrap_or((plain, ""));
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let places = self.places.find(port.parse().ok().map(|port| (host.to_owned(), port))).await;
        let tries = places.iter().flat_map(|place| [(*place, Duration::ZERO), (*place, ONCE_MORE)]);
        let tries: FuturesUnordered<_> = tries
            .map(|(place, late)| async move {
                sleep(late).await;
                // Before it is asked: the promise begins later.
                let asked = now();
                self.ask_at(place, address, request).await.map(|()| asked)
            })
            .collect();
        let mut why = format!("nobody knows where {host} is");
        let mut given = pin!(tries.filter_map(|answer| ready(answer.map_err(|error| why = error).ok())));
        let given = given.next().await;
        given.ok_or(why)
    }

    async fn ask_at(&self, place: SocketAddr, address: &str, request: &Request) -> Result<(), String> {
        let failed = |error: Error| match error {
            Error::NotSent(why) | Error::Unknown(why) => format!("{address}: {why}"),
        };
        let tls = match &self.tls {
            _ if !address.starts_with("https://") => None,
            Ok(tls) => Some(tls),
            Err(error) => return Err(error.to_string()),
        };
        let stream = TcpStream::connect(place).await.map_err(|error| format!("{address}: {error}"))?;
        let connection = Connection::over(tls, &address.parse().map_err(|_| address.to_owned())?, stream)
            .await
            .map_err(failed)?;
        let body = serde_json::to_string(&format::versioned(request)).unwrap_or_default();
        let answer = connection.fetch(
            hyper::Method::POST,
            "/failsafe",
            self.rest.client_authorization.as_deref(),
            &body,
        );
        let answer = answer.await.map_err(failed)?;
        match answer {
            (200, said) if said == request.accepted() => Ok(()),
            (code, said) => Err(format!("{address} answers {code}: {said}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::api;
    use std::cell::Cell;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    const PLEA: FailsafeRequest = FailsafeRequest {
        epoch: Epoch(2),
        nonce: Nonce(7),
        ttl: Span::secs(5),
        end: Lsn(9),
        members: Vec::new(),
    };

    fn request(member: &str) -> Request {
        let FailsafeRequest { epoch, nonce, ttl, end, .. } = PLEA;
        Request { scope: "x".into(), member: member.into(), epoch, nonce, ttl, end }
    }

    /// Answers each connection but the first `deaf` ones, and counts them.
    async fn answers(listener: &TcpListener, deaf: usize, code: u16, body: &str, asked: &Cell<usize>) {
        let mut open = Vec::new();
        loop {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            asked.set(asked.get() + 1);
            if asked.get() > deaf {
                let read = stream.read(&mut [0; 1_000]).await.expect("a request");
                assert!(read > 0);
                let answer = format!("HTTP/1.1 {code} x\r\ncontent-length: {}\r\n\r\n{body}", body.len());
                stream.write_all(answer.as_bytes()).await.expect("somebody who listens");
            }
            open.push(stream);
        }
    }

    /// What comes of asking `b`, who answers so, for a while; and how often it was asked.
    async fn asks(deaf: usize, code: u16, body: &str) -> (Option<FailsafeGrant>, usize) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let pleas = FailsafeClient::new("x", api("").settings.rest.clone(), Rc::default());
        let plea = || Some(FailsafeRequest { members: vec!["b".into()], ..PLEA });
        let asked = Cell::new(0);
        let promise = tokio::select! {
            () = answers(&listener, deaf, code, body, &asked) => unreachable!(),
            promise = timeout(Duration::from_millis(600), pleas.promised(plea, |_| Some(address.clone()))) => promise.ok(),
        };
        (promise, asked.get())
    }

    #[tokio::test(flavor = "current_thread")]
    async fn only_the_member_that_was_meant_can_promise() {
        let (mine, others) = (request("b").accepted(), request("c").accepted());
        let (promise, _) = asks(0, 200, &mine).await;
        assert_eq!(promise.map(|promise| (promise.member, promise.epoch)), Some(("b".into(), Epoch(2))));
        for (code, body) in [(200, others.as_str()), (200, "Accepted"), (409, mine.as_str())] {
            let (promise, asked) = asks(0, code, body).await;
            assert_eq!(promise, None);
            assert!((1..=6).contains(&asked), "{asked} times in 600 ms, each time twice");
        }
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_question_that_gets_lost_is_made_up_for_by_the_next() {
        let (promise, asked) = asks(1, 200, &request("b").accepted()).await;
        assert!(promise.is_some() && asked == 2, "{asked}");
    }
}
