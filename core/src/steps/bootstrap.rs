//! Creates the first data directory of the cluster, then claims the first epoch.

use super::claiming;
use crate::action::outputs::Outputs;
use crate::action::{exit, operation, store};
use crate::protocol::instance::Instance;
use crate::protocol::operation::Op;
use crate::protocol::records::{Initialize, Key, Record};
use crate::protocol::timer::{Timer, Timers};
use crate::query::{maintenance, standby_cluster, startup};
use crate::state::State;
use crate::state::role::{ClaimKind, Role};
use crate::types::Time;
use alloc::vec;

pub(super) fn step(state: &mut State, out: &mut Outputs) -> Option<Role> {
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
        Instance::Incomplete => operation::start(state, out, Op::Quarantine),
        Instance::Unknown => operation::start(state, out, Op::Probe),
        Instance::Stopped { .. } if state.cluster().standby_cluster => return Some(Role::Standby),
        Instance::Stopped { .. } => return claiming::begin(state, out, ClaimKind::First),
        Instance::Foreign(_) | Instance::Standby { .. } | Instance::Primary { .. } => {
            return Some(Role::Standby);
        }
    }
    renew_claim(state, out);
    None
}

/// Rewrites the bootstrap claim, which restarts the other members' wait for it.
fn renew_claim(state: &mut State, out: &mut Outputs) {
    let is_due = renewal_time(state).is_some_and(|at| out.now >= at) && !state.store.is_stale();
    if let Some(claim) = state.store.view().initialize.as_ref()
        && is_due
    {
        let claim = Record::Initialize(Initialize::clone(claim));
        store::write(state, out, &[Key::Lease], vec![claim]);
    }
}

/// When the claim is renewed next. The claim for an `initdb` never is, so that another member replaces one that hangs.
fn renewal_time(state: &State) -> Option<Time> {
    if state.config().bootstrap_from_backup || state.cluster().standby_cluster {
        Some(state.store.changed_at() + state.config().ttl)
    } else {
        None
    }
}

pub(super) fn timers(state: &State, timers: &mut Timers) {
    if let Some(at) = renewal_time(state) {
        timers.add(at, Timer::Retry);
    }
}
