//! The stages of each goal. The record has one [`Stage`] type for all goals, which is part of its format.
//!
//! Each conversion returns `None` once the procedure has ended, and for a stage of another goal or of a later
//! release. They list every variant, so that a new stage does not compile until each goal has decided about
//! it.

use super::record::Stage;
use crate::types::{Epoch, Name, Position, Revision};
use alloc::collections::BTreeSet;

pub(super) enum RestartStage<'a> {
    Choose,
    Restart { member: &'a Name },
    Switchover { leader: &'a Name },
}

pub(super) enum RestoreStage<'a> {
    Check,
    Prepare,
    Stop,
    Archive { member: &'a Name },
    Start,
}

pub(super) enum UpgradeStage<'a> {
    Check,
    Prepare,
    Stop,
    Convert { lease: Revision, end: Position },
    Link,
    Install { members: &'a BTreeSet<Name>, timeline: Epoch },
    Start,
    Finish,
    Resume { reason: &'a str },
}

pub(super) enum CleanupStage {
    Check,
    Delete,
}

impl RestartStage<'_> {
    pub(super) fn of(stage: &Stage) -> Option<RestartStage<'_>> {
        match stage {
            Stage::Choose => Some(RestartStage::Choose),
            Stage::Restart { member, .. } => Some(RestartStage::Restart { member }),
            Stage::Switchover { leader, .. } => Some(RestartStage::Switchover { leader }),
            Stage::Rotate
            | Stage::Check
            | Stage::Prepare
            | Stage::Stop
            | Stage::Convert { .. }
            | Stage::Link { .. }
            | Stage::Install { .. }
            | Stage::Archive { .. }
            | Stage::Start
            | Stage::Finish
            | Stage::Resume { .. }
            | Stage::Delete
            | Stage::Complete
            | Stage::Aborted { .. }
            | Stage::Unknown => None,
        }
    }
}

impl RestoreStage<'_> {
    pub(super) fn of(stage: &Stage) -> Option<RestoreStage<'_>> {
        match stage {
            Stage::Check => Some(RestoreStage::Check),
            Stage::Prepare => Some(RestoreStage::Prepare),
            Stage::Stop => Some(RestoreStage::Stop),
            Stage::Archive { member, .. } => Some(RestoreStage::Archive { member }),
            Stage::Start => Some(RestoreStage::Start),
            Stage::Choose
            | Stage::Restart { .. }
            | Stage::Switchover { .. }
            | Stage::Rotate
            | Stage::Convert { .. }
            | Stage::Link { .. }
            | Stage::Install { .. }
            | Stage::Finish
            | Stage::Resume { .. }
            | Stage::Delete
            | Stage::Complete
            | Stage::Aborted { .. }
            | Stage::Unknown => None,
        }
    }
}

impl UpgradeStage<'_> {
    pub(super) fn of(stage: &Stage) -> Option<UpgradeStage<'_>> {
        match stage {
            Stage::Check => Some(UpgradeStage::Check),
            Stage::Prepare => Some(UpgradeStage::Prepare),
            Stage::Stop => Some(UpgradeStage::Stop),
            Stage::Convert { lease, end } => Some(UpgradeStage::Convert { lease: *lease, end: *end }),
            Stage::Link { .. } => Some(UpgradeStage::Link),
            Stage::Install { members, timeline } => {
                Some(UpgradeStage::Install { members, timeline: *timeline })
            }
            Stage::Start => Some(UpgradeStage::Start),
            Stage::Finish => Some(UpgradeStage::Finish),
            Stage::Resume { reason } => Some(UpgradeStage::Resume { reason }),
            Stage::Choose
            | Stage::Restart { .. }
            | Stage::Switchover { .. }
            | Stage::Rotate
            | Stage::Archive { .. }
            | Stage::Delete
            | Stage::Complete
            | Stage::Aborted { .. }
            | Stage::Unknown => None,
        }
    }
}

impl CleanupStage {
    pub(super) fn of(stage: &Stage) -> Option<CleanupStage> {
        match stage {
            Stage::Check => Some(CleanupStage::Check),
            Stage::Delete => Some(CleanupStage::Delete),
            Stage::Choose
            | Stage::Restart { .. }
            | Stage::Switchover { .. }
            | Stage::Rotate
            | Stage::Prepare
            | Stage::Stop
            | Stage::Convert { .. }
            | Stage::Link { .. }
            | Stage::Install { .. }
            | Stage::Archive { .. }
            | Stage::Start
            | Stage::Finish
            | Stage::Resume { .. }
            | Stage::Complete
            | Stage::Aborted { .. }
            | Stage::Unknown => None,
        }
    }
}
