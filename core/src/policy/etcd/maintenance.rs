//! Routine work on the etcd cluster: compaction, defragmentation, snapshots, restarts and the placement of the leader.
//!
//! A task that makes a member unavailable runs under a cluster-wide lock, and only while the other voters have a quorum. There are
//! two exceptions, in which etcd accepts no writes anyway and the lock cannot be taken: the NOSPACE alarm, and timeouts that are
//! too short for a leader to last.

#[cfg(test)]
mod model;

use super::timing::Timeouts;
use super::view::{Member, MemberId, View};
use crate::types::{Sites, Span, Time};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// How long a leader must have lasted before the cluster counts as stable.
pub(crate) const STABLE_AFTER: Span = Span::secs(10);

/// How long the cluster must have been unstable before the first member restarts without the lock.
pub(crate) const UNSTABLE_AFTER: Span = Span::secs(15);

/// The delay between two members' restarts without the lock.
const STAGGER: Span = Span::secs(5);

/// How long the leader lets the followers restart before it hands over for its own restart. They need a stable leader for that.
const FOLLOWERS_FIRST: Span = Span::secs(30);

/// The pause after a failed task, and after an attempt to clear NOSPACE that did not free enough.
const RETRY_AFTER: Span = Span::secs(10);

/// The shortest and longest pause between two handovers by one agent. It doubles while leadership keeps coming back.
const HANDOVER_PAUSE: (Span, Span) = (Span::secs(30), Span::secs(3_600));

/// The operator's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// etcd's `--quota-backend-bytes`.
    pub quota_bytes: u64,
    /// How much history a compaction keeps, which is also the time between two compactions.
    pub retention: Span,
    /// The time between two snapshots; `None` disables them.
    pub snapshot_interval: Option<Span>,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            quota_bytes: 2 << 30,
            retention: Span::secs(300),
            snapshot_interval: Some(Span::secs(3_600)),
        }
    }
}

/// The input of one decision.
#[derive(Clone, Copy, Debug)]
pub struct Observation<'a> {
    /// The cluster; `View::default()` if no member answers.
    pub view: &'a View,
    /// The local member.
    pub me: MemberId,
    /// The name of the member on whose host the PostgreSQL primary runs.
    pub primary: Option<&'a str>,
    /// The timeouts with which the local member runs.
    pub running: Timeouts,
    /// The timeouts that it should have.
    pub wanted: Timeouts,
    /// The age of the newest local snapshot.
    pub snapshot_age: Option<Span>,
}

/// A piece of work for the agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// Discard the history before this revision, and wait until that is done. It is a success if another agent was first.
    Compact(u64),
    /// Defragment this member.
    Defragment(MemberId),
    /// Hand the local member's leadership to this voter.
    MoveLeader(MemberId),
    /// Restart the local member with these timeouts, and wait until it is healthy.
    Restart(Timeouts),
    /// Restart the local member with these timeouts although the cluster is unstable.
    RestartUnstable(Timeouts),
    /// Save a snapshot of the local member.
    Snapshot,
    /// Defragment this member during the NOSPACE alarm.
    Reclaim(MemberId),
    /// Remove this learner, whose database is too large and which etcd cannot defragment. Its agent adds it again.
    RemoveLearner(MemberId),
    /// Clear every member's NOSPACE alarm.
    Disarm,
    /// Tell the operator that the live data does not fit the quota.
    ReportFull,
}

impl Task {
    /// Whether the agent must take the maintenance lock, then observe and decide again, and go on only if it gets the same task.
    pub fn needs_lock(self) -> bool {
        matches!(self, Task::Defragment(_) | Task::MoveLeader(_) | Task::Restart(_))
    }
}

/// Chooses one agent's maintenance tasks.
#[derive(Clone, Debug, Default)]
pub struct Maintenance {
    /// The current leader and term, and when they were first seen.
    leader: Option<((MemberId, u64), Time)>,
    unstable_since: Option<Time>,
    /// The hosts' sites.
    sites: Sites,
    /// Since when the local member has been the leader on the primary's host, or in another site than the best one.
    colocated_since: Option<Time>,
    /// Since when the local member has been the leader with outdated timeouts.
    outdated_since: Option<Time>,
    /// The time of the last handover, and the pause after it.
    handover: Option<(Time, Span)>,
    /// A revision and when it was current. The next compaction goes up to it.
    checkpoint: Option<(u64, Time)>,
    /// The members that have been defragmented since the compaction for the current NOSPACE alarm.
    reclaimed: Option<BTreeSet<MemberId>>,
    /// When each kind of task last failed.
    failures: Vec<(Task, Time)>,
}

impl Maintenance {
    /// Continues with an earlier agent's [`Self::checkpoint`], so that restarts do not postpone compaction.
    pub fn resume(revision: u64, at: Time) -> Maintenance {
        Maintenance { checkpoint: Some((revision, at)), ..Maintenance::default() }
    }

