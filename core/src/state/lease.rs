//! The leader's own record of its lease.

use super::disturbance::Disturbance;
use crate::protocol::quorum::Quorum;
use crate::protocol::records::{Key, Record};
use crate::protocol::timer::{Timer, Timers};
use crate::protocol::view::View;
use crate::protocol::visitor::{StateVisitor, visit_record};
use crate::types::{Config, DataDirId, Epoch, Lsn, NEVER, Name, Nonce, OpId, Revision, Span, Time};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The lease, if this node holds it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct LeaderLease {
    lease: Option<Lease>,
}

/// A lease held by this node.
///
/// A committed heartbeat that was sent at time `t` extends the lease to `t + ttl - drift`. A candidate acts only after
/// it has seen no heartbeat for `ttl` on its own clock, so the lease ends first. Counting from the response instead
/// would be unsafe, because a response can be arbitrarily late.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Lease {
    /// The epoch of the lease.
    pub epoch: Epoch,
    /// The nonce of that epoch.
    pub nonce: Nonce,
    /// The lease deadline. It only moves forward, except when maintenance mode ends or the TTL is lowered.
    pub authority: Time,
    /// The revision of the lease record, which only this leader's writes change.
    #[cfg_attr(feature = "serde", serde(rename = "reign"))]
    record_revision: Revision,
    /// The revision of the heartbeat record that the next heartbeat expects.
    #[cfg_attr(feature = "serde", serde(rename = "beat"))]
    heartbeat_revision: Revision,
    #[cfg_attr(feature = "serde", serde(rename = "sending"))]
    in_flight: Option<SentHeartbeat>,
    #[cfg_attr(feature = "serde", serde(rename = "unsettled"))]
    unconfirmed: Option<Unconfirmed>,
    /// For each member, the time of the last failsafe request that it granted.
    #[cfg_attr(feature = "serde", serde(rename = "promises"))]
    grants: BTreeMap<Name, Time>,
    /// For each member, the time until which its grants of any duration rule out an election.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "BTreeMap::is_empty"))]
    grant_ends: BTreeMap<Name, Time>,
    /// The request time from which failsafe grants last extended the lease.
    #[cfg_attr(feature = "serde", serde(rename = "covered"))]
    granted_since: Option<Time>,
    /// When failsafe mode last began. It is recorded only for `retry_timeout`.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    failsafe_began: Option<Time>,
    #[cfg_attr(feature = "serde", serde(rename = "next"))]
    next_heartbeat: Time,
    #[cfg_attr(feature = "serde", serde(rename = "fence"))]
    mode: FencingMode,
    /// Every synchronous commit of this epoch lies at or before this position. `None` while there may be more of them.
    #[cfg_attr(feature = "serde", serde(default))]
    synchronous_end: Option<Lsn>,

    /// The lease of a standby leader, under which PostgreSQL is never writable and the guard is never armed.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "core::ops::Not::not"))]
    standby: bool,
    /// The former leader that strict mode may count as a standby, if a manual failover has replaced its quorum record.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    replaced_leader: Option<(Name, DataDirId)>,
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    disturbance: Option<Disturbance>,
}

/// Heartbeats that timed out, and that the store may have applied or may still apply.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
struct Unconfirmed {
    /// When the first of them was sent.
    sent: Time,
    /// The quorum that the first of these heartbeats tried to write, if any. The later ones write no quorum.
    #[cfg_attr(feature = "serde", serde(rename = "rule"))]
    quorum: Option<Quorum>,
    /// Those whose response can still arrive. They expect the same revision as the heartbeat in flight, so at most one of all these commits.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Vec::is_empty"))]
    overdue: Vec<SentHeartbeat>,
}

/// A heartbeat in flight.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct SentHeartbeat {
    pub id: OpId,
    pub sent: Time,
    /// The store revision that the node knew when it sent the heartbeat. A response with a lower revision
    /// reveals a rollback of the store.
    pub floor: Revision,
    pub put: Vec<Record>,
}

