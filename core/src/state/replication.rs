//! The leader's knowledge of its standbys and of the synchronous setting in effect.

use crate::protocol::quorum::SyncStandbys;
use crate::protocol::visitor::StateVisitor;
use crate::types::{Config, DataDirId, Lsn, Name, Span, Time};
use alloc::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct SyncReplication {
    /// The synchronous standby setting that all sessions are known to use. `None` in asynchronous mode, and
    /// while the setting is changing.
    #[cfg_attr(feature = "serde", serde(rename = "since"))]
    verified: Option<VerifiedSetting>,
    /// The start of the grace period in which standbys may connect: the last promotion, start or heartbeat outage.
    #[cfg_attr(feature = "serde", serde(rename = "opened"))]
    grace_start: Time,
    /// The data directories of the standbys in the setting that is being applied.
    #[cfg_attr(feature = "serde", serde(rename = "requiring"))]
    applying: BTreeMap<Name, DataDirId>,
    /// When each standby was last seen streaming. Only tracked if absent members stop being electable.
    #[cfg_attr(feature = "serde", serde(rename = "streamed"))]
    last_streaming: BTreeMap<Name, Time>,
    /// The progress of the standbys in asynchronous mode.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    progress: Option<Progress>,
    /// The last notice has said that commits stay in this member's site.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "core::ops::Not::not"))]
    reported_local_commits: bool,
    /// The last notice has said that this member commits alone.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "core::ops::Not::not"))]
    reported_alone: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
struct Progress {
    last_probe: Time,
    /// A standby has flushed WAL after this time.
    flushed_after: Time,
}

/// A setting of synchronous standbys that all sessions are known to use.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct VerifiedSetting {
    #[cfg_attr(feature = "serde", serde(rename = "acks"))]
    pub standbys: SyncStandbys,
    /// The WAL position from which it applies. Other standbys may have acknowledged earlier commits.
    pub lsn: Lsn,
    /// The standbys' data directories before the setting took effect.
    #[cfg_attr(feature = "serde", serde(rename = "copies"))]
    pub data_dirs: BTreeMap<Name, DataDirId>,
    /// The previous leader and its data directory, which holds every commit of this server. Only the setting with which a
    /// server was promoted has one, because a client may commit under any later setting.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    pub former_leader: Option<(Name, DataDirId)>,
}

impl SyncReplication {
    pub(crate) fn verified(&self) -> Option<&VerifiedSetting> {
        self.verified.as_ref()
    }

    pub(crate) fn grace_start(&self) -> Time {
        self.grace_start
    }

    /// The time from which a standby that is not streaming counts as absent.
    pub(crate) fn absent_since(&self, name: &Name) -> Time {
        self.last_streaming.get(name).map_or(self.grace_start, |last| self.grace_start.max(*last))
    }

    pub(crate) fn restart_grace_period(&mut self, now: Time) {
        self.grace_start = now;
    }

    pub(crate) fn note_streaming<'a>(&mut self, standbys: impl Iterator<Item = &'a Name>, now: Time) {
        self.last_streaming.extend(standbys.map(|name| (name.clone(), now)));
    }

    /// Whether a standby is known to have flushed WAL after `time`.
    pub(crate) fn has_flushed_after(&self, time: Time) -> bool {
        self.progress.is_some_and(|progress| progress.flushed_after > time)
    }

    /// Records a probe of an asynchronous primary, and whether a standby has flushed WAL since the previous one.
    pub(crate) fn note_probe(&mut self, now: Time, has_flushed: bool) {
        let progress = self.progress.get_or_insert_default();
        if has_flushed {
            progress.flushed_after = progress.last_probe;
        }
        progress.last_probe = now;
    }

    /// Records whether commits stay in this member's site, and returns whether that is a change.
    pub(crate) fn note_local_commits(&mut self, are_local: bool) -> bool {
        core::mem::replace(&mut self.reported_local_commits, are_local) != are_local
    }

    /// Records whether this member commits alone, and returns whether that is a change.
    pub(crate) fn note_commits_alone(&mut self, is_alone: bool) -> bool {
        core::mem::replace(&mut self.reported_alone, is_alone) != is_alone
    }

    pub(crate) fn invalidate(&mut self) {
        self.verified = None;
    }

    pub(crate) fn begin_change(&mut self, data_dirs: BTreeMap<Name, DataDirId>) {
        self.applying = data_dirs;
    }

    /// Ends a change. `applied` is the new setting and its start position, if the primary is in synchronous mode.
    pub(crate) fn finish_change(&mut self, applied: Option<(SyncStandbys, Lsn)>) {
        let data_dirs = core::mem::take(&mut self.applying);
        if let Some((standbys, lsn)) = applied {
            self.verified = Some(VerifiedSetting { standbys, lsn, data_dirs, former_leader: None });
        }
    }

    /// Records the member that holds all commits of the server that has just been promoted.
    pub(crate) fn note_former_leader(&mut self, leader: Option<(Name, DataDirId)>) {
        if let Some(verified) = &mut self.verified {
            verified.former_leader = leader;
        }
    }

    pub(crate) fn visit(&mut self, visitor: &mut dyn StateVisitor, config: &Config, synchronous: bool) {
        if let Some(verified) = &mut self.verified {
            for data_dir in verified.data_dirs.values_mut() {
                visitor.copy(data_dir);
            }
            if let Some((_, data_dir)) = &mut verified.former_leader {
                visitor.copy(data_dir);
            }
        }
        if synchronous || config.forget_after > Span::ZERO {
            visitor.past(&mut self.grace_start, config.handover_timeout.max(config.forget_after));
        } else {
            self.grace_start = Time(0);
        }
        for last in self.last_streaming.values_mut() {
            visitor.past(last, config.forget_after);
        }
        if let Some(progress) = &mut self.progress {
            visitor.past(&mut progress.last_probe, config.ttl);
            visitor.past(&mut progress.flushed_after, config.ttl);
        }
        for data_dir in self.applying.values_mut() {
            visitor.copy(data_dir);
        }
    }
}