    /// Sets the hosts' sites, so that the leader is kept outside the primary's.
    pub fn set_sites(&mut self, sites: Sites) {
        self.sites = sites;
    }

    /// The revision up to which the next compaction goes, and when it was current.
    pub fn checkpoint(&self) -> Option<(u64, Time)> {
        self.checkpoint
    }

    /// Returns the most urgent task. Call it with every observation; it returns a task until that is reported as [`Self::done`].
    pub fn next(&mut self, now: Time, settings: &Settings, seen: &Observation<'_>) -> Option<Task> {
        self.observe(now, seen);
        let view = seen.view;
        let candidates = if view.no_space {
            [self.restart_unstable(now, seen), self.recover_space(settings, seen), None, None, None]
        } else if self.unstable_since.is_some() {
            [self.restart_unstable(now, seen), self.compact(now, settings, view), None, None, None]
        } else {
            [
                self.compact(now, settings, view),
                self.restart(now, seen),
                self.defragment(now, settings, seen),
                self.leave_primary_host(now, seen),
                snapshot(settings, seen),
            ]
        };
        let kind = core::mem::discriminant::<Task>;
        candidates.into_iter().flatten().find(|task| self.failures.iter().all(|it| kind(&it.0) != kind(task)))
    }

    /// Records the end of a task. A task that was not begun because the lock was taken need not be reported.
    pub fn done(&mut self, now: Time, task: Task, succeeded: bool) {
        match task {
            // A handover that fails also interrupts writes, so it counts.
            Task::MoveLeader(_) => {
                let (shortest, longest) = HANDOVER_PAUSE;
                let recent = self.handover.filter(|(at, pause)| now.since(*at) < pause.times(4));
                self.handover =
                    Some((now, recent.map_or(shortest, |(_, pause)| pause.times(2).min(longest))));
            }
            Task::Compact(_) if succeeded => {
                self.checkpoint = None;
                self.reclaimed = Some(BTreeSet::new());
            }
            // A member that cannot be defragmented must not hold up the others.
            Task::Reclaim(id) => self.reclaimed.iter_mut().for_each(|members| _ = members.insert(id)),
            Task::RestartUnstable(_) => self.unstable_since = Some(now),
            Task::Disarm if succeeded => self.reclaimed = None,
            Task::ReportFull => {
                self.reclaimed = None;
                self.failures.push((Task::Compact(0), now));
            }
            _ => {}
        }
        if !succeeded {
            self.failures.push((task, now));
        }
    }

    fn observe(&mut self, now: Time, seen: &Observation<'_>) {
        let view = seen.view;
        self.failures.retain(|(_, at)| now.since(*at) < RETRY_AFTER);
        self.leader = view.leader.map(|id| match self.leader {
            Some((leader, since)) if leader == (id, view.term) => (leader, since),
            _ => ((id, view.term), now),
        });
        let is_stable = self.leader.is_some_and(|(_, since)| now.since(since) >= STABLE_AFTER);
        self.unstable_since = (!is_stable).then(|| self.unstable_since.unwrap_or(now));
        let is_leader = view.leader == Some(seen.me);
        let is_misplaced = |me: &Member| {
            let best = self.remote_successor(seen).and_then(|id| self.exposure(view.member(id)?, seen));
            Some(&*me.name) == seen.primary || best.is_some() && best < self.exposure(me, seen)
        };
        let is_colocated = is_leader && view.member(seen.me).is_some_and(is_misplaced);
        self.colocated_since = is_colocated.then(|| self.colocated_since.unwrap_or(now));
        let is_outdated = is_leader && seen.wanted != seen.running;
        self.outdated_since = is_outdated.then(|| self.outdated_since.unwrap_or(now));
        if !(view.no_space && is_leader) {
            self.reclaimed = None;
        }
        // The revision goes back when the cluster is restored from a snapshot.
        if view.leader.is_some() && self.checkpoint.is_none_or(|(revision, _)| revision > view.revision) {
            self.checkpoint = Some((view.revision, now));
        }
    }

    /// Every agent compacts, so that the database stays small even if the leader's agent is stopped.
    fn compact(&self, now: Time, settings: &Settings, view: &View) -> Option<Task> {
        let (revision, at) = self.checkpoint?;
        if view.leader.is_some() && now.since(at) >= settings.retention {
            Some(Task::Compact(revision))
        } else {
            None
        }
    }

    fn restart(&self, now: Time, seen: &Observation<'_>) -> Option<Task> {
        if seen.wanted == seen.running || !seen.view.has_quorum_without(seen.me) {
            return None;
        }
        match self.outdated_since {
            Some(since) if now.since(since) >= FOLLOWERS_FIRST => self.hand_over(now, seen),
            Some(_) => None,
            None => Some(Task::Restart(seen.wanted)),
        }
    }

