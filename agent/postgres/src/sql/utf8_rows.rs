//! Makes the values in the server's rows valid UTF-8 before the driver reads them.
//!
//! A name in a shared catalog has the encoding of the database in which it was created, so one result can mix several. The driver
//! gives no access to a value that is not UTF-8, and such a value is often a list with all other names.

use bytes::{Buf as _, BufMut as _, BytesMut};
use fallible_iterator::FallibleIterator as _;
use postgres_protocol::message::backend::{DATA_ROW_TAG, DataRowBody, Header, Message};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;

/// A connection on which invalid bytes in rows arrive as U+FFFD. It is only for the simple protocol, whose values are all text.
pub(super) struct Utf8Rows {
    socket: UnixStream,
    received: BytesMut,
    /// The rest of the message that the driver is reading.
    ready: BytesMut,
}

impl Utf8Rows {
    pub(super) fn new(socket: UnixStream) -> Utf8Rows {
        Utf8Rows { socket, received: BytesMut::new(), ready: BytesMut::new() }
    }

    /// Takes the first message, if it is complete.
    fn next_message(&mut self) -> io::Result<Option<BytesMut>> {
        let Some(header) = Header::parse(&self.received)? else { return Ok(None) };
        let length = 1 + usize::try_from(header.len()).map_err(io::Error::other)?;
        if self.received.len() < length {
            return Ok(None);
        }
        if header.tag() != DATA_ROW_TAG {
            return Ok(Some(self.received.split_to(length)));
        }
        match Message::parse(&mut self.received)? {
            Some(Message::DataRow(row)) => encode(&row).map(Some),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

/// The message for `row`, with valid values.
fn encode(row: &DataRowBody) -> io::Result<BytesMut> {
    let ranges: Vec<_> = row.ranges().collect()?;
    let mut body = BytesMut::new();
    body.put_u16(ranges.len().try_into().map_err(io::Error::other)?);
    for range in ranges {
        match range.and_then(|range| row.buffer().get(range)) {
            Some(bytes) => {
                let text = String::from_utf8_lossy(bytes);
                body.put_i32(text.len().try_into().map_err(io::Error::other)?);
                body.put_slice(text.as_bytes());
            }
            None => body.put_i32(-1),
        }
    }
    let mut message = BytesMut::new();
    message.put_u8(DATA_ROW_TAG);
    message.put_i32((4 + body.len()).try_into().map_err(io::Error::other)?);
    message.put(body);
    Ok(message)
}

impl AsyncRead for Utf8Rows {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.ready.is_empty() {
            if let Some(message) = self.next_message()? {
                self.ready = message;
                continue;
            }
            let mut chunk = [0; 8192];
            let mut chunk = ReadBuf::new(&mut chunk);
            ready!(Pin::new(&mut self.socket).poll_read(cx, &mut chunk))?;
            if chunk.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            self.received.put_slice(chunk.filled());
        }
        let count = self.ready.len().min(to.remaining());
        self.ready.copy_to_slice(to.initialize_unfilled_to(count));
        to.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Utf8Rows {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
