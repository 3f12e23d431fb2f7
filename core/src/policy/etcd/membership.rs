//! Who joins and leaves the etcd cluster, and when.
//!
//! Agents act without a lock, on views that may be stale. Only three kinds of change touch the voters, and each keeps the quorum
//! in whatever order concurrent ones are applied:
//!
//! - the learner is promoted while all members are healthy;
//! - a voter that does not answer is removed;
//! - a voter that answers is removed while all other members are healthy.
//!
//! A removal that is delayed while further members fail and the voters change twice is left to etcd's strict
//! reconfiguration check.
//!
//! Two voters tolerate no failure and depend on two hosts, so they are less available than one. The second member therefore stays
//! a learner until a third wants to join, which needs the only place that etcd has for a learner. Its vote is provisional: if
//! the third does not get one, the second leaves and joins again, because etcd cannot turn a voter into a learner.

#[cfg(test)]
mod model;

use super::view::{Member, MemberId, View};
use crate::types::{Span, Time};
use alloc::string::String;
use core::fmt;

/// How long a learner may be unhealthy before it is removed, so that another node can join.
pub(crate) const ABANDONED_AFTER: Span = Span::secs(60);

/// How long a provisional voter waits for a third member to be added.
pub(crate) const PROVISIONAL_FOR: Span = Span::secs(20);

/// The time between a third member's first two attempts to join. It doubles, because each leaves two voters for a while.
const JOIN_PAUSE: Span = Span::secs(300);

/// The state of a node whose etcd is not running.
#[derive(Clone, Copy, Debug, Default)]
pub struct Local<'a> {
    /// The node's name.
    pub name: &'a str,
    /// The peer URL of its etcd.
    pub peer_url: &'a str,
    /// Whether etcd's data directory contains a write-ahead log.
    pub has_data: bool,
    /// The member to which that data belongs, if the agent has recorded it.
    pub identity: Option<Identity>,
    /// Whether the operator has asked for a new cluster.
    pub may_bootstrap: bool,
    /// Whether the operator has made this node leave the cluster.
    pub has_left: bool,
}

/// The member to which a data directory belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's ID.
    pub cluster_id: u64,
    /// The member's ID.
    pub member_id: MemberId,
    /// Whether the member has been seen as a voter.
    pub was_voter: bool,
}

/// A request to etcd. Afterwards, whether it succeeded or not, the agent observes the cluster and decides again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Add the local node as a learner.
    AddLearner,
    /// Make this learner a voter.
    Promote(MemberId),
    /// Remove this member.
    Remove(MemberId),
    /// Ask the leader to hand over to this voter.
    MoveLeader(MemberId),
}

/// The next step of a node whose etcd is not running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// Start etcd on its data.
    Existing,
    /// Start etcd as a new cluster of one member.
    Bootstrap,
    /// Start etcd without data, as this member of the existing cluster.
    Join(MemberId),
    /// Change the membership first.
    Change(Change),
    /// Set the data aside and decide again: it belongs to a removed learner, or to a member that this node has replaced.
    DiscardData,
    /// The operator has removed this member. It stays out until the operator sets its data aside.
    Removed,
    /// Decide again later.
    Wait(Obstacle),
    /// The node conflicts with a member, which only the operator can resolve.
    Refuse(Obstacle),
}

