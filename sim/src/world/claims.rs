//! Decides from the store and the data directories whether a host may begin a new epoch. The node's own reason plays no part.

use super::event::HostId;
use super::state::World;
use primacy_core::store::{Key, LeaseRecord, QuorumRecord, Record, Txn};
use primacy_core::{DataDirId, Name};

impl World {
    /// Whether this transaction begins an epoch for a host that has no right to it. Only the records that it compares count,
    /// because all others could have changed while it was in flight.
    pub(crate) fn is_unelected(&self, host: HostId, txn: &Txn) -> bool {
        let view = &self.store.view;
        let (Some(record), Some(lease)) = (&view.quorum_record, &view.lease) else { return false };
        let claims = |put: &Record| matches!(put, Record::Lease(next) if next.epoch > lease.epoch);
        if !txn.put.iter().any(claims) || self.record.may_elect_any_member() || self.is_standby_cluster() {
            return false;
        }
        let me = self.setup.name(host);
        let is_listed = record.quorum.acks == 0
            && record.quorum.members.contains_key(me)
            && compares(txn, &Key::WalSeal(me.clone()));
        let is_fenced = [Key::Lease, Key::Heartbeat, Key::Quorum].iter().all(|key| compares(txn, key));
        !(is_fenced
            && (is_listed
                || self.is_elected_by_seals(host, txn)
                || self.has_all_commits(host, txn, record, lease)))
    }

    /// Whether a transaction compares so many valid WAL seals that every commit is on one of their members. A seal is valid if it is
    /// newer than the quorum record, comes from a listed data directory, and is not ahead of this host's.
    pub(crate) fn is_elected_by_seals(&self, host: HostId, txn: &Txn) -> bool {
        let (view, me) = (&self.store.view, self.setup.name(host));
        let (Some(record), Some(lease)) = (&view.quorum_record, &view.lease) else { return false };
        let own = view.wal_seals.get(me).map(|seal| seal.position);
        let backs = |(name, data_dir): &(&Name, &DataDirId)| {
            let same = view.members.get(*name).is_none_or(|member| member.copy == **data_dir);
            let is_valid = view.wal_seals.get(*name).is_some_and(|seal| {
                let present = seal.held && seal.epoch == lease.epoch && seal.revision > record.revision;
                present && seal.copy == **data_dir && Some(seal.position) <= own
            });
            same && is_valid
                && [Key::WalSeal, Key::Member].iter().all(|key| compares(txn, &key((*name).clone())))
        };
        let (members, acks) = (&record.quorum.members, record.quorum.acks);
        members.contains_key(me) && members.iter().filter(backs).count() + acks > members.len()
    }

    /// Whether a host needs no election: it was the last leader, has WAL of a later epoch, or has all WAL of a leader that has shut down.
    fn has_all_commits(&self, host: HostId, txn: &Txn, record: &QuorumRecord, lease: &LeaseRecord) -> bool {
        let data = self.hosts[usize::from(host)].postgres.data.as_ref();
        let released = lease.released.as_ref().and_then(|released| released.end);
        let is_newer = data.is_some_and(|data| data.timelines.iter().any(|it| it.epoch > record.epoch));
        let is_handed_over = released.is_some_and(|end| data.is_some_and(|data| data.end >= end));
        // The data directory may have changed since an earlier agent sent the claim. No agent will then promote it.
        let machine = &self.hosts[usize::from(host)];
        let is_awaited = |put: &Record| matches!(put, Record::Lease(next) if next.boot == machine.boot);
        let is_abandoned = machine.node().is_none() || !txn.put.iter().any(is_awaited);
        let may_have_had = is_abandoned && (released.is_some() || lease.epoch > record.epoch);
        record.leader == *self.setup.name(host) || is_newer || is_handed_over || may_have_had
    }
}

fn compares(txn: &Txn, key: &Key) -> bool {
    txn.compare.iter().any(|(compared, _)| compared == key)
}

#[cfg(test)]
mod tests {
    use crate::world::fixtures::{epoch, with_primary};
    use primacy_core::quorum::Quorum;
    use primacy_core::store::{Key, LeaseRecord, QuorumRecord, Record, Txn, WalSeal};
    use primacy_core::{DataDirId, Epoch, Lsn, Position, Revision};
    use std::sync::Arc;

    #[test]
    fn claim_must_compare_enough_valid_seals() {
        let mut world = with_primary();
        epoch(&mut world, 1, None);
        let mut record = QuorumRecord::clone(&world.store.view.quorum_record.as_ref().unwrap().value);
        record.quorum =
            Quorum { members: [("b".into(), DataDirId(2)), ("c".into(), DataDirId(3))].into(), acks: 1 };
        Arc::make_mut(&mut world.store.view).put(Record::Quorum(record), Revision(9));
        let lease = LeaseRecord { epoch: Epoch(2), ..world.lease_record().unwrap().clone() };
        let electors =
            ["b", "c"].into_iter().flat_map(|name| [Key::WalSeal(name.into()), Key::Member(name.into())]);
        let keys = electors.chain([Key::Lease, Key::Heartbeat, Key::Quorum]);
        let txn =
            Txn { compare: keys.map(|key| (key, Revision(0))).collect(), put: vec![Record::Lease(lease)] };
        let mut lacks = |name: &str, data_dir, lsn, revision| {
            let position = Position { epoch: Epoch(1), lsn: Lsn(lsn) };
            let (member, data_dir) = (name.into(), DataDirId(data_dir));
            let seal = WalSeal { member, epoch: Epoch(1), held: true, position, copy: data_dir };
            Arc::make_mut(&mut world.store.view).put(Record::WalSeal(seal), Revision(revision));
            world.is_unelected(1, &txn)
        };
        assert!(lacks("b", 2, 5, 10), "both members must seal");
        assert!(lacks("c", 4, 5, 11), "the seal is from another data directory");
        assert!(lacks("c", 3, 6, 12), "the seal is ahead of the claimant");
        assert!(lacks("c", 3, 5, 8), "the seal is older than the quorum record");
        assert!(!lacks("c", 3, 5, 13));
        for at in 0..txn.compare.len() {
            let mut fewer = txn.clone();
            let (key, _) = fewer.compare.remove(at);
            assert!(world.is_unelected(1, &fewer), "{key:?} is not compared");
        }
        Arc::make_mut(&mut world.store.view).wal_seals.clear();
        assert!(!world.is_unelected(0, &txn), "the last leader needs no seals");
    }
}
