//! Waits for the first read of the store and the first probe, then resumes the lease or becomes a standby.

use super::claiming;
use crate::action::outputs::Outputs;
use crate::action::{exit, operation};
use crate::protocol::instance::Instance;
use crate::protocol::operation::Op;
use crate::query::{maintenance, startup};
use crate::state::State;
use crate::state::role::{ClaimKind, Role};

pub(super) fn step(state: &mut State, out: &mut Outputs) -> Option<Role> {
    let unknown = *state.instance() == Instance::Unknown;
    if unknown {
        operation::start(state, out, Op::Probe);
    }
    if let Some(role) = exit::halt_or_exit(state, out) {
        return Some(role);
    }
    if state.store.last_read().is_none() || unknown {
        return None;
    }
    let stays_down = state.local.is_stopped() && maintenance::is_passive(state);
    if startup::may_resume(state) && !stays_down {
        return claiming::begin(state, out, ClaimKind::Resume);
    }
    Some(Role::Standby)
}