/// The reason why a node cannot join or a member cannot be removed. Members are given by [`Member::label`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// No member answers.
    Unreachable,
    /// The cluster has no quorum.
    NoQuorum,
    /// This member does not answer or is behind.
    Unhealthy(String),
    /// This learner occupies the only place for one.
    OtherLearner(String),
    /// The member at this peer URL has the node's name.
    DuplicateName(String),
    /// This member has the node's peer URL.
    DuplicateAddress(String),
    /// The member is the only one that has the data.
    LastVoter,
    /// This learner is running, so its agent would add it again.
    RunningLearner(String),
    /// This voter is running, so its host is not lost.
    Running(String),
    /// This node's last attempt to become the third member has failed.
    JoinFailed,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable => write!(
                f,
                "no etcd member answers; start the other hosts, and check etcd3.hosts and the firewall. If all hosts have lost \
                 their etcd data, see \"Recovering from a lost quorum\" in /usr/share/primacy/docs/operations/managed-etcd.md"
            ),
            Self::NoQuorum => write!(
                f,
                "etcd has no quorum; start the agents on the other hosts, which loses nothing. If those hosts are lost for \
                 good, see \"etcd has no quorum\" in /usr/share/primacy/docs/operations/runbook.md"
            ),
            Self::Unhealthy(name) => write!(
                f,
                "etcd member {name} is unhealthy; start the agent on its host. Only if that host is lost for good, run \
                 `primacy etcd remove {name}`"
            ),
            Self::OtherLearner(name) => write!(f, "{name} is joining etcd, which admits one node at a time"),
            Self::DuplicateName(url) => write!(
                f,
                "the etcd member at {url} has the same name; choose another name, or remove that member with \
                 `primacy etcd remove` if it is lost"
            ),
            Self::DuplicateAddress(name) => write!(
                f,
                "etcd member {name} has the same address and peer port; choose another port, or run \
                 `primacy etcd remove {name}` if that member is lost"
            ),
            Self::JoinFailed => write!(
                f,
                "the last attempt failed, and etcd depends on both other hosts during each attempt; correct the cause in \
                 etcd.log, and restart the agent to try again at once"
            ),
            Self::LastVoter => write!(f, "this is the last voting etcd member; join another node first"),
            Self::RunningLearner(name) => {
                write!(
                    f,
                    "etcd member {name} is running and would join again; run `primacy etcd leave` on it"
                )
            }
            Self::Running(name) => write!(
                f,
                "etcd member {name} is running, so its host is not lost; check the name, or run `primacy etcd leave` on \
                 that host"
            ),
        }
    }
}

/// The decisions that an agent makes by itself.
#[derive(Clone, Debug, Default)]
pub struct Membership {
    /// The learner that has been unhealthy in every view since this time.
    unhealthy_learner: Option<(MemberId, Time)>,
    /// Since when the local member has been a provisional voter.
    provisional_since: Option<Time>,
    /// Whether this node has promoted the second member, and has not been healthy since.
    has_promoted: bool,
    /// When this node last started as a learner after such a promotion, and the pause after that.
    attempt: Option<(Time, Span)>,
}

/// How a member registers its new peer URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relocation {
    /// It updates its entry.
    Update,
    /// It removes its entry, and joins again. Before etcd 3.5.31 and 3.6.12, an update would list a learner as a voter.
    Rejoin,
}

impl Membership {
    /// Decides how to start the local etcd. `view` comes from the other members; it is `None` if none of them answers.
    pub fn start(&mut self, now: Time, local: &Local<'_>, view: Option<&View>) -> Start {
        if local.has_left {
            return Start::Removed;
        }
        if local.has_data {
            return restart(local, view);
        }
        match view {
            None if local.may_bootstrap => Start::Bootstrap,
            None => Start::Wait(Obstacle::Unreachable),
            Some(view) => self.join(now, local, view),
        }
    }

    /// Decides what the agent of the running member `me` does about the learner. Call it with every view.
    pub fn tend(&mut self, now: Time, me: MemberId, view: &View) -> Option<Change> {
        let is_abandoned = self.is_learner_abandoned(now, view);
        if view.member(me).is_some_and(|member| view.is_healthy(member)) {
            self.has_promoted = false;
            self.attempt = None;
        }
        let learner = view.learner()?;
        let is_second_member = view.voters().count() == 1 && !learner.name.is_empty();
        // Only the leader's agent removes, because another agent may be the one that is cut off.
        let is_unwanted = has_duplicate_name(view, learner) || (is_abandoned && !is_second_member);
        if is_unwanted && view.leader == Some(me) {
            return Some(Change::Remove(learner.id));
        }
        if !is_second_member && is_promotable(view, learner) {
            Some(Change::Promote(learner.id))
        } else {
            None
        }
    }

