//! Policies for members that rejoin: the WAL that slots retain for them, and the disk space that a re-clone needs.

use super::lineage;
use crate::protocol::instance::PersistentState;
use crate::protocol::view::View;
use crate::types::{Lsn, Position, Span};

/// The WAL positions of one server, and the free space on the volume that holds its WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalVolume {
    /// The redo point of the last checkpoint or restartpoint. Later WAL is kept without any slot.
    pub redo: Lsn,
    /// The end of the WAL.
    pub end: Lsn,
    /// The WAL segment size in bytes.
    pub segment: u64,
    /// Free bytes on the file system.
    pub free: u64,
}

impl WalVolume {
    /// Whether a member's slot must be dropped: it retains more WAL than there is free space left, and dropping it frees
    /// at least a segment. Members' slots thus use at most half of the space available for WAL.
    pub fn must_release(&self, restart: Lsn) -> bool {
        self.redo.0.saturating_sub(restart.0) >= self.segment
            && self.end.0.saturating_sub(restart.0) > self.free
    }

    /// The position to which a standby advances the replication slot that it keeps for another member.
    /// `on_leader` is the position of that member's slot on the leader. The result never exceeds the redo
    /// point, because a rewind to this server needs the WAL from there on.
    pub fn standby_target(&self, on_leader: Option<Lsn>) -> Lsn {
        on_leader.map_or(self.redo, |position| position.min(self.redo))
    }

    /// The time until the slots are checked again: shorter when the volume could fill up soon.
    pub fn check_interval(&self) -> Span {
        const BYTES_PER_SECOND: u64 = 500 << 20;
        Span::secs((self.free / BYTES_PER_SECOND).clamp(1, 10))
    }
}

/// How long to retry a rewind whose source refuses SQL sessions before a re-clone: about as long as the clone would take.
pub fn rewind_timeout(data_bytes: u64) -> Span {
    const BYTES_PER_SECOND: u64 = 100 << 20;
    Span::secs(15 + data_bytes / BYTES_PER_SECOND)
}

/// Whether the current leader's history contains all WAL of a data directory up to `end`.
pub fn is_redundant(view: &View, saved: &PersistentState, end: Position) -> bool {
    let path = lineage::path(view, view.epoch()).unwrap_or_default();
    let shared = path.iter().position(|step| step.0 == end.epoch && saved.lineage.contains(step));
    let forks_later =
        |epoch| view.epochs.get(epoch).and_then(|it| it.fork).is_some_and(|it| it.lsn >= end.lsn);
    !saved.is_manually_promoted()
        && shared.is_some_and(|at| path[at + 1..].iter().all(|(epoch, _)| forks_later(epoch)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{EpochRecord, LeaseRecord, Record};
    use crate::{Epoch, Incarnation, MachineId, Nonce, Revision};

    const WAL: WalVolume = WalVolume { redo: Lsn(900), end: Lsn(1000), segment: 16, free: 500 };

    #[test]
    fn a_member_slot_retains_no_more_than_is_free() {
        assert!(!WAL.must_release(Lsn(500)) && WAL.must_release(Lsn(499)));
        let full = WalVolume { free: 0, ..WAL };
        assert!(full.must_release(Lsn(884)));
        assert!(!full.must_release(Lsn(885)) && !full.must_release(Lsn(1001)), "nothing would be freed");
    }

    #[test]
    fn a_standby_retains_wal_for_lagging_members_and_for_rewinds() {
        let targets = [Some(Lsn(100)), Some(Lsn(950)), None].map(|slot| WAL.standby_target(slot));
        assert_eq!(targets, [Lsn(100), Lsn(900), Lsn(900)]);
    }

    #[test]
    fn only_data_that_the_leader_has_is_redundant() {
        let mut view = View::default();
        let at = |epoch, lsn| Position { epoch: Epoch(epoch), lsn: Lsn(lsn) };
        for (epoch, fork) in [(1, at(0, 0)), (2, at(1, 100)), (3, at(1, 80))] {
            let epoch = Epoch(epoch);
            let holder = "a".into();
            let nonce = Nonce(1);
            let record = EpochRecord { epoch, holder, nonce, fork: Some(fork), checkpointed: true };
            view.put(Record::Epoch(record), Revision(1));
        }
        let saved = |nonce| PersistentState {
            lineage: [1, 2, 3].map(|it| (Epoch(it), Nonce(nonce))).into(),
            ..PersistentState::default()
        };
        assert!(!is_redundant(&view, &saved(1), at(1, 1)), "there is no leader");
        let epoch = Epoch(3);
        let holder = "a".into();
        let ttl = Span::secs(5);
        let suspect_after = Span::ZERO;
        let boot = Incarnation(1);
        let machine = MachineId(0);
        let nonce = Nonce(1);
        let lease = LeaseRecord { epoch, holder, boot, machine, nonce, ttl, suspect_after, released: None };
        view.put(Record::Lease(lease), Revision(2));
        let redundant =
            [at(1, 80), at(3, 500), at(1, 81), at(2, 100)].map(|end| is_redundant(&view, &saved(1), end));
        assert_eq!(redundant, [true, true, false, false]);
        assert!(!is_redundant(&view, &saved(2), at(1, 80)), "another history with the same numbers");
    }
}
