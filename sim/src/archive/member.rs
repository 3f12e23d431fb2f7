//! Archiving on one host: PostgreSQL's archiver, and the agent, which follows [`primacy_core::archive`].

use super::repository::{File, Repository, SEGMENT, history_file};
use crate::world::event::HostId;
use crate::world::host::Host;
use crate::world::postgres::{Data, Process};
use primacy_core::archive::{Claim, History, Ledger, Segments, claim, is_responsible, retain_from};
use primacy_core::store::View;
use primacy_core::{DataDirId, Epoch, Name, Node, Role};
use std::collections::BTreeSet;

/// The simulated free disk space, in WAL segments. It exceeds what any run writes, so it never limits
/// retention.
const FREE: u64 = 1 << 32;

/// The archive state of one host. It survives restarts.
#[derive(Clone, Debug, Default)]
pub(super) struct Member {
    pub ledger: Ledger,
    /// The unarchived segments of ended timelines, as published to the other members.
    pub pending: Segments,
    /// The timeline that this leader reports as another server's, or as refused by the archive.
    pub conflict: Option<Epoch>,
    /// The segments in `pg_wal`, and those saved before a rewind or re-clone.
    held: BTreeSet<File>,
    /// Segments that were recycled before they reached the archive.
    recycled: BTreeSet<File>,
    data_dir: DataDirId,
    /// The segment that is being written.
    current: u64,
}

impl Member {
    /// Whether this member has, or had, a file that is not archived.
    pub(super) fn received(&self, file: File) -> bool {
        self.held.contains(&file) || self.recycled.contains(&file)
    }

    /// Records the segments that PostgreSQL has completed. A clone or rewind brings no older WAL.
    pub(super) fn observe(&mut self, id: HostId, host: &Host) {
        let Some(data) = &host.postgres.data else { return };
        let current = data.end.0 / SEGMENT;
        let from = match data.timeline().filter(|timeline| timeline.by == id) {
            _ if self.data_dir == host.saved.copy => self.current,
            // The new data directory was promoted within the same round, and may have completed one segment since.
            Some(own) => (own.start.0 / SEGMENT).max(current.saturating_sub(1)),
            None => current,
        };
        // The agent keeps no WAL of a manual promotion, whose timeline may have the number of an elected one.
        let files = (from..current).filter_map(|segment| File::of(data, segment));
        self.held.extend(files.filter(|file| !file.timeline.is_by_hand()));
        (self.data_dir, self.current) = (host.saved.copy, current);
    }

    /// Updates the pending segments, and lets PostgreSQL recycle those that the agent does not retain.
    pub(super) fn retain(&mut self, host: &Host, history: &History, repository: &Repository) {
        let mut pending = Segments::default();
        let ended = self.unarchived(history).filter(|file| file.timeline.epoch < history.timeline());
        ended.for_each(|file| pending.insert(file.segment..file.segment + 1));
        self.pending = pending;
        // Also retain segments of timelines that the agent's cached view of the store does not show yet.
        // The retention slot also stays at the point where the data directory diverges, since a failover may still elect it.
        let is_local = |file: &File| {
            host.postgres.data.as_ref().is_some_and(|data| File::of(data, file.segment) == Some(*file))
        };
        let is_diverged = |file: &File| history.owner(file.segment, SEGMENT) != file.timeline.epoch;
        let is_undecided =
            |file: &&File| file.timeline.epoch > history.timeline() || is_diverged(file) && is_local(file);
        let unknown = self.held.iter().find(is_undecided).copied();
        let oldest = self.unarchived(history).take(1).chain(unknown).map(|file| file.segment).min();
        let from = retain_from(oldest, self.current, FREE);
        while self.held.first().is_some_and(|file| file.segment < from) {
            // A rewind discards diverged WAL, even if a forced failover to another member makes it part of the history again.
            let is_needed = |file: &File| !repository.has(*file) && (is_local(file) || !is_diverged(file));
            self.recycled.extend(self.held.pop_first().filter(is_needed));
        }
    }

