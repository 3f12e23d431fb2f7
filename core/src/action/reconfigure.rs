//! Applies a new configuration to a running node. The safe order for lease timings is explained in [`crate::query::timing`].

use crate::query::{lease, timing};
use crate::state::State;
use crate::state::election::GivenGrant;
use crate::state::settings::Adjustments;
use crate::types::{Config, FOREVER, Lsn, NEVER, Span, Time};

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
    if timing::may_switch(state, sent, now) {
        let previous = lease::kill_deadline(state).filter(|deadline| *deadline < NEVER);
        state.settings.apply_pending(now);
        if let Some(previous) = previous {
            state.settings.note_previous_kill_deadline(previous);
            state.lease.reset_deadline(sent + state.config().lease_duration());
        } else {
            // The lease has no deadline in maintenance mode, but its grants would count for the new TTL afterwards.
            state.lease.forget_grants();
        }
    } else if timing::has_guard_caught_up(state) && timing::is_record_current(state) {
        state.settings.forget_previous_kill_deadline();
    }
}

/// Applies pending timings on a member that neither holds the lease nor may be about to receive it.
pub(crate) fn apply_pending_without_lease(state: &mut State, now: Time) {
    if !state.lease.is_held() && !state.role.is_claiming() {
        delay_shorter_timeout(state, now);
        state.settings.apply_pending(now);
    }
}

/// The local TTL is the timeout for a lease that never expires. A shorter one counts from now, because the leader has sent its
/// heartbeats at the old interval so far. The wait is kept as a failsafe grant, and never ends later than it did before.
fn delay_shorter_timeout(state: &mut State, now: Time) {
    let (Some(pending), Some(record)) = (state.settings.pending(), state.store.lease_record()) else {
        return;
    };
    let until = lease::expiry(state, record).min(now + pending.ttl);
    if record.ttl == FOREVER && pending.ttl < state.config().ttl && now < until {
        state.election.add_grant(GivenGrant { epoch: record.epoch, until, end: Lsn(0) });
    }
}
