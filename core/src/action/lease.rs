//! Begins the lease, renews it with heartbeats, and detects its loss.

use super::outputs::Outputs;
use super::{demote, failsafe, fencing, observe, reconfigure, store, suspension};
use crate::protocol::event::{Eligibility, Event, NeedsOperator};
use crate::protocol::output::Output;
use crate::protocol::records::{Heartbeat, Key, Record};
use crate::protocol::transaction::{Request, Txn, TxnResult};
use crate::protocol::view::View;
use crate::query::{self, early_failover, heartbeat, lease, lost_wal, maintenance, rollback, strict, timing};
use crate::state::State;
use crate::state::lease::{Lease, SentHeartbeat};
use crate::state::role::{Claim, ClaimKind, DemotionReason, LeaseKind};
use crate::types::{Epoch, NEVER, Name, Nonce, Revision, Span, Time};
use alloc::vec;

/// Begins a lease whose claim is known to have committed. It counts from the first attempt.
pub(crate) fn begin(state: &mut State, out: &mut Outputs, claim: &Claim) {
    let Claim { epoch, nonce, sent, .. } = *claim;
    let paused = state.store.lease_never_expires() && maintenance::is_passive(state);
    let deadline = if paused { NEVER } else { sent + state.config().lease_duration() };
    let next_heartbeat = sent + early_failover::heartbeat_interval(state);
    let standby = claim.lease == LeaseKind::Standby;
    state.lease.begin(Lease::new(epoch, nonce, deadline, next_heartbeat, state.store.view(), standby));
    state.lease.set_replaced_leader(claim.reset.as_ref().and_then(|reset| reset.former_leader.clone()));
    inherit_kill_deadline(state, epoch, deadline);
    observe::track_synchronous_end(state);
    state.health.note_healthy(out.now, state.settings.config());
    state.replication.restart_grace_period(out.now);
    let was_handed_over = claim.kind == ClaimKind::Takeover(Eligibility::HandedOver);
    state.remote_standbys.begin_lease(was_handed_over && state.cluster().sites.is_some());
    fencing::arm(state, out);
}

/// Records the kill deadline that the previous agent left in the guard, if it is later than this agent's
/// because that agent had a smaller `stop_budget`. The consistency checks then tolerate that deadline.
fn inherit_kill_deadline(state: &mut State, epoch: Epoch, deadline: Time) {
    let longer = state.store.lease_record().map_or(Span::ZERO, |record| record.ttl - state.config().ttl);
    let latest = deadline + longer;
    let budget = state.config().stop_budget;
    let inherited =
        state.fencing.deadline_for(epoch).filter(|until| latest - budget < *until && *until <= latest);
    if let Some(until) = inherited {
        state.settings.note_previous_kill_deadline(until);
    }
}

/// Demotes the leader if its lease is lost or about to end.
pub(crate) fn check(state: &mut State, out: &mut Outputs) {
    if query::failsafe::entry_without_grants(state).is_some_and(|due| out.now >= due)
        && lease::owns_record(state)
    {
        failsafe::extend_lease(state, out);
    }
    let Some(kill_deadline) = lease::kill_deadline(state) else { return };
    if state.role.halted().is_some() && !state.role.is_demoting() {
        return demote::on_lease_lost(state, out, None);
    }
    if !lease::owns_record(state) {
        let leader = state.store.lease_record().map(|record| record.holder.clone());
        return demote::on_lease_lost(state, out, leader);
    }
    let given_up = query::failsafe::retry_deadline(state).is_some_and(|deadline| out.now >= deadline);
    // The release cannot be written, so do not wait for it: the stopped server can serve reads as a standby.
    let stopped = given_up && state.role.is_demoting() && maintenance::is_stopped_and_idle(state);
    if stopped || heartbeat::may_predate_rollback(state, out.now) {
        return demote::on_lease_lost(state, out, None);
    }
    if !given_up && suspension::update(state, out, kill_deadline) {
        return;
    }
    if out.now >= kill_deadline || state.lease.is_suspended() {
        return demote::on_lease_lost(state, out, None);
    }
    // Stopping the primary in maintenance mode must not release the lease.
    let stopped_by_operator = state.maintenance.is_requested() && maintenance::is_stopped_and_idle(state);
    let ending = given_up || lease::is_kill_deadline_near(state, out.now);
    if ending && !stopped_by_operator && !state.lease.is_standby() && !state.role.is_demoting() {
        out.emit(Event::LeaseEnds { fence_in: kill_deadline.since(out.now) });
        demote::begin(state, out, DemotionReason::LeaseEnds);
    }
}

