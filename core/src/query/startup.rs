//! Decides what a restarted agent may resume, and whether its data directory belongs to this cluster.

use super::{lease, maintenance};
use crate::protocol::event::NeedsOperator;
use crate::protocol::instance::Instance;
use crate::rules::{copied, restore};
use crate::state::State;
use crate::types::{DataDirId, Epoch, Nonce, Span, SystemId, Time};

/// Whether this agent may resume the current epoch: the store still names this member as leader, and the primary runs on that
/// epoch's timeline or its bootstrap was interrupted.
pub(crate) fn may_resume(state: &State) -> bool {
    let named = lease::is_recorded_leader(state) || maintenance::is_paused_leader(state);
    let Some(record) = state.store.lease_record() else { return false };
    if !named {
        return false;
    }
    if state.store.reported_rollback().is_some() {
        return false;
    }
    let Instance::Primary { data, .. } = state.instance() else { return may_resume_bootstrap(state) };
    data.position.epoch == record.epoch
        && state.local.lineage_ends_with(record.epoch, record.nonce)
        && !state.fencing.is_guard_lost()
}

/// Whether the first epoch was interrupted before activation. Its data directory cannot be promoted and no other member can have
/// been elected, so it is started again in the same epoch.
pub(crate) fn may_resume_bootstrap(state: &State) -> bool {
    let Some(record) = state.store.lease_record() else { return false };
    let first = is_unactivated_first_epoch(state, record.epoch) && record.holder == *state.me();
    let intact = state.local.is_stopped() && !state.local.is_manually_promoted();
    first && intact
}

/// Whether `epoch` is the first of the cluster, and has not been activated. It is above 1 if the cluster was restored from a
/// backup, whose earlier timelines had no leader in this cluster.
fn is_unactivated_first_epoch(state: &State, epoch: Epoch) -> bool {
    let is_restored = || {
        let mut earlier = state.store.view().epochs.range(..epoch);
        earlier.all(|(_, record)| record.holder.as_str().is_empty())
            && state.local.data().is_none_or(|data| data.position.epoch == epoch)
    };
    state.store.quorum_record().is_none() && (epoch == Epoch(1) || is_restored())
}

/// Whether the stopped data directory is a copy that has no ID of its own yet, in an existing cluster.
pub(crate) fn is_unidentified_copy(state: &State) -> bool {
    state.local.is_stopped()
        && state.store.lease_record().is_some()
        && copied::lacks_identity(state.store.view(), state.me(), state.local.persistent())
}

/// When the bootstrap may be resumed: at once on the same machine, where a server left by the earlier agent would be visible, and
/// otherwise after the lease has expired. It never may in a store that was restored to the time of the bootstrap.
pub(crate) fn bootstrap_resume_time(state: &State) -> Option<Time> {
    let is_allowed = may_resume_bootstrap(state) && state.store.reported_rollback().is_none();
    let record = state.store.lease_record()?;
    if !is_allowed {
        return None;
    }
    Some(if record.machine == state.config().machine {
        Time(0)
    } else {
        state.store.changed_at() + record.ttl
    })
}

/// Whether this member created the data directory and it never served in any epoch, so that it holds no user data.
fn is_unused(state: &State) -> bool {
    state.local.data_dir() != DataDirId(0) && state.local.persistent().lineage.is_empty()
}

/// Whether the data directory is left from an unfinished bootstrap and can still be used for one.
pub(crate) fn is_reusable_for_bootstrap(state: &State) -> bool {
    let open = state.store.view().initialize.as_ref().is_none_or(|claim| claim.system.is_none());
    is_unused(state) && open && state.store.lease_record().is_none()
}

/// Whether the data directory is left from a bootstrap that another member won.
pub(crate) fn lost_bootstrap(state: &State) -> bool {
    is_unused(state) && system_mismatch(state).is_some()
}

/// A reason to halt because the data directory or the scope belongs to another cluster or manager.
pub(crate) fn ownership_conflict(state: &State) -> Option<NeedsOperator> {
    if let Some((ours, clusters)) = system_mismatch(state)
        && !is_unused(state)
        && !predates_upgrade(state)
    {
        return Some(NeedsOperator::OtherSystem { ours, clusters });
    }
    if state.store.view().initialize.as_ref().is_some_and(|initialize| initialize.foreign) {
        return Some(NeedsOperator::ForeignCluster);
    }
    if is_unmanaged(state) {
        return Some(NeedsOperator::UnknownData);
    }
    if let Instance::Foreign(reason) = state.instance() {
        Some(NeedsOperator::ForeignData(*reason))
    } else {
        None
    }
}

/// Whether the local data is this cluster's from before an upgrade, which has changed the system identifier.
fn predates_upgrade(state: &State) -> bool {
    let view = state.store.view();
    let saved = state.local.persistent();
    let is_recorded =
        |(epoch, nonce): &(Epoch, Nonce)| view.epochs.get(epoch).is_some_and(|record| record.nonce == *nonce);
    restore::has_replaced(view, saved)
        && !is_unidentified_copy(state)
        && saved.lineage.iter().any(is_recorded)
}

/// Whether the data directory predates Primacy, and the store has no cluster of which it could be a replica.
fn is_unmanaged(state: &State) -> bool {
    let unmarked = state.local.data_dir() == DataDirId(0) && state.local.persistent().lineage.is_empty();
    let no_cluster = state.local.highest_epoch() == Epoch(0)
        && state.store.lease_record().is_none()
        && state.store.view().epochs.is_empty();
    // A standby cluster needs no adoption, because it never writes to the data.
    let starts_standby_cluster = state.cluster().standby_cluster && state.local.is_stopped();
    unmarked
        && no_cluster
        && !starts_standby_cluster
        && !state.store.is_stale()
        && state.local.data().is_some()
}

/// The system identifiers of the data directory and of the cluster, if they differ.
fn system_mismatch(state: &State) -> Option<(SystemId, SystemId)> {
    let ours = state.local.data()?.system;
    let clusters = state.store.view().initialize.as_ref()?.system?;
    if ours == clusters { None } else { Some((ours, clusters)) }
}

/// Whether this agent holds the claim to bootstrap the cluster.
pub(crate) fn holds_bootstrap_claim(state: &State) -> bool {
    let claim = state.store.view().initialize.as_ref();
    claim.is_some_and(|claim| claim.by == *state.me() && claim.boot == state.ids.incarnation())
}

/// How long another member's claim to the bootstrap is respected without progress.
pub(crate) fn bootstrap_timeout(state: &State) -> Span {
    state.config().ttl.times(6)
}

/// Whether this leader holds the first epoch and has not activated it. Its server is started rather than promoted, and no other
/// member can take over.
pub(crate) fn is_bootstrapping(state: &State) -> bool {
    state.lease.epoch().is_some_and(|epoch| is_unactivated_first_epoch(state, epoch))
}
