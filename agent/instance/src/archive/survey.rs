//! A survey is a snapshot of the local WAL files, compared with the history of the elected leaders and with
//! each member's ledger, its record of the files that are known to be archived.

use primacy_core::archive::{History, Ledger};
use primacy_core::store::View;
use primacy_core::{DataDirId, Epoch, Name, Node, Role};
use primacy_member::status::archive::ArchiveStatus;
use primacy_postgres::Instant;
use primacy_postgres::archive::{Archive, Inventory, Kind, Marker, WalFile};

/// How many recent segments a standby retains while no leader has reported what it has archived. A leader
/// may fail to report that.
const UNREPORTED_MAX: u64 = 64;

/// This member's WAL files and archiving role at one moment.
pub(super) struct Survey {
    pub archive: Archive,
    pub view: View,
    pub history: History,
    /// When this history was first seen.
    pub since: Instant,
    pub data_dir_id: DataDirId,
    /// This member is the activated leader of the history's timeline.
    pub leads: bool,
    /// The first segment that is incomplete here, or not part of the elected history.
    pub current: u64,
    pub inventory: Inventory,
    /// The local files of the elected history that are not known to be archived, without history files.
    pub pending: Vec<WalFile>,
    /// PostgreSQL is running.
    pub is_running: bool,
    /// The archive status of the other members.
    pub others: Vec<(Name, ArchiveStatus)>,
}

impl Survey {
    /// Whether the survey is still valid: the timeline, the data directory and the role of `node` have not changed.
    pub(super) fn describes(&self, node: &Node) -> bool {
        let timeline = self.history.timeline();
        let elected = node.view().quorum_record.as_ref().is_some_and(|rule| rule.epoch == timeline);
        elected
            && is_usable(node)
            && node.persistent_state().copy == self.data_dir_id
            && leads(node, timeline) == self.leads
    }

    /// Whether PostgreSQL's archiver is going to archive this file.
    pub(super) fn is_queued(&self, file: &WalFile) -> bool {
        file.marker == Marker::Ready && (self.leads || self.archive.is_always())
    }

    /// The timelines whose history files PostgreSQL has archived on this member, oldest first. With `archive_mode = always`, a member
    /// with an older agent may have archived any of them.
    pub(super) fn accepted(&self) -> Vec<Epoch> {
        let timeline = self.history.timeline();
        let always = self.archive.is_always();
        let files =
            self.inventory.files.iter().filter(|file| file.kind == Kind::History && self.is_elected(file));
        let accepted: Vec<_> =
            if always && self.others.iter().any(|(_, status)| status.ledger.accepted.is_none()) {
                files.collect()
            } else if always && self.is_running {
                // The status files of a new clone are corrected when it starts.
                files.take_while(|file| file.marker != Marker::Ready).filter(|file| is_done(file)).collect()
            } else {
                files.filter(|file| self.leads && file.timeline == timeline.0 && is_done(file)).collect()
            };
        accepted.into_iter().map(|file| Epoch(file.timeline)).collect()
    }

    /// Whether another member has archived this segment with `archive_mode = always`, or a leader has.
    pub(crate) fn is_archived_elsewhere(&self, file: &WalFile, ledger: &Ledger) -> bool {
        let mut sets = self.others.iter().filter(|(_, status)| status.ledger.timeline == ledger.timeline);
        number(file).filter(|_| self.is_elected(file)).is_some_and(|number| {
            ledger.segments.contains(number) || sets.any(|(_, status)| status.archived.contains(number))
        })
    }

    /// Whether no other server can have archived the timeline of `file`, or an earlier one.
    pub(super) fn is_admitted(&self, file: &WalFile, ledger: &Ledger) -> bool {
        ledger.admits(&self.history, self.archive.segment_size(), Epoch(file.timeline))
    }

    pub(super) fn is_elected(&self, file: &WalFile) -> bool {
        match file.kind {
            Kind::Segment(number) => {
                self.history.owner(number, self.archive.segment_size()).0 == file.timeline
            }
            Kind::History | Kind::Auxiliary => self.history.begin(Epoch(file.timeline)).is_some(),
        }
    }

    /// Whether `file` is a segment of an ended timeline, and this member has the segment that replaces it.
    pub(super) fn is_replaced(&self, file: &WalFile) -> bool {
        let is_passed = number(file).is_some_and(|number| number < self.current);
        is_passed && file.timeline < self.history.timeline().0 && !self.is_elected(file)
    }

    pub(super) fn file(&self, name: &str) -> Option<&WalFile> {
        let files = &self.inventory.files;
        files.binary_search_by(|file| file.name.as_str().cmp(name)).ok().map(|index| &files[index])
    }

    /// How many more segments fit into the spool, which never takes more space than it leaves free.
    pub(crate) fn spool_room(&self) -> u64 {
        let spooled = self.inventory.files.iter().filter(|file| file.spooled).count() as u64;
        self.inventory.spool_free.saturating_sub(spooled + 4) / 2
    }

    /// Whether `file` still has to be archived.
    pub(super) fn is_pending(&self, file: &WalFile, ledger: &Ledger) -> bool {
        let wanted = number(file).map_or(file.kind == Kind::Auxiliary, |number| {
            let recent = ledger.segments.last().is_some() || number + UNREPORTED_MAX >= self.current;
            !ledger.segments.contains(number) && (recent || file.spooled || file.marker == Marker::Ready)
        });
        wanted && file.written.is_some() && self.is_elected(file)
    }
}

/// The number of a segment.
pub(super) fn number(file: &WalFile) -> Option<u64> {
    if let Kind::Segment(number) = file.kind { Some(number) } else { None }
}

/// Whether PostgreSQL has archived `file`. A spooled file does not count: the agent marks it as done when it takes it
/// from PostgreSQL's queue.
pub(super) fn is_done(file: &WalFile) -> bool {
    file.marker == Marker::Done && !file.spooled
}

pub(super) fn leads(node: &Node, timeline: Epoch) -> bool {
    matches!(node.role(), Role::Primary(_)) && node.view().epoch() == timeline
}

/// Whether the data directory is complete and consistent, and the node does not wait for an operator.
pub(super) fn is_usable(node: &Node) -> bool {
    node.instance().data().is_some() && !node.persistent_state().rewinding && node.needs_operator().is_none()
}
