//! Compares the WAL of a server that has stopped uncleanly with that of the other members, before it becomes a primary.
//!
//! The store knows the positions only up to the last heartbeat. Storage that loses writes loses the newest ones, which only another
//! member can reveal. A member that does not answer is not awaited, because a power failure that destroys a host would otherwise
//! stop the cluster. Such a member [keeps](crate::query::rejoin::kept_wal) its WAL when it returns.

use super::inquiry;
use super::outputs::Outputs;
use crate::protocol::inquiry::{Answer, Question};
use crate::protocol::instance::Instance;
use crate::protocol::timer::{Timer, Timers};
use crate::query::{election, lease, timing};
use crate::state::State;
use crate::state::inquiries::Purpose;
use crate::types::{DataDirId, Name, Span};
use alloc::collections::BTreeMap;

/// The time that a member has to answer.
const TIMEOUT: Span = Span::millis(500);

/// The interval between queries while another member is awaited.
const INTERVAL: Span = Span::millis(50);

/// Tracks whether the local WAL is in doubt. That ends when the server is a primary, or has caught up with one.
pub(crate) fn observe(state: &mut State) {
    let is_complete = match state.instance() {
        Instance::Stopped { clean: false, .. } => {
            return state.comparison.require();
        }
        Instance::Primary { .. } => true,
        Instance::Standby { streaming: true, data, .. } => {
            state.comparison.has_seen_leader() && data.position.lsn >= lease::published_wal_end(state)
        }
        _ => false,
    };
    if is_complete && state.comparison.is_required() {
        state.comparison.end();
        state.inquiries.cancel(Purpose::Comparison);
    }
}

/// Notes a renewal of the lease. A stream alone proves nothing, because it may come from a former leader that is still in recovery.
pub(crate) fn on_heartbeat(state: &mut State) {
    if state.comparison.is_required() && matches!(state.instance(), Instance::Standby { streaming: true, .. })
    {
        state.comparison.note_leader();
        observe(state);
    }
}

/// Takes the next step of the comparison, and returns whether this member may become a primary now.
pub(crate) fn is_complete(state: &mut State, out: &mut Outputs) -> bool {
    if !state.comparison.is_required() || state.store.is_standby_cluster() {
        return true;
    }
    if state.inquiries.awaits(Purpose::Comparison) {
        return false;
    }
    let began = match state.comparison.query().filter(|query| out.now < query.asked + state.config().ttl) {
        None => out.now,
        Some(query) if out.now >= query.began + query.wait => return true,
        Some(query) if out.now < query.asked + timing::paced(state, INTERVAL) => return false,
        Some(query) => query.began,
    };
    let members = other_members(state);
    if members.is_empty() {
        return true;
    }
    state.comparison.begin_query(began, out.now);
    for name in members.into_keys() {
        inquiry::ask(state, out, Purpose::Comparison, Question::WalEnd(name), timing::paced(state, TIMEOUT));
    }
    false
}

/// The other members that the quorum record names, with their data directories.
fn other_members(state: &State) -> BTreeMap<Name, DataDirId> {
    let Some(record) = state.store.quorum_record() else { return BTreeMap::new() };
    let mut members = record.quorum.members.clone();
    members.insert(record.leader.clone(), record.leader_copy);
    members.remove(state.me());
    members
}

pub(crate) fn on_answer(state: &mut State, question: &Question, answer: &Answer) {
    let (Question::WalEnd(name), Answer::WalEnd(end)) = (question, answer) else { return };
    // That agent's next probe will tell. A standby that seems to stream from a crashed primary has not been probed since the crash.
    if end.is_none_or(|end| end.is_streaming && state.lease.is_held()) {
        state.comparison.wait_for(state.config().handover_timeout.times(2));
    }
    let Some(end) = end else { return };
    let Some(data) = state.local.data() else { return };
    let is_listed = other_members(state).get(name) == Some(&end.data_dir);
    let own = election::comparable_position(state, data);
    if is_listed && end.position.epoch <= state.store.active_epoch() && end.position.lsn > own.lsn {
        state.comparison.note_position(end.position);
        // An agent waits for one TTL after its start, and then needs time for the election.
        state.comparison.wait_for(state.config().ttl.times(2));
    }
}

pub(crate) fn timers(state: &State, timers: &mut Timers) {
    if let Some(query) = state.comparison.query().filter(|query| query.wait > Span::ZERO) {
        timers.add(query.asked + timing::paced(state, INTERVAL), Timer::Retry);
        timers.add(query.began + query.wait, Timer::Retry);
    }
}
