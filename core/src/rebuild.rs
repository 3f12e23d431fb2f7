//! The records of a cluster whose store was wiped, or restored from an old backup, made anew from one member's copy of
//! the data (hazards E05, A43). A person says which copy counts, after all agents have been stopped: no node can know
//! that by itself.

use crate::instance::{Data, PersistentState};
use crate::quorum::Quorum;
use crate::store::{EpochRecord, Heartbeat, Initialize, LeaseRecord, QuorumRecord, Record, Released, View};
use crate::{Epoch, Incarnation, MachineId, Name, Nonce, Span};
use alloc::vec;
use alloc::vec::Vec;

/// So many reigns may have been that the member never heard of. No number of theirs is given twice.
pub const MARGIN: u32 = 100;

/// What must be in the store, beside what `view` has: the way to the copy's timeline, a reign beyond all that can have been and
/// given back, and a rule that lets just this copy begin the next one. `None` if nobody can say which reigns the copy's
/// timelines belong to, as after a promotion by hand.
pub fn records(
    view: &View,
    me: &Name,
    saved: &PersistentState,
    data: &Data,
    ttl: Span,
    mark: Nonce,
) -> Option<Vec<Record>> {
    let highest = saved.highest.max(data.position.epoch).max(view.highest_epoch());
    released_at(Epoch(highest.0.checked_add(MARGIN)?), me, saved, data, ttl, mark)
}

/// The same records for a data directory that begins a cluster. No epoch can have been forgotten, so the first leader
/// takes the next timeline number, or the one after `used` if another server is known to have reached that.
pub fn adopted(
    used: Epoch,
    me: &Name,
    saved: &PersistentState,
    data: &Data,
    ttl: Span,
    mark: Nonce,
) -> Option<Vec<Record>> {
    let epoch = saved.highest.max(data.position.epoch).max(used);
    let own = saved.lineage.iter().find(|(known, _)| *known == epoch);
    released_at(epoch, me, saved, data, ttl, own.map_or(mark, |(_, nonce)| *nonce))
}

fn released_at(
    epoch: Epoch,
    me: &Name,
    saved: &PersistentState,
    data: &Data,
    ttl: Span,
    mark: Nonce,
) -> Option<Vec<Record>> {
    let position = data.position;
    if saved.is_promoted_by_hand() || !data.forks.contains_key(&position.epoch) {
        return None;
    }
    let step = |(epoch, fork): (&Epoch, &_)| {
        let (_, nonce) = saved.lineage.iter().find(|(known, _)| known == epoch)?;
        // Who led then isn't known any more.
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
        Record::Reign(LeaseRecord {
            epoch,
            holder,
            boot,
            machine,
            nonce: mark,
            ttl,
            suspect_after,
            released,
        }),
        Record::Beat(Heartbeat { epoch, end: position.lsn, mark }),
        Record::Rule(QuorumRecord {
            epoch: position.epoch,
            leader: me.clone(),
            leader_copy: saved.copy,
            quorum: Quorum::default(),
        }),
    ]);
    Some(records)
}
