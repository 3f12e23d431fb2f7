//! Sends requests to the store, and applies its responses and watch events.

use super::inquiry::restart_probe;
use super::outputs::Outputs;
use crate::protocol::event::NeedsOperator;
use crate::protocol::instance::Instance;
use crate::protocol::output::Output;
use crate::protocol::records::{Key, LeaseRecord, Member, Record};
use crate::protocol::transaction::{Request, Response, Txn, TxnResult};
use crate::protocol::view::View;
use crate::query::{cut_off, election, lease, rollback, startup, timing};
use crate::rules::standby_cluster;
use crate::state::State;
use crate::state::election::{GivenGrant, WaitForLeader};
use crate::state::store::StoreRequest;
use crate::state::version::LeaseVersion;
use crate::types::{DataDirId, Epoch, FOREVER, Lsn, OpId, Revision, Span, Time};
use alloc::vec;
use alloc::vec::Vec;

/// Sends a request, unless one is in flight or the last one has just failed.
pub(crate) fn send(state: &mut State, out: &mut Outputs, request: Request) {
    if !state.store.can_send(out.now) {
        return;
    }
    let id = state.ids.next_op();
    let (put, timeout) = match &request {
        Request::Read => (Vec::new(), timing::response_timeout(state)),
        Request::Transact(txn) => (txn.put.clone(), state.config().store_timeout),
    };
    let unknown_timeline = if request == Request::Read { state.local.unknown_timeline() } else { None };
    state.store.begin_request(id, out.now, put, unknown_timeline);
    out.push(Output::Store { id, until: out.now + timeout, request });
}

/// Writes records on the condition that they and the keys in `also` still have their cached revisions.
pub(crate) fn write(state: &mut State, out: &mut Outputs, also: &[Key], put: Vec<Record>) {
    let keys = put.iter().map(Record::key).chain(also.iter().cloned());
    let compare = keys.map(|key| (key.clone(), state.store.revision(&key))).collect();
    send(state, out, Request::Transact(Txn { compare, put }));
}

/// Reads all records if the view may be stale.
pub(crate) fn refresh(state: &mut State, out: &mut Outputs) {
    if state.store.is_stale() {
        send(state, out, Request::Read);
    }
}

/// Publishes this member's data directory and priorities, so that the leader can list it in the quorum.
pub(crate) fn publish_member(state: &mut State, out: &mut Outputs) {
    let steady = (state.role.is_standby() || state.role.is_primary()) && !state.store.is_stale();
    if !steady
        || state.local.data_dir() == DataDirId(0)
        || startup::is_unidentified_copy(state)
        || state.local.data().is_none()
    {
        return;
    }
    let config = state.config();
    let priority = if state.local.is_disk_full() { 0 } else { config.priority };
    let sync_priority = if state.requests.leaves_sync().is_some() { 0 } else { config.sync_priority };
    let fitness = state.host.findings().fitness;
    let member =
        Member { name: config.me.clone(), copy: state.local.data_dir(), priority, sync_priority, fitness };
    if state.store.member(state.me()).is_none_or(|stored| *stored.value != member) {
        write(state, out, &[], vec![Record::Member(member)]);
    }
}

/// Handles the response to a request other than a heartbeat. Responses to abandoned requests are ignored.
pub(crate) fn on_response(state: &mut State, now: Time, id: OpId, response: Response) {
    let Some(request) = state.store.take_request(id) else { return };
    match response {
        Response::Read(Some(view)) => on_read(state, now, &request, view),
        Response::Transact(TxnResult::Committed(revision)) => {
            let withdraws = |record: &Record| matches!(record, Record::WalSeal(seal) if !seal.held);
            // A member that has become a candidate again is about to publish a new seal.
            if !state.role.is_candidate() && request.put.iter().any(withdraws) {
                state.local.note_seal_withdrawn();
            }
            if now >= cut_off::begins_at(state) {
                state.cut_off.note_write(now, cut_off::lifetime(state));
            }
            apply_records(state, now, request.put, revision);
        }
        Response::Transact(TxnResult::Refused(view)) => apply_view(state, now, view, request.floor),
        Response::Read(None) | Response::Transact(TxnResult::Unknown) => on_timeout(state, now),
    }
}

