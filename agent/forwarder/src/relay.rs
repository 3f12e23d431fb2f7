//! Copies the bytes of an established session in both directions.
//!
//! Data passes through one buffer per thread. A session allocates memory only for bytes that the receiver's socket
//! did not take, and reads no more from the sender until they are written.

use crate::server::Session;
use crate::socket;
use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};

const BUFFER_SIZE: usize = 64 * 1024;
/// Number of reads in one direction after which other sessions get their turn.
const READS_PER_TURN: usize = 4;
/// How long a client's end of file is withheld from the server.
///
/// The side that closes first keeps its address in TIME_WAIT for a minute. If that were the proxy, it would run
/// out of local ports at 470 connections per second. After a Terminate message, the server closes by itself.
const SERVER_CLOSE_GRACE: Duration = Duration::from_millis(200);
/// How long a client may keep its connection open after the server's end of file. Closing at once could reset the
/// connection and discard the server's last message.
const CLIENT_CLOSE_GRACE: Duration = Duration::from_secs(2);

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; BUFFER_SIZE]);
}

/// The state of one direction.
#[derive(Default)]
struct Flow {
    unsent: Vec<u8>,
    /// Whether the sender has closed or failed, and all of its bytes are written.
    ended: bool,
    /// Whether the sender failed.
    reset: bool,
    /// Whether the receiver failed. Further bytes are discarded, because the other direction may still hold an
    /// error message.
    discarding: bool,
}

impl Flow {
    /// Copies until a socket would block (`Pending`), or until the flow ends or has used its turn (`Ready`).
    fn poll(
        &mut self,
        cx: &mut Context,
        from: &mut TcpStream,
        to: &mut TcpStream,
        buffer: &mut [u8],
        on_read: impl Fn(),
    ) -> Poll<()> {
        if !self.unsent.is_empty() {
            let mut unsent = std::mem::take(&mut self.unsent);
            let written = self.write(cx, to, &unsent);
            if written < unsent.len() {
                unsent.drain(..written);
                self.unsent = unsent;
                return Poll::Pending;
            }
        }
        for _ in 0..READS_PER_TURN {
            // After a short read, `poll_read` waits for the next event instead of reading until EAGAIN.
            let mut read = ReadBuf::new(buffer);
            self.reset = ready!(Pin::new(&mut *from).poll_read(cx, &mut read)).is_err();
            let bytes = read.filled();
            if bytes.is_empty() {
                self.ended = true;
                break;
            }
            on_read();
            let written = self.write(cx, to, bytes);
            if written < bytes.len() {
                self.unsent = bytes[written..].to_vec();
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }

    /// Writes until `to` would block, and returns the number of bytes consumed.
    fn write(&mut self, cx: &mut Context, to: &mut TcpStream, bytes: &[u8]) -> usize {
        let mut written = 0;
        while written < bytes.len() && !self.discarding {
            match Pin::new(&mut *to).poll_write(cx, &bytes[written..]) {
                Poll::Ready(Ok(count @ 1..)) => written += count,
                Poll::Ready(_) => self.discarding = true,
                Poll::Pending => return written,
            }
        }
        bytes.len()
    }
}

/// The reason for which [`Relay::poll`] returns.
enum Step {
    Yield,
    Closed,
    Cut,
}

/// An established session.
pub(crate) struct Relay {
    client: TcpStream,
    server: TcpStream,
    upstream: Flow,
    downstream: Flow,
    /// Runs from the first end of file. It is boxed because idle sessions do not need it.
    grace: Option<Pin<Box<Sleep>>>,
    half_closed: bool,
}

impl Relay {
    /// Creates a session. Each socket comes with the bytes that have already been read from it.
    pub(crate) fn new(client: (TcpStream, Vec<u8>), server: (TcpStream, Vec<u8>)) -> Self {
        Self {
            client: client.0,
            server: server.0,
            upstream: Flow { unsent: client.1, ..Flow::default() },
            downstream: Flow { unsent: server.1, ..Flow::default() },
            grace: None,
            half_closed: false,
        }
    }

    /// Runs the session to its end, and returns whether it was cut.
    pub(crate) async fn run(&mut self, session: &Session) -> bool {
        // A task's waker never changes, so one registration is enough, and each poll only reads a flag.
        let mut on_cut = pin!(session.on_cut.notified());
        let _ = poll_fn(|cx| Poll::Ready(on_cut.as_mut().poll(cx))).await;
        loop {
            match poll_fn(|cx| if session.is_cut() { Poll::Ready(Step::Cut) } else { self.poll(cx, session) })
                .await
            {
                Step::Yield => tokio::task::yield_now().await,
                Step::Closed => return false,
                Step::Cut => {
                    // Queued statements must not reach a deposed primary when a partition heals.
                    socket::reset_on_close(&self.server);
                    return true;
                }
            }
        }
    }

    fn poll(&mut self, cx: &mut Context, session: &Session) -> Poll<Step> {
        let Self { client, server, upstream, downstream, .. } = self;
        let server_had_ended = downstream.ended;
        let busy = BUFFER.with_borrow_mut(|buffer| {
            let up = !upstream.ended
                && upstream.poll(cx, client, server, buffer, || session.note_traffic(true)).is_ready();
            let down = !downstream.ended
                && downstream.poll(cx, server, client, buffer, || session.note_traffic(false)).is_ready();
            up && !upstream.ended || down && !downstream.ended
        });
        if upstream.reset || downstream.discarding || upstream.ended && downstream.ended {
            return Poll::Ready(Step::Closed);
        }
        if downstream.ended {
            if !server_had_ended {
                let _ = Pin::new(&mut self.client).poll_shutdown(cx);
            }
            if self.grace_is_over(cx, CLIENT_CLOSE_GRACE) {
                return Poll::Ready(Step::Closed);
            }
        } else if upstream.ended && !self.half_closed && self.grace_is_over(cx, SERVER_CLOSE_GRACE) {
            self.half_closed = true;
            let _ = Pin::new(&mut self.server).poll_shutdown(cx);
        }
        if busy { Poll::Ready(Step::Yield) } else { Poll::Pending }
    }

    fn grace_is_over(&mut self, cx: &mut Context, grace: Duration) -> bool {
        self.grace.get_or_insert_with(|| Box::pin(sleep(grace))).as_mut().poll(cx).is_ready()
    }
}
