//! One consistent read of a cluster's keys, and the offline changes that commands base on it.

use super::directory::Contents;
use super::hosts;
use super::node::{self, InvalidRecordLog};
use super::patroni_keys;
use crate::backend::{Backend, Entry, StoreError, Write};
use crate::paths::{Meaning, Paths};
use futures_util::future::join_all;
use primacy_core::Lsn;
use primacy_core::store::{Key, Record, View};
use primacy_os::format;
use std::collections::BTreeMap;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// A cluster's state at one store revision.
#[derive(Default)]
pub struct Snapshot {
    /// Patroni's keys and the members' reports.
    pub contents: Contents,
    /// The end of the primary's WAL according to its last heartbeat; 0 if there is no heartbeat.
    pub wal_end: Lsn,
    /// The core's records; empty if an essential record is invalid.
    pub view: View,
    /// The revision of each key.
    pub revisions: BTreeMap<Vec<u8>, i64>,
}

/// The reason why a [`Snapshot`] could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The store did not answer.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A newer release wrote the record under this key.
    #[error("{0}: {1}")]
    NewerFormat(String, format::Newer),
}

impl Snapshot {
    /// Reads all keys of the cluster.
    ///
    /// # Errors
    /// If the store is unreachable, or a record has a newer format, which this release must not overwrite.
    pub async fn read(store: &impl Backend) -> Result<Snapshot, ReadError> {
        let (entries, revision) = store.get_all(REQUEST_TIMEOUT).await?;
        Snapshot::decode(store.paths(), entries, revision)
    }

    /// Decodes the cluster's keys as they were at `revision`.
    pub fn decode(paths: &Paths, entries: Vec<Entry>, revision: i64) -> Result<Snapshot, ReadError> {
        let mut snapshot = Snapshot::default();
        for entry in &entries {
            snapshot.revisions.insert(entry.key.clone(), entry.revision);
            let Meaning::Record(key) = paths.meaning(&entry.key) else { continue };
            format::check(&entry.value).map_err(|newer| {
                ReadError::NewerFormat(String::from_utf8_lossy(&entry.key).into_owned(), newer)
            })?;
            if let Ok(Record::Heartbeat(heartbeat)) = node::decode(&key, &entry.key, &entry.value) {
                snapshot.wal_end = heartbeat.end;
            }
        }
        snapshot.contents.replace_all(paths, &entries);
        snapshot.view =
            node::view(paths, &entries, revision, &InvalidRecordLog::default()).unwrap_or_default();
        Ok(snapshot)
    }

    /// The members of the cluster whose agent has no key.
    pub fn absent_members(&self) -> Vec<String> {
        let recorded = self.view.members.keys().map(ToString::to_string);
        recorded.filter(|name| !self.contents.members.contains_key(name)).collect()
    }

    /// Those that are absent because they were removed. One whose record cannot be read does not count.
    pub async fn removed_members(&self, store: &impl Backend) -> Vec<String> {
        let checks = self.absent_members().into_iter().map(async |name| {
            hosts::is_removed(store, &self.view, &name).await.unwrap_or(false).then_some(name)
        });
        join_all(checks).await.into_iter().flatten().collect()
    }

    /// Whether the store has no key of this cluster.
    pub fn is_empty(&self) -> bool {
        self.revisions.is_empty()
    }

    /// Writes `records` atomically. Returns false, and writes nothing, if one of their keys has changed since this
    /// snapshot.
    ///
    /// # Errors
    /// If the store did not confirm the transaction.
    pub async fn write_records(&self, store: &impl Backend, records: &[Record]) -> Result<bool, StoreError> {
        let mut expected = Vec::new();
        let mut writes = Vec::new();
        for record in records {
            let key = store.paths().of(&record.key());
            expected.push(self.unchanged(key.clone()));
            writes.push(Write::Put(key, node::encode(record)));
            if let Record::Initialize(initialize) = record {
                let (key, value) = patroni_keys::initialize(store.paths(), initialize.system);
                writes.push(Write::Put(key, value));
            }
        }
        store.compare_and_swap(expected, writes, REQUEST_TIMEOUT).await
    }

    /// Deletes all keys of the cluster. Returns false, and deletes nothing, if a leader has written a heartbeat since
    /// this snapshot.
    ///
    /// # Errors
    /// If the store did not confirm the transaction.
    pub async fn delete_cluster(&self, store: &impl Backend) -> Result<bool, StoreError> {
        let no_heartbeat = vec![self.unchanged(store.paths().of(&Key::Heartbeat))];
        let delete = vec![Write::DeletePrefix(store.paths().prefix.clone())];
        store.compare_and_swap(no_heartbeat, delete, REQUEST_TIMEOUT).await
    }

    /// The condition that `key` is still as in this snapshot.
    pub(crate) fn unchanged(&self, key: String) -> (String, i64) {
        let revision = self.revisions.get(key.as_bytes()).copied().unwrap_or(0);
        (key, revision)
    }
}
