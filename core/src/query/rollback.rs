//! Whether the store was restored from a backup, or the data directory from a snapshot.

use crate::protocol::instance::Instance;
use crate::protocol::records::{EpochRecord, Key, Record};
use crate::rules::rebuild;
use crate::state::State;
use crate::types::{LastSeen, Lsn, Span, Time};

/// The least time between two rewrites of the epoch record for new WAL. Each one makes all members write a file.
const REWRITE_INTERVAL: Span = Span::secs(5);

/// The leader's unchanged epoch record, if a heartbeat with these `records` and this `end` of the WAL must rewrite it.
pub(crate) fn due_rewrite(state: &State, now: Time, records: &[Record], end: Lsn) -> Option<Record> {
    let epoch = state.lease.epoch()?;
    if state.lease.is_standby() {
        return None;
    }
    let writes = |key: Key| records.iter().any(|record| record.key() == key);
    let has_new_wal =
        state.rollback.rewritten().is_none_or(|(at, known)| known != end && now >= at + REWRITE_INTERVAL);
    let is_due = writes(Key::Quorum) || writes(Key::Lease) || has_new_wal;
    // After a restore, a rewrite could reach the revision that the other members remember.
    if !is_due || writes(Key::Epoch(epoch)) || state.role.halted().is_some() {
        return None;
    }
    Some(Record::Epoch(EpochRecord::clone(state.store.view().epochs.get(&epoch)?)))
}

/// The revision to remember. An epoch counts once it is activated and this member has joined it, so that the evidence of a restore
/// lasts for as long as the member may have commits that the cluster lacks.
pub(crate) fn seen(state: &State) -> Option<LastSeen> {
    let epoch = state.store.quorum_record()?.epoch;
    let record = state.store.view().epochs.get(&epoch).filter(|it| !it.holder.as_str().is_empty())?;
    let data_dir = state.local.data_dir();
    let nonce = record.nonce;
    let revision = record.revision;
    let has_joined = state.local.persistent().lineage.iter().rev().any(|it| *it == (epoch, nonce));
    if has_joined && record.fork.is_some() && state.role.halted().is_none() {
        Some(LastSeen { data_dir, epoch, nonce, revision })
    } else {
        None
    }
}

/// Whether the store has lost writes that this member has seen.
pub(crate) fn is_store_restored(state: &State) -> bool {
    let view = state.store.view();
    let saved = state.local.persistent();
    state.rollback.last_seen().is_some_and(|seen| rebuild::is_restored(view, saved, &seen))
}

/// Whether that is so, and no member has been elected from the restored records yet. A record without a leader's name comes from an
/// operator who has recreated the cluster.
pub(crate) fn has_restored_lease(state: &State) -> bool {
    let record = state.store.view().epochs.get(&state.store.epoch());
    let is_last_seen = record.zip(state.rollback.last_seen()).is_some_and(|(record, seen)| {
        (record.epoch, record.nonce) == (seen.epoch, seen.nonce) && !record.holder.as_str().is_empty()
    });
    is_last_seen && is_store_restored(state)
}

/// Whether PostgreSQL runs on an older copy of the data directory.
pub(crate) fn is_reverted(state: &State) -> bool {
    state.rollback.reverted() == Some(state.local.data_dir())
}

/// Whether a primary writes WAL at positions that its timeline has used before. Only maintenance mode lets an operator start one.
pub(crate) fn rewrites_timeline(state: &State) -> bool {
    let Instance::Primary { data, .. } = state.instance() else { return false };
    let lacks_published_wal = state.store.lease_never_expires()
        && state.store.active_epoch() == data.position.epoch
        && (state.store.heartbeat())
            .is_some_and(|beat| beat.epoch == data.position.epoch && beat.end > data.position.lsn);
    is_reverted(state) || lacks_published_wal
}