    fn unarchived(&self, history: &History) -> impl Iterator<Item = File> {
        let elected = |file: &File| history.owner(file.segment, SEGMENT) == file.timeline.epoch;
        self.held.iter().copied().filter(elected).filter(|file| !self.ledger.segments.contains(file.segment))
    }

    /// The agent archives one segment of an ended timeline. Returns whether there was one.
    pub(crate) fn archive_pending(
        &mut self,
        node: &Node,
        history: &History,
        others: &[(Name, Segments)],
        repository: &mut Repository,
    ) -> bool {
        let Some(quorum_record) = &node.view().quorum_record else { return false };
        let due = self.unarchived(history).find(|file| {
            file.timeline.epoch < history.timeline()
                && file.timeline.epoch <= self.ledger.histories
                && self.ledger.admits(history, SEGMENT, file.timeline.epoch)
                && is_responsible(&node.config().me, &quorum_record.leader, file.segment, others)
        });
        let Some(file) = due else { return false };
        repository.put_segment(file, history);
        self.ledger.segments.insert(file.segment..file.segment + 1);
        true
    }

    /// The leader archives one history file or one segment of its own timeline. Returns whether there was one. If `is_interrupted`, it
    /// does not learn that the archive has accepted a history file.
    pub(crate) fn archive_current(
        &mut self,
        host: &Host,
        history: &History,
        repository: &mut Repository,
        is_interrupted: bool,
    ) -> bool {
        let (Some(node), Some(data)) = (host.running(), &host.postgres.data) else { return false };
        let leads = matches!(node.role(), Role::Primary(_)) && host.postgres.process == Process::Primary;
        if !leads || data.position().epoch != history.timeline() {
            return false;
        }
        self.ledger.lead(history, None);
        // A suspension stops PostgreSQL's archiver, but not the agent.
        let archiver_runs = !host.postgres.is_suspended();
        if let Some(timeline) = self.ledger.unconfirmed(history, SEGMENT).first().copied() {
            let (file, segment) = repository.compare(timeline);
            let is_own = match claim(file, segment, false) {
                Claim::Upload => repository.put_history(timeline, history.file(node.view(), timeline)),
                claim => claim == Claim::Own,
            };
            if is_own && !is_interrupted {
                self.ledger.accept(history, SEGMENT, timeline);
            }
            // A suspended primary may have a successor, and reports no conflict.
            self.conflict = (!is_own && !node.is_suspended()).then_some(timeline);
            true
        } else if self.ledger.may_open(history.timeline()) {
            archiver_runs && self.run_archiver(data, history, repository)
        } else if archiver_runs
            && self.ledger.may_open_early(history)
            && self.archive_segment(history, repository)
        {
            true
        } else {
            self.archive_history(node.view(), history, repository);
            true
        }
    }

    fn archive_history(&mut self, view: &View, history: &History, repository: &mut Repository) {
        let mut missing = self.ledger.missing_histories();
        missing.retain(|number| repository.history(*number).is_none());
        // A batch may complete in any order; the lowest number first is the worst one.
        match history.next_files(view, &missing).into_iter().min() {
            Some(number) => drop(repository.put_history(number, history.file(view, number))),
            None => self.ledger.histories = history.timeline(),
        }
    }

    fn run_archiver(&mut self, data: &Data, history: &History, repository: &mut Repository) -> bool {
        let timeline = history.timeline();
        if self.ledger.histories < timeline {
            repository.put_history(timeline, history_file(data));
            self.ledger.histories = timeline;
            return true;
        }
        self.archive_segment(history, repository)
    }

    fn archive_segment(&mut self, history: &History, repository: &mut Repository) -> bool {
        let timeline = history.timeline();
        let Some(file) = self.unarchived(history).find(|file| file.timeline.epoch == timeline) else {
            return false;
        };
        repository.put_segment(file, history);
        self.ledger.record(history, SEGMENT, timeline, file.segment, &BTreeSet::new());
        true
    }
}