    /// Returns the next step with which the running member `me` gives up a [provisional](is_provisional) vote. Call it with every view.
    pub fn step_down(
        &mut self,
        now: Time,
        me: MemberId,
        is_provisional: bool,
        view: &View,
    ) -> Option<Change> {
        let is_pair = view.leader.is_some() && view.voters().count() == 2;
        self.provisional_since = (is_provisional && is_pair).then(|| self.provisional_since.unwrap_or(now));
        let is_due = now.since(self.provisional_since?) >= PROVISIONAL_FOR && view.learner().is_none();
        if is_due { leave(view, me).ok()? } else { None }
    }

    fn join(&mut self, now: Time, local: &Local<'_>, view: &View) -> Start {
        let is_abandoned = self.is_learner_abandoned(now, view);
        if view.leader.is_none() {
            return Start::Wait(Obstacle::NoQuorum);
        }
        let own = view.members.iter().find(|member| member.peer_url == local.peer_url);
        let namesake = view.members.iter().find(|it| it.name == local.name && it.peer_url != local.peer_url);
        if let Some(namesake) = namesake {
            // Even a member that is down keeps its name: it may only be rebooting.
            return Start::Refuse(Obstacle::DuplicateName(namesake.peer_url.clone()));
        }
        if let Some(own) = own {
            return match own.status {
                None if own.name.is_empty() && own.is_learner => {
                    if core::mem::take(&mut self.has_promoted) {
                        self.attempt =
                            Some((now, self.attempt.map_or(JOIN_PAUSE, |(_, pause)| pause.times(2))));
                    }
                    Start::Join(own.id)
                }
                // A member that has lost its log has forgotten its votes, so it must not return under the same ID. After an
                // upgrade, etcd may list a voter without its name.
                None if own.name == local.name || own.name.is_empty() => {
                    Start::Change(Change::Remove(own.id))
                }
                _ => Start::Refuse(Obstacle::DuplicateAddress(own.label().into())),
            };
        }
        // etcd adds no member, not even a learner, unless all voters are connected.
        if let Some(voter) = view.voters().find(|voter| !view.is_healthy(voter)) {
            return Start::Wait(Obstacle::Unhealthy(voter.label().into()));
        }
        if view.voters().count() < 3 && self.attempt.is_some_and(|(at, pause)| now.since(at) < pause) {
            return Start::Wait(Obstacle::JoinFailed);
        }
        match view.learner() {
            None => Start::Change(Change::AddLearner),
            Some(learner) if is_promotable(view, learner) => {
                self.has_promoted = view.voters().count() == 1;
                Start::Change(Change::Promote(learner.id))
            }
            Some(learner) if is_abandoned => Start::Change(Change::Remove(learner.id)),
            Some(learner) => Start::Wait(Obstacle::OtherLearner(learner.label().into())),
        }
    }

    fn is_learner_abandoned(&mut self, now: Time, view: &View) -> bool {
        // A learner cannot catch up while the cluster has no leader, so that time does not count.
        let unhealthy = view.learner().filter(|learner| view.leader.is_some() && !view.is_healthy(learner));
        self.unhealthy_learner = unhealthy.map(|learner| match self.unhealthy_learner {
            Some((id, since)) if id == learner.id => (id, since),
            _ => (learner.id, now),
        });
        self.unhealthy_learner.is_some_and(|(_, since)| now.since(since) >= ABANDONED_AFTER)
    }
}

