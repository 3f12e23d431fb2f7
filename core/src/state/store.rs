//! The node's cached view of the store, and its request in flight.

use super::version::LeaseVersion;
use crate::protocol::event::NeedsOperator;
use crate::protocol::quorum::Quorum;
use crate::protocol::records::{Heartbeat, Key, LeaseRecord, Member, QuorumRecord, Record, WalSeal};
use crate::protocol::timer::{Timer, Timers};
use crate::protocol::view::{Versioned, View};
use crate::protocol::visitor::{StateVisitor, visit_record, visit_shared};
use crate::rules::{rebuild, standby_cluster};
use crate::types::{Config, DataDirId, Epoch, FOREVER, Name, OpId, Revision, Span, Time};
use alloc::sync::Arc;
use alloc::vec::Vec;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct StoreCache {
    view: Arc<View>,
    /// When this node last saw the lease record, the heartbeat or the bootstrap claim change. Lease expiry counts from here.
    #[cfg_attr(feature = "serde", serde(rename = "seen"))]
    changed_at: Time,
    /// When the last successful read was sent.
    #[cfg_attr(feature = "serde", serde(rename = "read"))]
    last_read: Option<Time>,
    /// The view may have missed a change.
    stale: bool,
    /// The request in flight. Heartbeats are tracked by the lease instead.
    #[cfg_attr(feature = "serde", serde(rename = "asking"))]
    request: Option<StoreRequest>,
    /// The reads that have timed out since the last write, and whose response can still arrive.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Vec::is_empty"))]
    overdue_reads: Vec<StoreRequest>,
    /// No request is sent before this time.
    #[cfg_attr(feature = "serde", serde(rename = "ask_again"))]
    retry_at: Time,
    /// The last activated epoch, and when this node first saw it activated.
    #[cfg_attr(feature = "serde", serde(rename = "admission"))]
    activation: (Epoch, Time),
    /// Until this time, a leader that an early failover has replaced may still be running.
    #[cfg_attr(feature = "serde", serde(default))]
    replaced_lease_end: Time,
}

/// A store request in flight.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct StoreRequest {
    id: OpId,
    sent: Time,
    /// The lowest epoch that a read must return to count as current. A lower one predates a change that the
    /// node knows of, so the view stays stale.
    #[cfg_attr(feature = "serde", serde(rename = "doubt_below"))]
    min_epoch: Epoch,
    /// The revision known at sending. A response with a lower revision reveals a rollback of the store.
    pub floor: Revision,
    /// The records being written; empty for a read.
    pub put: Vec<Record>,
    /// The timeline that the local WAL had reached at sending, if the lineage did not identify it.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    pub unknown_timeline: Option<Epoch>,
}

impl StoreRequest {
    pub(crate) fn sent(&self) -> Time {
        self.sent
    }
}

impl StoreCache {
    pub(crate) fn new() -> StoreCache {
        StoreCache {
            view: Arc::default(),
            changed_at: Time(0),
            last_read: None,
            stale: true,
            request: None,
            overdue_reads: Vec::new(),
            retry_at: Time(0),
            activation: (Epoch(0), Time(0)),
            replaced_lease_end: Time(0),
        }
    }

    pub(crate) fn view(&self) -> &View {
        &self.view
    }

    /// The epoch of the lease record; 0 if there is none.
    pub(crate) fn epoch(&self) -> Epoch {
        self.view.epoch()
    }

    /// The last activated epoch, which is the last one whose leader wrote a quorum record and accepted clients.
    /// In a standby cluster, the claim itself activates an epoch.
    pub(crate) fn active_epoch(&self) -> Epoch {
        if self.is_standby_cluster() {
            self.epoch()
        } else {
            self.quorum_record().map_or(Epoch(0), |record| record.epoch)
        }
    }

    pub(crate) fn is_standby_cluster(&self) -> bool {
        standby_cluster::is_standby_cluster(&self.view)
    }

    pub(crate) fn activated_at(&self) -> Time {
        self.activation.1
    }

    pub(crate) fn revision(&self, key: &Key) -> Revision {
        self.view.revision(key)
    }

    pub(crate) fn lease_record(&self) -> Option<&Versioned<LeaseRecord>> {
        self.view.lease.as_ref()
    }

    pub(crate) fn heartbeat(&self) -> Option<&Versioned<Heartbeat>> {
        self.view.heartbeat.as_ref()
    }