    fn restart_unstable(&self, now: Time, seen: &Observation<'_>) -> Option<Task> {
        let rank = seen.view.members.iter().filter(|member| member.id < seen.me).count() as u64;
        let is_due = now.since(self.unstable_since?) >= UNSTABLE_AFTER + STAGGER.times(rank);
        if is_due && seen.wanted.election > seen.running.election {
            Some(Task::RestartUnstable(seen.wanted))
        } else {
            None
        }
    }

    /// The leader's agent defragments the followers. It then hands over, and the next leader's agent defragments it.
    fn defragment(&self, now: Time, settings: &Settings, seen: &Observation<'_>) -> Option<Task> {
        let view = seen.view;
        if view.leader != Some(seen.me) {
            return None;
        }
        let due = view.voters().filter(|it| is_fragmented(it, settings) && view.has_quorum_without(it.id));
        match due.min_by_key(|voter| (voter.id == seen.me, voter.id))?.id {
            id if id == seen.me => self.hand_over(now, seen),
            id => Some(Task::Defragment(id)),
        }
    }

    /// If the primary's host or site fails while it has the etcd leader, the failover has to wait for an etcd election.
    fn leave_primary_host(&self, now: Time, seen: &Observation<'_>) -> Option<Task> {
        let is_due =
            now.since(self.colocated_since?) >= STABLE_AFTER && seen.view.has_quorum_without(seen.me);
        if is_due { self.hand_over(now, seen) } else { None }
    }

    fn hand_over(&self, now: Time, seen: &Observation<'_>) -> Option<Task> {
        let is_paused = self.handover.is_some_and(|(at, pause)| now.since(at) < pause);
        let successor = self.remote_successor(seen).or(seen.view.successor(seen.primary));
        if is_paused { None } else { successor.map(Task::MoveLeader) }
    }

    /// How much the loss of this member's site would depend on etcd. A failover needs it, and so does a primary that must stop
    /// waiting for the standbys of a lost site, which is likelier for a larger one. `None` if a site is unknown.
    fn exposure(&self, member: &Member, seen: &Observation<'_>) -> Option<usize> {
        let home = self.sites.of(&seen.primary?.into())?;
        let site = self.sites.of(&member.name.as_str().into())?;
        Some(if site == home {
            usize::MAX
        } else {
            self.sites.members.values().filter(|other| *other == site).count()
        })
    }

    /// The healthy voter outside the primary's site that has the lowest [`exposure`](Self::exposure).
    fn remote_successor(&self, seen: &Observation<'_>) -> Option<MemberId> {
        let view = seen.view;
        let candidates =
            view.voters().filter(|voter| Some(voter.id) != view.leader && view.is_healthy(voter));
        let ranked = candidates.filter_map(|voter| Some((self.exposure(voter, seen)?, voter.id)));
        ranked.min().filter(|(exposure, _)| *exposure < usize::MAX).map(|(_, id)| id)
    }

    /// Only the leader's agent acts, which keeps the steps in sequence without the lock.
    fn recover_space(&self, settings: &Settings, seen: &Observation<'_>) -> Option<Task> {
        let view = seen.view;
        if view.leader != Some(seen.me) {
            return None;
        }
        let Some(reclaimed) = &self.reclaimed else { return Some(Task::Compact(view.revision)) };
        let pending = view.voters().filter(|voter| voter.status.is_some() && !reclaimed.contains(&voter.id));
        if let Some(voter) = pending.min_by_key(|voter| (voter.id == seen.me, voter.id)) {
            return Some(Task::Reclaim(voter.id));
        }
        let is_full =
            |member: &&Member| member.status.is_some_and(|it| it.db_size > settings.quota_bytes / 10 * 9);
        Some(match view.members.iter().filter(is_full).min_by_key(|member| member.is_learner) {
            None => Task::Disarm,
            Some(member) if member.is_learner => Task::RemoveLearner(member.id),
            Some(_) => Task::ReportFull,
        })
    }
}

/// Whether at least half of the file is free, and that is worth a pause. etcd reuses free space, so this is rare.
fn is_fragmented(member: &Member, settings: &Settings) -> bool {
    member.status.is_some_and(|status| {
        let free = status.db_size.saturating_sub(status.db_size_in_use);
        free >= status.db_size_in_use && free >= settings.quota_bytes / 32
    })
}

/// Only a healthy member saves one, so that an outdated copy never replaces a newer snapshot. etcd refuses it on a learner.
fn snapshot(settings: &Settings, seen: &Observation<'_>) -> Option<Task> {
    let interval = settings.snapshot_interval?;
    let me = seen.view.member(seen.me)?;
    let is_due = seen.snapshot_age.is_none_or(|age| age >= interval);
    if is_due && !me.is_learner && seen.view.is_healthy(me) { Some(Task::Snapshot) } else { None }
}

#[cfg(test)]
mod tests;
