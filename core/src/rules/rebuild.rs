//! Rebuilds the store's records from one member's data directory, after the store was wiped or restored from
//! an old backup.
//!
//! The operator stops all agents and chooses the member, because no node can know which data directory is the
//! most recent. The choice can be wrong, so the other members do not discard WAL that the chosen one lacked.

use super::lineage;
use crate::protocol::instance::{Data, PersistentState};
use crate::protocol::quorum::Quorum;
use crate::protocol::records::{
    EpochRecord, Heartbeat, Initialize, LeaseRecord, QuorumRecord, Record, Released, WalSeal,
};
use crate::protocol::view::View;
use crate::types::{DataDirId, Epoch, Incarnation, MachineId, Name, Nonce, Span};
use alloc::vec;
use alloc::vec::Vec;

pub use crate::protocol::status::{KeptFor, KeptWal};
pub use crate::types::LastSeen;

/// The number of epochs to skip, so that epochs which this member never saw are not reused.
pub const MARGIN: u32 = 100;

/// The member name under which the store records the last rebuild. The record has the form of a withdrawn WAL seal, which
/// agents of every version can read and no election counts. Its epoch is above all epochs from before the rebuild, and its
/// position is that of the chosen data directory.
const MARK: &str = "@rebuild";

/// The nonce of a record that reports a restore within the preceding epoch. Its own epoch has never existed.
pub(crate) const WITHIN_EPOCH: Nonce = Nonce(u64::MAX - 1);

/// Whether the store has lost writes that the member with this data directory has seen, and has not been rebuilt since.
pub fn is_restored(view: &View, saved: &PersistentState, seen: &LastSeen) -> bool {
    // A record without a switch point can be another member's report of the restore.
    let is_kept = (view.epochs.get(&seen.epoch))
        .is_some_and(|it| it.nonce == seen.nonce && it.revision >= seen.revision && it.fork.is_some());
    let is_standby_cluster = view.quorum_record.as_ref().is_some_and(|record| record.epoch == Epoch(0));
    !is_kept && seen.data_dir == saved.copy && last_epoch(view) < seen.epoch && !is_standby_cluster
}

/// The records to write: the history of the data directory's timeline, a released lease with an epoch above
/// any that can have existed, and a quorum record that lets only this member lead next. `None` if the lineage
/// does not identify all timelines, as after a manual promotion.
pub fn records(
    view: &View,
    me: &Name,
    saved: &PersistentState,
    data: &Data,
    ttl: Span,
    nonce: Nonce,
) -> Option<Vec<Record>> {
    let highest = saved.highest.max(data.position.epoch).max(view.highest_epoch());
    let epoch = Epoch(highest.0.checked_add(MARGIN)?);
    let mut records = released_at(epoch, me, saved, data, ttl, nonce)?;
    let member = MARK.into();
    let position = data.position;
    records.push(Record::WalSeal(WalSeal { member, epoch, held: false, position, copy: DataDirId(0) }));
    Some(records)
}

pub(crate) fn last_rebuild(view: &View) -> Option<&WalSeal> {
    view.wal_seals.values().map(|seal| &*seal.value).find(|seal| seal.member.as_str() == MARK)
}

/// The epoch that the last rebuild has skipped to; 0 if there was none. Repeated rebuilds skip as many numbers as the promotion of a
/// standby cluster does.
pub fn last_epoch(view: &View) -> Epoch {
    last_rebuild(view).map_or(Epoch(0), |mark| mark.epoch)
}

/// The WAL of a data directory that the current leader lacks, if some of it was written before the last rebuild or by the leader of
/// another rebuild. `None` also if the leader's history is not known yet.
pub(crate) fn left_out(view: &View, saved: &PersistentState, data: &Data) -> Option<KeptWal> {
    let rebuilt = last_rebuild(view)?.epoch;
    let end = data.position;
    if lineage::contains(view, view.epoch(), saved, data)? {
        return None;
    }
    let Some(from) = lineage::divergence_point(view, view.epoch(), saved, data) else {
        return (end.epoch <= rebuilt).then_some(KeptWal { from: None, end, cause: KeptFor::Recovery });
    };
    let was_elected = |epoch: &Epoch| {
        *epoch > rebuilt
            && view.epochs.get(epoch).is_some_and(|it| saved.lineage.contains(&(*epoch, it.nonce)))
    };
    let first_elected = data.forks.range(..=end.epoch).find(|(epoch, _)| was_elected(epoch));
    let older_end = first_elected.map_or(end.lsn, |(_, fork)| fork.lsn);
    if from.epoch <= rebuilt && from.lsn < older_end {
        Some(KeptWal { from: Some(from), end, cause: KeptFor::Recovery })
    } else {
        None
    }
}

/// Whether this data directory has WAL that the last rebuild has left out, so that another rebuild from it can correct the
/// operator's choice.
pub fn corrects_last(view: &View, saved: &PersistentState, data: &Data) -> bool {
    let is_unused = |mark: &WalSeal| view.epoch() == mark.epoch && data.position > mark.position;
    last_rebuild(view).is_some_and(is_unused) || left_out(view, saved, data).is_some()
}

/// The same records for a data directory that begins a cluster. No epoch can have been forgotten, so the first leader
/// takes the next timeline number, or the one after `used` if another server is known to have reached that.
pub fn adopted(
    used: Epoch,
    me: &Name,
    saved: &PersistentState,
    data: &Data,
    ttl: Span,
    nonce: Nonce,
) -> Option<Vec<Record>> {
    let epoch = saved.highest.max(data.position.epoch).max(used);
    let own = saved.lineage.iter().find(|(known, _)| *known == epoch);
    released_at(epoch, me, saved, data, ttl, own.map_or(nonce, |(_, nonce)| *nonce))
}

fn released_at(
    epoch: Epoch,
    me: &Name,
    saved: &PersistentState,
    data: &Data,
    ttl: Span,
    nonce: Nonce,
) -> Option<Vec<Record>> {
    let position = data.position;
    if saved.is_manually_promoted() || !data.forks.contains_key(&position.epoch) {
        return None;
    }
    let step = |(epoch, fork): (&Epoch, &_)| {
        let (_, nonce) = saved.lineage.iter().find(|(known, _)| known == epoch)?;
        // The names of past leaders are lost with the store.
        let epoch = *epoch;
        let holder = Name::from("");
        Some(Record::Epoch(EpochRecord {
            epoch,
            holder,
            nonce: *nonce,
            fork: Some(*fork),
            checkpointed: true,
        }))
    };
    let mut records = data.forks.range(..=position.epoch).map(step).collect::<Option<Vec<_>>>()?;
    let by = me.clone();
    let boot = Incarnation(0);
    let holder = me.clone();
    let released = Some(Released { end: None, to: None });
    let machine = MachineId(0);
    let suspect_after = Span::ZERO;
    records.extend(vec![
        Record::Initialize(Initialize { by, boot, system: Some(data.system), foreign: false }),
        Record::Lease(LeaseRecord { epoch, holder, boot, machine, nonce, ttl, suspect_after, released }),
        Record::Heartbeat(Heartbeat::new(epoch, position.lsn, nonce)),
        Record::Quorum(QuorumRecord {
            epoch: position.epoch,
            leader: me.clone(),
            leader_copy: saved.copy,
            quorum: Quorum::default(),
        }),
    ]);
    Some(records)
}
