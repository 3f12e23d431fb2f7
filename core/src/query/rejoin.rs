//! Decides whether a standby can follow the leader as it is, or needs a rewind or a re-clone.

use super::{early_failover, lease, lost_wal, procedure, rollback, standby_cluster, startup};
use crate::protocol::instance::{Data, Instance};
use crate::protocol::operation::Operation;
use crate::protocol::status::{KeptFor, KeptWal};
use crate::rules::{copied, lineage, rebuild};
use crate::state::State;
use crate::types::{DataDirId, Epoch, Name, Position, Time};

/// The member to stream or clone from: another member that holds the lease and has published its timeline history.
pub(crate) fn upstream(state: &State) -> Option<Name> {
    let record = state.store.lease_record()?;
    let usable = record.released.is_none() && record.holder != *state.me();
    let published = state.store.is_standby_cluster() || lineage::has_path(state.store.view(), record.epoch);
    let verified = published && state.store.reported_rollback().is_none();
    if usable && verified && record.epoch >= state.local.highest_epoch() {
        Some(record.holder.clone())
    } else {
        None
    }
}

/// The upstream and its epoch, if its lease has not expired.
pub(crate) fn live_upstream(state: &State, now: Time) -> Option<(Name, Epoch)> {
    let record = state.store.lease_record();
    let record = record.filter(|record| !state.store.is_stale() && now < lease::expiry(state, record))?;
    Some((upstream(state)?, record.epoch))
}

/// Whether the data directory belongs to the upstream's history; `None` if that cannot be decided now.
pub(crate) fn can_follow(state: &State, data: &Data) -> Option<bool> {
    if upstream(state).is_none() || state.store.is_stale() {
        return None;
    }
    if state.store.is_standby_cluster() {
        // The store does not know the upstream's history. The agent reports a standby that cannot follow as lacking WAL.
        return Some(!state.local.is_manually_promoted() && state.local.data_dir() != DataDirId(0));
    }
    lineage::contains(state.store.view(), state.store.epoch(), state.local.persistent(), data)
}

/// Whether the data directory has diverged or was promoted manually, and a live leader can repair it. Without a live leader it
/// is left untouched, because it may be the last one that can lead.
pub(crate) fn needs_repair(state: &State, now: Time, data: &Data) -> bool {
    let follows = if live_upstream(state, now).is_some() { can_follow(state, data) } else { None };
    follows.is_some_and(|follows| !follows || state.local.is_manually_promoted())
}

/// The WAL for which a data directory is not repaired, because it may contain commits that a restore or rebuild of the store has
/// left out, or that the cluster has lost in a demotion or by a fault of the leader's storage. Only an operator's re-clone discards it.
pub(crate) fn kept_wal(state: &State, now: Time) -> Option<KeptWal> {
    // Nonces do not identify the timelines of another site, so only the agent can find where this WAL begins.
    let demoted = |data| {
        if standby_cluster::may_have_unique_commits(state, data) {
            Some(KeptWal { from: None, end: data.position, cause: KeptFor::Demotion })
        } else {
            None
        }
    };
    let restored = |data: &Data| {
        if rollback::is_store_restored(state) {
            Some(KeptWal { from: divergence(state), end: data.position, cause: KeptFor::Recovery })
        } else {
            None
        }
    };
    let lost = |data: &Data| {
        let from = lost_wal::lost_by_leader(state, data)?;
        Some(KeptWal { from: Some(from), end: data.position, cause: KeptFor::LostWal })
    };
    let wal = match state.instance() {
        // The operator has accepted that loss.
        _ if procedure::is_replaced(state) => return None,
        Instance::Stopped { data, .. } if needs_repair(state, now, data) => {
            rebuild::left_out(state.store.view(), state.local.persistent(), data)
                .or_else(|| demoted(data))
                .or_else(|| restored(data))
                .or_else(|| lost(data))?
        }
        Instance::Standby { data, starved: true, .. } if !state.lease.is_held() => demoted(data)?,
        _ => return None,
    };
    let is_examined = |(from, end)| end == wal.end && wal.from.is_none_or(|known| known == from);
    let has_no_commit = state.host.findings().commit_free_wal.is_some_and(is_examined);
    if !has_no_commit && !is_reclone_due(state, now) { Some(wal) } else { None }
}

pub(crate) fn may_rewind(state: &State, data: &Data) -> bool {
    let view = state.store.view();
    let persistent = state.local.persistent();
    let finds_divergence = lineage::rewind_finds_divergence(view, view.epoch(), persistent, data);
    state.config().rewind
        && !state.local.is_unrewindable()
        && finds_divergence
        && lineage::rewind_distinguishes(view, persistent)
        && !lineage::has_conflicting_timeline(view, data)
}

/// Whether a requested re-clone may proceed. The same leader must still be alive, because a new one may have the missing WAL or
/// need this member's data.
pub(crate) fn is_reclone_due(state: &State, now: Time) -> bool {
    let is_alive = |epoch| live_upstream(state, now).is_some_and(|(_, current)| current == epoch);
    state.local.reclone_epoch().is_some_and(|epoch| is_alive(epoch) || state.role.replaces_data())
}

/// The position at which the local WAL diverges from the current epoch's history, if it does.
pub(crate) fn divergence(state: &State) -> Option<Position> {
    let data = state.local.data()?;
    let record = state.store.lease_record()?;
    let point = lineage::divergence_point(state.store.view(), record.epoch, state.local.persistent(), data);
    point.filter(|point| *point < data.position && !state.store.is_standby_cluster())
}

/// Whether data that a restore has replaced may be quarantined now. Unless this member has a copy, it stays in place until it can be cloned.
pub(crate) fn is_replacement_due(state: &State, now: Time) -> bool {
    procedure::is_replaced(state) && (procedure::has_copy(state) || live_upstream(state, now).is_some())
}

pub(crate) fn may_quarantine(state: &State, operation: &Operation, now: Time) -> bool {
    if procedure::is_replaced(state) {
        return is_replacement_due(state, now);
    }
    let Some(data) = state.local.data() else { return true };
    // A backup that has got no ID may be part of the history of a leader that was elected since.
    let is_standby = matches!(state.instance(), Instance::Stopped { signal: true, .. });
    let joins = startup::is_unidentified_copy(state)
        && copied::identify(state.store.view(), state.local.persistent(), data, is_standby, DataDirId(1))
            .is_some();
    // An early failover does not wait for the lease, and its leader may lack more of this WAL than the operation reports.
    let record = state.store.lease_record();
    let is_confirmed =
        record.is_some_and(|record| now < early_failover::heartbeat_lasts_until(state, record));
    let is_diverged = needs_repair(state, now, data) && is_confirmed;
    let still_needed = is_reclone_due(state, now) || is_diverged && !joins;
    startup::lost_bootstrap(state) || (still_needed && divergence(state) == operation.left)
}
