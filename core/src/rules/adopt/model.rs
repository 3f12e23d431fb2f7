//! Invariant I21: adopting a data directory reports all of its WAL that the cluster lacks, and reports no loss for a
//! standby whose WAL the cluster has.
//!
//! Each round generates two data directories from before the migration. The faults are replication lag, a stale former
//! primary, and split-brain promotions to the same timeline number. The check knows which server wrote each piece of
//! WAL; the policy sees only timeline numbers and switch points.

use crate::instance::{Data, PersistentState};
use crate::models::*;
use crate::policy::adopt::{self, FreshIds};
use crate::store::{EpochRecord, LeaseRecord, Record, View};
use crate::{DataDirId, Epoch, Lsn, Nonce, Position, Revision, Span, SystemId, rebuild};
use std::sync::Arc;

/// The true history of a data directory.
#[derive(Clone)]
struct History {
    /// For timelines 1, 2, ...: the LSN at which it begins, and the server that wrote it.
    timelines: Vec<(u64, u64)>,
    end: u64,
}

impl History {
    /// Promotes a server with a new identity at the end of the WAL, and lets it write.
    fn promote(&mut self, rng: &mut Rng) {
        self.timelines.push((self.end, rng.next_u64()));
        self.end += rng.between(1, 8);
    }

    fn writer_at(&self, lsn: u64) -> Option<u64> {
        self.timelines.iter().rfind(|(start, _)| *start <= lsn && lsn < self.end).map(|(_, writer)| *writer)
    }

    fn data(&self) -> Data {
        let at = |epoch, lsn| Position { epoch: Epoch(epoch), lsn: Lsn(lsn) };
        let forks =
            (1..).zip(&self.timelines).map(|(epoch, (start, _))| (Epoch(epoch), at(epoch - 1, *start)));
        let position = at(self.timelines.len() as u32, self.end);
        Data { system: SystemId(7), position, forks: Arc::new(forks.collect()) }
    }
}

fn check(rng: &mut Rng) -> Result<(), String> {
    let mut first = History { timelines: Vec::new(), end: 0 };
    for _ in 0..rng.between(1, 3) {
        first.promote(rng);
    }
    let (other, was_standby) = other_member(&first, rng);
    let view = start_cluster(&first.data(), rng).ok_or("the first data directory was refused")?;

    let data = other.data();
    let fresh = fresh_ids(rng);
    let saved = adopt::adopted_state(&view, &PersistentState::default(), &data, was_standby, fresh);
    let reported = adopt::loss_start(&view, &saved, &data).map(|start| start.lsn.0);
    match ((0..other.end).find(|lsn| other.writer_at(*lsn) != first.writer_at(*lsn)), reported) {
        (Some(lost), reported) if reported.is_none_or(|start| start > lost) => Err(format!(
            "the cluster lacks an adopted member's WAL from {}, and that is not reported",
            Lsn(lost)
        )),
        (None, Some(start)) if was_standby => {
            Err(format!("a loss from {} is reported for a standby whose WAL the cluster has", Lsn(start)))
        }
        _ => Ok(()),
    }
}

/// Another member of the old cluster, and whether it was a standby.
fn other_member(first: &History, rng: &mut Rng) -> (History, bool) {
    let count = rng.between(1, first.timelines.len() as u64) as usize;
    let start = first.timelines[count - 1].0;
    let left_at = first.timelines.get(count).map_or(first.end, |(next, _)| *next);
    let end = if rng.permille(500) { left_at } else { rng.between(start + 1, left_at + 3) };
    let mut other = History { timelines: first.timelines[..count].to_vec(), end };
    // A standby of a split-brain primary is not generated: its files can be identical to those of a regular standby.
    let promoted = rng.permille(400);
    if promoted {
        other.promote(rng);
    }
    (other, !promoted && rng.permille(700))
}

/// The store after `data` has been adopted first, before or after its member has become the leader.
fn start_cluster(data: &Data, rng: &mut Rng) -> Option<View> {
    let mut view = View::default();
    let saved = adopt::adopted_state(&view, &PersistentState::default(), data, false, fresh_ids(rng));
    let used = Epoch(data.position.epoch.0 + u32::from(rng.permille(300)));
    let records = rebuild::adopted(used, &"first".into(), &saved, data, Span::secs(5), fresh_ids(rng).nonce)?;
    for record in records {
        view.put(record, Revision(1));
    }
    if rng.permille(500) {
        let epoch = Epoch(used.0 + 1);
        let nonce = fresh_ids(rng).nonce;
        let lease = LeaseRecord { epoch, nonce, released: None, ..LeaseRecord::clone(view.lease.as_ref()?) };
        let fork = if rng.permille(700) { Some(data.position) } else { None };
        let record = EpochRecord { epoch, holder: lease.holder.clone(), nonce, fork, checkpointed: false };
        view.put(Record::Lease(lease), Revision(2));
        view.put(Record::Epoch(record), Revision(2));
    }
    Some(view)
}

fn fresh_ids(rng: &mut Rng) -> FreshIds {
    FreshIds { data_dir: DataDirId(rng.next_u64().max(1)), nonce: Nonce(rng.next_u64().max(1)) }
}

#[test]
fn no_adopted_wal_is_lost_unreported() {
    for_seeds(|seed| rounds(Rng::new(seed), check));
}
