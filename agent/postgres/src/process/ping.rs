//! Contacting the postmaster without a session. No lock, role or connection limit affects this.

use crate::error::Error;
use crate::process::Postmaster;
use primacy_os::proc::StateWatch;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep_until, timeout_at};

/// The protocol's `SSLRequest`. The reply is one byte, or an error message if the postmaster cannot fork.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// How long the postmaster may take to read its configuration.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

impl Postmaster {
    /// Waits until the postmaster accepts a connection and replies in any way.
    pub(crate) async fn ping(&self, deadline: Instant) -> Result<(), Error> {
        const WHAT: &str = "contact the postmaster";
        let mut socket = match UnixStream::connect(self.settings.socket()).await {
            // The listen queue is full.
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                sleep_until(deadline).await;
                return Err(Error::TimedOut(WHAT));
            }
            connected => connected.map_err(Error::io(WHAT))?,
        };
        let exchange = async {
            socket.write_all(&SSL_REQUEST).await?;
            socket.read_u8().await
        };
        // Closing the connection is also a reply.
        timeout_at(deadline, exchange).await.map(drop).map_err(|_| Error::TimedOut(WHAT))
    }

    /// Whether the kernel shows the postmaster as stopped or in an uninterruptible wait.
    pub(crate) fn is_blocked(&self) -> bool {
        let mut stat = self.stat.lock().take();
        let state = stat.as_ref().and_then(StateWatch::state).or_else(|| {
            stat = self.pid().and_then(|pid| StateWatch::open(pid.unsigned_abs()));
            stat.as_ref()?.state()
        });
        *self.stat.lock() = stat;
        matches!(state, Some('T' | 't' | 'D'))
    }

    /// Returns once the postmaster has read its configuration files and has signalled its children to do so.
    ///
    /// The postmaster handles pending signals between two connections on a socket, so the second reply follows the reload.
    pub(crate) async fn reload_and_wait(&self, deadline: Instant) -> Result<(), Error> {
        let deadline = deadline.min(Instant::now() + RELOAD_TIMEOUT);
        self.reload()?;
        self.ping(deadline).await?;
        self.ping(deadline).await
    }
}
