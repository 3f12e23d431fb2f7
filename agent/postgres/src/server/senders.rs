//! Terminating WAL senders that delay a shutdown.
//!
//! The shutdown checkpoint waits until each logical sender's consumer has confirmed everything, and until each physical sender has emptied
//! its buffer. Physical senders that keep up must stay: they deliver that checkpoint to the next primary.

use crate::handle::Postgres;
use crate::lsn::parse_lsn;
use crate::server::process::children::{Child, Kind};
use rustix::process::Signal;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a logical consumer may take to confirm, and how long a lagging physical sender may make no
/// progress.
const GRACE: Duration = Duration::from_secs(1);

/// The shutdown waits this long for the list of logical senders.
const LIST_TIMEOUT: Duration = Duration::from_millis(200);

/// The maximum number of intervals that a shutdown waits for a lagging standby. It limits the downtime of a
/// switchover.
const CATCH_UP_INTERVALS: u32 = 6;

const LOGICAL: &str = "SELECT string_agg(pid::text, ' ') FROM pg_stat_get_activity(NULL) \
                       WHERE backend_type = 'walsender' AND datid IS NOT NULL";

impl Postgres {
    /// The logical WAL senders. If SQL is unavailable, they are recognized by a process title that shows a
    /// command but no LSN.
    pub(crate) async fn logical_senders(&self, deadline: Instant) -> Vec<Child> {
        let mut senders: Vec<_> =
            self.children_of_kind(Kind::WalSender).filter(|s| sent(s).is_none()).collect();
        if senders.is_empty() {
            return senders;
        }
        match self
            .value("list logical WAL senders", LOGICAL, deadline.min(Instant::now() + LIST_TIMEOUT))
            .await
        {
            Ok(pids) => {
                senders.retain(|sender| pids.split(' ').any(|pid| pid.parse() == Ok(sender.process.pid)))
            }
            Err(_) => {
                let member = format!("walsender {} ", self.setup().replication.name);
                senders.retain(|sender| !sender.activity().is_empty() || !sender.title.starts_with(&member));
            }
        }
        senders
    }

    /// Waits for one interval after the shutdown checkpoint, and for some more while a physical sender is still catching up.
    pub(crate) async fn await_senders(&self, interval: Duration) {
        for _ in 0..CATCH_UP_INTERVALS {
            let before: Vec<_> = self.children_of_kind(Kind::WalSender).collect();
            sleep(interval).await;
            if self
                .children_of_kind(Kind::WalSender)
                .all(|sender| sent(&sender).is_none() || before.contains(&sender))
            {
                return;
            }
        }
    }

    /// Terminates logical senders and stalled physical senders. It runs for as long as a shutdown takes.
    pub(crate) async fn end_slow_senders(&self, logical: &[Child]) -> Infallible {
        let mut before: Vec<_> = self.children_of_kind(Kind::WalSender).collect();
        loop {
            sleep(GRACE).await;
            let senders: Vec<_> = self.children_of_kind(Kind::WalSender).collect();
            let furthest = before.iter().filter_map(sent).max();
            for sender in &senders {
                let slow = match sent(sender) {
                    Some(lsn) => Some(lsn) < furthest && before.contains(sender),
                    None => logical.iter().any(|known| known.process == sender.process),
                };
                if slow {
                    tracing::warn!(
                        process = sender.title,
                        "terminating a WAL sender that delays the shutdown"
                    );
                    sender.process.signal(Signal::TERM);
                }
            }
            before = senders;
        }
    }
}

/// The LSN up to which a physical sender has sent, according to its process title.
fn sent(sender: &Child) -> Option<u64> {
    parse_lsn(sender.activity().strip_prefix("streaming ")?)
}