/// Sends a heartbeat if one is due or there are records to write.
pub(crate) fn send_heartbeat(state: &mut State, out: &mut Outputs) {
    let Some(lease) = state.lease.get() else { return };
    if state.lease.in_flight().is_some() {
        return;
    }
    let due = lease.is_heartbeat_due(out.now);
    // A heartbeat after the release would only delay the next leader.
    if state.store.is_lease_released() || (!due && state.store.is_backing_off(out.now)) {
        return;
    }
    let records = heartbeat::due_records(state, out.now);
    if records.is_empty() && (!due || heartbeat::is_suspended(state)) {
        return;
    }
    let written = records.iter().map(Record::key).filter(|key| *key != Key::Lease);
    let relied_on = records.iter().flat_map(synchronous_members).map(|name| Key::Member(name.clone()));
    // A member that reports a store rollback rewrites the quorum record. Comparing it fails the release or renewal of a lease that the
    // rollback has brought back.
    let quorum = if records.iter().any(is_release) || heartbeat::may_have_successor(state, out.now) {
        Some(Key::Quorum)
    } else {
        None
    };
    let others = written.chain(relied_on).chain(quorum).map(|key| (key.clone(), state.store.revision(&key)));
    let compare = lease.expected_revisions().into_iter().chain(others).collect();
    let epoch = lease.epoch;
    let active = state.store.active_epoch();
    let activating =
        records.iter().any(|record| matches!(record, Record::Quorum(record) if record.epoch > active));
    let end = lease::wal_end_to_publish(state, epoch, activating);
    let mark = Nonce(state.ids.random());
    state.rollback.note_heartbeat(mark, out.now, state.settings.config().ttl);
    let replicated = lost_wal::replicated_end(state, &records);
    let strict = strict::is_due(state, &records);
    let mut put = vec![Record::Heartbeat(Heartbeat { epoch, end, replicated, strict, mark })];
    let rewrite = rollback::due_rewrite(state, out.now, &records, end);
    put.extend(records.into_iter().chain(rewrite));
    let id = state.ids.next_op();
    state.lease.send(SentHeartbeat { id, sent: out.now, floor: state.store.view().as_of, put: put.clone() });
    let until = out.now + timing::response_timeout(state);
    out.push(Output::Store { id, until, request: Request::Transact(Txn { compare, put }) });
}

/// The members of a synchronous quorum record. The write must fail if one was re-cloned, which loses its acknowledged commits.
fn synchronous_members(record: &Record) -> impl Iterator<Item = &Name> {
    let quorum = match record {
        Record::Quorum(record) if record.quorum.acks > 0 => Some(&record.quorum),
        _ => None,
    };
    quorum.into_iter().flat_map(|quorum| quorum.members.keys())
}

fn is_release(record: &Record) -> bool {
    matches!(record, Record::Lease(record) if record.released.is_some())
}

pub(crate) fn on_heartbeat_result(
    state: &mut State,
    out: &mut Outputs,
    heartbeat: SentHeartbeat,
    result: TxnResult,
) {
    match result {
        TxnResult::Committed(revision) => on_committed(state, out, heartbeat, revision),
        TxnResult::Refused(view) => on_refused(state, out, heartbeat.floor, view),
        TxnResult::Unknown => on_timeout(state, out, &heartbeat),
    }
}

fn on_committed(state: &mut State, out: &mut Outputs, heartbeat: SentHeartbeat, revision: Revision) {
    if revision <= heartbeat.floor {
        // The revision is reused, so the watch has delivered records that a restore has removed.
        let found = state.store.epoch();
        return state.role.halt(NeedsOperator::StoreWentBack { seen: found, found });
    }
    if let [Record::Heartbeat(beat), .., Record::Epoch(_)] = &heartbeat.put[..] {
        state.rollback.note_rewritten(heartbeat.sent, beat.end);
    }
    store::apply_records(state, out.now, heartbeat.put, revision);
    let deadline = heartbeat.sent + state.config().lease_duration();
    state.lease.confirm(deadline, state.store.revision(&Key::Lease), revision);
    reconfigure::on_heartbeat_committed(state, out.now, heartbeat.sent);
    state.lease.schedule_heartbeat(heartbeat.sent + early_failover::heartbeat_interval(state));
    fencing::arm(state, out);
}

fn on_refused(state: &mut State, out: &mut Outputs, floor: Revision, view: View) {
    store::apply_view(state, out.now, view, floor);
    if !lease::owns_record(state) {
        return;
    }
    if heartbeat::may_predate_rollback(state, out.now) {
        return demote::on_lease_lost(state, out, None);
    }
    let sent = state.store.heartbeat().and_then(|heartbeat| state.rollback.heartbeat_sent(heartbeat.mark));
    state.lease.resynchronize(state.store.view(), sent, state.settings.config().lease_duration());
    state.lease.schedule_heartbeat(out.now);
    fencing::arm(state, out);
}

fn on_timeout(state: &mut State, out: &mut Outputs, heartbeat: &SentHeartbeat) {
    let retry_at = out.now + state.config().retry_after;
    state.store.back_off(retry_at);
    state.lease.note_timeout(heartbeat);
    state.lease.schedule_heartbeat(retry_at);
    if !query::failsafe::is_active(state) && !state.lease.is_unfenced() && !state.lease.is_suspended() {
        out.emit(Event::HeartbeatMissed {
            authority_left: state.lease.deadline().unwrap_or_default().since(out.now),
        });
    }
    failsafe::extend_lease(state, out);
}
