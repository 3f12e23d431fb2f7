//! Finds a server that answers a client's startup packet, and holds the client until there is one.
//!
//! Only startup packets are ever repeated. Bytes that a client sends early could hold a query, and stay with the
//! proxy until a server has answered.

use crate::balancer::{Choice, Port, RETRY_INTERVAL};
use crate::client::{Client, Stop};
use crate::server::{Assignment, Server};
use crate::settings::Limits;
use crate::wire::{self, Answer, Kind};
use rustix::io::Errno;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until};

/// How often servers may close a connection without an answer before the client's packet is taken as the cause.
const MAX_SILENT_CLOSES: u32 = 3;

/// A connection to a server that has answered.
pub(crate) struct Established {
    pub assignment: Assignment,
    pub stream: TcpStream,
    /// Bytes from the server that the client has yet to receive.
    pub answer: Vec<u8>,
}

/// Why an attempt on one server ended.
enum Setback {
    /// The server is no longer a target.
    Withdrawn,
    /// The client's SSLRequest cannot wait for the server any longer.
    AnswerDue,
    /// The server is at fault.
    Failed(String),
    /// The server closed the connection without an answer, as it does both when it stops and on a bad packet.
    Silent,
    /// The proxy lacks file descriptors, memory or local ports.
    Exhausted(io::Error),
    /// No other attempt can succeed.
    Stop(Stop),
}

impl From<Stop> for Setback {
    fn from(stop: Stop) -> Self {
        Self::Stop(stop)
    }
}

/// Connects `client` to a server of `port`. Returns `None` if the client's packet turns out to be a cancel
/// request.
pub(crate) async fn establish(
    port: &Port,
    client: &mut Client,
    limits: &Limits,
) -> Result<Option<Established>, Stop> {
    // A TLS alert has no text. The client learns the reason from its next attempt, which is not held again.
    let was_held = client.kind == Some(Kind::Startup) && port.negotiation.follows_alert(client.address.ip());
    let hold_timeout = if was_held { Duration::ZERO } else { limits.hold_timeout };
    let mut deadline = Instant::now() + hold_timeout;
    let mut was_paused = false;
    let mut held = None;
    let mut has_failed = false;
    let mut silent_closes = 0;
    loop {
        client.answer_if_due(port, limits.startup_timeout).await?;
        if client.kind == Some(Kind::Cancel) {
            return Ok(None);
        }
        let changed = port.on_change.notified();
        let retry = match port.choose(client.address.ip(), client.is_encrypted(port), has_failed) {
            Choice::Refuse => return Err(Stop::Unavailable(port.reason())),
            Choice::Hold => false,
            Choice::RetryLater => true,
            Choice::Server(assignment) => {
                let server = &assignment.server;
                match attempt(port, server, client, limits).await {
                    Ok(None) => return Ok(None),
                    Ok(Some((stream, answer))) => {
                        port.report_success(server);
                        return Ok(Some(Established { assignment, stream, answer }));
                    }
                    Err(Setback::Stop(stop)) => return Err(stop),
                    Err(Setback::Withdrawn | Setback::AnswerDue) => continue,
                    Err(Setback::Failed(error)) => {
                        port.report_failure(server, &error);
                        has_failed = true;
                        if port.has_alternative(server) {
                            continue;
                        }
                    }
                    Err(Setback::Silent) if silent_closes + 1 == MAX_SILENT_CLOSES => {
                        return Err(Stop::Closed);
                    }
                    Err(Setback::Silent) => silent_closes += 1,
                    Err(Setback::Exhausted(error)) if port.admission.may_warn() => {
                        tracing::warn!(port = %port.name, %error, "the proxy could not open a socket, and retries");
                    }
                    Err(Setback::Exhausted(_)) => {}
                }
                true
            }
        };
        let is_paused = port.is_paused();
        if std::mem::replace(&mut was_paused, is_paused) || is_paused {
            deadline = Instant::now() + hold_timeout;
        }
        if Instant::now() >= deadline {
            let waited = limits.hold_timeout;
            return Err(Stop::Unavailable(format!("{} (hold_timeout is {waited:?})", port.reason())));
        }
        if held.is_none() {
            held = Some(Held::new(port, limits)?);
        }
        tokio::select! {
            () = changed => {}
            () = port.negotiation.answer_due(client.answer_due()) => {}
            () = sleep_until(if retry { deadline.min(Instant::now() + RETRY_INTERVAL) } else { deadline }) => {}
            () = client.disconnected() => return Err(Stop::Closed),
        }
    }
}

