//! A member without usable data: clones the primary, or competes for the right to bootstrap the cluster.

use crate::action::outputs::Outputs;
use crate::action::{self, exit, operation, store};
use crate::protocol::event::Event;
use crate::protocol::instance::Instance;
use crate::protocol::operation::Op;
use crate::protocol::records::{Initialize, Key, Record};
use crate::protocol::timer::{Timer, Timers};
use crate::query::{maintenance, procedure, rejoin, standby_cluster, startup};
use crate::rules::restore::{self, RESTORED};
use crate::rules::standby_cluster::REMOTE;
use crate::state::State;
use crate::state::role::Role;
use crate::types::{Epoch, Name, Time};
use alloc::vec;

pub(super) fn step(state: &mut State, out: &mut Outputs) -> Option<Role> {
    if let Some(conflict) = startup::ownership_conflict(state) {
        state.role.halt(conflict);
    }
    if let Some(role) = exit::halt_or_exit(state, out) {
        return Some(role);
    }
    if !state.instance().is_running()
        && (maintenance::is_passive(state) || action::maintenance::release_abandoned_lease(state, out))
    {
        return None;
    }
    match state.instance() {
        Instance::Unknown => operation::start(state, out, Op::Probe),
        Instance::Incomplete => operation::start(state, out, Op::Quarantine),
        Instance::Absent => return obtain_data(state, out),
        Instance::Stopped { .. } if startup::is_reusable_for_bootstrap(state) => {
            return obtain_data(state, out);
        }
        Instance::Foreign(_)
        | Instance::Stopped { .. }
        | Instance::Standby { .. }
        | Instance::Primary { .. } => {
            return Some(Role::Standby);
        }
    }
    None
}

fn obtain_data(state: &mut State, out: &mut Outputs) -> Option<Role> {
    if state.store.is_stale() || !state.operations.is_idle() {
        return None;
    }
    if state.store.lease_record().is_none() {
        return claim_bootstrap(state, out);
    }
    if let Some(upstream) = rejoin::upstream(state) {
        operation::start(state, out, Op::Clone(upstream));
    } else if restore::awaited_source(state.store.view()).is_some() {
        if procedure::has_copy(state) {
            operation::start(state, out, Op::Clone(RESTORED.into()));
        }
    } else if standby_cluster::is_sole_member(state) {
        operation::start(state, out, Op::Clone(REMOTE.into()));
    } else if may_restore_without_leader(state) {
        operation::start(state, out, Op::Clone(Name::from("")));
    }
    None
}

/// Whether a backup may be restored although no leader can be cloned. The store must have a history to check it against.
fn may_restore_without_leader(state: &State) -> bool {
    let is_current =
        state.store.epoch() >= state.local.highest_epoch() && state.store.reported_rollback().is_none();
    state.config().clone_without_leader && is_current && state.store.quorum_record().is_some()
}

fn claim_bootstrap(state: &mut State, out: &mut Outputs) -> Option<Role> {
    if state.local.highest_epoch() > Epoch(0) || state.store.reported_rollback().is_some() {
        return None;
    }
    if startup::holds_bootstrap_claim(state) {
        out.emit(Event::ClaimedBootstrap);
        return Some(Role::Bootstrap);
    }
    let claim = state.store.view().initialize.as_ref();
    let free = claim.is_none_or(|claim| claim.by == *state.me() || out.now >= claim_expiry(state));
    if free && state.config().priority > 0 {
        let by = state.me().clone();
        let boot = state.ids.incarnation();
        let claim = Record::Initialize(Initialize { by, boot, system: None, foreign: false });
        store::write(state, out, &[Key::Lease], vec![claim]);
    }
    None
}

/// The time at which another member's unfinished bootstrap may be taken over.
fn claim_expiry(state: &State) -> Time {
    state.store.changed_at() + startup::bootstrap_timeout(state)
}

pub(super) fn timers(state: &State, timers: &mut Timers) {
    if state.store.lease_record().is_none() && state.store.view().initialize.is_some() {
        timers.add(claim_expiry(state), Timer::Election);
    }
}
