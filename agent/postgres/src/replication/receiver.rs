//! The timeouts of a standby's WAL receiver.
//!
//! PostgreSQL starts a receiver only when replay has run out of WAL. A short timeout therefore speeds up the reconnection of a standby
//! that has replayed everything, but would leave any other without a stream.

use crate::error::Error;
use crate::handle::Postgres;
use crate::names::SOURCES_CONF;
use crate::process::children::Child;
use crate::server::config::sources::LONG_TIMEOUT;
use crate::server::observe::has_received;
use crate::util::files;
use primacy_os::network::{self, TcpSocket};
use rustix::process::Signal;
use tokio::time::Instant;

/// Whether the receiver streams, whether it has just had a message, and whether replay waits for it.
const QUERY: &str = "\
SELECT status = 'streaming', last_msg_receipt_time > now() - interval '2 s',
       EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE wait_event = 'RecoveryWalStream')
  FROM pg_stat_get_wal_receiver()";

/// The size of one status message with hot standby feedback, over TLS.
const REPLY_BYTES_MAX: u32 = 130;

impl Postgres {
    /// Lengthens the default `wal_receiver_timeout` while replay has WAL left and the stream `is_wanted`, and shortens it again
    /// afterwards. Returns whether it is long.
    ///
    /// # Errors
    /// If the server does not answer, or the configuration cannot be written.
    pub async fn adapt_receiver_timeout(&self, is_wanted: bool, deadline: Instant) -> Result<bool, Error> {
        let was_long = self.setup().has_long_timeout()?;
        let mut is_long = is_wanted
            && !self.setup().user_parameters(&self.desired_config()).contains_key("wal_receiver_timeout");
        if is_long {
            let row =
                self.sql.read_row("check the WAL receiver", QUERY, self.sql.brief_deadline(deadline)).await?;
            let [streams, has_message, has_replayed] = [0, 1, 2].map(|at| row.get(at) == Some("t"));
            // The timeout counts from the last message, so shortening it would end a stream that is merely idle.
            is_long = streams && (!has_replayed || was_long && !has_message && !self.has_cut_stream());
        }
        if is_long != was_long {
            let edit = move |text: &[u8]| {
                let rest = text.strip_suffix(LONG_TIMEOUT.as_bytes()).unwrap_or(text);
                [rest, if is_long { LONG_TIMEOUT.as_bytes() } else { &[] }].concat()
            };
            files::update(self.setup().data_dir.join(SOURCES_CONF), edit).await?;
            self.postmaster.reload()?;
        }
        Ok(is_long)
    }

    /// Whether the stream is kept with the long timeout, although several of its replies have not reached the upstream.
    pub fn has_cut_stream(&self) -> bool {
        let is_cut =
            |receiver: Child| connections(&receiver).iter().any(|tcp| tcp.unacknowledged > REPLY_BYTES_MAX);
        self.setup().has_long_timeout().unwrap_or(false) && self.postmaster.wal_receiver().is_some_and(is_cut)
    }

    /// Terminates a WAL receiver whose connection attempt gets no answer, and returns whether it did. The kernel would retry
    /// at intervals that grow to a minute.
    pub fn retry_unanswered_connection(&self) -> bool {
        let receiver = self
            .postmaster
            .wal_receiver()
            .filter(|it| !has_received(it) && connections(it).iter().any(|tcp| tcp.retransmissions >= 2));
        receiver.inspect(|it| it.process.signal(Signal::TERM)).is_some()
    }
}

fn connections(child: &Child) -> Vec<TcpSocket> {
    network::sockets_of(child.process.pid).unwrap_or_default()
}