    pub(crate) fn quorum_record(&self) -> Option<&Versioned<QuorumRecord>> {
        self.view.quorum_record.as_ref()
    }

    pub(crate) fn quorum(&self) -> Option<&Quorum> {
        self.quorum_record().map(|record| &record.quorum)
    }

    pub(crate) fn member(&self, name: &Name) -> Option<&Versioned<Member>> {
        self.view.members.get(name)
    }

    pub(crate) fn seal(&self, name: &Name) -> Option<&Versioned<WalSeal>> {
        self.view.wal_seals.get(name)
    }

    pub(crate) fn lease_version(&self) -> LeaseVersion {
        LeaseVersion::of(&self.view)
    }

    pub(crate) fn is_lease_released(&self) -> bool {
        self.lease_record().is_some_and(|record| record.released.is_some())
    }

    /// Whether the lease record has the unlimited TTL of maintenance mode.
    pub(crate) fn lease_never_expires(&self) -> bool {
        self.lease_record().is_some_and(|record| record.ttl == FOREVER)
    }

    pub(crate) fn has_synchronous_quorum(&self) -> bool {
        self.quorum().is_some_and(|quorum| quorum.acks > 0)
    }

    /// Whether a member may be promoted, as far as is known. A member with a full disk publishes priority 0 but stays
    /// in the quorum, because the leader may be gone by the time it has space again.
    pub(crate) fn is_promotable(&self, name: &Name) -> bool {
        self.member(name).is_none_or(|member| member.priority > 0)
    }

    /// Whether a member has published a data directory other than `data_dir`.
    pub(crate) fn was_recloned(&self, name: &Name, data_dir: DataDirId) -> bool {
        self.member(name).is_some_and(|member| member.copy != data_dir)
    }

    /// A rollback of the store that another member has reported by writing a record for an epoch above the lease's.
    ///
    /// The report keeps members that never saw the lost epoch from electing or bootstrapping. A later heartbeat overrides
    /// it: with a live leader, the report must come from a member of another cluster or of a copy of this one.
    pub(crate) fn reported_rollback(&self) -> Option<NeedsOperator> {
        let (seen, record) = self.view.epochs.last_key_value()?;
        let found = self.epoch();
        let refuted = found > Epoch(0) && self.revision(&Key::Heartbeat) > record.revision;
        let lost = if record.nonce == rebuild::WITHIN_EPOCH { found } else { *seen };
        if *seen > found && !refuted {
            Some(NeedsOperator::StoreWentBack { seen: lost, found })
        } else {
            None
        }
    }

    pub(crate) fn changed_at(&self) -> Time {
        self.changed_at
    }

    pub(crate) fn replaced_lease_end(&self) -> Time {
        self.replaced_lease_end
    }

    pub(crate) fn last_read(&self) -> Option<Time> {
        self.last_read
    }

    pub(crate) fn is_stale(&self) -> bool {
        self.stale
    }

    /// Whether a request other than a heartbeat is in flight.
    pub(crate) fn is_busy(&self) -> bool {
        self.request.is_some()
    }

    pub(crate) fn is_backing_off(&self, now: Time) -> bool {
        now < self.retry_at
    }

    pub(crate) fn can_send(&self, now: Time) -> bool {
        !self.is_busy() && !self.is_backing_off(now)
    }

    /// Requires a new read. A read already in flight only suffices if it returns at least `min_epoch`.
    pub(crate) fn mark_stale(&mut self, min_epoch: Epoch) {
        self.stale = true;
        for read in
            self.request.iter_mut().filter(|request| request.put.is_empty()).chain(&mut self.overdue_reads)
        {
            read.min_epoch = read.min_epoch.max(min_epoch);
        }
    }

    pub(crate) fn begin_request(
        &mut self,
        id: OpId,
        sent: Time,
        put: Vec<Record>,
        unknown_timeline: Option<Epoch>,
    ) {
        if !put.is_empty() {
            self.overdue_reads.clear();
        }
        self.request = Some(StoreRequest {
            id,
            sent,
            min_epoch: Epoch(0),
            floor: self.view.as_of,
            put,
            unknown_timeline,
        });
    }

    /// Removes the request in flight if it has this identifier.
    pub(crate) fn take_request(&mut self, id: OpId) -> Option<StoreRequest> {
        self.request.take_if(|request| request.id == id)
    }

