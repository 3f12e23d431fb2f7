//! Decides where each standby gets its WAL: from the leader, from another standby (`replicatefrom`), or only from the
//! archive (`nostream`).
//!
//! The node only decides whose history a standby follows, and when it may receive WAL at all. The path that this WAL takes
//! is chosen here, from what the members report about themselves. Reports may be stale, so a wrong choice must cost only time.
//!
//! | decision | made by | function |
//! |---|---|---|
//! | the upstream that the tags ask for | any member | [`Topology::upstream`] |
//! | the upstream to connect to now | a standby | [`Topology::route`], [`Fallback`] |
//! | the standbys that may be elected or acknowledge commits | the leader | [`Topology::followers`] |

mod fallback;
mod followers;

pub use fallback::Fallback;
pub use followers::Commits;

use crate::protocol::view::View;
use crate::rules::sites::{Home, Sites};
use crate::rules::standby_cluster::is_standby_cluster;
use crate::types::{DataDirId, Epoch, Lsn, Name};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::fmt;

/// Where a standby gets its WAL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Upstream {
    /// It streams from the leader.
    #[default]
    Leader,
    /// It streams from this standby.
    Member(Name),
    /// It does not stream, and only restores WAL from the archive.
    Archive,
}

/// What a running member reports about itself. Start from [`Default`], which is a member without tags that follows no leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Report {
    /// Its `replicatefrom` tag.
    pub replicate_from: Option<Name>,
    /// It has the `nostream` tag, and a `restore_command` that makes up for it.
    pub no_stream: bool,
    /// The epoch that it follows, which implies that its data directory has passed the lineage check for that epoch.
    pub epoch: Option<Epoch>,
    /// The upstream that it is configured for.
    pub upstream: Upstream,
    /// It is streaming from that upstream or, if that is the archive, running.
    pub receiving: bool,
    /// Its data directory.
    pub data_dir: DataDirId,
    /// The end of its WAL.
    pub end: Lsn,
    /// It delays replay with `recovery_min_apply_delay`.
    pub delayed: bool,
}

/// The reason why a member's `replicatefrom` tag cannot be obeyed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Problem {
    /// The tags of these members form a cycle. Each one names the next, and the last names the first.
    Cycle(Vec<Name>),
    /// No running member has this name.
    Missing(Name),
    /// This member is stopped, has diverged, or receives no WAL of the current epoch.
    NotFollowing(Name),
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Problem::Cycle(names) => {
                f.write_str("the replicatefrom tags form a cycle (")?;
                names.iter().try_for_each(|name| write!(f, "{name} -> "))?;
                names.iter().take(1).try_for_each(|name| write!(f, "{name}"))?;
                f.write_str("); remove one of these tags and reload")
            }
            Problem::Missing(name) => {
                write!(
                    f,
                    "tags.replicatefrom: no member named {name} is running; start it, or correct the tag"
                )
            }
            Problem::NotFollowing(name) => {
                write!(f, "tags.replicatefrom: {name} is not receiving WAL from the current leader")
            }
        }
    }
}

/// The replication tree of one epoch.
#[derive(Clone, Debug)]
pub struct Topology {
    leader: Name,
    epoch: Epoch,
    members: BTreeMap<Name, Report>,
    /// The number of standbys without which commits block.
    required: usize,
    /// The members that `synchronous_cross_site` keeps from acknowledging commits.
    excluded: BTreeSet<Name>,
}

impl Topology {
    /// The tree below `leader`, given the reports of the running members. The leader's own tags have no effect.
    pub fn new(leader: Name, epoch: Epoch, mut members: BTreeMap<Name, Report>) -> Topology {
        members.remove(&leader);
        Topology { leader, epoch, members, required: 0, excluded: BTreeSet::new() }
    }

    /// Lets [`route`](Self::route) send cascaded standbys to the leader while strict mode would otherwise block `commits`.
    #[must_use]
    pub fn with_commits(self, commits: Commits) -> Topology {
        Topology { required: if commits.strict { commits.standbys } else { 0 }, ..self }
    }

    /// Stops counting on the standbys that may not acknowledge commits because of their site.
    #[must_use]
    pub fn with_sites(self, sites: Option<&Sites>) -> Topology {
        let Some(home) = sites.and_then(|sites| Home::of(sites, &self.leader)) else { return self };
        Topology {
            excluded: self.members.keys().filter(|name| !home.allows(name)).cloned().collect(),
            ..self
        }
    }

    fn may_acknowledge(&self, name: &Name, view: &View) -> bool {
        view.members.get(name).is_some_and(|member| member.may_acknowledge()) && !self.excluded.contains(name)
    }

    /// The upstream that `name` should use now. It is the leader while there is a [`problem`](Self::problem), and for
    /// the leader itself and unknown members.
    pub fn upstream(&self, name: &Name) -> Upstream {
        match self.configured(name) {
            Upstream::Member(named) if !self.is_following(&named) => Upstream::Leader,
            upstream => upstream,
        }
    }

