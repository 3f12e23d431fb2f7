//! A simulated PostgreSQL: timelines, flushed WAL and processes. WAL records have no content, only a timeline
//! and a position.

use super::event::HostId;
use primacy_core::quorum::SyncStandbys;
use primacy_core::{Epoch, Lsn, Position, SystemId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The instance on one host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Postgres {
    /// The data directory, or `None` if it is absent.
    pub data: Option<Data>,
    /// The processes.
    pub process: Process,
    /// Sessions that outlived their postmaster may still commit.
    pub orphans: bool,
    /// The synchronous standbys that commits wait for.
    pub acks: SyncStandbys,
    /// The end of WAL when the server became writable. Clients can read all of it as soon as they can
    /// connect.
    pub began: Lsn,
    /// The number of quarantined data directories, capped at 1.
    pub aside: u8,
    /// Whether the standby is still replaying its local WAL and accepts no connections.
    pub replays: bool,
    /// Whether an operator has paused WAL replay or, on a primary, the guard has suspended all processes.
    pub paused: bool,
    /// Whether the standby receives no WAL although it is connected.
    pub stalls: bool,
    /// Whether sessions skip the wait for synchronous standbys.
    pub hasty: bool,
    /// Whether the processes are stopped by SIGSTOP.
    pub stopped: bool,
    /// Whether disk I/O is blocked.
    pub stuck: bool,
    /// Whether the processes were killed while blocked in disk I/O. They exit when it completes.
    pub doomed: bool,
    /// Whether disk I/O is slow.
    pub slow: bool,
    /// Whether the disk is full.
    pub full: bool,
    /// The number of consecutive probes at which this primary had a full disk and kept the lease although a
    /// standby could take over.
    pub clung: u8,
    /// Whether every start fails.
    pub refuses: bool,
    /// Whether the server crashes soon after each start.
    pub keeps_dying: bool,
    /// The true time from which the current hang counts: the latest of the start of the hang, of the agent
    /// and of its lease, and the time a successor became available. Meaningless while the server does not
    /// hang.
    pub hangs_since: u64,
}

/// The processes of an instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Process {
    /// No process is running.
    #[default]
    Down,
    /// In recovery, with the upstream host and epoch that its walreceiver is configured to follow.
    Recovery(Option<(HostId, Epoch)>),
    /// Writable.
    Primary,
}

/// A complete data directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Data {
    /// The cluster it belongs to.
    pub system: SystemId,
    /// The timelines in its WAL history, oldest first.
    pub timelines: Vec<Timeline>,
    /// The end of the flushed WAL.
    pub end: Lsn,
    /// The end that the agent finds instead, because valid records follow a damaged one; 0 without such damage.
    pub apparent_end: Lsn,
    /// Whether the server was shut down cleanly.
    pub clean: bool,
    /// Whether `standby.signal` exists.
    pub signal: bool,
    /// The timeline of the latest checkpoint, according to `pg_control`.
    pub checkpoint: Epoch,
    /// The oldest WAL position that has not been recycled.
    pub kept_from: Lsn,
    /// Whether `pg_control` is missing.
    pub damaged: bool,
    /// Whether it mixes pages of two histories and is unrecoverable, after an interrupted or incorrect
    /// rewind.
    pub torn: bool,
}

/// A range of WAL written by one primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timeline {
    /// The PostgreSQL timeline ID.
    pub epoch: Epoch,
    /// The host that was promoted. Only the invariants can see this; PostgreSQL cannot.
    pub by: HostId,
    /// The switch point from the previous timeline.
    pub start: Lsn,
}

/// Added to the host number in [`Timeline::by`] to mark a manual promotion.
pub(crate) const BY_HAND: HostId = 100;

impl Timeline {
    /// Whether a manual promotion created this timeline.
    pub(crate) fn is_by_hand(&self) -> bool {
        self.by >= BY_HAND
    }
}

impl Data {
    /// The data directory that `initdb` creates on host `by`.
    pub fn new(by: HostId) -> Data {
        let first = Timeline { epoch: Epoch(1), by, start: Lsn(0) };
        Data {
            system: SystemId(7_000 + u64::from(by)),
            timelines: vec![first],
            end: Lsn(0),
            apparent_end: Lsn(0),
            clean: true,
            signal: false,
            checkpoint: Epoch(1),
            kept_from: Lsn(0),
            damaged: false,
            torn: false,
        }
    }

    /// The end of WAL, with the timeline of its last record. A timeline without records does not count.
    pub fn position(&self) -> Position {
        let last = self.timelines.iter().rev().find(|t| t.start < self.end || t.start == Lsn(0));
        Position { epoch: last.map_or(Epoch(0), |t| t.epoch), lsn: self.end }
    }

