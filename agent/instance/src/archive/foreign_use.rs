//! What the archive shows of another server's timelines.

use primacy_core::Epoch;
use primacy_postgres::Position;
use primacy_postgres::archive::{ArchivedHistory, history_name};
use std::fmt;

/// Another server's use of a timeline number in the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Foreign {
    /// The highest timeline, which is above this cluster's.
    Above(Epoch),
    /// A timeline of this cluster.
    Same(Epoch),
    /// The leader's timeline, from the segment whose name ends with these 16 digits.
    Segment(Epoch, u64),
    /// A timeline of this cluster, unless `archive_command` fails for another reason.
    Refused(Epoch),
    /// A standby cluster was promoted to this timeline at this switch point, and has taken over the archive.
    Site(Epoch, Position),
}

impl Foreign {
    /// The promotion that `file` is a placeholder for, if any.
    pub(super) fn site(file: &ArchivedHistory) -> Option<Foreign> {
        Some(Foreign::Site(Epoch(file.promoted?), *file.forks.values().next_back()?))
    }
}

impl fmt::Display for Foreign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Foreign::Above(used) => write!(
                f,
                "another server has archived timeline {used}, which a default restore would follow; disable archiving on that \
                 server, then switch over to move this cluster to a higher timeline"
            ),
            Foreign::Same(timeline) => write!(
                f,
                "nothing is archived, because another server has archived its own timeline {timeline}; if that is the other \
                 site, run `primacy demote-cluster` here; otherwise disable archiving there, and move its files of that \
                 timeline out of the archive ({:08X}*). If they are gone, check that restore_command works",
                timeline.0
            ),
            Foreign::Segment(timeline, digits) => write!(
                f,
                "another server has archived its own segment {:08X}{digits:016X}, as a copy of the primary does that is \
                 started without recovery.signal; disable archiving there, and move that server's segments out of the \
                 archive. Until then the standbys restore nothing of timeline {timeline}",
                timeline.0
            ),
            Foreign::Refused(timeline) => write!(
                f,
                "could not archive {}, so later WAL waits; see postgres.log. If the archive has that file, set \
                 restore_command, so that the agent can tell whose it is. With archive_mode = always, it is probably another \
                 member's. If another server such as a restore drill uses timeline {timeline}, disable archiving there, and \
                 move its files of that timeline out of the archive",
                history_name(timeline.0)
            ),
            Foreign::Site(timeline, fork) => write!(
                f,
                "another site was promoted to timeline {timeline} at {fork}, and a default restore follows that site; run \
                 `primacy demote-cluster` here or, to keep both sites writable, archive to a new location"
            ),
        }
    }
}
