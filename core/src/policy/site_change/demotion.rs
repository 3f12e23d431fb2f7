//! What the demotion of a cluster to a standby cluster would lose.

use super::upstream::{Answer, OtherSystem, Risk, Severity, Upstream, answers};
use crate::protocol::instance::Data;
use crate::rules::standby_cluster::{divergence, is_promotion};
use crate::types::{Epoch, Position};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// What is known before the demotion of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Demotion {
    /// The cluster's WAL, if that is known.
    pub own: Option<Data>,
    /// The command runs on a stopped member, without the store. That cannot show whether the cluster is still
    /// in use, so the other site must have been promoted.
    pub is_stopped: bool,
    /// The servers from which the cluster is to replicate. There are none if it is only to read an archive.
    pub upstreams: Vec<Upstream>,
    /// A timeline in that archive that this cluster has not reached. It matters only for a stopped member.
    pub later_timeline: Option<Epoch>,
}

enum Finding<'a> {
    ArchiveUnchecked,
    ArchiveContinues(Epoch),
    ArchiveEnds,
    UnknownWal,
    OtherSystem(OtherSystem<'a>),
    Unreached,
    /// This cluster was promoted to `timeline` in place of the upstream.
    WrongSite {
        address: &'a str,
        timeline: Epoch,
    },
    NotPromoted {
        address: &'a str,
    },
    DivergedStandby {
        address: &'a str,
        point: Position,
    },
    DivergedPrimary {
        point: Position,
    },
    AlreadyPromoted,
    /// The upstream is a standby that receives all of this cluster's WAL.
    Follows,
}

impl Demotion {
    /// Judges the demotion.
    pub fn risk(&self) -> Risk {
        let finding = if self.upstreams.is_empty() { self.through_archive() } else { self.through_servers() };
        Risk { severity: finding.severity(), is_transient: false, text: finding.text() }
    }

    fn through_archive(&self) -> Finding<'_> {
        if !self.is_stopped {
            return Finding::ArchiveUnchecked;
        }
        self.later_timeline.map_or(Finding::ArchiveEnds, Finding::ArchiveContinues)
    }

    fn through_servers(&self) -> Finding<'_> {
        let Some(own) = &self.own else { return Finding::UnknownWal };
        if let Some(other) = OtherSystem::find(&self.upstreams, own.system) {
            return Finding::OtherSystem(other);
        }
        let preferred = answers(&self.upstreams).max_by_key(|answer| answer.is_primary);
        let Some(Answer { address, wal, is_primary }) = preferred else { return Finding::Unreached };
        if let Some(timeline) = last_promotion(own)
            && wal.position.epoch < timeline
        {
            return Finding::WrongSite { address, timeline };
        }
        if self.is_stopped && !is_primary {
            return Finding::NotPromoted { address };
        }
        match divergence(own, wal) {
            Some(point) if is_primary => Finding::DivergedPrimary { point },
            Some(point) => Finding::DivergedStandby { address, point },
            None if is_primary => Finding::AlreadyPromoted,
            None => Finding::Follows,
        }
    }
}

/// The newest timeline of `wal` that the promotion of a standby cluster has begun.
fn last_promotion(wal: &Data) -> Option<Epoch> {
    let (timeline, _) = wal.forks.iter().rfind(|(timeline, fork)| is_promotion(fork.epoch, **timeline))?;
    Some(*timeline)
}

impl Finding<'_> {
    fn severity(&self) -> Severity {
        match self {
            Finding::Follows => Severity::Lossless,
            Finding::ArchiveUnchecked
            | Finding::ArchiveContinues(_)
            | Finding::DivergedPrimary { .. }
            | Finding::AlreadyPromoted => Severity::Event,
            Finding::ArchiveEnds
            | Finding::UnknownWal
            | Finding::Unreached
            | Finding::WrongSite { .. }
            | Finding::NotPromoted { .. }
            | Finding::DivergedStandby { .. } => Severity::Loss,
            Finding::OtherSystem(_) => Severity::Refused,
        }
    }

    fn text(&self) -> String {
        match self {
            Finding::ArchiveUnchecked => {
                String::from("no commit is discarded; the other site cannot be checked through an archive")
            }
            Finding::ArchiveContinues(timeline) => {
                format!("no commit is discarded; the archive continues on timeline {timeline}")
            }
            Finding::ArchiveEnds => String::from(
                "The archive shows no promotion of another site, so this cluster may still be in use",
            ),
            Finding::UnknownWal => String::from(
                "The store does not describe this cluster's WAL, so the upstream cannot be checked",
            ),
            Finding::OtherSystem(other) => format!("{other}; correct --host and --port"),
            Finding::Unreached => String::from(
                "The upstream was not reached, so no site may accept writes afterwards; check --host, --port \
                 and its pg_hba.conf",
            ),
            Finding::WrongSite { address, timeline } => format!(
                "This cluster was promoted to timeline {timeline} in place of {address}, which lacks all \
                 commits since then; run the command at that site instead, and let it catch up"
            ),
            Finding::NotPromoted { address } => format!(
                "{address} is not promoted, so this cluster may still be in use; run `primacy \
                 promote-cluster` there first"
            ),
            Finding::DivergedStandby { address, point } => format!(
                "{address} has diverged from this cluster at {point}, and cannot receive its commits; \
                 re-clone that site first"
            ),
            Finding::DivergedPrimary { point } => format!(
                "the upstream lacks this cluster's WAL after {point}; commits in it stay readable here until \
                 `primacy reinit`"
            ),
            Finding::AlreadyPromoted => String::from(
                "the upstream accepts writes already; commits that it lacks stay readable here until \
                 `primacy reinit`",
            ),
            Finding::Follows => {
                String::from("no commit is lost; no site accepts writes until the other one is promoted")
            }
        }
    }
}
