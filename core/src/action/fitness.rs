//! Hands the lease of an unfit primary to a fitter standby.
//!
//! An election must choose the member with the most WAL, and a restart can load other libraries. So an unfit member can become
//! the primary although a fit one is running. It then passes its WAL on by a switchover, before it admits clients.

use super::demote;
use super::outputs::Outputs;
use crate::protocol::event::Event;
use crate::protocol::operation::Op;
use crate::protocol::records::Target;
use crate::query::{fitness, replication, switchover};
use crate::state::State;
use crate::state::role::DemotionReason;
use crate::types::Time;

/// The time that a fitter standby gets to connect and catch up, in units of `handover_timeout`.
const TURNS: u64 = 4;

/// Begins the wait for a fitter standby, after `op` has made an unfit server writable.
pub(crate) fn on_writable(state: &mut State, now: Time, op: &Op) {
    if fitness::own(state).is_fit() {
        return;
    }
    let Some(previous) = state.store.quorum_record() else { return };
    let request = state.store.view().switchover.as_ref();
    let is_requested =
        request.is_some_and(|request| request.epoch == previous.epoch && request.refused.is_none());
    // The fitter standby could not be promoted, and another attempt would fail too.
    let has_returned = previous.leader == *state.me() && state.health.has_yielded();
    let stays = *op == Op::Promote && (is_requested || has_returned);
    let until = now + state.config().handover_timeout.times(TURNS);
    state.health.set_yields_until(if stays { None } else { Some(until) });
}

/// Returns whether the handover has begun.
pub(crate) fn hand_over_if_unfit(state: &mut State, out: &mut Outputs) -> bool {
    if !fitness::awaits_fitter_standby(state, out.now) || !replication::may_hand_over(state) {
        return false;
    }
    let Ok(to) = switchover::target(state, &Target::Best) else { return false };
    if fitness::of(state, &to) >= fitness::own(state) {
        return false;
    }
    state.health.note_yielded();
    out.emit(Event::PrimaryUnfit { to: to.clone() });
    demote::begin(state, out, DemotionReason::HandOver(Some(to)));
    true
}