    /// When the request in flight was sent, if it is a read.
    pub(crate) fn reading_since(&self) -> Option<Time> {
        self.request.as_ref().filter(|request| request.put.is_empty()).map(|read| read.sent)
    }

    /// Makes room for another request, but keeps the read in flight so that its late response counts.
    pub(crate) fn keep_read_overdue(&mut self) {
        self.overdue_reads.extend(self.request.take());
    }

    /// Removes the overdue read with this identifier.
    pub(crate) fn take_overdue_read(&mut self, id: OpId) -> Option<StoreRequest> {
        Some(self.overdue_reads.remove(self.overdue_reads.iter().position(|read| read.id == id)?))
    }

    pub(crate) fn is_overdue(&self, id: OpId) -> bool {
        self.overdue_reads.iter().any(|read| read.id == id)
    }

    /// Records a successful read, after its view has been applied.
    pub(crate) fn finish_read(&mut self, request: &StoreRequest, now: Time) {
        if self.last_read.is_none() {
            // The node cannot know for how long the lease was unchanged before its first read.
            self.changed_at = now;
        }
        self.last_read = Some(request.sent);
        self.stale = self.epoch() < request.min_epoch;
        self.overdue_reads.retain(|read| read.sent > request.sent);
        if !self.stale && self.reading_since().is_some() {
            // The timeout of a repeated read must not make the view stale again.
            self.keep_read_overdue();
        }
    }

    pub(crate) fn back_off(&mut self, until: Time) {
        self.retry_at = until;
    }

    pub(crate) fn apply_records(&mut self, records: Vec<Record>, revision: Revision) {
        let view = Arc::make_mut(&mut self.view);
        for record in records {
            view.put(record, revision);
        }
    }

    /// Applies a complete view. `floor` is the revision that was known when it was requested.
    pub(crate) fn apply_view(&mut self, view: View, floor: Revision) {
        if view.as_of < self.view.as_of && view.as_of >= floor {
            // The watch has delivered newer records, but may have missed others.
            Arc::make_mut(&mut self.view).merge(view);
        } else {
            self.view = Arc::new(view);
        }
    }

    /// Restarts the wait for lease expiry if the lease differs from `before`, and returns whether it does.
    pub(crate) fn note_changes(&mut self, now: Time, before: &LeaseVersion) -> bool {
        if self.activation.0 != self.active_epoch() {
            self.activation = (self.active_epoch(), now);
        }
        if let Some(replaced) = before.record().filter(|record| record.epoch < self.epoch())
            && replaced.released.is_none()
            && replaced.suspect_after > Span::ZERO
        {
            self.replaced_lease_end = self.replaced_lease_end.max(self.changed_at + replaced.ttl);
        }
        let changed = self.lease_version() != *before;
        if changed {
            self.changed_at = now;
        }
        changed
    }

    pub(crate) fn timers(&self, timers: &mut Timers) {
        timers.add(self.retry_at, Timer::Retry);
    }

    /// Passes the times, revisions and identifiers of the view and the request to `visitor`. `turns` are the
    /// delays after a lease change at which a member may act, in ascending order.
    pub(crate) fn visit(&mut self, visitor: &mut dyn StateVisitor, config: &Config, turns: &[Span]) {
        visit_shared(&mut self.view, visitor);
        let mut reads: Vec<&mut Time> = self.last_read.iter_mut().collect();
        for read in &mut self.overdue_reads {
            visitor.op(&mut read.id);
            visitor.floor(&mut read.floor);
            reads.push(&mut read.sent);
        }
        let mut awaited = None;
        if let Some(request) = &mut self.request {
            visitor.op(&mut request.id);
            visitor.floor(&mut request.floor);
            for record in &mut request.put {
                visit_record(record, visitor);
            }
            if request.put.is_empty() {
                awaited = Some(&mut request.sent);
            } else {
                // No decision uses the sending time of a write; a claim keeps its own copy.
                request.sent = Time(0);
            }
        }
        visitor.seen(&mut self.changed_at, &mut reads, awaited, turns);
        visitor.due(&mut self.retry_at);
        // Only procedures use this, and no decision of the node does.
        self.replaced_lease_end = Time(0);
        let early_failover = self.lease_record().is_some_and(|record| record.suspect_after > Span::ZERO);
        if early_failover && config.calm_after > Span::ZERO {
            visitor.past(&mut self.activation.1, config.calm_after);
        } else {
            self.activation.1 = Time(0);
        }
    }
}
