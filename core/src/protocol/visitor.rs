//! Visits the values in a state that are only meaningful relative to each other: times, revisions, random identifiers and effect numbers.
//!
//! The model checker rewrites them to give equivalent states one canonical form.

use super::instance::PersistentState;
use super::records::{Heartbeat, Key, LeaseRecord, QuorumRecord, Record};
use super::transaction::{Request, Response, Txn, TxnResult, WatchEvent};
use super::view::{Versioned, View};
use crate::types::{DataDirId, Epoch, Incarnation, Nonce, OpId, Revision, Span, Time};
use alloc::sync::Arc;

/// Receives each relative value of a state, in a fixed order.
pub trait StateVisitor {
    /// Visits a time in the past. All ages beyond `longest` lead to the same decisions.
    fn past(&mut self, time: &mut Time, longest: Span);
    /// Visits `seen`, the time at which the node last saw the lease change, and `asked`, the times at which
    /// it sent store reads. Decisions depend only on how these compare with `moments`, the delays after
    /// `seen` at which a member may act. `awaited` is the time of the read in flight, for which it also matters
    /// whether the read is just becoming overdue.
    fn seen(
        &mut self,
        seen: &mut Time,
        asked: &mut [&mut Time],
        awaited: Option<&mut Time>,
        moments: &[Span],
    );
    /// The kill deadline that the guard has acknowledged. The epoch is irrelevant once the deadline has
    /// passed.
    fn armed(&mut self, epoch: &mut Epoch, until: &mut Time);
    /// A time that only matters while it is in the future.
    fn due(&mut self, time: &mut Time);
    /// The revision of a record. 0 means absent and must stay 0.
    fn revision(&mut self, key: &Key, revision: &mut Revision);
    /// The revision of a committed write.
    fn committed(&mut self, revision: &mut Revision);
    /// The revision of a node's cached view.
    fn known(&mut self, revision: &mut Revision);
    /// The revision of a view in a response that has not arrived yet.
    fn answered(&mut self, revision: &mut Revision);
    /// The revision that the node knew when it sent a request.
    fn floor(&mut self, revision: &mut Revision);
    /// The nonce of an epoch.
    fn nonce(&mut self, nonce: &mut Nonce);
    /// The incarnation of an agent.
    fn boot(&mut self, boot: &mut Incarnation);
    /// A data directory identifier. 0 means none and must stay 0.
    fn copy(&mut self, copy: &mut DataDirId);
    /// The identifier of an effect in progress.
    fn op(&mut self, op: &mut OpId);
    /// The highest identifier of an effect in progress. Called after all of them were visited.
    fn last_op(&self) -> u32;
    /// Whether this shared view was visited before. If so, the visitor replaces it with the earlier result.
    fn met(&mut self, view: &mut Arc<View>) -> bool;
    /// Records the result of visiting a shared view for the first time.
    fn became(&mut self, before: Arc<View>, view: &mut Arc<View>);
}

/// Visits a data directory's persistent state.
pub fn visit_persistent_state(saved: &mut PersistentState, visitor: &mut dyn StateVisitor) {
    visitor.copy(&mut saved.copy);
    for (_, nonce) in &mut saved.lineage {
        visitor.nonce(nonce);
    }
}

/// Visits a view that several nodes may share. A view contains no host-specific values, so one visit serves
/// all of them.
pub fn visit_shared(view: &mut Arc<View>, visitor: &mut dyn StateVisitor) {
    if visitor.met(view) {
        return;
    }
    let before = Arc::clone(view);
    let visited = Arc::make_mut(view);
    visitor.known(&mut visited.as_of);
    visit_view(visited, visitor);
    visitor.became(before, view);
}

