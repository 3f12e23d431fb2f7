//! Changes the synchronous standbys and the election quorum without risking acknowledged commits.
//!
//! [`SyncStandbys`] is a setting of the leader's PostgreSQL, and [`Quorum`] is a record in the store. An
//! election picks the member with the most WAL among those that have sealed their WAL. No acknowledged commit
//! is lost as long as every set of members that can acknowledge a commit intersects every set that can elect
//! a leader ([`is_safe`]).
//!
//! The two settings cannot change atomically, and the leader can fail between any two steps. [`next`]
//! therefore orders the changes so that the condition holds after each one.

use crate::protocol::quorum::{Quorum, SyncStandbys};
use crate::types::{DataDirId, Name};

/// A change to one of the two settings.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// Apply this setting in PostgreSQL.
    Server(SyncStandbys),
    /// Write this quorum to the store.
    Store(Quorum),
}

/// Whether every set that can acknowledge a commit intersects every set that can elect a leader. This is
/// trivially true for an asynchronous quorum, which guarantees nothing, and for an empty one, which lets only
/// the last leader lead.
pub fn is_safe(acks: &SyncStandbys, quorum: &Quorum) -> bool {
    if quorum.members.is_empty() || quorum.acks == 0 || acks.needed > acks.members.len() {
        return true;
    }
    let common = acks.members.iter().filter(|name| quorum.members.contains_key(*name)).count();
    // The smallest number of common members in an acknowledging set and in an electing set.
    let acknowledging = acks.needed.saturating_sub(acks.members.len() - common);
    let electing = quorum.seals_needed().saturating_sub(quorum.members.len() - common);
    acknowledging + electing > common
}

/// The next step towards `wanted`; `None` if both settings match it or standbys must catch up first.
///
/// `has_all` tells whether a member has flushed all WAL written before `acks` took effect, since other
/// standbys may have acknowledged that WAL. The caller must not take a step while an earlier write to the
/// store has an unknown outcome.
pub fn next(
    acks: &SyncStandbys,
    quorum: &Quorum,
    wanted: &Quorum,
    has_all: &dyn Fn(&Name) -> bool,
) -> Option<Step> {
    if wanted.matches(acks) {
        if wanted == quorum {
            return None;
        }
        let candidate =
            if wanted.acks == 0 { asynchronous_quorum(quorum, wanted, has_all) } else { wanted.clone() };
        return (candidate != *quorum && candidate.is_backed(has_all)).then_some(Step::Store(candidate));
    }
    if !quorum.is_lossless() && may_bypass_listed(acks, &wanted.sync_standbys(), quorum) {
        // An asynchronous quorum lets any listed standby lead, including one that lacks the first synchronous
        // commit.
        return Some(Step::Store(Quorum::default()));
    }
    let target = wanted.sync_standbys();
    let mixed = acks.during_change_to(&target);
    if is_safe(&mixed, quorum) {
        return Some(Step::Server(target));
    }
    let fits =
        |candidate: &Quorum| candidate.acks > 0 && is_safe(&mixed, candidate) && candidate.is_backed(has_all);
    // Requiring a seal from every member of both sets intersects any acknowledging set of either.
    let mut both = Quorum { acks: 1, ..quorum.clone() };
    both.members.extend(wanted.members.iter().map(|(name, copy)| (name.clone(), *copy)));
    let candidates =
        [wanted.clone(), both].into_iter().find(|candidate| target.needed > 0 && fits(candidate));
    Some(Step::Store(candidates.unwrap_or_default()))
}

/// Whether a synchronous commit can be acknowledged without some listed member while `acks` changes to `next`, or afterwards.
fn may_bypass_listed(acks: &SyncStandbys, next: &SyncStandbys, quorum: &Quorum) -> bool {
    let weakest = if acks.needed == 0 { next.clone() } else { acks.during_change_to(next) };
    // Turning synchronous mode off releases waiting commits, which may by then be on a single standby.
    let weakest = SyncStandbys { needed: weakest.needed.max(acks.needed.min(1)), ..weakest };
    let all_listed = Quorum { acks: quorum.members.len(), ..quorum.clone() };
    weakest.needed > 0 && !is_safe(&weakest, &all_listed)
}

/// An asynchronous quorum. A member is only added once it has all commits that were acknowledged
/// synchronously.
fn asynchronous_quorum(quorum: &Quorum, wanted: &Quorum, has_all: &dyn Fn(&Name) -> bool) -> Quorum {
    let listed = |name: &Name, copy: &DataDirId| quorum.acks == 0 && quorum.members.get(name) == Some(copy);
    let members = wanted.members.iter().filter(|(name, copy)| listed(name, copy) || has_all(name));
    Quorum { members: members.map(|(name, copy)| (name.clone(), *copy)).collect(), acks: 0 }
}

#[cfg(test)]
mod tests;
