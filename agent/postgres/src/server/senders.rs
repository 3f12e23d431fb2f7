//! Terminating WAL senders that delay a shutdown.
//!
//! The shutdown checkpoint waits until each logical sender's consumer has confirmed everything, and until each physical sender has emptied
//! its buffer. Physical senders that keep up must stay: they deliver that checkpoint to the next primary.

use crate::handle::Postgres;
use crate::lsn::parse_lsn;
use crate::process::Postmaster;
use crate::process::children::{Child, Kind, Process};
use crate::settings::Upstream;
use crate::util::quoting::literal;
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

/// How long a shutdown waits for a stalled standby while no other successor has all WAL.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(10);

const LOGICAL: &str = "SELECT string_agg(pid::text, ' ') FROM pg_stat_get_activity(NULL) \
                       WHERE backend_type = 'walsender' AND datid IS NOT NULL";

impl Postgres {
    /// The logical WAL senders. If SQL is unavailable, they are recognized by a process title that shows a
    /// command but no LSN.
    pub(crate) async fn logical_senders(&self, deadline: Instant) -> Vec<Child> {
        let mut senders: Vec<_> =
            self.postmaster.children_of_kind(Kind::WalSender).filter(|s| sent(s).is_none()).collect();
        if senders.is_empty() {
            return senders;
        }
        match self
            .sql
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
}

impl Postgres {
    /// The WAL senders of these members, each with the member's server; none if SQL is unavailable.
    pub(crate) async fn senders_of<'a>(
        &self,
        members: &'a [(String, Upstream)],
        deadline: Instant,
    ) -> Vec<(Process, &'a Upstream)> {
        if members.is_empty() {
            return Vec::new();
        }
        let names = members.iter().map(|(name, _)| literal(name)).collect::<Vec<_>>().join(", ");
        let query = format!(
            "SELECT string_agg(pid || ':' || array_position(ARRAY[{names}], application_name::text), ' ') \
             FROM pg_stat_get_activity(NULL) WHERE backend_type = 'walsender' AND datid IS NULL"
        );
        let by = deadline.min(Instant::now() + LIST_TIMEOUT);
        let rows = self.sql.value("list WAL senders", &query, by).await.unwrap_or_default();
        let with_server = |sender: Child| {
            let number =
                rows.split(' ').find_map(|row| row.strip_prefix(&format!("{}:", sender.process.pid)))?;
            Some((sender.process, &members.get(number.parse::<usize>().ok()? - 1)?.1))
        };
        self.postmaster.children_of_kind(Kind::WalSender).filter_map(with_server).collect()
    }

    /// Terminates the senders of lost standbys. It runs for as long as a shutdown takes.
    pub(crate) async fn end_lost_senders(&self) -> Infallible {
        loop {
            self.end_silent_senders();
            sleep(GRACE / 4).await;
        }
    }

    /// After the shutdown checkpoint, waits until one of the `successors` has it or all their senders have exited. A sender also exits
    /// when its standby fails, so that standby is asked.
    pub(crate) async fn await_successor(&self, successors: &[(Process, &Upstream)]) {
        let end = Instant::now() + SUCCESSOR_TIMEOUT;
        while Instant::now() < end {
            let senders: Vec<_> =
                self.postmaster.children_of_kind(Kind::WalSender).map(|it| it.process).collect();
            let finished: Vec<_> =
                successors.iter().filter(|(sender, _)| !senders.contains(sender)).collect();
            if finished.len() == successors.len() {
                return;
            }
            for (_, server) in finished {
                let by = Instant::now() + GRACE;
                if let (Ok(control), Ok(list)) =
                    (self.setup().control(by).await, self.list_slots_on(server, by).await)
                    && list.received.max(list.replayed) > control.checkpoint.lsn
                {
                    return;
                }
            }
            sleep(GRACE / 10).await;
        }
        tracing::warn!("no standby that could take over has confirmed the last WAL; it may lack commits");
    }
}

impl Postmaster {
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

    /// Terminates logical senders and stalled physical senders. It runs for as long as a shutdown takes. One of the
    /// `successors` is slow only beside another one.
    pub(crate) async fn end_slow_senders(&self, logical: &[Child], successors: &[Process]) -> Infallible {
        let mut before: Vec<_> = self.children_of_kind(Kind::WalSender).collect();
        loop {
            sleep(GRACE).await;
            let senders: Vec<_> = self.children_of_kind(Kind::WalSender).collect();
            for sender in &senders {
                let is_successor = |sender: &Child| successors.contains(&sender.process);
                let peers = before.iter().filter(|other| is_successor(other) || !is_successor(sender));
                let furthest = peers.filter_map(sent).max();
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