pub(crate) fn on_read(state: &mut State, now: Time, request: &StoreRequest, view: View) {
    let first = state.store.last_read().is_none();
    // A leader acquires its epoch before the promotion, so this read would show the epoch of a timeline that existed before it.
    if let Some(timeline) = request.unknown_timeline
        && Epoch(0) < view.epoch()
        && view.epoch() < timeline
        && !standby_cluster::is_standby_cluster(&view)
    {
        state.local.note_unelected_timeline(timeline);
    }
    let was_stale = state.store.is_stale();
    apply_view(state, now, view, request.floor);
    state.store.finish_read(request, now);
    if first {
        assume_earlier_grant(state, now);
    } else if election::has_shared_disturbance(state, now, request.sent(), was_stale) {
        let until = now + election::leader_wait(state);
        state.election.set_wait_for_leader(Some(WaitForLeader { since: now, until }));
        restart_probe(state, now);
    }
}

pub(crate) fn on_timeout(state: &mut State, now: Time) {
    state.store.mark_stale(Epoch(0));
    state.store.back_off(now + state.config().retry_after);
}

/// Assumes that an earlier agent of this member has just given a failsafe grant, because grants are not
/// persisted. This is only needed with early failover; otherwise the wait for lease expiry outlasts any such grant.
fn assume_earlier_grant(state: &mut State, now: Time) {
    let Some(record) = state.store.lease_record() else { return };
    let suspect_after =
        if record.ttl == FOREVER { state.config().suspect_after } else { record.suspect_after };
    if suspect_after > Span::ZERO {
        let until = now + lease::leader_timeout(state, record);
        state.election.add_grant(GivenGrant { epoch: record.epoch, until, end: Lsn(0) });
    }
}

/// Applies records that were written at `revision`.
pub(crate) fn apply_records(state: &mut State, now: Time, records: Vec<Record>, revision: Revision) {
    let before = state.store.lease_version();
    for record in &records {
        if let Record::Member(member) = record {
            note_member(state, member);
        }
    }
    state.store.apply_records(records, revision);
    react_to_change(state, now, &before);
}

/// Applies a complete view of the store, and halts the node if the view reveals a rollback. `floor` is the
/// store revision that the node knew when it requested the view.
pub(crate) fn apply_view(state: &mut State, now: Time, view: View, floor: Revision) {
    let known = state.local.highest_epoch().max(state.store.epoch());
    if view.as_of < floor || (view.as_of >= state.store.view().as_of && view.epoch() < known) {
        // A second rollback may have removed another member's report of the first, which this member must then repeat.
        let seen = match state.store.reported_rollback() {
            Some(NeedsOperator::StoreWentBack { seen, .. }) => seen.max(known),
            _ => known,
        };
        state.role.halt(NeedsOperator::StoreWentBack { seen, found: view.epoch() });
    }
    let before = state.store.lease_version();
    for member in view.members.values() {
        note_member(state, member);
    }
    state.store.apply_view(view, floor);
    if state.role.halted().is_none() && rollback::has_restored_lease(state) {
        let found = state.store.epoch();
        state.role.halt(NeedsOperator::StoreWentBack { seen: found, found });
    }
    react_to_change(state, now, &before);
}

/// The last probe shows the position of a member's previous data directory, and its new one may be an old backup.
fn note_member(state: &mut State, member: &Member) {
    if state.store.was_recloned(&member.name, member.copy) {
        state.local.forget_follower_position(&member.name);
    }
}

fn react_to_change(state: &mut State, now: Time, before: &LeaseVersion) {
    let known = before.record().map_or(state.local.highest_epoch(), |record| record.epoch);
    let may_run = state.instance().is_running() || *state.instance() == Instance::Unknown;
    if state.store.epoch() > known && may_run {
        // In maintenance mode only an operator starts a new epoch, and running members must then rejoin it.
        state.maintenance.require_recovery();
    }
    if state.store.note_changes(now, before) {
        state.election.set_leader_unresponsive(false);
        state.election.set_wait_for_leader(None);
        state.local.set_needs_probe(state.store.is_lease_released());
        super::comparison::on_heartbeat(state);
    }
    let epoch = state.store.epoch();
    let had_no_early_failover = |record: &LeaseRecord| {
        record.epoch == epoch && record.suspect_after == Span::ZERO && record.ttl != FOREVER
    };
    if before.record().is_some_and(|record| had_no_early_failover(record)) {
        assume_earlier_grant(state, now);
    }
}
