//! Repeats heartbeats and reads that are overdue, and applies their late responses.
//!
//! A request can be overdue because a server of the store has failed, or because the store or this host is slow. Repeating it soon
//! covers the first case, and waiting for it nevertheless covers the second.

use super::outputs::Outputs;
use super::{lease, store};
use crate::protocol::records::Key;
use crate::protocol::timer::{Timer, Timers};
use crate::protocol::transaction::{Response, TxnResult};
use crate::state::State;
use crate::state::lease::SentHeartbeat;
use crate::types::{OpId, Time};

fn overdue_at(state: &State, sent: Time) -> Time {
    sent + state.config().store_timeout
}

/// Treats overdue requests as timed out, but keeps them for [`on_response`].
pub(crate) fn expire(state: &mut State, out: &mut Outputs) {
    let now = out.now;
    let is_overdue = |state: &State, sent| now >= overdue_at(state, sent);
    let id = state
        .lease
        .in_flight()
        .filter(|heartbeat| is_overdue(state, heartbeat.sent))
        .map(|heartbeat| heartbeat.id);
    if let Some(heartbeat) = id.and_then(|id| state.lease.take_in_flight(id)) {
        lease::on_heartbeat_result(state, out, heartbeat.clone(), TxnResult::Unknown);
        state.lease.keep_overdue(heartbeat);
    }
    if state.store.reading_since().is_some_and(|sent| is_overdue(state, sent)) {
        state.store.keep_read_overdue();
        store::on_timeout(state, now);
    }
}

/// Applies the response if it belongs to an overdue request, and returns it otherwise.
pub(crate) fn on_response(
    state: &mut State,
    out: &mut Outputs,
    id: OpId,
    response: Response,
) -> Option<Response> {
    if let Some(heartbeat) = state.lease.take_overdue(id) {
        if let Response::Transact(result) = response {
            on_heartbeat_result(state, out, heartbeat, result);
        }
    } else if let Some(read) = state.store.take_overdue_read(id) {
        if let Response::Read(Some(view)) = response {
            store::on_read(state, out.now, &read, view);
        }
    } else {
        return Some(response);
    }
    None
}

/// A response that shows that one of the open heartbeats has committed settles all of them. Any other settles nothing.
fn on_heartbeat_result(state: &mut State, out: &mut Outputs, heartbeat: SentHeartbeat, result: TxnResult) {
    let expected = state.lease.get().map(|lease| lease.heartbeat_revision());
    match result {
        TxnResult::Unknown => {}
        TxnResult::Refused(view) if Some(view.revision(&Key::Heartbeat)) <= expected => {
            store::apply_view(state, out.now, view, heartbeat.floor)
        }
        TxnResult::Committed(_) | TxnResult::Refused(_) => {
            state.lease.abandon_in_flight();
            lease::on_heartbeat_result(state, out, heartbeat, result);
        }
    }
}

pub(crate) fn timers(state: &State, timers: &mut Timers) {
    let heartbeat = state.lease.in_flight().map(|heartbeat| heartbeat.sent);
    for sent in heartbeat.into_iter().chain(state.store.reading_since()) {
        timers.add(overdue_at(state, sent), Timer::Retry);
    }
}
