//! The evidence that the store or the data directory has gone back to an earlier state.

use crate::protocol::records::Key;
use crate::protocol::visitor::StateVisitor;
use crate::types::{DataDirId, LastSeen, Lsn, Nonce, Span, Time};
use alloc::vec::Vec;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Rollback {
    last_seen: Option<LastSeen>,
    /// When this node last rewrote its epoch record, and the end of the WAL that it published then.
    rewritten: Option<(Time, Lsn)>,
    /// The running server uses an older copy of this data directory.
    reverted: Option<DataDirId>,
    /// The lineage marks a rewritten timeline, and no operation has saved that yet.
    unsaved: bool,
    /// The marks of this node's recent heartbeats, and when they were sent.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Vec::is_empty"))]
    heartbeats: Vec<(Nonce, Time)>,
}

impl Rollback {
    pub(crate) fn last_seen(&self) -> Option<LastSeen> {
        self.last_seen
    }

    pub(crate) fn note_heartbeat(&mut self, mark: Nonce, now: Time, ttl: Span) {
        self.heartbeats.retain(|(_, sent)| now < *sent + ttl);
        self.heartbeats.push((mark, now));
    }

    pub(crate) fn heartbeat_sent(&self, mark: Nonce) -> Option<Time> {
        self.heartbeats.iter().find(|(other, _)| *other == mark).map(|(_, sent)| *sent)
    }

    /// Keeps the newer value, unless the data directory has changed.
    pub(crate) fn see(&mut self, seen: LastSeen) {
        let is_outdated = |last: LastSeen| {
            last.data_dir != seen.data_dir || (last.epoch, last.revision) < (seen.epoch, seen.revision)
        };
        if self.last_seen.is_none_or(is_outdated) {
            self.last_seen = Some(seen);
        }
    }

    pub(crate) fn rewritten(&self) -> Option<(Time, Lsn)> {
        self.rewritten
    }

    pub(crate) fn note_rewritten(&mut self, at: Time, end: Lsn) {
        self.rewritten = Some((at, end));
    }

    pub(crate) fn reverted(&self) -> Option<DataDirId> {
        self.reverted
    }

    pub(crate) fn set_reverted(&mut self, data_dir: Option<DataDirId>) {
        self.reverted = data_dir;
    }

    pub(crate) fn is_unsaved(&self) -> bool {
        self.unsaved
    }

    pub(crate) fn set_unsaved(&mut self, unsaved: bool) {
        self.unsaved = unsaved;
    }

    /// A visit clears the marks of all heartbeats, so one entry stands for those that are open, the oldest of which was sent at
    /// `open_since`. A model ends long before new WAL makes another rewrite due, so it only matters whether there was one.
    pub(crate) fn visit(&mut self, visitor: &mut dyn StateVisitor, open_since: Option<Time>) {
        if let Some(seen) = &mut self.last_seen {
            visitor.copy(&mut seen.data_dir);
            visitor.nonce(&mut seen.nonce);
            visitor.revision(&Key::Epoch(seen.epoch), &mut seen.revision);
        }
        if let Some(data_dir) = &mut self.reverted {
            visitor.copy(data_dir);
        }
        if let Some(rewritten) = &mut self.rewritten {
            *rewritten = (Time(0), Lsn(0));
        }
        self.heartbeats.clear();
        if let Some(sent) = open_since {
            self.heartbeats.push((Nonce(0), sent));
        }
    }
}
