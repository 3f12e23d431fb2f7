//! Replaces the data of a whole cluster by a restored or upgraded copy.
//!
//! One transaction writes a released lease, a quorum record that lets only the copies lead next, and a mark with the copy's timeline.
//! That timeline is above all earlier ones, so each member can tell at any later time whether its data directory was replaced.

use super::{adopt, rebuild, reservation, standby_cluster};
use crate::protocol::instance::{Data, PersistentState};
use crate::protocol::quorum::Quorum;
use crate::protocol::records::{
    EpochRecord, Heartbeat, LeaseRecord, QuorumRecord, Record, Released, WalSeal,
};
use crate::protocol::view::View;
use crate::types::{Config, DataDirId, Epoch, Incarnation, MachineId, Name, Nonce, Span};
use alloc::vec::Vec;

pub use crate::protocol::operation::RESTORED;

/// The mark of the last restore, unless the cluster has got another history since. It has the form of a withdrawn WAL seal of the
/// member [`RESTORED`], which agents of every version can read and no election counts.
pub(crate) fn mark(view: &View) -> Option<&WalSeal> {
    let mark = view.wal_seals.values().find(|seal| seal.member.as_str() == RESTORED)?;
    let is_outdated = rebuild::last_epoch(view) > mark.epoch
        || standby_cluster::is_standby_cluster(view)
        || standby_cluster::is_promoted_since(view, mark.epoch);
    if is_outdated { None } else { Some(mark) }
}

/// The member that has the copy, until a leader has been activated on it.
pub fn awaited_source(view: &View) -> Option<&Name> {
    let mark = mark(view)?;
    view.quorum_record.as_ref().filter(|record| record.epoch == mark.epoch).map(|record| &record.leader)
}

/// The ID of the copy that `member` is to install, until a leader has been activated.
pub(crate) fn awaited_copy(view: &View, member: &Name) -> Option<DataDirId> {
    let record = awaited_source(view).and(view.quorum_record.as_ref())?;
    (record.leader == *member)
        .then_some(record.leader_copy)
        .or_else(|| record.quorum.members.get(member).copied())
}

/// Whether a restore or an upgrade has replaced the data directory with this state.
pub fn has_replaced(view: &View, saved: &PersistentState) -> bool {
    mark(view).zip(saved.lineage.last()).is_some_and(|(mark, (newest, _))| *newest < mark.epoch)
}

/// The highest timeline number that the cluster has used or reserved. A copy must be on a higher one.
pub fn highest_used(view: &View) -> Epoch {
    view.highest_epoch().max(reservation::reserved(view))
}

/// The records that make `copy` the cluster's data. It has the ID `data_dir` on the member with this `config`, and the members of
/// `quorum` have it too.
pub(crate) fn records(
    view: &View,
    config: &Config,
    copy: &Data,
    data_dir: DataDirId,
    quorum: Quorum,
) -> Vec<Record> {
    let source = &config.me;
    let ttl = config.ttl;
    let position = copy.position;
    let epoch = copy.position.epoch;
    let mut nonce = Nonce(0);
    let mut records = Vec::new();
    for (timeline, derived) in adopt::derived_lineage(copy) {
        let fork = copy.forks.get(&timeline).copied();
        nonce = derived;
        if view.epochs.get(&timeline).is_none_or(|known| known.fork != fork) {
            records.push(Record::Epoch(EpochRecord {
                epoch: timeline,
                holder: "".into(),
                nonce,
                fork,
                checkpointed: true,
            }));
        }
    }
    let boot = Incarnation(0);
    let machine = MachineId(0);
    let suspect_after = Span::ZERO;
    let released = Some(Released { end: Some(position.lsn), to: Some(source.clone()) });
    records.extend([
        Record::Lease(LeaseRecord {
            epoch,
            holder: source.clone(),
            boot,
            machine,
            nonce,
            ttl,
            suspect_after,
            released,
        }),
        Record::Heartbeat(Heartbeat::new(epoch, position.lsn, nonce)),
        Record::Quorum(QuorumRecord { epoch, leader: source.clone(), leader_copy: data_dir, quorum }),
        Record::WalSeal(WalSeal { member: RESTORED.into(), epoch, held: false, position, copy: data_dir }),
    ]);
    records
}