/// Visits the records of a view.
pub fn visit_view(view: &mut View, visitor: &mut dyn StateVisitor) {
    visit_versioned(&Key::Initialize, view.initialize.as_mut(), visitor, |v, visitor| {
        visitor.boot(&mut v.boot)
    });
    visit_versioned(&Key::Lease, view.lease.as_mut(), visitor, visit_lease_record);
    visit_versioned(&Key::Heartbeat, view.heartbeat.as_mut(), visitor, visit_heartbeat);
    visit_versioned(&Key::Quorum, view.quorum_record.as_mut(), visitor, visit_quorum_record);
    visit_revision(&Key::Switchover, view.switchover.as_mut(), visitor);
    visit_revision(&Key::Leader, view.leader.as_mut(), visitor);
    for (epoch, at) in &mut view.epochs {
        visit_versioned(&Key::Epoch(*epoch), Some(at), visitor, |v, visitor| visitor.nonce(&mut v.nonce));
    }
    for (name, at) in &mut view.wal_seals {
        visit_versioned(&Key::WalSeal(name.clone()), Some(at), visitor, |v, visitor| {
            visitor.copy(&mut v.copy)
        });
    }
    for (name, at) in &mut view.members {
        visit_versioned(&Key::Member(name.clone()), Some(at), visitor, |v, visitor| {
            visitor.copy(&mut v.copy)
        });
    }
}

pub(crate) fn visit_lease_record(record: &mut LeaseRecord, visitor: &mut dyn StateVisitor) {
    visitor.boot(&mut record.boot);
    visitor.nonce(&mut record.nonce);
}

/// Visits a heartbeat and clears its nonce. The model checker never restores the store from a backup, so the
/// revision alone identifies a heartbeat.
pub(crate) fn visit_heartbeat(heartbeat: &mut Heartbeat, _: &mut dyn StateVisitor) {
    heartbeat.mark = Nonce(0);
}

fn visit_quorum_record(record: &mut QuorumRecord, visitor: &mut dyn StateVisitor) {
    visitor.copy(&mut record.leader_copy);
    for data_dir in record.quorum.members.values_mut() {
        visitor.copy(data_dir);
    }
}

fn visit_revision<T>(key: &Key, at: Option<&mut Versioned<T>>, visitor: &mut dyn StateVisitor) {
    if let Some(at) = at {
        visitor.revision(key, &mut at.revision);
    }
}

pub(crate) fn visit_versioned<T: Clone + PartialEq>(
    key: &Key,
    at: Option<&mut Versioned<T>>,
    visitor: &mut dyn StateVisitor,
    value: impl Fn(&mut T, &mut dyn StateVisitor),
) {
    if let Some(at) = at {
        visitor.revision(key, &mut at.revision);
        // Keep sharing the value unless the visitor changes it.
        let mut visited = T::clone(&at.value);
        value(&mut visited, visitor);
        if visited != *at.value {
            at.value = Arc::new(visited);
        }
    }
}

/// Visits a record that is about to be written.
pub fn visit_record(record: &mut Record, visitor: &mut dyn StateVisitor) {
    match record {
        Record::Initialize(v) => visitor.boot(&mut v.boot),
        Record::Lease(v) => visit_lease_record(v, visitor),
        Record::Heartbeat(v) => visit_heartbeat(v, visitor),
        Record::Switchover(_) | Record::Leader(_) => {}
        Record::Quorum(v) => visit_quorum_record(v, visitor),
        Record::Epoch(v) => visitor.nonce(&mut v.nonce),
        Record::WalSeal(v) => visitor.copy(&mut v.copy),
        Record::Member(v) => visitor.copy(&mut v.copy),
    }
}

/// Visits a request in flight.
pub fn visit_request(request: &mut Request, visitor: &mut dyn StateVisitor) {
    if let Request::Transact(Txn { compare, put }) = request {
        for (key, revision) in compare.iter_mut() {
            visitor.revision(key, revision);
        }
        for record in put.iter_mut() {
            visit_record(record, visitor);
        }
    }
}

/// Visits a response in flight.
pub fn visit_response(response: &mut Response, visitor: &mut dyn StateVisitor) {
    match response {
        Response::Read(Some(view)) | Response::Transact(TxnResult::Refused(view)) => {
            visitor.answered(&mut view.as_of);
            visit_view(view, visitor);
        }
        Response::Transact(TxnResult::Committed(revision)) => visitor.committed(revision),
        Response::Read(None) | Response::Transact(TxnResult::Unknown) => {}
    }
}

/// Visits a watch event in flight.
pub fn visit_watch_event(event: &mut WatchEvent, visitor: &mut dyn StateVisitor) {
    if let WatchEvent::Changed(revision, records) = event {
        visitor.committed(revision);
        for record in records.iter_mut() {
            visit_record(record, visitor);
        }
    }
}
