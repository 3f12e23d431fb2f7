//! Decisions in maintenance mode. The protocol is described in [`crate::pause`].

use super::{lease, timing};
use crate::protocol::instance::Instance;
use crate::protocol::operation::Op;
use crate::protocol::records::LeaseRecord;
use crate::state::State;
use crate::state::lease::FencingMode;
use crate::state::requests::RestartStep;
use crate::types::FOREVER;

/// Whether maintenance mode is in effect. On the leader it lasts for as long as fencing is not fully enabled.
pub(crate) fn is_paused(state: &State) -> bool {
    if state.lease.is_held() && !state.lease.is_standby() {
        !state.lease.is_fenced()
    } else {
        state.maintenance.is_requested()
    }
}

/// Whether the node must not start, stop or re-clone PostgreSQL on its own initiative.
pub(crate) fn is_passive(state: &State) -> bool {
    state.maintenance.is_requested()
        && !state.maintenance.must_recover()
        && state.local.reclone_epoch().is_none()
        && !state.requests.is_restart_committed()
}

/// Whether PostgreSQL is stopped and no operation is running.
pub(crate) fn is_stopped_and_idle(state: &State) -> bool {
    state.operations.is_idle() && state.local.is_stopped()
}

/// Whether this leader should run without a kill deadline.
pub(crate) fn wants_unfenced(state: &State) -> bool {
    state.role.is_primary() && is_passive(state) && !state.lease.is_standby()
}

/// Whether fencing is disabled or is about to be. It cannot be disabled while the store is unreachable.
pub(crate) fn will_be_unfenced(state: &State) -> bool {
    let store_answers = state.lease.is_held() && !state.lease.has_unconfirmed();
    wants_unfenced(state) && (state.lease.is_unfenced() || store_answers)
}

/// The lease record to write when maintenance mode begins or ends.
pub(crate) fn due_record(state: &State) -> Option<LeaseRecord> {
    let record = state.store.lease_record()?;
    let ttl = match state.lease.mode()? {
        FencingMode::Enabled if wants_unfenced(state) => FOREVER,
        FencingMode::Enabling(requested) => {
            // The lease may expire again only when the guard's deadline is no later than this leader's kill
            // deadline. An earlier agent with a longer TTL may have left a later one; further heartbeats then
            // extend the lease up to it.
            let acknowledged = state.fencing.deadline_for(state.lease.epoch()?)?;
            if !(requested..=lease::kill_deadline(state)?).contains(&acknowledged) {
                return None;
            }
            state.config().ttl
        }
        FencingMode::Enabled | FencingMode::Disabled => return None,
    };
    Some(LeaseRecord {
        ttl,
        suspect_after: timing::suspect_after(state.config(), ttl),
        ..LeaseRecord::clone(record)
    })
}

/// Whether this member led when maintenance mode began, even if its host has rebooted since.
pub(crate) fn is_paused_leader(state: &State) -> bool {
    let own = |record: &LeaseRecord| record.holder == *state.me() && record.released.is_none();
    state.maintenance.is_requested()
        && state.store.lease_never_expires()
        && state.store.lease_record().is_some_and(|record| own(record))
}

/// Whether PostgreSQL may keep running unfenced, because only a manual failover can have replaced it.
pub(crate) fn may_run_unfenced(state: &State) -> bool {
    let own = |record: &LeaseRecord| {
        state.local.lineage_ends_with(record.epoch, record.nonce)
            && record.ttl == FOREVER
            && record.released.is_none()
    };
    state.fencing.has_no_deadline() && state.store.lease_record().is_none_or(|record| own(record))
}

/// Whether the agent may exit and leave PostgreSQL running.
pub(crate) fn may_detach(state: &State) -> bool {
    match state.instance() {
        Instance::Primary { .. } | Instance::Unknown => may_run_unfenced(state),
        Instance::Standby { .. } => {
            state.maintenance.is_requested() && !state.operations.running().is_some_and(Op::involves_downtime)
        }
        Instance::Stopped { .. } | Instance::Absent | Instance::Incomplete | Instance::Foreign(_) => false,
    }
}

/// Whether the primary is stopped during maintenance mode. The leader then pauses its heartbeats, which permits a manual
/// failover.
pub(crate) fn is_primary_stopped(state: &State) -> bool {
    state.role.is_primary() && state.lease.is_unfenced() && state.local.is_stopped()
}

/// Whether maintenance mode has ended while another member still holds a lease that never expires.
pub(crate) fn awaits_unfenced_leader(state: &State, record: &LeaseRecord) -> bool {
    let ended = !state.maintenance.is_requested() && record.ttl == FOREVER;
    ended && record.released.is_none() && record.holder != *state.me()
}

/// Whether the agent must start PostgreSQL before it exits. In maintenance mode nothing else would start a server that this
/// node has stopped.
pub(crate) fn must_start_before_exit(state: &State) -> bool {
    // A primary can only start once the store has confirmed a lease that expires.
    let can_start = state.lease.is_fenced() || !state.lease.has_unconfirmed();
    let recovering = state.role.is_primary() && state.maintenance.must_recover();
    let wanted = recovering || state.requests.is_restarting();
    state.maintenance.is_requested() && state.local.is_stopped() && can_start && wanted
}

/// Whether a restart must be refused because it needs fencing, and the unreachable store could not confirm a lease.
pub(crate) fn restart_needs_store(state: &State, step: Option<RestartStep>) -> bool {
    step == Some(RestartStep::Requested) && state.lease.is_unfenced() && state.lease.has_unconfirmed()
}