impl SentHeartbeat {
    fn quorum(&self) -> Option<&Quorum> {
        self.put.iter().find_map(|record| match record {
            Record::Quorum(record) => Some(&record.quorum),
            _ => None,
        })
    }

    fn visit(&mut self, visitor: &mut dyn StateVisitor, useful: Span) {
        visitor.op(&mut self.id);
        visitor.past(&mut self.sent, useful);
        visitor.floor(&mut self.floor);
        for record in &mut self.put {
            visit_record(record, visitor);
        }
    }
}

/// Whether the guard has a kill deadline for the leader's PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) enum FencingMode {
    /// Normal operation: the lease expires, and the guard has a deadline.
    #[cfg_attr(feature = "serde", serde(rename = "Falls"))]
    Enabled,
    /// Maintenance mode: the lease never expires, and the guard has no deadline.
    #[cfg_attr(feature = "serde", serde(rename = "Gone"))]
    Disabled,
    /// Maintenance mode is ending. The lease may expire again once the guard acknowledges this deadline or a later one.
    #[cfg_attr(feature = "serde", serde(rename = "Asked"))]
    Enabling(Time),
}

impl Lease {
    /// A lease that was granted by the last transaction applied to `view`.
    pub(crate) fn new(
        epoch: Epoch,
        nonce: Nonce,
        deadline: Time,
        next_heartbeat: Time,
        view: &View,
        standby: bool,
    ) -> Lease {
        let resumed = view.quorum_record.as_ref().is_some_and(|record| record.epoch == epoch);
        Lease {
            epoch,
            nonce,
            authority: deadline,
            record_revision: view.revision(&Key::Lease),
            heartbeat_revision: view.revision(&Key::Heartbeat),
            in_flight: None,
            unconfirmed: None,
            grants: BTreeMap::new(),
            grant_ends: BTreeMap::new(),
            granted_since: None,
            failsafe_began: None,
            next_heartbeat,
            mode: if deadline == NEVER { FencingMode::Disabled } else { FencingMode::Enabled },
            // The previous agent of a resumed epoch may have run in synchronous mode.
            synchronous_end: (!resumed).then_some(Lsn(0)),
            standby,
            replaced_leader: None,
            disturbance: None,
        }
    }

    pub(crate) fn replaced_leader(&self) -> Option<&(Name, DataDirId)> {
        self.replaced_leader.as_ref()
    }

    /// The revisions that the next heartbeat must find.
    pub(crate) fn expected_revisions(&self) -> [(Key, Revision); 2] {
        [(Key::Lease, self.record_revision), (Key::Heartbeat, self.heartbeat_revision)]
    }

    pub(crate) fn heartbeat_revision(&self) -> Revision {
        self.heartbeat_revision
    }

    pub(crate) fn is_heartbeat_due(&self, now: Time) -> bool {
        self.next_heartbeat <= now
    }

    pub(crate) fn grants(&self) -> &BTreeMap<Name, Time> {
        &self.grants
    }

    pub(crate) fn grant_ends(&self) -> &BTreeMap<Name, Time> {
        &self.grant_ends
    }

    pub(crate) fn granted_since(&self) -> Option<Time> {
        self.granted_since
    }

    pub(crate) fn failsafe_began(&self) -> Option<Time> {
        self.failsafe_began
    }

    /// The quorums in heartbeats that the store may still apply.
    pub(crate) fn unconfirmed_quorums(&self) -> impl Iterator<Item = &Quorum> {
        let in_flight = self.in_flight.as_ref().and_then(SentHeartbeat::quorum);
        in_flight.into_iter().chain(self.unconfirmed.iter().filter_map(|earlier| earlier.quorum.as_ref()))
    }
}

impl LeaderLease {
    pub(crate) fn get(&self) -> Option<&Lease> {
        self.lease.as_ref()
    }

    pub(crate) fn is_held(&self) -> bool {
        self.lease.is_some()
    }

    /// Whether this node is the leader of a standby cluster.
    pub(crate) fn is_standby(&self) -> bool {
        self.get().is_some_and(|lease| lease.standby)
    }