    /// Removes up to this many records from the end of the WAL, and returns whether there were any. The start of a timeline is never
    /// lost: its history file is synced separately, and more than once.
    pub(super) fn shorten(&mut self, records: u64) -> bool {
        let first = self.timeline().map_or(Lsn(0), |timeline| Lsn(timeline.start.0 + 1));
        let left = Lsn(self.end.0.saturating_sub(records)).max(first);
        if left >= self.end {
            return false;
        }
        self.end = left;
        self.clean = false;
        true
    }

    /// The newest timeline, on which the server would write if it were started as a primary.
    pub fn timeline(&self) -> Option<&Timeline> {
        self.timelines.last()
    }

    /// The switch point of each timeline, as the history file lists them.
    pub fn forks(&self) -> Arc<BTreeMap<Epoch, Position>> {
        Arc::new(self.switch_points().collect())
    }

    /// Like [`Data::forks`], but shares `known` if that is equal.
    pub(super) fn forks_like(
        &self,
        known: Option<&Arc<BTreeMap<Epoch, Position>>>,
    ) -> Arc<BTreeMap<Epoch, Position>> {
        let known =
            known.filter(|known| known.iter().map(|(epoch, fork)| (*epoch, *fork)).eq(self.switch_points()));
        known.map_or_else(|| self.forks(), Arc::clone)
    }

    fn switch_points(&self) -> impl Iterator<Item = (Epoch, Position)> {
        let mut before = Epoch(0);
        self.timelines.iter().map(move |timeline| {
            let fork = Position { epoch: before, lsn: timeline.start };
            before = timeline.epoch;
            (timeline.epoch, fork)
        })
    }

    /// Whether PostgreSQL would let a standby with this data stream from `source`: the source's history must
    /// contain the standby's timeline and not leave it before the standby's end of WAL. PostgreSQL compares
    /// only timeline IDs.
    pub(crate) fn can_stream_from(&self, source: &Data) -> bool {
        let own = self.position().epoch;
        let Some(at) = source.timelines.iter().position(|t| t.epoch == own) else { return false };
        if self.end < source.kept_from {
            return false;
        }
        match source.timelines.get(at + 1) {
            Some(next) => self.end <= next.start,
            None => self.end <= source.end,
        }
    }

    /// The result of running `pg_rewind` against `source`. The tool identifies timelines only by ID and
    /// switch point, and reads the source's timeline from `pg_control`. So it corrupts the directory if an ID
    /// was reused, and can be misled if the source has not checkpointed since its promotion.
    pub fn rewound(&self, source: &Data) -> Data {
        let stopped = |data: &Data| Data { clean: false, signal: true, ..data.clone() };
        let seen = source.timelines.iter().position(|t| t.epoch == source.checkpoint);
        let theirs = &source.timelines[..=seen.unwrap_or(0)];
        if self.timeline().map(|t| t.epoch) == theirs.last().map(|t| t.epoch) {
            // pg_rewind sees equal timelines, reports "no rewind required" and changes nothing.
            return Data { clean: self.clean, ..stopped(self) };
        }
        let alike = |(ours, theirs): &(&Timeline, &Timeline)| {
            ours.epoch == theirs.epoch && ours.start == theirs.start
        };
        let common: Vec<_> = self.timelines.iter().zip(theirs).take_while(alike).collect();
        let mistaken = common.is_empty() || common.iter().any(|(ours, theirs)| ours.by != theirs.by);
        Data { torn: self.torn || mistaken || theirs.len() < source.timelines.len(), ..stopped(source) }
    }

    /// The end of a timeline in this data directory, or `None` if its history lacks that timeline.
    pub fn reaches(&self, epoch: Epoch, by: HostId) -> Option<Lsn> {
        let at = self.timelines.iter().position(|t| t.epoch == epoch && t.by == by)?;
        Some(self.timelines.get(at + 1).map_or(self.end, |next| next.start.min(self.end)))
    }

    /// Whether this data directory contains the record at `lsn` of the timeline (`epoch`, `by`).
    pub fn holds(&self, epoch: Epoch, by: HostId, lsn: Lsn) -> bool {
        self.reaches(epoch, by).is_some_and(|end| lsn <= end)
    }
}

impl Postgres {
    /// Whether a commit can be acknowledged here.
    pub fn can_acknowledge(&self) -> bool {
        (self.process == Process::Primary && !self.doomed && !self.paused) || self.orphans
    }

    /// Whether the guard has suspended this primary.
    pub fn is_suspended(&self) -> bool {
        self.process == Process::Primary && self.paused && !self.doomed
    }

    /// Whether the server last ran as a synchronous primary, according to its configuration files. Standbys
    /// may still rely on that.
    pub(crate) fn was_sync_primary(&self) -> bool {
        self.acks.needed > 0 && self.data.as_ref().is_some_and(|data| !data.signal)
    }

    /// Ends all processes without a clean shutdown.
    pub fn die(&mut self) {
        if self.process != Process::Down
            && let Some(data) = &mut self.data
        {
            data.clean = false;
        }
        self.process = Process::Down;
        self.orphans = false;
        self.replays = false;
        self.paused = false;
        self.stopped = false;
        self.doomed = false;
    }
}
