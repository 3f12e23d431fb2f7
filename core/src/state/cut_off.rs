//! The progress of a handover by a leader that cannot reach the store, on that leader and on its standbys.

use crate::protocol::peer::{Release, StoreAccess};
use crate::protocol::records::Key;
use crate::protocol::visitor::StateVisitor;
use crate::types::{Lsn, Name, Revision, Span, Time};
use alloc::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct CutOff {
    /// The earliest time of a standby's next test write, or of the leader's next requests.
    next_round: Time,
    /// The first and the last of a standby's consecutive successful writes.
    writes: Option<(Time, Time)>,
    /// The release that the leader has asked this standby to write.
    release: Option<Release>,
    /// The last answer of each standby, and when the leader has asked.
    answers: BTreeMap<Name, (Time, StoreAccess)>,
    /// The end of the leader's WAL at its previous query and at its last one.
    ends: [Option<Lsn>; 2],
    stage: Stage,
    /// The revision of the lease record whose release this member has asked for.
    handed_over: Option<Revision>,
    /// The revision of a switchover request that this standby has written, and that has timed out.
    abandoned: Option<Revision>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) enum Stage {
    #[default]
    Waiting,
    Checkpoint,
    Shutdown,
}

impl CutOff {
    pub(crate) fn next_round(&self) -> Time {
        self.next_round
    }

    pub(crate) fn schedule(&mut self, time: Time) {
        self.next_round = time;
    }

    /// The start of the successful writes that have continued until `now` without a pause longer than `gap`.
    pub(crate) fn writes_since(&self, now: Time, gap: Span) -> Option<Time> {
        self.writes.filter(|(_, last)| now <= *last + gap).map(|(first, _)| first)
    }

    pub(crate) fn note_write(&mut self, now: Time, gap: Span) {
        self.writes = Some((self.writes_since(now, gap).unwrap_or(now), now));
    }

    pub(crate) fn release(&self) -> Option<&Release> {
        self.release.as_ref()
    }

    pub(crate) fn set_release(&mut self, release: Option<Release>) {
        self.release = release;
    }

    /// The answers to the queries that were sent at `since` or later.
    pub(crate) fn answers(&self, since: Time) -> impl Iterator<Item = (&Name, &StoreAccess)> {
        self.answers.iter().filter(move |(_, (asked, _))| *asked >= since).map(|(name, (_, it))| (name, it))
    }

    pub(crate) fn note_answer(&mut self, member: Name, asked: Time, access: Option<StoreAccess>) {
        self.answers.remove(&member);
        self.answers.extend(access.map(|access| (member, (asked, access))));
    }

    pub(crate) fn previous_end(&self) -> Option<Lsn> {
        self.ends[0]
    }

    pub(crate) fn note_end(&mut self, end: Option<Lsn>) {
        self.ends = [self.ends[1], end];
    }

    pub(crate) fn stage(&self) -> Stage {
        self.stage
    }

    pub(crate) fn set_stage(&mut self, stage: Stage) {
        self.stage = stage;
    }

    pub(crate) fn handed_over(&self) -> Option<Revision> {
        self.handed_over
    }

    pub(crate) fn note_handed_over(&mut self, lease: Revision) {
        self.handed_over = Some(lease);
    }

    pub(crate) fn abandoned(&self) -> Option<Revision> {
        self.abandoned
    }

    pub(crate) fn abandon(&mut self, request: Revision) {
        self.abandoned = Some(request);
    }

    /// Forgets the leader's progress.
    pub(crate) fn cancel(&mut self) {
        self.answers.clear();
        self.ends = [None; 2];
        self.stage = Stage::default();
    }

    /// The other fields stay empty in a model, where no heartbeat is missing for as long as a handover requires.
    pub(crate) fn visit(&mut self, visitor: &mut dyn StateVisitor) {
        if let Some(request) = &mut self.abandoned {
            visitor.revision(&Key::Switchover, request);
        }
    }
}
