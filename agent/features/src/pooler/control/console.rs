//! A connection to PgBouncer's admin console.
//!
//! An ordinary PostgreSQL client cannot be used, because it expects one reply for each command, in order. The console
//! answers `PAUSE` only when all transactions have ended, answers later commands meanwhile, and sends one reply for
//! several pauses. Each exchange therefore ends with a `SHOW` command, and reads up to that command's rows.

use anyhow::{Context, Result, bail, ensure};
use bytes::BytesMut;
use fallible_iterator::FallibleIterator;
use postgres_protocol::message::backend::{ErrorResponseBody, Message};
use postgres_protocol::message::frontend;
use std::collections::BTreeMap;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// No message of the console is this long. Another service on the port could otherwise cause a large allocation.
const MESSAGE_BYTES_MAX: u32 = 1 << 20;

/// A TCP or TLS connection.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// One row of a `SHOW` command. Columns are found by name, because their order differs between versions.
#[derive(Debug, Default)]
pub(crate) struct Row(pub BTreeMap<String, String>);

impl Row {
    /// The column's value; empty if it is null or does not exist.
    pub(crate) fn text(&self, column: &str) -> &str {
        self.0.get(column).map_or("", String::as_str)
    }

    /// The column's value; 0 if it is not a number.
    pub(crate) fn number(&self, column: &str) -> u64 {
        self.text(column).parse().unwrap_or(0)
    }
}

/// An open connection. Its methods have no timeout, and it is unusable after one has failed or was cancelled.
pub(crate) struct Console {
    stream: Box<dyn Stream>,
    input: BytesMut,
}

impl Console {
    /// Wraps a connection on which no login has begun.
    pub(crate) fn new(stream: Box<dyn Stream>) -> Console {
        Console { stream, input: BytesMut::new() }
    }

    /// Runs `SHOW subject`.
    pub(crate) async fn show(&mut self, subject: &str) -> Result<Vec<Row>> {
        Ok(self.exchange(&[], subject).await?.0)
    }

    /// Runs `commands`, and returns the errors that PgBouncer reports for them.
    ///
    /// The commands are sent with one write. PgBouncer has a single thread, so it runs all of them or none, with nothing
    /// in between, if they fit in one TCP segment.
    pub(crate) async fn run(&mut self, commands: &[String]) -> Result<Vec<String>> {
        Ok(self.exchange(commands, "VERSION").await?.1)
    }

    /// Waits until PgBouncer closes the connection. This method may be cancelled.
    pub(crate) async fn closed(&mut self) {
        // A late reply to `PAUSE` may arrive.
        while self.receive().await.is_ok() {}
    }

    /// Runs `before`, `SHOW subject` and `after` with one write, like [`run`](Self::run). It ignores the commands' errors.
    pub(crate) async fn show_between(
        &mut self,
        before: &[String],
        subject: &str,
        after: &[String],
    ) -> Result<Vec<Row>> {
        self.request(&[before, &[format!("SHOW {subject}")], after].concat(), "VERSION").await?;
        let (rows, _) = self.response(before, subject).await?;
        self.response(after, "VERSION").await.map(|_| rows)
    }

    async fn exchange(&mut self, commands: &[String], subject: &str) -> Result<(Vec<Row>, Vec<String>)> {
        self.request(commands, subject).await?;
        self.response(commands, subject).await
    }

    async fn request(&mut self, commands: &[String], subject: &str) -> Result<()> {
        let mut output = BytesMut::new();
        for command in commands.iter().chain([&format!("SHOW {subject}")]) {
            frontend::query(command, &mut output)?;
        }
        self.send(&output).await
    }

    async fn response(&mut self, commands: &[String], subject: &str) -> Result<(Vec<Row>, Vec<String>)> {
        let mut columns = None::<Vec<String>>;
        let mut rows = Vec::new();
        let mut errors = Vec::new();
        loop {
            match (self.receive().await?, &columns) {
                (Message::RowDescription(body), _) => {
                    columns = Some(body.fields().map(|field| Ok(field.name().to_owned())).collect()?);
                }
                (Message::DataRow(body), Some(columns)) => {
                    let bytes = |range| body.buffer().get(range).unwrap_or_default();
                    let text = |range| String::from_utf8_lossy(bytes(range)).into_owned();
                    let values: Vec<_> =
                        body.ranges().map(|it| Ok(it.map(text).unwrap_or_default())).collect()?;
                    rows.push(Row(columns.iter().cloned().zip(values).collect()));
                }
                (Message::CommandComplete(_), Some(_)) => return Ok((rows, errors)),
                (Message::ErrorResponse(body), _) if errors.len() < commands.len() => {
                    errors.push(message(&body))
                }
                (Message::ErrorResponse(body), _) => bail!("SHOW {subject} failed: {}", message(&body)),
                _ => {}
            }
        }
    }

    /// Sends encoded messages.
    pub(crate) async fn send(&mut self, output: &[u8]) -> Result<()> {
        self.stream.write_all(output).await?;
        Ok(self.stream.flush().await?)
    }

    /// Reads one message.
    pub(crate) async fn receive(&mut self) -> Result<Message> {
        const FOREIGN: &str = "the reply is not in the PostgreSQL protocol";
        loop {
            if let Some([_, length @ ..]) = self.input.first_chunk::<5>() {
                ensure!(u32::from_be_bytes(*length) <= MESSAGE_BYTES_MAX, FOREIGN);
            }
            if let Some(message) = Message::parse(&mut self.input).context(FOREIGN)? {
                return Ok(message);
            }
            self.input.reserve(4096);
            ensure!(self.stream.read_buf(&mut self.input).await? > 0, "the connection was closed");
        }
    }
}

/// The main text of an error.
pub(super) fn message(body: &ErrorResponseBody) -> String {
    let field = body.fields().find(|field| Ok(field.type_() == b'M')).ok().flatten();
    field.map(|field| String::from_utf8_lossy(field.value_bytes()).into_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(tag: u8, body: &[u8]) -> Vec<u8> {
        [&[tag], &u32::try_from(body.len() + 4).expect("a short body").to_be_bytes()[..], body].concat()
    }

    async fn show(reply: &[u8]) -> Result<Vec<Row>> {
        let (client, mut server) = tokio::io::duplex(4096);
        server.write_all(reply).await?;
        server.shutdown().await?;
        Console::new(Box::new(client)).show("VERSION").await
    }

    #[tokio::test]
    async fn a_late_reply_to_pause_does_not_end_an_exchange() {
        let reply = [
            encode(b'C', b"PAUSE\0"),
            encode(b'Z', b"I"),
            encode(b'T', &[b"\0\x01paused\0".as_slice(), &[0; 18]].concat()),
            encode(b'D', b"\0\x01\0\0\0\x011"),
            encode(b'C', b"SHOW\0"),
        ];
        let rows = show(&reply.concat()).await.expect("rows");
        assert_eq!((rows.len(), rows[0].number("paused")), (1, 1));
    }

    #[tokio::test]
    async fn another_service_or_a_short_reply_is_an_error() {
        for (reply, expected) in [
            (&b"HTTP/1.1 400 Bad Request\r\n"[..], "not in the PostgreSQL protocol"),
            (b"T\0\0\0\x09", "closed"),
        ] {
            let error = show(reply).await.expect_err("no rows").to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
