//! Chooses between crash recovery and a failover after the primary's server has crashed.
//!
//! Recovery replays all WAL since the last checkpoint, which takes seconds to minutes on a busy server. A synchronous standby
//! has already replayed it. The failover is only an optimization, so it must be faster ([`Crash::prefers_failover`]) and must
//! keep everything that recovery would keep ([`Inventory::loss`]). The election then decides as after any other release of
//! the lease.

use crate::protocol::event::RecoveryReason;
pub use crate::protocol::inquiry::Inventory;
use crate::protocol::peer::Candidacy;
use crate::protocol::quorum::Quorum;
use crate::types::{Lsn, Name, Span};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// A failover must save the replay of this much WAL. Less is replayed in about the time that an election takes, and the
/// restart needs no rewind.
pub const SAVING_MIN: u64 = 16 << 20;

/// The longest that recovery is delayed by a standby that does not answer.
pub const STANDBY_TIMEOUT: Span = Span::millis(700);

/// The facts about a crashed primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Crash {
    /// The bytes from the redo point of the last checkpoint to the end of the WAL.
    pub replay_bytes: u64,
    /// Commits may be missing on the standbys. A caller that examines the WAL for an [`Inventory`] leaves this false.
    pub has_asynchronous_sessions: bool,
}

impl Crash {
    /// A crash with this much WAL to replay.
    pub fn new(replay_bytes: u64, has_asynchronous_sessions: bool) -> Crash {
        Crash { replay_bytes, has_asynchronous_sessions }
    }

    /// Whether a failover can be the better choice, so that the standbys are worth asking.
    pub(crate) fn may_fail_over(&self, quorum: &Quorum) -> bool {
        quorum.acks > 0
            && quorum.members.len() > quorum.acks
            && !self.has_asynchronous_sessions
            && self.replay_bytes >= SAVING_MIN
    }

    /// Whether to release the lease instead of starting recovery. `answers` are from the standbys that have just responded.
    ///
    /// Any listed standby may win the election, even one that is silent now, so each must be known to have less to replay. The winner
    /// must be left with enough standbys for its commits. That also keeps a query that crashes every primary from using up the standbys.
    pub fn prefers_failover(&self, quorum: &Quorum, answers: &BTreeMap<Name, Candidacy>) -> bool {
        let is_faster = |standby: &Candidacy| self.replay_bytes.saturating_sub(standby.backlog) >= SAVING_MIN;
        self.may_fail_over(quorum)
            && quorum.members.keys().all(|name| answers.get(name).is_some_and(is_faster))
    }
}

impl Inventory {
    /// The position up to which every possible winner of an election has the WAL. The winner has the most WAL among the members
    /// that take part, and those may be the ones with the least.
    pub fn surviving_end(&self, quorum: &Quorum) -> Lsn {
        let flushed = |name| self.flushed.get(name).copied().unwrap_or_default();
        let mut ends: Vec<Lsn> = quorum.members.keys().map(flushed).collect();
        ends.sort_unstable();
        ends.get(quorum.seals_needed() - 1).copied().unwrap_or_default()
    }

