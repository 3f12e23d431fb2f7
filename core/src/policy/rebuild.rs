//! Rebuilds the store's records from one member's data directory, after the store was wiped or restored from
//! an old backup.
//!
//! The operator stops all agents and chooses the member, because no node can know which data directory is the
//! most recent.

use crate::protocol::instance::{Data, PersistentState};
use crate::protocol::quorum::Quorum;
use crate::protocol::records::{
    EpochRecord, Heartbeat, Initialize, LeaseRecord, QuorumRecord, Record, Released,
};
use crate::protocol::view::View;
use crate::types::{Epoch, Incarnation, MachineId, Name, Nonce, Span};
use alloc::vec;
use alloc::vec::Vec;

/// The number of epochs to skip, so that epochs which this member never saw are not reused.
pub const MARGIN: u32 = 100;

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
    released_at(Epoch(highest.0.checked_add(MARGIN)?), me, saved, data, ttl, nonce)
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
        let (epoch, holder) = (*epoch, Name::from(""));
        Some(Record::Epoch(EpochRecord {
            epoch,
            holder,
            nonce: *nonce,
            fork: Some(*fork),
            checkpointed: true,
        }))
    };
    let mut records = data.forks.range(..=position.epoch).map(step).collect::<Option<Vec<_>>>()?;
    let (by, boot, holder) = (me.clone(), Incarnation(0), me.clone());
    let released = Some(Released { end: None, to: None });
    let (machine, suspect_after) = (MachineId(0), Span::ZERO);
    records.extend(vec![
        Record::Initialize(Initialize { by, boot, system: Some(data.system), foreign: false }),
        Record::Reign(LeaseRecord { epoch, holder, boot, machine, nonce, ttl, suspect_after, released }),
        Record::Beat(Heartbeat { epoch, end: position.lsn, mark: nonce }),
        Record::Rule(QuorumRecord {
            epoch: position.epoch,
            leader: me.clone(),
            leader_copy: saved.copy,
            quorum: Quorum::default(),
        }),
    ]);
    Some(records)
}
