//! Finds the WAL senders whose standbys have stopped answering.
//!
//! This takes the place of a short `wal_sender_timeout`, which would also end the streams of standbys that cannot reconnect.

use crate::process::Postmaster;
use crate::process::children::Kind;
use primacy_os::proc;
use rustix::process::Signal;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The silence after which a standby counts as lost. With a probe each second, it is found at the fifth after its last reply.
const SILENCE_MAX: Duration = Duration::from_millis(4500);

/// The last reply that a physical WAL sender has received.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Reply {
    pub pid: u32,
    pub name: String,
    /// The standby's clock, which is only compared with itself.
    time: String,
    /// The standby had replayed all its WAL, so it can reconnect at once.
    pub has_replayed: bool,
}

#[derive(Debug)]
struct Sender {
    reply: Reply,
    heard_at: Instant,
    /// The number of times that the process has slept, if it was read since the last query.
    sleeps: Option<u64>,
}

/// The WAL senders of the members that reply at short intervals.
#[derive(Debug, Default)]
pub(crate) struct SenderWatch {
    pub members: BTreeSet<String>,
    senders: BTreeMap<u32, Sender>,
    /// The time of the last observation. Silence is not assumed beyond it.
    observed_at: Option<Instant>,
}

impl SenderWatch {
    /// Records the result of a query.
    pub(crate) fn observe(&mut self, replies: Vec<Reply>, now: Instant) {
        let before = std::mem::take(&mut self.senders);
        for reply in replies.into_iter().filter(|reply| self.members.contains(&reply.name)) {
            let unchanged = before.get(&reply.pid).filter(|known| known.reply.time == reply.time);
            let heard_at = unchanged.map_or(now, |known| known.heard_at);
            self.senders.insert(reply.pid, Sender { reply, heard_at, sleeps: None });
        }
        self.observed_at = Some(now);
    }

    /// Continues without SQL. Each reply wakes its sender, so one that keeps sleeping has received none.
    pub(crate) fn observe_processes(&mut self, now: Instant) {
        self.senders.retain(|pid, sender| {
            let Some(sleeps) = proc::status(*pid).and_then(|status| status.voluntary_ctxt_switches) else {
                return false;
            };
            match sender.sleeps.replace(sleeps) {
                Some(before) if before == sleeps => {}
                Some(_) => sender.heard_at = now,
                None => sender.heard_at += now.duration_since(self.observed_at.unwrap_or(now)),
            }
            true
        });
        self.observed_at = Some(now);
    }

    /// The last replies of the standbys that count as lost.
    pub(crate) fn silent(&self) -> Vec<Reply> {
        self.senders.values().filter(|it| self.is_silent(it)).map(|it| it.reply.clone()).collect()
    }

    /// Whether `member` answers on any connection. Without a slot it can have several.
    pub(crate) fn hears(&self, member: &str) -> bool {
        self.senders.values().any(|it| it.reply.name == member && !self.is_silent(it))
    }

    fn is_silent(&self, sender: &Sender) -> bool {
        self.observed_at.is_some_and(|at| at.duration_since(sender.heard_at) >= SILENCE_MAX)
    }
}

impl Postmaster {
    /// Terminates the sender that has received `reply`. One whose socket buffer is full needs a second call.
    pub(crate) fn end_sender(&self, reply: &Reply) {
        if let Some(sender) = self.children_of_kind(Kind::WalSender).find(|it| it.process.pid == reply.pid) {
            tracing::info!("closing a replication connection on which {} has stopped answering", reply.name);
            sender.process.signal(Signal::TERM);
        }
    }
}