/// Whether `me` has joined as the second member, and the cluster has not had three voters since. `before` is the result for the
/// previous view with a quorum. Such a member joins again after its removal, so [`Identity::was_voter`] is false for it.
pub fn is_provisional(before: bool, view: &View, me: MemberId) -> bool {
    match (view.member(me), view.voters().count()) {
        (Some(member), 1) => member.is_learner,
        (Some(member), 2) => before && !member.is_learner,
        (Some(_), _) => false,
        (None, _) => before,
    }
}

/// Decides for the member `me`, which runs at `peer_url`; `None` unless a quorum expects it elsewhere.
pub fn relocate(view: &View, me: MemberId, peer_url: &str) -> Option<Relocation> {
    let member = view.leader.and(view.member(me)).filter(|member| member.peer_url != peer_url)?;
    Some(if member.is_learner { Relocation::Rejoin } else { Relocation::Update })
}

/// Returns the next step towards the departure of the local member `me`, or `None` once it is no longer a member.
pub fn leave(view: &View, me: MemberId) -> Result<Option<Change>, Obstacle> {
    let leader = view.leader.ok_or(Obstacle::NoQuorum)?;
    let Some(member) = view.member(me) else { return Ok(None) };
    if member.is_learner || (member.status.is_none() && view.has_quorum_without(me)) {
        return Ok(Some(Change::Remove(me)));
    }
    // A majority of the remaining voters would not be enough: one of them may be leaving too, or the learner's promotion may be
    // under way.
    if let Some(other) = view.members.iter().find(|other| other.id != me && !view.is_healthy(other)) {
        return Err(Obstacle::Unhealthy(other.label().into()));
    }
    if leader != me {
        return Ok(Some(Change::Remove(me)));
    }
    let learner = view.learner().filter(|learner| is_promotable(view, learner));
    let step = view.successor(None).map(Change::MoveLeader).or(learner.map(|it| Change::Promote(it.id)));
    step.map(Some).ok_or(Obstacle::LastVoter)
}

/// Returns the next step towards the removal of another node's member `id`, or `None` once it is no longer a member.
pub fn remove(view: &View, id: MemberId) -> Result<Option<Change>, Obstacle> {
    match view.member(id) {
        Some(member) if member.is_learner && member.status.is_some() => {
            Err(Obstacle::RunningLearner(member.label().into()))
        }
        Some(member) if member.status.is_some() => {
            leave(view, id).and(Err(Obstacle::Running(member.label().into())))
        }
        _ => leave(view, id),
    }
}

/// Decides for a node that has data. It starts unless a quorum of its own cluster says otherwise, since the others may need its vote.
fn restart(local: &Local<'_>, view: Option<&View>) -> Start {
    let (Some(identity), Some(view)) = (local.identity, view) else { return Start::Existing };
    let is_authoritative = view.leader.is_some() && view.cluster_id == identity.cluster_id;
    // The agent itself replaces the member if it starts while the volume with this data is not mounted.
    let is_replaced = view.members.iter().any(|it| it.name == local.name && it.peer_url == local.peer_url);
    match view.member(identity.member_id) {
        None if is_authoritative && identity.was_voter && !is_replaced => Start::Removed,
        None if is_authoritative => Start::DiscardData,
        // The data is a copy, and the original is running.
        Some(member) if member.status.is_some() && member.peer_url != local.peer_url => {
            Start::Refuse(Obstacle::DuplicateName(member.peer_url.clone()))
        }
        _ => Start::Existing,
    }
}

/// etcd itself only checks that the learner once had most of the log, and would promote one that has died since. The voters
/// must be healthy too: a removal of the learner may be under way, and must not hit a voter on which the quorum depends.
fn is_promotable(view: &View, learner: &Member) -> bool {
    view.members.iter().all(|member| view.is_healthy(member)) && !has_duplicate_name(view, learner)
}

fn has_duplicate_name(view: &View, learner: &Member) -> bool {
    !learner.name.is_empty() && view.voters().any(|voter| voter.name == learner.name)
}

#[cfg(test)]
mod tests;
