//! Chooses the standby from which a member takes its base backup, to spare the primary that load.
//!
//! The input is what members report about themselves, which may be stale. A wrong choice costs time but not
//! correctness, because a clone passes the same lineage check as any other data directory before it follows a leader.

use crate::types::{Epoch, Fitness, Lsn, Sites};
use alloc::vec::Vec;

/// The most WAL, in bytes, that a source may have received but not replayed. A base backup ends at the source's replay
/// position, and the primary must still have all WAL after it.
pub(crate) const REPLAY_LAG_BYTES_MAX: u64 = 16 << 20;

/// The replication state that a member reports.
#[derive(Clone, Copy, Debug)]
pub struct Standby<'a> {
    /// The member's name.
    pub name: &'a str,
    /// Whether it has the `clonefrom` tag.
    pub offers_clone: bool,
    /// Whether its server answers correctly.
    pub fitness: Fitness,
    /// Whether it is streaming WAL.
    pub streaming: bool,
    /// The timeline that it is on.
    pub timeline: Epoch,
    /// The end of the WAL that it has received.
    pub received: Lsn,
    /// The end of the WAL that it has replayed.
    pub replayed: Lsn,
}

/// Returns the standby that `me` should clone in `epoch`, or `None` to clone the primary.
///
/// A source must stream on the current timeline, which shows that it has no WAL outside the leader's history. The choice
/// depends on the member's name, so that members that clone at the same time tend to use different sources.
pub fn choose<'a>(me: &str, epoch: Epoch, standbys: &[Standby<'a>]) -> Option<&'a str> {
    let is_suitable = |standby: &&Standby<'a>| {
        standby.name != me
            && standby.offers_clone
            && standby.fitness.is_fit()
            && standby.streaming
            && standby.timeline == epoch
            && standby.received.0.saturating_sub(standby.replayed.0) <= REPLAY_LAG_BYTES_MAX
    };
    let suitable: Vec<_> = standbys.iter().filter(is_suitable).collect();
    let hash: usize = me.bytes().map(usize::from).sum();
    Some(suitable[hash.checked_rem(suitable.len())?].name)
}

/// Like [`choose`], for a leader with corrupt pages. A clone of it would fail or inherit them, so no tag is needed.
pub fn choose_instead_of_leader<'a>(me: &str, epoch: Epoch, standbys: &[Standby<'a>]) -> Option<&'a str> {
    let offered: Vec<_> = standbys.iter().map(|standby| Standby { offers_clone: true, ..*standby }).collect();
    choose(me, epoch, &offered)
}

/// Like [`choose`], but a source in the site of `me` comes first: a standby, or else the `leader`.
pub fn choose_by_site<'a>(
    me: &str,
    epoch: Epoch,
    standbys: &[Standby<'a>],
    sites: &Sites,
    leader: &str,
) -> Option<&'a str> {
    let is_local = |name: &str| sites.of(&me.into()).is_some_and(|site| sites.of(&name.into()) == Some(site));
    let local: Vec<_> = standbys.iter().copied().filter(|standby| is_local(standby.name)).collect();
    match choose(me, epoch, &local) {
        None if !is_local(leader) => choose(me, epoch, standbys),
        nearby => nearby,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn standby(name: &str) -> Standby<'_> {
        let received = Lsn(REPLAY_LAG_BYTES_MAX + 1);
        let replayed = Lsn(1);
        Standby {
            name,
            offers_clone: true,
            fitness: Fitness::Fit,
            streaming: true,
            timeline: Epoch(3),
            received,
            replayed,
        }
    }

    #[test]
    fn skips_unsuitable_standbys() {
        let unsuitable = [
            standby("me"),
            Standby { offers_clone: false, ..standby("a") },
            Standby { streaming: false, ..standby("b") },
            Standby { timeline: Epoch(2), ..standby("c") },
            Standby { replayed: Lsn(0), ..standby("d") },
            Standby { fitness: Fitness::CorruptPages, ..standby("f") },
        ];
        assert_eq!(choose("me", Epoch(3), &unsuitable), None);
        assert_eq!(choose("me", Epoch(3), &[&unsuitable[..], &[standby("e")]].concat()), Some("e"));
    }

    #[test]
    fn prefers_a_local_standby_and_then_a_local_leader() {
        let members = ["a1", "a2", "b1", "b2", "b3", "c1"].map(|name| (name.into(), name[..1].into()));
        let sites = Sites::new(Default::default(), members.into());
        let source = |me| choose_by_site(me, Epoch(3), &[standby("b1"), standby("x")], &sites, "a1");
        assert_eq!(["b2", "b3", "a2"].map(source), [Some("b1"), Some("b1"), None]);
        assert!(source("c1").is_some());
    }

    #[test]
    fn spreads_members_over_sources() {
        let sources = [standby("a"), standby("b")];
        assert_ne!(choose("db1", Epoch(3), &sources), choose("db2", Epoch(3), &sources));
    }
}
