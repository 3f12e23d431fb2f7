//! Gives and receives failsafe grants, and records the results of direct probes.

use super::fencing;
use super::outputs::Outputs;
use crate::protocol::event::Event;
use crate::protocol::peer::{FailsafeGrant, ProbeResult};
use crate::query::{early_failover, failsafe, lease};
use crate::state::State;
use crate::types::{Span, Time};

pub(crate) fn on_grant(state: &mut State, out: &mut Outputs, grant: FailsafeGrant) {
    // Ignore a grant that was requested before the TTL changed. If the old TTL was shorter, the grant would
    // end earlier than this leader assumes.
    if state.lease.epoch() == Some(grant.epoch) && state.settings.had_current_ttl(grant.asked) {
        state.lease.add_grant(grant.member, grant.asked);
        // A grant that was requested before the last renewal is no sign that the store is unreachable now.
        if failsafe::is_active(state) || Some(grant.asked) > lease::confirmed_at(state) {
            extend_lease(state, out);
        }
    }
}

/// Extends the lease as far as the grants allow. A demotion that has begun is not reversed.
pub(crate) fn extend_lease(state: &mut State, out: &mut Outputs) {
    let was_active = failsafe::is_active(state);
    // After the kill deadline another member may already lead. Only grants rule that out, not the lack of electable standbys.
    let valid = lease::kill_deadline(state).is_some_and(|deadline| out.now < deadline)
        || state.lease.is_suspended() && failsafe::needs_grants(state);
    let allowed = state.config().failsafe && valid && failsafe::accepts_grants(state);
    let Some(since) = failsafe::covered_since(state, out.now) else { return };
    if !allowed {
        return;
    }
    if state.lease.extend_by_grants(since, state.settings.config().lease_duration()) {
        if !was_active {
            state.lease.set_failsafe_began(state.config().retry_timeout.map(|_| out.now));
            out.emit(Event::EnteredFailsafe);
        }
        fencing::arm(state, out);
    }
}

/// Handles the result of a leader probe.
pub(crate) fn on_probe_result(state: &mut State, result: ProbeResult) {
    let outdated = !result.answered && result.asked < state.store.changed_at();
    if result.epoch != state.store.epoch() || outdated {
        return;
    }
    state.election.set_leader_unresponsive(!result.answered);
    if !result.answered {
        state.election.end_wait_for_leader(result.asked);
    }
    // A replaced leader answers probes too, so once a failover is possible only a heartbeat confirms the leader.
    if result.answered && early_failover::is_leader_current(state, result.asked) {
        state.election.note_leader_reached(result.asked);
    }
}

/// Restarts the standbys' grace period while heartbeats are overdue. Standbys may have stopped streaming for an early failover,
/// and need time to reconnect before they are dropped from the synchronous set.
pub(crate) fn extend_standby_grace(state: &mut State, now: Time) {
    let timeout = state.config().suspect_after;
    if timeout > Span::ZERO && lease::confirmed_at(state).is_some_and(|confirmed| now >= confirmed + timeout)
    {
        state.replication.restart_grace_period(now);
    }
}
