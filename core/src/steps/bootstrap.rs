//! Creates the first data directory of the cluster, then claims the first epoch.

use super::claiming;
use crate::action::output::Output;
use crate::action::{exit, operation};
use crate::protocol::instance::Instance;
use crate::protocol::operation::Op;
use crate::query::{maintenance, standby_cluster, startup};
use crate::state::State;
use crate::state::role::{ClaimKind, Role};

pub(super) fn step(state: &mut State, out: &mut Output) -> Option<Role> {
    if let Some(role) = exit::halt_or_exit(state, out) {
        return Some(role);
    }
    if maintenance::is_passive(state) {
        return None;
    }
    if !startup::holds_bootstrap_claim(state) || state.store.lease_record().is_some() {
        return Some(Role::Standby);
    }
    match state.instance() {
        Instance::Absent => operation::start(state, out, standby_cluster::first_operation(state)),
        Instance::Incomplete => operation::start(state, out, Op::SetAside),
        Instance::Unknown => operation::start(state, out, Op::Look),
        Instance::Stopped { .. } if state.options().standby_cluster => return Some(Role::Standby),
        Instance::Stopped { .. } => return claiming::begin(state, out, ClaimKind::First),
        Instance::Foreign(_) | Instance::Standby { .. } | Instance::Primary { .. } => {
            return Some(Role::Standby);
        }
    }
    None
}
