//! A simulated etcd: records with revisions, and transactions over them. Network faults are modelled
//! elsewhere.

use primacy_core::Revision;
use primacy_core::store::{Leader, Record, Request, Response, Txn, TxnResult, View};
use std::sync::Arc;

/// The state of the store.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Store {
    /// All records, at their revisions.
    pub view: Arc<View>,
    /// Whether the store has a quorum.
    pub up: bool,
}

impl Default for Store {
    fn default() -> Store {
        let view = View { as_of: Revision(1), ..View::default() };
        Store { view: Arc::new(view), up: true }
    }
}

impl Store {
    /// Applies a request. Returns the response, and the revision and records of a committed write.
    pub fn answer(&mut self, request: &Request) -> (Response, Option<(Revision, Vec<Record>)>) {
        match request {
            Request::Read => (Response::Read(Some(View::clone(&self.view))), None),
            Request::Transact(txn) => {
                if !self.would_commit(txn) {
                    return (Response::Transact(TxnResult::Refused(View::clone(&self.view))), None);
                }
                let written = self.commit(txn);
                (Response::Transact(TxnResult::Committed(written.0)), Some(written))
            }
        }
    }

    pub(crate) fn would_commit(&self, txn: &Txn) -> bool {
        txn.compare.iter().all(|(key, revision)| self.view.revision(key) == *revision)
    }

    fn commit(&mut self, txn: &Txn) -> (Revision, Vec<Record>) {
        let mut records = txn.put.clone();
        records.extend(self.mirror(&records));
        (self.write(&records), records)
    }

    /// Maintains the Patroni-compatible leader key: it is written with each lease record and each heartbeat
    /// that finds it missing, and deleted on release. It is attached to an etcd lease, so it may also vanish
    /// at any time.
    fn mirror(&self, records: &[Record]) -> Option<Record> {
        let known = self.view.leader.as_ref().and_then(|leader| leader.name.clone());
        let lease = records.iter().find_map(|record| match record {
            Record::Lease(lease) => Some(lease),
            _ => None,
        });
        let has_heartbeat = records.iter().any(|record| matches!(record, Record::Heartbeat(_)));
        let name = match (lease, &self.view.lease) {
            (Some(lease), _) => lease.released.is_none().then(|| lease.holder.clone()),
            (None, Some(lease)) if has_heartbeat => lease.released.is_none().then(|| lease.holder.clone()),
            (None, _) => return None,
        };
        (name != known).then_some(Record::Leader(Leader { name }))
    }

    /// Deletes the Patroni-compatible leader key. Returns the write, or `None` if the key was absent.
    pub(crate) fn drop_leader(&mut self) -> Option<(Revision, Vec<Record>)> {
        self.view.leader.as_ref().and_then(|leader| leader.name.as_ref())?;
        let records = vec![Record::Leader(Leader { name: None })];
        Some((self.write(&records), records))
    }

    pub(super) fn write(&mut self, records: &[Record]) -> Revision {
        let view = Arc::make_mut(&mut self.view);
        let revision = Revision(view.as_of.0 + 1);
        view.as_of = revision;
        for record in records {
            view.put(record.clone(), revision);
        }
        revision
    }
}
