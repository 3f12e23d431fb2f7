//! Chooses between crash recovery and a failover after the primary's server has crashed.
//!
//! Recovery replays all WAL since the last checkpoint, which takes seconds to minutes on a busy server. A synchronous standby
//! has already replayed it, and its promotion loses no acknowledged commit. The choice affects only the outage: the election
//! decides as after any other release of the lease.

use crate::protocol::peer::Candidacy;
use crate::protocol::quorum::Quorum;
use crate::types::Name;
use alloc::collections::BTreeMap;

/// A failover must save the replay of this much WAL. Less is replayed in about the time that an election takes, and the
/// restart needs no rewind.
pub const SAVING_MIN: u64 = 16 << 20;

/// The facts about a crashed primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Crash {
    /// The bytes from the redo point of the last checkpoint to the end of the WAL.
    pub replay_bytes: u64,
    /// A role or database commits without waiting for standbys, so that only recovery would keep all of its commits.
    pub has_asynchronous_sessions: bool,
}

impl Crash {
    /// A crash with this much WAL to replay.
    pub fn new(replay_bytes: u64, has_asynchronous_sessions: bool) -> Crash {
        Crash { replay_bytes, has_asynchronous_sessions }
    }

    /// Whether a failover can be the better choice, so that the standbys are worth asking.
    pub fn may_fail_over(&self, quorum: &Quorum) -> bool {
        quorum.acks > 0
            && quorum.members.len() > quorum.acks
            && !self.has_asynchronous_sessions
            && self.replay_bytes >= SAVING_MIN
    }

    /// Whether to release the lease instead of starting recovery. `answers` are from the standbys that have just responded.
    ///
    /// Any of them may win the election, so each must have less to replay. The winner must be left with enough standbys for its
    /// commits. That also keeps a query that crashes every primary from using up the standbys.
    pub fn prefers_failover(&self, quorum: &Quorum, answers: &BTreeMap<Name, Candidacy>) -> bool {
        let voters = || answers.iter().filter(|(name, _)| quorum.members.contains_key(*name));
        self.may_fail_over(quorum)
            && voters().count() >= quorum.seals_needed().max(quorum.acks + 1)
            && voters().all(|(_, standby)| self.replay_bytes.saturating_sub(standby.backlog) >= SAVING_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{DataDirId, Lsn};

    fn decide(crash: Crash, acks: usize, listed: &[&str], backlogs: &[(&str, u64)]) -> bool {
        let members = listed.iter().map(|name| (Name::from(*name), DataDirId(1))).collect();
        let answer = |(name, backlog): &(&str, u64)| {
            (Name::from(*name), Candidacy { backlog: *backlog, ..Candidacy::new(Lsn(0)) })
        };
        crash.prefers_failover(&Quorum { members, acks }, &backlogs.iter().map(answer).collect())
    }

    #[test]
    fn fails_over_only_if_that_is_faster_and_loses_nothing() {
        let (long, both) = (Crash::new(SAVING_MIN, false), [("b", 0), ("c", 0)]);
        assert!(decide(long, 1, &["b", "c"], &both));
        assert!(!decide(Crash::new(SAVING_MIN - 1, false), 1, &["b", "c"], &both), "short recovery");
        assert!(!decide(Crash::new(SAVING_MIN, true), 1, &["b", "c"], &both), "asynchronous sessions");
        assert!(!decide(long, 0, &["b", "c"], &both), "asynchronous mode");
        assert!(!decide(long, 1, &["b"], &both), "the winner would have no listed standby");
        assert!(!decide(long, 1, &["b", "c", "d"], &both), "too few for an election");
        assert!(!decide(long, 1, &["b", "c"], &[("b", 0), ("c", 1)]), "a standby lags in replay");
    }
}