/// Takes `client` through encryption negotiation with `server`, up to the first answer that cannot be repeated.
async fn attempt(
    port: &Port,
    server: &Arc<Server>,
    client: &mut Client,
    limits: &Limits,
) -> Result<Option<(TcpStream, Vec<u8>)>, Setback> {
    let stream = tokio::select! {
        biased;
        () = port.withdrawn(server) => return Err(Setback::Withdrawn),
        connected = server.connect(limits) => connected.map_err(connect_error)?,
        () = port.negotiation.answer_due(client.answer_due()) => return Err(Setback::AnswerDue),
    };
    let mut link = Link { port, server, limits, stream };
    if client.tls_agreed && link.exchange(Kind::SslRequest, &wire::SSL_REQUEST).await? != b"S" {
        return Err(Stop::Unavailable(format!("{} does not accept TLS", server.backend.name)).into());
    }
    while let Some(kind) = client.kind.filter(|kind| *kind != Kind::Cancel) {
        let answer = tokio::select! {
            biased;
            answer = link.exchange(kind, client.packet()) => answer?,
            () = port.negotiation.answer_due(client.answer_due()) => return Err(Setback::AnswerDue),
        };
        match (kind, answer.as_slice()) {
            (Kind::SslRequest, b"S") => client.tls_agreed = true,
            (Kind::SslRequest | Kind::GssRequest, b"N") => {}
            _ => return Ok(Some((link.stream, answer))),
        }
        client.send(&answer).await?;
        client.read_packet(limits.startup_timeout).await?;
    }
    Ok(None)
}

fn connect_error(error: io::Error) -> Setback {
    match Errno::from_io_error(&error) {
        Some(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM | Errno::ADDRNOTAVAIL) => {
            Setback::Exhausted(error)
        }
        _ => Setback::Failed(error.to_string()),
    }
}

/// A connection to a server that has not yet answered.
struct Link<'a> {
    port: &'a Port,
    server: &'a Arc<Server>,
    limits: &'a Limits,
    stream: TcpStream,
}

impl Link<'_> {
    /// Sends `packet` and returns the answer, provided that the server is a target before and after.
    async fn exchange(&mut self, kind: Kind, packet: &[u8]) -> Result<Vec<u8>, Setback> {
        let Self { port, server, limits, stream } = self;
        // Abandoning the only server early would add load to a server that is slow because of load.
        let limit =
            if port.has_alternative(server) { limits.connect_timeout } else { limits.startup_timeout };
        let result = tokio::select! {
            biased;
            () = port.withdrawn(server) => Err(Setback::Withdrawn),
            result = send_and_receive(stream, kind, packet) => result,
            () = sleep(limit) => {
                if let Ok(address) = stream.peer_addr() {
                    primacy_net::demote(&server.backend.host, address);
                }
                Err(Setback::Failed(format!("no answer within {limit:?}")))
            }
        };
        if let (Kind::SslRequest, Ok(answer)) = (kind, &result) {
            port.negotiation.record_answer(answer);
        }
        if port.is_target(server) { result } else { Err(Setback::Withdrawn) }
    }
}

async fn send_and_receive(stream: &mut TcpStream, kind: Kind, packet: &[u8]) -> Result<Vec<u8>, Setback> {
    stream.write_all(packet).await.map_err(|_| Setback::Silent)?;
    let mut answer = Vec::new();
    loop {
        answer.reserve(1024);
        if !matches!(stream.read_buf(&mut answer).await, Ok(1..)) {
            return if answer.is_empty() { Err(Setback::Silent) } else { Ok(answer) };
        }
        match if kind == Kind::Startup { wire::answer(&answer) } else { Answer::Other } {
            Answer::Incomplete => {}
            Answer::Unavailable(message) => return Err(Setback::Failed(message)),
            Answer::Other => return Ok(answer),
        }
    }
}

/// Counts a connection as held until it is dropped.
struct Held<'a> {
    port: &'a Port,
    since: Instant,
}

impl<'a> Held<'a> {
    fn new(port: &'a Port, limits: &Limits) -> Result<Self, Stop> {
        port.admission.attention.notify_one();
        if !port.admission.try_hold() {
            return Err(Stop::Unavailable(format!("{} (max_held is {})", port.reason(), limits.max_held)));
        }
        port.count(|stats| {
            stats.held += 1;
            stats.held_total += 1;
        });
        Ok(Self { port, since: Instant::now() })
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.port.admission.release_held();
        self.port.count(|stats| {
            stats.held -= 1;
            stats.held_time += self.since.elapsed();
        });
    }
}