    /// The upstream that `name` uses whenever that is running and healthy. A cycle still means the leader.
    pub fn configured(&self, name: &Name) -> Upstream {
        match self.named_by(name) {
            _ if self.members.get(name).is_some_and(|report| report.no_stream) => Upstream::Archive,
            Some(named) if self.cycle(name).is_none() => Upstream::Member(named.clone()),
            Some(_) | None => Upstream::Leader,
        }
    }

    /// Why `name` should stream from the leader although its tag names another standby.
    pub fn problem(&self, name: &Name) -> Option<Problem> {
        let named = self.named_by(name)?;
        match self.cycle(name) {
            Some(names) => Some(Problem::Cycle(names)),
            None if !self.members.contains_key(named) => Some(Problem::Missing(named.clone())),
            None => (!self.is_following(named)).then(|| Problem::NotFollowing(named.clone())),
        }
    }

    /// Whether `name` has the `nostream` tag, or is configured to stream from such a member, directly or not.
    pub(crate) fn depends_on_archive(&self, name: &Name) -> bool {
        let mut chain = core::iter::once(name).chain(self.ancestors(name));
        chain.any(|name| self.members.get(name).is_some_and(|report| report.no_stream))
    }

    /// The upstream that the standby `me` connects to now. Its own report must be current. `avoided` is a member from which
    /// it has recently failed to stream.
    ///
    /// A synchronous standby stays with the leader until the leader has replaced it, so that no commit waits in vain.
    pub fn route(&self, me: &Name, view: &View, avoided: Option<&Name>) -> Upstream {
        let quorum = view.quorum_record.as_ref().map(|record| &record.quorum);
        if quorum.is_some_and(|quorum| quorum.acks > 0 && quorum.members.contains_key(me)) {
            return Upstream::Leader;
        }
        let is_released = view.lease.as_ref().is_some_and(|lease| lease.released.is_some());
        match self.configured(me) {
            Upstream::Member(named) if avoided == Some(&named) => Upstream::Leader,
            // While the leader is writing, `me` may never catch up with its upstream.
            Upstream::Member(_) if !is_released && self.is_needed_by_leader(me, view) => Upstream::Leader,
            Upstream::Member(named) if self.is_draining(me, &named) => Upstream::Member(named),
            Upstream::Member(_) if self.is_needed_by_leader(me, view) => Upstream::Leader,
            _ => self.upstream(me),
        }
    }

    /// Whether commits block unless the cascaded standby `me` streams from the leader. Other cascaded standbys that do so for the same
    /// reason do not count, because they would each rely on the other.
    pub fn is_needed_by_leader(&self, me: &Name, view: &View) -> bool {
        let may_acknowledge = |name: &Name| self.may_acknowledge(name, view);
        let is_direct = |name: &&Name| {
            *name != me
                && may_acknowledge(name)
                && self.is_following(name)
                && self.upstream(name) == Upstream::Leader
        };
        self.required > 0
            && !is_standby_cluster(view)
            && may_acknowledge(me)
            && self.members.keys().filter(is_direct).count() < self.required
    }

    /// Whether `me` cannot stream from `named` only because that member depends on the archive and has not reached the
    /// end of `me`'s WAL. Falling back to the leader would keep `me` ahead of it forever.
    pub fn is_ahead_of_archive(&self, me: &Name, named: &Name) -> bool {
        let reports = self.members.get(me).zip(self.members.get(named));
        self.depends_on_archive(named) && reports.is_some_and(|(own, theirs)| theirs.end < own.end)
    }

    /// Whether `me` is streaming WAL of this epoch that `named` already has. After a leader's shutdown, that is the only
    /// way to get its last WAL, which the target of a switchover needs.
    fn is_draining(&self, me: &Name, named: &Name) -> bool {
        let Some((own, theirs)) = self.members.get(me).zip(self.members.get(named)) else { return false };
        let attached = own.receiving && matches!(&own.upstream, Upstream::Member(name) if name == named);
        attached && theirs.epoch == Some(self.epoch) && own.end < theirs.end
    }

    /// The standby that the tag of `name` refers to. `nostream` overrides the tag.
    fn named_by(&self, name: &Name) -> Option<&Name> {
        let report = self.members.get(name).filter(|report| !report.no_stream)?;
        report.replicate_from.as_ref().filter(|named| **named != self.leader)
    }

    /// The members between `name` and the leader according to the tags, nearest first. In a cycle some are repeated.
    fn ancestors(&self, name: &Name) -> impl Iterator<Item = &Name> {
        core::iter::successors(self.named_by(name), |name| self.named_by(name)).take(self.members.len())
    }

    /// The cycle that `name` is part of, starting with `name`.
    fn cycle(&self, name: &Name) -> Option<Vec<Name>> {
        let others = self.ancestors(name).position(|ancestor| ancestor == name)?;
        Some(core::iter::once(name).chain(self.ancestors(name).take(others)).cloned().collect())
    }

    fn is_following(&self, name: &Name) -> bool {
        self.members.get(name).is_some_and(|report| report.receiving && report.epoch == Some(self.epoch))
    }
}

#[cfg(test)]
mod tests;
