//! Who has to acknowledge a commit, and who may be elected without the leader that wrote it.
//!
//! These are two settings in two places: [`SyncStandbys`] in the leader's PostgreSQL, [`Quorum`] in the store. Whoever is elected has
//! the newest WAL of those members that pledged to take no more of it. So nothing that was acknowledged is lost if
//!
//! > every set of members that may acknowledge a commit, and every set that may elect, have a member in common
//!
//! ([`is_safe`]). The two settings can't change in the same moment, and the leader may die between any two steps. So they
//! change one after the other, in an order in which this holds after each step; [`next`] finds it.

use crate::{DataDirId, Name};
use alloc::collections::{BTreeMap, BTreeSet};
use core::fmt;

/// What a commit waits for: the setting that is in force in the leader's PostgreSQL.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct SyncStandbys {
    /// The members that count. Which copy of the data each of them has, PostgreSQL doesn't know.
    pub members: BTreeSet<Name>,
    /// So many of them must have made a commit durable. More than there are: nothing is acknowledged.
    pub needed: usize,
}

/// Who elects, and may be elected, while no leader is there: the rule in the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Quorum {
    /// The members, each with the copy of the data that counts: the one that was seen streaming.
    #[cfg_attr(feature = "serde", serde(rename = "electable"))]
    pub members: BTreeMap<Name, DataDirId>,
    /// So many of them have each acknowledged commit. 0: perhaps none, and each may stand by itself.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "is_zero"))]
    pub acks: usize,
}

#[cfg(feature = "serde")]
#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde wants it so")]
fn is_zero(number: &usize) -> bool {
    *number == 0
}

/// A change of one of the two settings.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// Put this in force in PostgreSQL.
    Server(SyncStandbys),
    /// Write this into the store.
    Store(Quorum),
}

impl SyncStandbys {
    /// Nothing is acknowledged.
    pub fn block_commits() -> SyncStandbys {
        SyncStandbys { members: BTreeSet::new(), needed: 1 }
    }

    /// What a commit may wait for while this gives way to `next`. Each process that sends WAL goes by its own setting, but counts
    /// all standbys that count for another one (PostgreSQL's `SyncRepGetCandidateStandbys`).
    fn mixed(&self, next: &SyncStandbys) -> SyncStandbys {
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
            return f.write_str("nobody");
        }
        write!(f, "{} of", self.needed)?;
        self.members.iter().try_for_each(|name| write!(f, " {name}"))
    }
}

impl Quorum {
    /// What commits have to wait for under this rule.
    pub fn sync_standbys(&self) -> SyncStandbys {
        let members = if self.acks > 0 { self.members.keys().cloned().collect() } else { BTreeSet::new() };
        SyncStandbys { members, needed: self.needed() }
    }

    /// Where nobody is there one that is missing is as good as two.
    fn needed(&self) -> usize {
        if self.members.is_empty() { self.acks.min(1) } else { self.acks }
    }

    /// Whether commits wait for just what this rule wants.
    fn is_asked_by(&self, acks: &SyncStandbys) -> bool {
        let members = if self.acks > 0 { &self.members } else { &BTreeMap::new() };
        acks.needed == self.needed() && acks.members.iter().eq(members.keys())
    }

    /// Whether each member that it lets lead has what was acknowledged.
    pub(crate) fn promises(&self) -> bool {
        self.acks > 0 || self.members.is_empty()
    }

    /// How many members have to pledge before one of them may lead.
    pub fn seals_needed(&self) -> usize {
        if self.acks > 0 { (self.members.len() + 1).saturating_sub(self.acks).max(1) } else { 1 }
    }

    /// Whether nothing is lost that was written so far, if it is known of each member whether it has all of that.
    pub(crate) fn is_backed(&self, has_all: &dyn Fn(&Name) -> bool) -> bool {
        self.members.keys().filter(|name| has_all(name)).count() >= self.acks
    }
}

/// Whether every set that may acknowledge a commit meets every set that may elect. A rule without acknowledging members
/// promises nothing; one without members at all lets nobody but the leader itself lead.
pub fn is_safe(acks: &SyncStandbys, quorum: &Quorum) -> bool {
    if quorum.members.is_empty() || quorum.acks == 0 || acks.needed > acks.members.len() {
        return true;
    }
    let common = acks.members.iter().filter(|name| quorum.members.contains_key(*name)).count();
    // The fewest common members that such a set can do with.
    let acknowledging = acks.needed.saturating_sub(acks.members.len() - common);
    let electing = quorum.seals_needed().saturating_sub(quorum.members.len() - common);
    acknowledging + electing > common
}

/// The next step towards `wanted`; none if both settings are as wanted, or if members have to catch up first.
///
/// `has_all` tells whether a member has made durable all that was written before `acks` came into force: commits up to there
/// were acknowledged by others, perhaps. While a write to the store may still be applied, no step is due.
pub fn next(
    acks: &SyncStandbys,
    quorum: &Quorum,
    wanted: &Quorum,
    has_all: &dyn Fn(&Name) -> bool,
) -> Option<Step> {
    if wanted.is_asked_by(acks) {
        let rule = if wanted.acks == 0 { without_promise(quorum, wanted, has_all) } else { wanted.clone() };
        return (rule != *quorum && rule.is_backed(has_all)).then_some(Step::Store(rule));
    }
    if !quorum.promises() && may_bypass_listed(acks, &wanted.sync_standbys(), quorum) {
        // An asynchronous rule lets any listed standby lead, including one that lacks the first synchronous commit.
        return Some(Step::Store(Quorum::default()));
    }
    let asked = wanted.sync_standbys();
    let mixed = acks.mixed(&asked);
    if is_safe(&mixed, quorum) {
        return Some(Step::Server(asked));
    }
    let fits = |rule: &Quorum| rule.acks > 0 && is_safe(&mixed, rule) && rule.is_backed(has_all);
    // All of both must pledge then, which meets any acknowledgement of either.
    let mut both = Quorum { acks: 1, ..quorum.clone() };
    both.members.extend(wanted.members.iter().map(|(name, copy)| (name.clone(), *copy)));
    let rules = [wanted.clone(), both].into_iter().find(|rule| asked.needed > 0 && fits(rule));
    Some(Step::Store(rules.unwrap_or_default()))
}

/// Whether a synchronous commit can be acknowledged without some listed member while `acks` changes to `next`, or afterwards.
fn may_bypass_listed(acks: &SyncStandbys, next: &SyncStandbys, quorum: &Quorum) -> bool {
    let weakest = if acks.needed == 0 { next.clone() } else { acks.mixed(next) };
    let all_listed = Quorum { acks: quorum.members.len(), ..quorum.clone() };
    weakest.needed > 0 && !is_safe(&weakest, &all_listed)
}

/// A rule that promises nothing. Who comes onto the list has what was promised before.
fn without_promise(quorum: &Quorum, wanted: &Quorum, has_all: &dyn Fn(&Name) -> bool) -> Quorum {
    let listed = |name: &Name, copy: &DataDirId| quorum.acks == 0 && quorum.members.get(name) == Some(copy);
    let members = wanted.members.iter().filter(|(name, copy)| listed(name, copy) || has_all(name));
    Quorum { members: members.map(|(name, copy)| (name.clone(), *copy)).collect(), acks: 0 }
}

#[cfg(test)]
mod tests;
