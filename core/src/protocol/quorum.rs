//! The two settings behind synchronous replication: the synchronous standbys and the election quorum.

use crate::types::{DataDirId, Name};
use alloc::collections::{BTreeMap, BTreeSet};
use core::fmt;

/// The standbys that a commit waits for: the leader's `synchronous_standby_names`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct SyncStandbys {
    /// The standbys' names. PostgreSQL does not notice if one of them is re-cloned.
    pub members: BTreeSet<Name>,
    /// How many of them must flush a commit. A number above the size of `members` blocks all commits.
    pub needed: usize,
}

/// The members that may be elected when the leader fails, as published in the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Quorum {
    /// The electable members, each with the data directory that the leader saw streaming.
    #[cfg_attr(feature = "serde", serde(rename = "electable"))]
    pub members: BTreeMap<Name, DataDirId>,
    /// How many of them hold each acknowledged commit. With 0 (asynchronous), any one of them can be elected alone.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "is_zero"))]
    pub acks: usize,
}

#[cfg(feature = "serde")]
#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &usize) -> bool {
    *number == 0
}

impl SyncStandbys {
    /// A setting under which no commit is acknowledged.
    pub fn block_commits() -> SyncStandbys {
        SyncStandbys { members: BTreeSet::new(), needed: 1 }
    }

    /// Whether this is the setting [`SyncStandbys::block_commits`].
    #[inline]
    pub fn blocks_commits(&self) -> bool {
        self.needed == 1 && self.members.is_empty()
    }

    /// The weakest condition that a commit can wait for while this setting changes to `next`. Each walsender applies its
    /// own setting, but counts the standbys of both (`SyncRepGetCandidateStandbys` in PostgreSQL).
    pub(crate) fn during_change_to(&self, next: &SyncStandbys) -> SyncStandbys {
        if *self == SyncStandbys::block_commits() {
            return next.clone();
        }
        if *next == SyncStandbys::block_commits() {
            return self.clone();
        }
        let members = self.members.union(&next.members).cloned().collect();
        SyncStandbys { members, needed: self.needed.min(next.needed) }
    }
}

impl fmt::Display for SyncStandbys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.needed == 0 {
            return f.write_str("none");
        }
        write!(f, "{} of (", self.needed)?;
        for (index, name) in self.members.iter().enumerate() {
            write!(f, "{}{name}", if index == 0 { "" } else { ", " })?;
        }
        f.write_str(")")
    }
}

impl Quorum {
    /// The PostgreSQL setting that corresponds to this quorum.
    pub fn sync_standbys(&self) -> SyncStandbys {
        let members = if self.acks > 0 { self.members.keys().cloned().collect() } else { BTreeSet::new() };
        SyncStandbys { members, needed: self.needed() }
    }

    /// The number of standbys that a commit waits for. Without members every positive number blocks commits,
    /// so it is then normalized to 1.
    fn needed(&self) -> usize {
        if self.members.is_empty() { self.acks.min(1) } else { self.acks }
    }

    /// Whether `standbys` equals [`Quorum::sync_standbys`].
    pub(crate) fn matches(&self, standbys: &SyncStandbys) -> bool {
        let members = if self.acks > 0 { &self.members } else { &BTreeMap::new() };
        standbys.needed == self.needed() && standbys.members.iter().eq(members.keys())
    }

    /// Whether every leader elected under this quorum has all acknowledged commits.
    pub(crate) fn is_lossless(&self) -> bool {
        self.acks > 0 || self.members.is_empty()
    }

    /// Whether the quorum lists this member with this data directory.
    pub(crate) fn lists(&self, name: &Name, data_dir: DataDirId) -> bool {
        self.members.get(name) == Some(&data_dir)
    }

    /// How many members must seal their WAL before one of them may be elected.
    pub fn seals_needed(&self) -> usize {
        if self.acks > 0 { (self.members.len() + 1).saturating_sub(self.acks).max(1) } else { 1 }
    }

    /// Whether at least `acks` members satisfy `has_all`, which tells whether a member has flushed all WAL
    /// written before the current synchronous setting took effect.
    pub(crate) fn is_backed(&self, has_all: &dyn Fn(&Name) -> bool) -> bool {
        self.members.keys().filter(|name| has_all(name)).count() >= self.acks
    }
}