    pub(crate) fn epoch(&self) -> Option<Epoch> {
        self.get().map(|lease| lease.epoch)
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.get().map(|lease| lease.authority)
    }

    /// The time at which the guard must start killing PostgreSQL so that it is gone by the lease deadline.
    pub(crate) fn kill_deadline(&self, config: &Config) -> Option<Time> {
        self.deadline().map(|deadline| if deadline == NEVER { NEVER } else { deadline - config.stop_budget })
    }

    pub(crate) fn mode(&self) -> Option<FencingMode> {
        self.get().map(|lease| lease.mode)
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.mode() == Some(FencingMode::Enabled)
    }

    pub(crate) fn is_unfenced(&self) -> bool {
        self.mode() == Some(FencingMode::Disabled)
    }

    pub(crate) fn disturbance(&self) -> Option<Disturbance> {
        self.get()?.disturbance
    }

    pub(crate) fn set_disturbance(&mut self, disturbance: Option<Disturbance>) {
        let Some(lease) = &mut self.lease else { return };
        lease.disturbance = disturbance;
    }

    pub(crate) fn suspended_until(&self) -> Option<Time> {
        match self.disturbance()? {
            Disturbance::Suspended { until } => Some(until),
            Disturbance::LeaseEnds | Disturbance::Over { .. } => None,
        }
    }

    /// Whether PostgreSQL is suspended, or is about to be.
    pub(crate) fn is_ending(&self) -> bool {
        matches!(self.disturbance(), Some(Disturbance::LeaseEnds | Disturbance::Suspended { .. }))
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.suspended_until().is_some()
    }

    pub(crate) fn in_flight(&self) -> Option<&SentHeartbeat> {
        self.get()?.in_flight.as_ref()
    }

    /// When the oldest heartbeat was sent whose outcome is still unknown.
    pub(crate) fn oldest_open_heartbeat(&self) -> Option<Time> {
        let lease = self.lease.as_ref()?;
        match &lease.unconfirmed {
            Some(unconfirmed) => Some(unconfirmed.sent),
            None => Some(lease.in_flight.as_ref()?.sent),
        }
    }

    /// Whether a heartbeat has timed out and no later response has shown its outcome.
    pub(crate) fn has_unconfirmed(&self) -> bool {
        self.get().is_some_and(|lease| lease.unconfirmed.is_some())
    }

    /// Whether the quorum record in the store may differ from the cached one, now or later.
    pub(crate) fn quorum_may_change(&self) -> bool {
        self.get().is_some_and(|lease| lease.unconfirmed_quorums().next().is_some())
    }

    /// Whether a standby that has flushed this far holds every synchronous commit of the current epoch.
    pub(crate) fn covers_synchronous_commits(&self, flushed: Lsn) -> bool {
        self.get().and_then(|lease| lease.synchronous_end).is_some_and(|end| flushed >= end)
    }

    pub(crate) fn begin(&mut self, lease: Lease) {
        self.lease = Some(lease);
    }

    pub(crate) fn set_replaced_leader(&mut self, leader: Option<(Name, DataDirId)>) {
        let Some(lease) = &mut self.lease else { return };
        lease.replaced_leader = leader;
    }

    pub(crate) fn end(&mut self) {
        self.lease = None;
    }

    pub(crate) fn send(&mut self, heartbeat: SentHeartbeat) {
        let Some(lease) = &mut self.lease else { return };
        lease.in_flight = Some(heartbeat);
    }

    /// Removes the heartbeat in flight if it has this identifier.
    pub(crate) fn take_in_flight(&mut self, id: OpId) -> Option<SentHeartbeat> {
        self.lease.as_mut()?.in_flight.take_if(|heartbeat| heartbeat.id == id)
    }

    /// Removes the overdue heartbeat with this identifier.
    pub(crate) fn take_overdue(&mut self, id: OpId) -> Option<SentHeartbeat> {
        let overdue = &mut self.lease.as_mut()?.unconfirmed.as_mut()?.overdue;
        Some(overdue.remove(overdue.iter().position(|heartbeat| heartbeat.id == id)?))
    }

