//! The standbys that the leader's node gets to see as its followers.
//!
//! The node chooses electable members, synchronous standbys and switchover targets among its followers. Leaving a standby
//! out is always safe, because it looks like a broken connection. A standby is added only in asynchronous mode, and only
//! with a position that it has reported for its present data directory and this epoch.

use super::{Topology, Upstream};
use crate::protocol::view::View;
use crate::types::{Config, Lsn, Name};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// What the leader's commits wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Commits {
    /// The number of standbys; 0 in asynchronous mode.
    pub standbys: usize,
    /// Commits block if there are fewer standbys.
    pub strict: bool,
    /// Commits wait for replay (`synchronous_commit = remote_apply`).
    pub remote_apply: bool,
}

impl Commits {
    /// The commits of a leader with `config`. `waiting` means that PostgreSQL has synchronous standbys now, which outlasts
    /// a change to asynchronous mode.
    pub fn new(config: &Config, view: &View, waiting: bool) -> Commits {
        Commits {
            standbys: config.acks.max(usize::from(waiting)),
            strict: view.is_strict(config),
            remote_apply: false,
        }
    }
}

impl Topology {
    /// The leader's followers, given the flush positions of the standbys that are connected to it.
    pub fn followers(
        &self,
        connected: BTreeMap<Name, Lsn>,
        view: &View,
        commits: Commits,
    ) -> BTreeMap<Name, Lsn> {
        if commits.standbys == 0 {
            self.electable(connected, view)
        } else {
            self.acknowledging(&connected, view, commits)
        }
    }

    /// Adds the standbys that stream through others. A promotion ends a replay delay, so a delayed standby is a
    /// candidate only while there is no other.
    fn electable(&self, mut followers: BTreeMap<Name, Lsn>, view: &View) -> BTreeMap<Name, Lsn> {
        while let Some((name, end)) = self.next_cascaded(&followers, view) {
            followers.insert(name.clone(), end);
        }
        let is_promotable = |name: &Name| view.members.get(name).is_some_and(|member| member.priority > 0);
        if followers.keys().any(|name| is_promotable(name) && !self.is_delayed(name)) {
            followers.retain(|name, _| !(is_promotable(name) && self.is_delayed(name)));
        }
        followers
    }

    /// A standby that is not among `followers` but streams from one of them, with the end of its WAL.
    fn next_cascaded(&self, followers: &BTreeMap<Name, Lsn>, view: &View) -> Option<(&Name, Lsn)> {
        let mut others = self.members.iter().filter(|(name, _)| !followers.contains_key(*name));
        let (name, report) = others.find(|(name, report)| {
            matches!(&report.upstream, Upstream::Member(from) if followers.contains_key(from))
                && self.is_following(name)
                && view.members.get(*name).is_some_and(|member| member.copy == report.data_dir)
        })?;
        Some((name, report.end))
    }

    /// Removes the standbys that are about to move to another upstream, and the delayed ones. If too few others are
    /// connected, strict mode keeps them all. Otherwise only delayed ones are kept, unless commits would wait for the delay.
    fn acknowledging(
        &self,
        connected: &BTreeMap<Name, Lsn>,
        view: &View,
        commits: Commits,
    ) -> BTreeMap<Name, Lsn> {
        let may_acknowledge = |name: &Name| self.may_acknowledge(name, view);
        let stays = |name: &Name| self.upstream(name) == Upstream::Leader;
        let is_preferred = |name: &Name| stays(name) && !self.is_delayed(name);
        let preferred = connected.keys().filter(|name| may_acknowledge(name) && is_preferred(name)).count();
        let is_reserve = |name: &Name| commits.strict || (stays(name) && !commits.remote_apply);
        // Removing a synchronous standby before its replacement has caught up would empty the election quorum.
        let is_listed = |name: &Name| {
            view.quorum_record
                .as_ref()
                .is_some_and(|it| it.quorum.acks > 0 && it.quorum.members.contains_key(name))
        };
        let awaits_replacement = |flushed: &Lsn| {
            let is_ready =
                |name: &&Name| connected.get(*name).is_some_and(|end| end >= flushed || is_listed(name));
            let expected = self
                .members
                .keys()
                .filter(|name| may_acknowledge(name) && is_preferred(name) && self.is_following(name));
            let (ready, late): (Vec<_>, Vec<_>) = expected.partition(is_ready);
            ready.len() < commits.standbys && !late.is_empty()
        };
        let kept = connected.iter().filter(|(name, flushed)| {
            !may_acknowledge(name)
                || is_preferred(name)
                || (preferred < commits.standbys && is_reserve(name))
                || (is_listed(name) && awaits_replacement(flushed))
        });
        kept.map(|(name, flushed)| (name.clone(), *flushed)).collect()
    }

    fn is_delayed(&self, name: &Name) -> bool {
        self.members.get(name).is_some_and(|report| report.delayed)
    }
}
