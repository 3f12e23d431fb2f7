//! Applies a new configuration to a running node. The safe order for lease timings is explained in [`crate::query::timing`].

use super::outputs::Outputs;
use crate::protocol::event::Event;
use crate::query::{lease, timing};
use crate::state::State;
use crate::state::settings::Adjustments;
use crate::types::{Config, Span, Time};

pub(crate) fn apply(state: &mut State, now: Time, config: &Config) {
    adjust(state, now, Adjustments { configured: config.clone(), ..state.settings.adjustments() });
}

pub(crate) fn on_absence(state: &mut State, now: Time, absence: Option<Span>) {
    adjust(state, now, Adjustments { absence, ..state.settings.adjustments() });
}

/// Applies all settings except the lease timings, which become pending.
fn adjust(state: &mut State, now: Time, adjustments: Adjustments) {
    let config = adjustments.configured.clone().for_absence(adjustments.absence);
    state.settings.set_adjustments(adjustments);
    let old = state.config().clone();
    let new = Config { me: old.me.clone(), machine: old.machine, paused: old.paused, ..config };
    if new == *state.settings.pending().unwrap_or(&old) {
        return;
    }
    if (new.acks, new.chosen, new.strict) != (old.acks, old.chosen, old.strict) {
        // The replication mode has changed. Forget the verified synchronous setting, which the old mode did
        // not keep up to date, and assume that commits may be synchronous from now on, even before a probe
        // shows it.
        state.replication.invalidate();
        state.lease.note_asynchronous_at(None);
    }
    if (new.acks, new.forget_after) != (old.acks, old.forget_after) {
        state.replication.restart_grace_period(now);
    }
    if new.health_age != old.health_age {
        // The primary's health is not tracked while the check is off, and a shorter timeout must not apply retroactively.
        state.health.note_healthy(now, &new);
        state.health.note_input(now);
    }
    state.settings.change(new, now);
    let timing_changes = state.settings.pending().is_some() || state.config().acks != old.acks;
    if timing_changes && !state.store.is_backing_off(now) {
        state.lease.schedule_heartbeat(now);
    }
}

/// Switches a leader to the pending timings if the heartbeat sent at `sent`, which has just committed, permits it.
pub(crate) fn on_heartbeat_committed(state: &mut State, now: Time, sent: Time) {
    if timing::may_switch(state, sent, now)
        && let Some(previous) = lease::kill_deadline(state)
    {
        state.settings.apply_pending(now);
        state.settings.note_previous_kill_deadline(previous);
        state.lease.reset_deadline(sent + state.config().lease_duration());
    } else if timing::has_guard_caught_up(state) && timing::is_record_current(state) {
        state.settings.forget_previous_kill_deadline();
    }
}

/// Applies pending timings on a member that neither holds the lease nor may be about to receive it.
pub(crate) fn apply_pending_without_lease(state: &mut State, now: Time) {
    if !state.lease.is_held() && !state.role.is_claiming() && timing::frozen_ttl(state).is_none() {
        state.settings.apply_pending(now);
    }
}

/// Reports a TTL that waits for the end of maintenance mode, unless it already did so `before` this input.
pub(crate) fn report_frozen_ttl(state: &State, out: &mut Outputs, before: Option<Span>) {
    if let Some(pending) = timing::frozen_ttl(state).filter(|ttl| Some(*ttl) != before) {
        out.emit(Event::TtlPending { current: state.config().ttl, pending });
    }
}