    pub(crate) fn is_overdue(&self, id: OpId) -> bool {
        let unconfirmed = self.lease.as_ref().and_then(|lease| lease.unconfirmed.as_ref());
        unconfirmed.is_some_and(|unconfirmed| unconfirmed.overdue.iter().any(|heartbeat| heartbeat.id == id))
    }

    /// Keeps a heartbeat whose timeout has been noted, so that its late response counts.
    pub(crate) fn keep_overdue(&mut self, heartbeat: SentHeartbeat) {
        let Some(unconfirmed) = self.lease.as_mut().and_then(|lease| lease.unconfirmed.as_mut()) else {
            return;
        };
        unconfirmed.overdue.push(heartbeat);
    }

    /// Stops waiting for the heartbeat in flight, because the store has changed the revision that it expects.
    pub(crate) fn abandon_in_flight(&mut self) {
        let Some(lease) = &mut self.lease else { return };
        lease.in_flight = None;
    }

    pub(crate) fn schedule_heartbeat(&mut self, time: Time) {
        let Some(lease) = &mut self.lease else { return };
        lease.next_heartbeat = time;
    }

    /// Handles a committed heartbeat. Its comparisons held, so no earlier heartbeat with an unknown outcome was applied,
    /// and none can be applied later.
    pub(crate) fn confirm(
        &mut self,
        deadline: Time,
        record_revision: Revision,
        heartbeat_revision: Revision,
    ) {
        let Some(lease) = &mut self.lease else { return };
        lease.authority = lease.authority.max(deadline);
        lease.record_revision = record_revision;
        lease.heartbeat_revision = heartbeat_revision;
        lease.unconfirmed = None;
    }

    /// Handles a refused heartbeat while the lease record still names this leader.
    ///
    /// A newer heartbeat in the store is one of the unconfirmed ones. Which one is unknown, so the lease counts from
    /// the first. An unchanged heartbeat means that they may still be applied. An older one comes from a restored store
    /// and proves nothing. Nor does one of an earlier leader, whose request a restored store can apply because it reissues revisions.
    /// Such a store can also apply an old heartbeat of this leader, so the lease counts at most from `sent_by`, when the stored one was sent.
    pub(crate) fn resynchronize(&mut self, view: &View, sent_by: Option<Time>, duration: Span) {
        let Some(lease) = &mut self.lease else { return };
        let stored = view.revision(&Key::Heartbeat);
        let is_own = view.heartbeat.as_ref().is_some_and(|heartbeat| heartbeat.epoch == lease.epoch);
        if let Some(unconfirmed) = lease.unconfirmed.as_ref()
            && stored > lease.heartbeat_revision
            && is_own
            && let Some(sent_by) = sent_by
        {
            lease.authority = lease.authority.max(unconfirmed.sent.min(sent_by) + duration);
        }
        if stored != lease.heartbeat_revision {
            lease.unconfirmed = None;
        }
        lease.record_revision = view.revision(&Key::Lease);
        lease.heartbeat_revision = stored;
    }

    pub(crate) fn note_timeout(&mut self, heartbeat: &SentHeartbeat) {
        let Some(lease) = &mut self.lease else { return };
        let sent = heartbeat.sent;
        let quorum = heartbeat.quorum().cloned();
        lease.unconfirmed.get_or_insert(Unconfirmed { sent, quorum, overdue: Vec::new() });
    }

    pub(crate) fn note_grant_end(&mut self, member: Name, end: Time) {
        let Some(lease) = &mut self.lease else { return };
        let latest = lease.grant_ends.entry(member).or_default();
        *latest = end.max(*latest);
    }

    pub(crate) fn add_grant(&mut self, member: Name, asked: Time) {
        let Some(lease) = &mut self.lease else { return };
        let latest = lease.grants.entry(member).or_default();
        *latest = asked.max(*latest);
    }

