//! The reasons for refusing a manual failover although data loss is accepted, each with its remedy.

use super::event::NeedsOperator;
use core::fmt;

/// Why a member cannot be promoted by a manual failover. The text names the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The member takes no action until an operator resolves this condition.
    NeedsOperator(NeedsOperator),
    /// Its failover priority is 0.
    Excluded,
    /// It has no complete data directory.
    NoData,
    /// PostgreSQL is not running as a standby.
    NotRunning,
    /// Recovery has not reached a consistent state.
    Inconsistent,
    /// The store does not know all its timelines, so no other member could follow it.
    UnknownHistory,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Obstacle::NeedsOperator(why) => return why.fmt(f),
            Obstacle::Excluded => {
                "it is tagged nofailover or failover_priority: 0; remove the tag, run `primacy reload` and retry"
            }
            Obstacle::NoData => "it has no complete data directory; choose another candidate",
            Obstacle::NotRunning => {
                "PostgreSQL is not running as a standby; fix the error in its log, run `primacy restart` for it and retry"
            }
            Obstacle::Inconsistent => {
                "recovery has not reached a consistent state; retry when it has, or choose another candidate"
            }
            Obstacle::UnknownHistory => {
                "etcd has no record of its timelines; choose another candidate or, as the last resort, see \
                 \"Recreating the cluster from one member\" in the runbook"
            }
        })
    }
}
