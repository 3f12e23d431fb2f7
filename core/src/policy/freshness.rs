//! Decides whether a standby is recent enough to get reads.
//!
//! A limit in bytes permits a lag of days on a quiet cluster. The standby therefore notes the leader's WAL position whenever it hears
//! of it. Its data is current as of the latest note that it has replayed. A standby that hears nothing cannot know whether a leader
//! serves, so it becomes stale too. While the store shows that there is no leader, no standby falls further behind.

use crate::node::Node;
use crate::protocol::instance::Instance;
use crate::query::lost_wal::ends_record;
use crate::types::{Lsn, Span, Time};
use alloc::collections::VecDeque;

/// The most that a standby with reads is behind a serving leader.
pub const BOUND: Span = Span::secs(10);

/// The rest of [`BOUND`] covers the intervals of the leader's probes, its heartbeats and the standby's probes.
const LIMIT: Span = Span::secs(7);

/// A stream without data may have been dead for this long.
const RECEIVER_TIMEOUT: Span = Span::secs(5);

/// The part of a record that may be flushed before the rest. It cannot be replayed yet.
const PARTIAL_RECORD_BYTES: u64 = 64 << 10;

/// What follows for the clients of a standby.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    /// It gets reads.
    #[default]
    Fresh,
    /// It gets no new sessions. The others continue, because the whole cluster may be in a short disturbance.
    Stale,
    /// Its sessions are ended too.
    LeftBehind,
}

/// The leader's WAL had reached `end` at about this time.
#[derive(Clone, Copy, Debug)]
struct Note {
    at: Time,
    end: Lsn,
}

/// The state of one member.
#[derive(Clone, Debug, Default)]
pub struct Freshness {
    /// The recent notes that have not been replayed, oldest first.
    awaited: VecDeque<Note>,
    /// The times of the first and the latest note.
    noted: Option<(Time, Time)>,
    /// The time of the latest note that has been replayed.
    current_at: Option<Time>,
    /// Since when the leader has been heard without a gap.
    heard_since: Time,
    received: Lsn,
}

impl Freshness {
    /// Takes in the node's state, the end of the replayed WAL and the time of the store's latest response. Call this at least once
    /// a second.
    pub fn advance(&mut self, node: &Node, replayed: Lsn, store_seen: Time, now: Time) -> Verdict {
        let (received, streams, follows) = match node.instance() {
            Instance::Standby { data, source, streaming, .. } if node.lease().is_none() => {
                let follows = source.as_ref().is_some_and(|(_, epoch)| *epoch == node.view().epoch());
                (data.position.lsn, *streaming, follows)
            }
            Instance::Unknown if self.noted.is_some() => return self.verdict(node, now),
            _ => {
                *self = Freshness::default();
                return Verdict::Fresh;
            }
        };
        let lease = node.view().lease.as_ref();
        let has_leader =
            lease.is_some_and(|lease| lease.released.is_none() && now < node.lease_expiry(lease));
        // A quiet watch is tested after two heartbeat intervals. One that is cut off looks like a leader that is down.
        let longest_quiet = LIMIT.max(node.config().heartbeat_interval.times(2) + Span::secs(2));
        let is_view_current = !node.is_store_stale() && now <= store_seen + longest_quiet;
        if !has_leader && !streams && is_view_current {
            return self.verdict_without_leader();
        }
        let by_store = now.min(node.unchanged_since() + node.config().heartbeat_interval);
        let by_stream = match streams {
            true if received > self.received => now,
            true => now - RECEIVER_TIMEOUT,
            false => Time(0),
        };
        self.received = received;
        self.note(by_store.max(by_stream), node.published_wal_end().max(received), now);
        if follows || streams {
            self.replay(replayed);
        }
        self.verdict(node, now)
    }

    fn note(&mut self, at: Time, flushed: Lsn, now: Time) {
        let (first, latest) = self.noted.unwrap_or((at, Time(0)));
        if now > latest + RECEIVER_TIMEOUT {
            self.heard_since = now;
        }
        self.noted = Some((first, latest.max(at)));
        let end =
            if ends_record(flushed) { flushed } else { Lsn(flushed.0.saturating_sub(PARTIAL_RECORD_BYTES)) };
        self.awaited.retain(|note| now <= note.at + LIMIT && note.end < end);
        self.awaited.push_back(Note { at, end });
    }

    fn replay(&mut self, replayed: Lsn) {
        let count = self.awaited.partition_point(|note| note.end <= replayed);
        for note in self.awaited.drain(..count) {
            self.current_at = self.current_at.max(Some(note.at));
        }
    }

    fn verdict(&self, node: &Node, now: Time) -> Verdict {
        if self.current_at.is_some_and(|at| now <= at + LIMIT) {
            return Verdict::Fresh;
        }
        let config = node.config();
        let longest_disturbance = config.ttl + config.suspend_timeout.unwrap_or_default();
        let is_silent = self.current_at.is_some_and(|at| now > at + longest_disturbance + LIMIT);
        if now >= self.heard_since + LIMIT || is_silent { Verdict::LeftBehind } else { Verdict::Stale }
    }

    fn verdict_without_leader(&self) -> Verdict {
        let Some((first, latest)) = self.noted else { return Verdict::Fresh };
        if latest <= self.current_at.unwrap_or(first) + LIMIT { Verdict::Fresh } else { Verdict::Stale }
    }
}
