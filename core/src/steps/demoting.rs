//! Waits until no PostgreSQL process is left and the lease is released, then becomes a standby.

use crate::action::demote;
use crate::action::outputs::Outputs;
use crate::protocol::event::Event;
use crate::protocol::instance::Instance;
use crate::query::lease;
use crate::state::State;
use crate::state::operations::Escalation;
use crate::state::role::Role;

pub(super) fn step(state: &mut State, out: &mut Outputs) -> Option<Role> {
    // The running stop or kill may have interrupted a start, so only its result proves that the server is down.
    if !state.operations.is_idle() {
        return None;
    }
    let down = match state.instance() {
        Instance::Stopped { .. } | Instance::Absent | Instance::Incomplete | Instance::Foreign(_) => true,
        Instance::Unknown => state.operations.escalation() == Escalation::Killed,
        Instance::Standby { .. } | Instance::Primary { .. } => lease::hands_over_running(state),
    };
    if !down {
        demote::stop_postgres(state, out);
        return None;
    }
    // The next heartbeat releases the lease, and may take effect without a confirmation.
    state.role.make_demotion_final();
    if state.lease.is_held() {
        let clean = state.store.lease_record()?.released.as_ref()?.end.is_some();
        out.emit(Event::Released { clean });
        state.lease.end();
    }
    Some(Role::Standby)
}
