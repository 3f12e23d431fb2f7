//! The periods in which commits are acknowledged, and the outage that follows from them.

use crate::world::event::HostId;
use crate::world::postgres::{Data, Timeline};
use primacy_core::Lsn;

/// A server that acknowledges commits.
#[derive(Clone, Copy)]
pub(super) struct Writer {
    pub host: HostId,
    pub timeline: Timeline,
    /// The round trip to its synchronous standbys, in microseconds.
    pub latency: u64,
}

/// A period in which one server acknowledged commits, with times in microseconds.
#[derive(Clone)]
struct Period {
    writer: Writer,
    from: u64,
    until: Option<u64>,
    /// The end of the server's WAL when it was last observed.
    end: Lsn,
    /// Whether the clients had to open new sessions first.
    reconnected: bool,
}

/// The clients' view of a trial.
#[derive(Clone, Default)]
pub(super) struct Client {
    periods: Vec<Period>,
    /// A host that clients cannot reach.
    pub unreachable: Option<HostId>,
    /// Whether the server of the last period has ended its sessions since.
    pub disconnected: bool,
}

impl Client {
    /// The host that acknowledged commits last.
    pub(super) fn last_host(&self) -> Option<HostId> {
        self.periods.last().map(|period| period.writer.host)
    }

    /// The host that acknowledges commits, and since when.
    pub(super) fn current(&self) -> Option<(HostId, u64)> {
        self.periods
            .last()
            .filter(|period| period.until.is_none())
            .map(|period| (period.writer.host, period.from))
    }

    /// Records the state after a step. `end_of` gives the end of a host's WAL.
    pub(super) fn observe(&mut self, now: u64, writer: Option<Writer>, end_of: impl Fn(HostId) -> Lsn) {
        if let Some(period) = self.periods.last_mut().filter(|period| period.until.is_none()) {
            period.end = end_of(period.writer.host);
            if writer.is_some_and(|writer| writer.timeline == period.writer.timeline) {
                return;
            }
            period.until = Some(now);
        }
        if let Some(writer) = writer {
            let reconnected = std::mem::take(&mut self.disconnected) || self.last_host() != Some(writer.host);
            self.periods.push(Period {
                writer,
                from: now,
                until: None,
                end: end_of(writer.host),
                reconnected,
            });
        }
    }

    /// The longest time since `start` without an acknowledged commit that `survivor` has. A WAL position stands for
    /// `position` microseconds, and opening a session takes `reconnect`.
    pub(super) fn outage(&self, start: u64, survivor: &Data, position: u64, reconnect: u64) -> u64 {
        let (mut longest, mut last) = (0, start);
        for Period { writer, from, until, end, reconnected } in &self.periods {
            let kept = survivor.reaches(writer.timeline.epoch, writer.timeline.by).unwrap_or_default();
            let discarded = end.0.saturating_sub(kept.0) * position;
            let until = until.map_or(u64::MAX, |until| until.saturating_sub(discarded));
            if *from >= start && until > *from {
                let resumed = from + writer.latency + if *reconnected { reconnect } else { 0 };
                longest = longest.max(resumed - last);
            }
            if until > *from {
                last = last.max(until);
            }
        }
        longest
    }
}