    /// Extends the lease by failsafe grants requested at `since`. Returns whether the deadline moved.
    pub(crate) fn extend_by_grants(&mut self, since: Time, duration: Span) -> bool {
        let Some(lease) = self.lease.as_mut().filter(|lease| since + duration > lease.authority) else {
            return false;
        };
        lease.granted_since = Some(since);
        lease.authority = since + duration;
        true
    }

    pub(crate) fn set_failsafe_began(&mut self, time: Option<Time>) {
        let Some(lease) = &mut self.lease else { return };
        lease.failsafe_began = time;
    }

    /// Replaces the deadline and drops the failsafe grants, which were given for another lease duration.
    pub(crate) fn reset_deadline(&mut self, deadline: Time) {
        let Some(lease) = &mut self.lease else { return };
        lease.authority = deadline;
        self.forget_grants();
    }

    pub(crate) fn forget_grants(&mut self) {
        let Some(lease) = &mut self.lease else { return };
        lease.grants.clear();
        lease.grant_ends.clear();
        lease.granted_since = None;
    }

    pub(crate) fn set_mode(&mut self, mode: FencingMode) {
        let Some(lease) = &mut self.lease else { return };
        lease.mode = mode;
    }

    /// Gives the lease a finite deadline again after maintenance mode.
    pub(crate) fn limit(&mut self, deadline: Time) {
        let Some(lease) = &mut self.lease else { return };
        lease.authority = deadline;
    }

    /// Records that the primary commits asynchronously at this position, or with `None` that it may commit synchronously.
    pub(crate) fn note_asynchronous_at(&mut self, position: Option<Lsn>) {
        let Some(lease) = &mut self.lease else { return };
        lease.synchronous_end = position.map(|end| lease.synchronous_end.map_or(end, |known| known.min(end)));
    }

    pub(crate) fn timers(&self, timers: &mut Timers, config: &Config) {
        let (Some(lease), Some(kill_deadline)) = (&self.lease, self.kill_deadline(config)) else { return };
        if lease.in_flight.is_none() {
            timers.add(lease.next_heartbeat, Timer::Heartbeat);
        }
        if kill_deadline < NEVER {
            timers.add(kill_deadline, Timer::Fence);
            timers.add(kill_deadline - config.demote_lead, Timer::Fence);
        }
        if let Some(until) = self.suspended_until() {
            timers.add(until, Timer::Fence);
        }
    }

    /// Passes the lease's times, revisions and identifiers to `visitor`. `useful` is the age beyond which a
    /// confirmed heartbeat no longer extends the lease.
    pub(crate) fn visit(&mut self, visitor: &mut dyn StateVisitor, config: &Config, useful: Span) {
        let Some(lease) = &mut self.lease else { return };
        visitor.nonce(&mut lease.nonce);
        visitor.due(&mut lease.authority);
        if let Some((_, data_dir)) = &mut lease.replaced_leader {
            visitor.copy(data_dir);
        }
        visitor.revision(&Key::Lease, &mut lease.record_revision);
        visitor.revision(&Key::Heartbeat, &mut lease.heartbeat_revision);
        visitor.due(&mut lease.next_heartbeat);
        if let Some(disturbance) = &mut lease.disturbance {
            disturbance.visit(visitor);
        }
        if let FencingMode::Enabling(deadline) = &mut lease.mode {
            visitor.due(deadline);
        }
        let requests =
            lease.grants.values_mut().chain(&mut lease.granted_since).chain(&mut lease.failsafe_began);
        for asked in requests {
            visitor.past(asked, config.lease_duration());
        }
        if let Some(unconfirmed) = &mut lease.unconfirmed {
            visitor.past(&mut unconfirmed.sent, useful);
            let data_dirs = unconfirmed.quorum.iter_mut().flat_map(|quorum| quorum.members.values_mut());
            for data_dir in data_dirs {
                visitor.copy(data_dir);
            }
            for heartbeat in &mut unconfirmed.overdue {
                heartbeat.visit(visitor, useful);
            }
        }
        for end in lease.grant_ends.values_mut() {
            visitor.due(end);
        }
        if let Some(heartbeat) = &mut lease.in_flight {
            heartbeat.visit(visitor, useful);
        }
    }
}
