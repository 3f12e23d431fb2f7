//! The records that the leader writes together with a heartbeat.
//!
//! All of a leader's writes travel in heartbeats, so they are totally ordered and each one also renews the lease.

use super::{early_failover, lease, maintenance, replication, standby_cluster, switchover, timing};
use crate::protocol::instance::Instance;
use crate::protocol::records::{EpochRecord, LeaseRecord, Record, Released};
use crate::rules::adopt;
use crate::state::State;
use crate::state::operations::Escalation;
use crate::state::role::DemotionReason;
use crate::types::{Position, Time};
use alloc::vec::Vec;

pub(crate) fn due_records(state: &State, now: Time) -> Vec<Record> {
    let mut records = Vec::new();
    let Some(epoch) = state.lease.epoch() else { return records };
    if state.lease.is_suspended() {
        return records;
    }
    if let Some(reason) = state.role.demotion_reason() {
        records.extend(release(state, reason).or_else(|| maintenance::due_record(state)).map(Record::Lease));
        return records;
    }
    records.extend(maintenance::due_record(state).or_else(|| timing::due_record(state)).map(Record::Lease));
    if state.lease.is_standby() {
        records
            .extend(standby_cluster::due_epoch_records(state).into_iter().chain(refused_switchover(state)));
        return records;
    }

    // Only one quorum record may have an unknown outcome at a time, and the other records wait with it.
    if own_switch_point(state).is_none() || state.lease.has_unconfirmed() {
        return records;
    }
    // The quorum is frozen during a switchover, so that the target stays electable.
    if state.role.switching_to().is_none() {
        records.extend(replication::due_quorum_record(state, epoch, now).map(Record::Quorum));
    }
    records.extend(due_ancestor_records(state));
    records.extend(due_epoch_records(state, now));
    records.extend(due_replaced_epoch_records(state));
    records.extend(refused_switchover(state));
    records
}

/// Whether the leader stops renewing the lease: after a failed kill or with a foreign data directory it cannot prove that
/// PostgreSQL is down, and in maintenance mode a stopped primary must permit a manual failover.
pub(crate) fn is_suspended(state: &State) -> bool {
    let foreign = state.role.is_demoting() && matches!(state.instance(), Instance::Foreign(_));
    state.role.has_kill_failed() || foreign || maintenance::is_primary_stopped(state)
}

/// Whether another member may have been elected although this lease has not expired: a heartbeat with an unknown outcome may have
/// released it, or an early failover has become possible.
pub(crate) fn may_have_successor(state: &State, now: Time) -> bool {
    let may_have_released =
        state.lease.has_unconfirmed() && state.role.is_demoting() && !state.instance().is_running();
    may_have_released || early_failover::leader_until(state).is_some_and(|until| now >= until)
}

/// Whether the lease may have been taken over before the store was rolled back. The leader must not write then, because a heartbeat
/// would override another member's report of the rollback.
pub(crate) fn may_predate_rollback(state: &State, now: Time) -> bool {
    (state.role.halted().is_some() || state.store.reported_rollback().is_some())
        && may_have_successor(state, now)
}

/// The start of the lease's timeline, if PostgreSQL is writable on that timeline.
pub(crate) fn own_switch_point(state: &State) -> Option<Position> {
    let (Instance::Primary { data, .. }, Some(epoch)) = (state.instance(), state.lease.epoch()) else {
        return None;
    };
    if data.position.epoch == epoch {
        Some(data.forks.get(&epoch).copied().unwrap_or_default())
    } else {
        None
    }
}

/// The next records for the timelines of a restored backup. They are written in batches, because etcd limits the size of a
/// transaction.
fn due_ancestor_records(state: &State) -> impl Iterator<Item = Record> {
    const BATCH: usize = 32;
    let view = state.store.view();
    let saved = state.local.persistent();
    let missing = state.local.data().map(|data| adopt::missing_ancestors(view, saved, data));
    missing.into_iter().flatten().take(BATCH).map(Record::Epoch)
}

/// The epoch records of the local history that lack their switch point or checkpoint flag. They include earlier epochs whose
/// leader was promoted but failed before it could write to the store.
fn due_epoch_records(state: &State, now: Time) -> impl Iterator<Item = Record> {
    let history = state.local.data().into_iter().flat_map(|data| data.forks.iter());
    history.filter_map(move |(epoch, fork)| {
        let stored =
            state.store.view().epochs.get(epoch).filter(|it| it.fork.is_none() || !it.checkpointed)?;
        let ours = state.local.persistent().lineage.contains(&(*epoch, stored.nonce));
        let wanted = EpochRecord { fork: stored.fork.or(Some(*fork)), ..EpochRecord::clone(stored) };
        ours.then(|| with_checkpoint(state, wanted, now))
            .filter(|wanted| *wanted != *stored.value)
            .map(Record::Epoch)
    })
}

/// The records for timelines of this leader whose numbers were claimed again after an unnoticed rollback of the store. No
/// member could follow this leader otherwise. The other claim was never activated, so no client has seen its WAL.
fn due_replaced_epoch_records(state: &State) -> impl Iterator<Item = Record> {
    let inactive =
        state.local.persistent().lineage.iter().filter(|(epoch, _)| *epoch > state.store.active_epoch());
    inactive.filter_map(|&(epoch, nonce)| {
        state.store.view().epochs.get(&epoch).filter(|stored| stored.nonce != nonce)?;
        let fork = Some(*state.local.data()?.forks.get(&epoch)?);
        Some(Record::Epoch(EpochRecord { epoch, holder: "".into(), nonce, fork, checkpointed: false }))
    })
}

/// Permits rewinds to this leader's epoch once it has a checkpoint.
///
/// Before a synchronous epoch is activated, diverged members may hold the only other replica of acknowledged commits, and an
/// interrupted rewind would destroy it. Standbys that need no rewind therefore get the grace period to catch up first. A leader that is
/// leaving synchronous mode needs no standby for its activation, so rewinds wait for that.
fn with_checkpoint(state: &State, record: EpochRecord, now: Time) -> EpochRecord {
    let own = state.lease.epoch() == Some(record.epoch);
    let written = matches!(state.instance(), Instance::Primary { checkpointed: true, .. });
    let unreplicated = replication::is_synchronous(state)
        && state.store.active_epoch() < record.epoch
        && (now < replication::grace_period_end(state) || state.config().acks == 0);
    EpochRecord { checkpointed: record.checkpointed || (own && written && !unreplicated), ..record }
}

fn refused_switchover(state: &State) -> Option<Record> {
    let refused = state.role.refused_switchover()?;
    if switchover::request(state)?.target() == refused.target() {
        Some(Record::Switchover(refused.clone()))
    } else {
        None
    }
}

/// The record that releases the lease, once no PostgreSQL process is left.
pub(crate) fn release(state: &State, reason: &DemotionReason) -> Option<LeaseRecord> {
    let record = state.store.lease_record().filter(|record| record.released.is_none())?;
    let end = match (state.instance(), state.operations.running()) {
        (Instance::Stopped { data, clean, .. }, None) => clean.then_some(data.position.lsn),
        (Instance::Standby { data, .. }, None) if lease::hands_over_running(state) => Some(data.position.lsn),
        (Instance::Absent | Instance::Incomplete, None) => None,
        // All processes were killed, but the data directory cannot be read.
        (Instance::Unknown, None) if state.operations.escalation() == Escalation::Killed => None,
        (_, _) => return None,
    };
    let to = if let DemotionReason::HandOver(to) = reason { to.clone() } else { None };
    Some(LeaseRecord { released: Some(Released { end, to }), ..LeaseRecord::clone(record) })
}
