//! The client's side of a connection before it is established.

use crate::balancer::Port;
use crate::negotiation::ANSWER_DELAY;
use crate::wire::{self, Kind};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

/// Why a connection does not become an established session.
pub(crate) enum Stop {
    /// The client left, or no message can be sent to it.
    Closed,
    /// The client sent something other than a startup packet, or nothing in time.
    Invalid(&'static str),
    /// The proxy has `max_connections` sessions.
    Full,
    /// No server took the connection, for the given reason.
    Unavailable(String),
}

/// A client and its most recent startup packet.
pub(crate) struct Client {
    pub stream: TcpStream,
    pub address: SocketAddr,
    /// The kind of the current packet. `None` before the first packet and after an answer to the current one.
    pub kind: Option<Kind>,
    /// Whether the client was told to start TLS.
    pub tls_agreed: bool,
    /// The current packet, followed by any bytes that the client sent early.
    buffer: Vec<u8>,
    length: usize,
    connected: Instant,
    /// The encryption requests so far. Each may be sent once.
    requests: Vec<Kind>,
}

impl Client {
    pub(crate) fn new(stream: TcpStream, address: SocketAddr) -> Self {
        Self {
            stream,
            address,
            kind: None,
            tls_agreed: false,
            buffer: Vec::new(),
            length: 0,
            connected: Instant::now(),
            requests: Vec::new(),
        }
    }

    pub(crate) fn packet(&self) -> &[u8] {
        &self.buffer[..self.length]
    }

    /// Returns the socket and the bytes that followed the current packet.
    pub(crate) fn into_parts(self) -> (TcpStream, Vec<u8>) {
        (self.stream, self.buffer[self.length..].to_vec())
    }

    /// Replaces the current packet with the next one.
    pub(crate) async fn read_packet(&mut self, limit: Duration) -> Result<Kind, Stop> {
        self.buffer.drain(..std::mem::take(&mut self.length));
        self.kind = None;
        let (kind, length) =
            timeout(limit, self.fill()).await.unwrap_or(Err(Stop::Invalid("startup timeout")))?;
        let expected = match kind {
            Kind::TlsHello => self.tls_agreed || self.requests.is_empty(),
            _ => !self.tls_agreed && !self.requests.contains(&kind),
        };
        if !expected {
            return Err(Stop::Invalid("unexpected packet during encryption negotiation"));
        }
        if matches!(kind, Kind::SslRequest | Kind::GssRequest) {
            self.requests.push(kind);
        }
        self.kind = Some(kind);
        self.length = length;
        Ok(kind)
    }

    async fn fill(&mut self) -> Result<(Kind, usize), Stop> {
        loop {
            if let Some(packet) = wire::packet(&self.buffer).map_err(Stop::Invalid)? {
                return Ok(packet);
            }
            self.buffer.reserve(256);
            if !matches!(self.stream.read_buf(&mut self.buffer).await, Ok(1..)) {
                return Err(Stop::Closed);
            }
        }
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) -> Result<(), Stop> {
        self.stream.write_all(bytes).await.map_err(|_| Stop::Closed)
    }

    /// Completes if the client disconnects without having sent further bytes.
    pub(crate) async fn disconnected(&self) {
        if self.buffer.len() > self.length || matches!(self.stream.peek(&mut [0]).await, Ok(1..)) {
            std::future::pending().await
        }
    }

    /// Returns whether the connection is encrypted, or is expected to be.
    pub(crate) fn is_encrypted(&self, port: &Port) -> bool {
        match self.kind {
            Some(Kind::SslRequest) => port.negotiation.accepts_tls() != Some(false),
            kind => matches!(kind, Some(Kind::TlsHello | Kind::GssRequest)),
        }
    }

    /// The time by which the current packet needs an answer, even without a server.
    pub(crate) fn answer_due(&self) -> Option<Instant> {
        (self.kind == Some(Kind::SslRequest)).then(|| self.connected + ANSWER_DELAY)
    }

    /// Answers an SSLRequest that is due as the last server did, and reads the next packet.
    pub(crate) async fn answer_if_due(&mut self, port: &Port, limit: Duration) -> Result<(), Stop> {
        if self.answer_due().is_some_and(|due| Instant::now() >= due)
            && let Some(accepts) = port.negotiation.accepts_tls()
        {
            self.tls_agreed = accepts;
            self.send(if accepts { b"S" } else { b"N" }).await?;
            self.read_packet(limit).await?;
        }
        Ok(())
    }

    /// Declines encryption until the client sends another packet.
    ///
    /// libpq does not show an error that answers an SSLRequest, so a refusal has to wait for the StartupMessage.
    pub(crate) async fn decline_encryption(&mut self, limit: Duration) -> Result<(), Stop> {
        while matches!(self.kind, Some(Kind::SslRequest | Kind::GssRequest)) {
            self.send(b"N").await?;
            self.read_packet(limit).await?;
        }
        Ok(())
    }

    /// Counts and logs `stop`, and tells the client the reason.
    pub(crate) async fn refuse(&mut self, port: &Port, stop: Stop) {
        let (code, reason) = match stop {
            Stop::Closed => return,
            Stop::Invalid(reason) => {
                port.count(|stats| stats.invalid_total += 1);
                (wire::PROTOCOL_VIOLATION, format!("closed the connection: {reason}"))
            }
            Stop::Full => {
                port.count(|stats| stats.refused_limit_total += 1);
                let limit = port.admission.limits().max_connections;
                (
                    wire::TOO_MANY_CONNECTIONS,
                    format!("has too many clients already (max_connections is {limit})"),
                )
            }
            Stop::Unavailable(reason) => {
                port.count(|stats| stats.refused_unavailable_total += 1);
                (wire::CANNOT_CONNECT_NOW, format!("has no server for its {} port: {reason}", port.name))
            }
        };
        let reason = format!("Primacy's proxy {reason}");
        if code != wire::PROTOCOL_VIOLATION && port.admission.may_warn() {
            tracing::warn!(port = %port.name, client = %self.address, reason, "the proxy refused a connection");
        } else {
            tracing::debug!(port = %port.name, client = %self.address, reason, "the proxy refused a connection");
        }
        let in_tls = self.tls_agreed || self.kind == Some(Kind::TlsHello);
        if in_tls && code == wire::CANNOT_CONNECT_NOW {
            port.negotiation.record_alert(self.address.ip());
        }
        let message = if in_tls { wire::TLS_ALERT.to_vec() } else { wire::error_response(code, &reason) };
        let _ = self.send(&message).await;
    }
}