    /// An electable standby that lacks a ready copy of `slot`. The election does not consider copies, so any of them may win.
    pub fn standby_without<'a>(&self, slot: &str, quorum: &'a Quorum) -> Option<&'a Name> {
        quorum.members.keys().find(|name| !self.copies.get(*name).is_some_and(|copies| copies.contains(slot)))
    }

    /// What a failover may lose; `None` only if it is known to lose nothing.
    pub fn loss(&self, quorum: &Quorum) -> Option<RecoveryReason> {
        let (Some(commits_end), Some(slots)) = (self.commits_end, &self.slots) else {
            return Some(RecoveryReason::Unknown);
        };
        if commits_end > self.surviving_end(quorum) {
            return Some(RecoveryReason::Commit);
        }
        slots.iter().find_map(|slot| {
            Some(RecoveryReason::Slot {
                slot: slot.clone(),
                standby: self.standby_without(slot, quorum)?.clone(),
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::DataDirId;
    use alloc::collections::BTreeSet;

    fn quorum(acks: usize) -> Quorum {
        Quorum { members: ["b", "c", "d"].map(|name| (Name::from(name), DataDirId(1))).into(), acks }
    }

    fn inventory(commits_end: u64, flushed: &[(&str, u64)]) -> Inventory {
        Inventory {
            commits_end: Some(Lsn(commits_end)),
            slots: Some(BTreeSet::new()),
            flushed: flushed.iter().map(|(name, end)| (Name::from(*name), Lsn(*end))).collect(),
            copies: BTreeMap::new(),
        }
    }

    #[test]
    fn every_possible_winner_must_have_the_last_commit() {
        let loses =
            |end, acks, flushed| inventory(end, flushed).loss(&quorum(acks)) == Some(RecoveryReason::Commit);
        let all = &[("b", 30), ("c", 20), ("d", 10), ("unlisted", 99)][..];
        assert_eq!([loses(30, 1, all), loses(31, 1, all)], [false, true]);
        assert_eq!([loses(20, 2, all), loses(21, 2, all)], [false, true], "c and d can elect c");
        assert!(loses(21, 2, &all[..2]) && loses(1, 2, &all[..1]), "a silent standby may take part");
    }

    #[test]
    fn every_electable_standby_must_have_each_slot() {
        let mut known = inventory(0, &[]);
        let quorum = quorum(1);
        let cdc = BTreeSet::from(["cdc".into()]);
        known.slots = Some(cdc.clone());
        known.copies = ["b", "d"].map(|name| (name.into(), cdc.clone())).into();
        assert_eq!(
            known.loss(&quorum),
            Some(RecoveryReason::Slot { slot: "cdc".into(), standby: "c".into() })
        );
        known.copies.insert("c".into(), cdc);
        assert_eq!(known.loss(&quorum), None);
    }

    #[test]
    fn unknown_is_not_nothing() {
        let known = inventory(0, &[]);
        for unknown in [Inventory { commits_end: None, ..known.clone() }, Inventory { slots: None, ..known }]
        {
            assert_eq!(unknown.loss(&quorum(1)), Some(RecoveryReason::Unknown));
        }
    }

    fn decide(crash: Crash, acks: usize, listed: &[&str], backlogs: &[(&str, u64)]) -> bool {
        let members = listed.iter().map(|name| (Name::from(*name), DataDirId(1))).collect();
        let answer = |(name, backlog): &(&str, u64)| {
            (Name::from(*name), Candidacy { backlog: *backlog, ..Candidacy::new(Lsn(0)) })
        };
        crash.prefers_failover(&Quorum { members, acks }, &backlogs.iter().map(answer).collect())
    }

    #[test]
    fn fails_over_only_if_that_is_faster_and_loses_nothing() {
        let long = Crash::new(SAVING_MIN, false);
        let both = [("b", 0), ("c", 0)];
        assert!(decide(long, 1, &["b", "c"], &both));
        assert!(!decide(Crash::new(SAVING_MIN - 1, false), 1, &["b", "c"], &both), "short recovery");
        assert!(!decide(Crash::new(SAVING_MIN, true), 1, &["b", "c"], &both), "asynchronous sessions");
        assert!(!decide(long, 0, &["b", "c"], &both), "asynchronous mode");
        assert!(!decide(long, 1, &["b"], &both), "the winner would have no listed standby");
        assert!(!decide(long, 1, &["b", "c", "d"], &both), "too few for an election");
        assert!(!decide(long, 1, &["b", "c"], &[("b", 0), ("c", 1)]), "a standby lags in replay");
        let three = [("b", 0), ("c", 0), ("d", 0)];
        assert!(decide(long, 2, &["b", "c", "d"], &three));
        assert!(!decide(long, 2, &["b", "c", "d", "e"], &three), "a silent standby may lag, and win");
    }
}
