//! Translates the core's transactions into writes of its records and of Patroni's keys, for any store.

use super::directory::Directory;
use super::node;
use super::patroni_keys::{self, PROMOTED};
use crate::backend::{LeaseId, Write};
use crate::paths::Paths;
use primacy_core::store::{Key, Record, Txn};
use primacy_core::{Lsn, Revision};
use primacy_member::host::clock::calendar_now;
use primacy_member::settings::live::LiveSettings;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;

/// The minimum interval at which heartbeats also write Patroni's `status` key. etcd keeps every revision until it is
/// compacted, so each write costs space.
const STATUS_INTERVAL: Duration = Duration::from_secs(2);

/// An unchanged `status` is rewritten after this long, in case it was deleted.
const STATUS_REFRESH: Duration = Duration::from_secs(60);

/// The condition that the record `key` still has `revision`.
pub(crate) fn unchanged(paths: &Paths, key: &Key, revision: Revision) -> (String, i64) {
    (paths.of(key), i64::try_from(revision.0).unwrap_or(i64::MAX))
}

/// Whether `txn` requires that the cluster does not exist yet.
pub(crate) fn bootstraps(txn: &Txn) -> bool {
    txn.compare.iter().any(|(key, revision)| *key == Key::Initialize && revision.0 == 0)
}

/// Translates the transactions of one member.
pub(crate) struct Translator {
    paths: Paths,
    settings: LiveSettings,
    directory: Directory,
    /// The position last written to `status`, and when.
    status: Cell<Option<(Lsn, Instant)>>,
}

impl Translator {
    pub(crate) fn new(paths: Paths, settings: LiveSettings, directory: Directory) -> Translator {
        Translator { paths, settings, directory, status: Cell::default() }
    }

    /// The revision that each key must have.
    pub(crate) fn conditions(&self, txn: &Txn) -> Vec<(String, i64)> {
        let records = txn.compare.iter().map(|(key, revision)| unchanged(&self.paths, key, *revision));
        // Patroni claims a new cluster by creating only its own `initialize` key, so a bootstrap requires that key to be absent, too.
        let claims = bootstraps(txn) && txn.put.iter().any(|record| matches!(record, Record::Initialize(_)));
        records.chain(claims.then(|| (self.paths.patroni("initialize"), 0))).collect()
    }

    /// No key is written twice. Without a `lease`, Patroni's `leader` key is left to the publisher.
    pub(crate) fn writes(&self, txn: &Txn, lease: Option<LeaseId>) -> Vec<Write> {
        let mut writes = Vec::new();
        for record in &txn.put {
            if !matches!(record, Record::Leader(_)) {
                writes.push(Write::Put(self.paths.of(&record.key()), node::encode(record)));
            }
            writes.extend(self.patroni_key(record, txn, lease));
        }
        writes.extend(
            self.extended_history(&txn.put).map(|entries| patroni_keys::history(&self.paths, &entries)),
        );
        writes
    }

    /// Makes the next heartbeat write `status`, because the last transaction may not have done so.
    pub(crate) fn note_failure(&self) {
        self.status.set(None);
    }

    /// The change of Patroni's keys that corresponds to `record`.
    fn patroni_key(&self, record: &Record, txn: &Txn, lease: Option<LeaseId>) -> Option<Write> {
        let paths = &self.paths;
        let settings = self.settings.get();
        match record {
            Record::Initialize(initialize) => {
                let (key, value) = patroni_keys::initialize(paths, initialize.system);
                Some(Write::Put(key, value))
            }
            Record::Lease(record) if record.released.is_some() => Some(Write::Delete(paths.of(&Key::Leader))),
            Record::Lease(record) if record.holder == settings.name => {
                Some(patroni_keys::leader(paths, &record.holder, lease?))
            }
            Record::Heartbeat(heartbeat) => {
                let due = self.status.get().is_none_or(|(end, at)| {
                    at.elapsed() >= if end == heartbeat.end { STATUS_REFRESH } else { STATUS_INTERVAL }
                });
                (due || txn.put.len() > 1).then(|| {
                    self.status.set(Some((heartbeat.end, Instant::now())));
                    patroni_keys::status(
                        paths,
                        &self.directory.slots.borrow(),
                        heartbeat.end,
                        settings.site.as_deref(),
                    )
                })
            }
            Record::Quorum(quorum) => Some(patroni_keys::sync_key(paths, quorum, settings.core.acks > 0)),
            Record::Lease(_)
            | Record::Epoch(_)
            | Record::Switchover(_)
            | Record::Leader(_)
            | Record::WalSeal(_)
            | Record::Member(_) => None,
        }
    }

    /// Patroni's history with the timeline switches in `written` appended; `None` if they add nothing.
    fn extended_history(&self, written: &[Record]) -> Option<Vec<Value>> {
        let contents = self.directory.get();
        let mut history = Cow::from(&contents.history);
        for record in written {
            let Record::Epoch(epoch) = record else { continue };
            let Some(fork) = epoch.fork.filter(|fork| fork.epoch.0 > 0) else { continue };
            if history.iter().all(|entry| entry[0] != json!(fork.epoch)) {
                history.to_mut().push(json!([fork.epoch, fork.lsn, PROMOTED, calendar_now(), epoch.holder]));
            }
        }
        (history.len() > contents.history.len()).then(|| contents.truncate_history(history.into_owned()))
    }
}
