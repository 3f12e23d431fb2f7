//! Encodes the core's records as JSON values, and builds the core's view from a read of the store.
//!
//! Of Patroni's keys, only `initialize` affects a decision: without Primacy's own record beside it, another manager
//! created the cluster.

use crate::backend::Entry;
use crate::paths::{Meaning, Paths};
use primacy_core::store::{Initialize, Key, Leader, Record, Versioned, View};
use primacy_core::{Epoch, Incarnation, Name, Revision, SystemId};
use primacy_core::{Span, Time};
use primacy_member::host::clock::now;
use primacy_os::format;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// A record whose value cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid value of {key} in the store: {reason}")]
pub struct InvalidRecord {
    /// The full key.
    pub key: String,
    /// The decoding error.
    pub reason: String,
    /// Whether the core must stop making decisions. Otherwise the record is ignored.
    pub essential: bool,
}

/// Whether the record determines which member may accept writes or which history the data belongs to. Without any
/// other record, only information about one member is missing.
fn is_essential(key: &Key) -> bool {
    match key {
        Key::Initialize | Key::Lease | Key::Heartbeat | Key::Quorum | Key::Epoch(_) => true,
        Key::Switchover | Key::Leader | Key::WalSeal(_) | Key::Member(_) => false,
    }
}

/// Logs each problem with a key once, or once a minute if the key is essential, although reads and the watch encounter it repeatedly. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct InvalidRecordLog(Arc<Mutex<BTreeMap<String, (InvalidRecord, Time)>>>);

impl InvalidRecordLog {
    /// Logs `invalid` and returns true, unless it is the problem last logged for its key.
    pub fn report(&self, invalid: InvalidRecord) -> bool {
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_recent = |at: Time| !invalid.essential || now().since(at) < Span::secs(60);
        if logged.get(&invalid.key).is_some_and(|(last, at)| *last == invalid && is_recent(*at)) {
            return false;
        }
        if invalid.essential {
            tracing::error!(
                "{invalid}; no election or lease decision is possible until it is repaired. If a newer agent wrote it, \
                 install that version here; otherwise restore the previous value (etcdctl get --rev)"
            );
        } else {
            tracing::warn!(
                "{invalid}; ignoring this key. If a newer agent wrote it, install that version here; otherwise delete \
                 it (etcdctl del {})",
                invalid.key
            );
        }
        logged.insert(invalid.key.clone(), (invalid, now()));
        true
    }
}

/// Encodes a record as the value of its key.
pub fn encode(record: &Record) -> Vec<u8> {
    let encoded = match record {
        Record::Initialize(v) => format::encode(v),
        Record::Lease(v) => format::encode(v),
        Record::Heartbeat(v) => format::encode(v),
        Record::Quorum(v) => format::encode(v),
        Record::Switchover(v) => format::encode(v),
        Record::Leader(v) => Ok(v.name.as_ref().map(|name| name.as_str().into()).unwrap_or_default()),
        Record::Epoch(v) => format::encode(v),
        Record::WalSeal(v) => format::encode(v),
        Record::Member(v) => format::encode(v),
    };
    // The core's types have text keys and plain values only, so they always have a JSON form.
    encoded.unwrap_or_default()
}

/// Decodes the value of `key`. `path` is the full key, for the error message.
pub fn decode(key: &Key, path: &[u8], value: &[u8]) -> Result<Record, InvalidRecord> {
    fn json<T: serde::de::DeserializeOwned>(value: &[u8], record: fn(T) -> Record) -> Result<Record, String> {
        format::decode(value).map(record).map_err(|error| error.to_string())
    }
    let record = match key {
        Key::Initialize => json(value, Record::Initialize),
        Key::Lease => json(value, Record::Lease),
        Key::Heartbeat => json(value, Record::Heartbeat),
        Key::Quorum => json(value, Record::Quorum),
        Key::Switchover => json(value, Record::Switchover),
        Key::Leader => Ok(Record::Leader(Leader { name: std::str::from_utf8(value).ok().map(Name::from) })),
        Key::Epoch(_) => json(value, Record::Epoch),
        Key::WalSeal(_) => json(value, Record::WalSeal),
        Key::Member(_) => json(value, Record::Member),
    };
    let record = record.and_then(|record| match record.key() == *key {
        true => Ok(record),
        false => Err("the record belongs under another key".to_owned()),
    });
    let record = record.and_then(|record| match has_last_epoch(&record) {
        false => Ok(record),
        true => Err("its epoch is PostgreSQL's highest timeline ID, so no epoch can follow it".to_owned()),
    });
    // A record in a newer format always counts as essential. Otherwise it would be ignored, and could then be
    // overwritten.
    record.map_err(|reason| InvalidRecord {
        key: String::from_utf8_lossy(path).into_owned(),
        reason,
        essential: is_essential(key) || format::check(value).is_err(),
    })
}

/// Whether the record has the highest possible epoch, which would leave no number for the next leader.
fn has_last_epoch(record: &Record) -> bool {
    match record {
        Record::Lease(lease) => lease.epoch == Epoch(u32::MAX),
        Record::Epoch(epoch) => epoch.epoch == Epoch(u32::MAX),
        Record::Initialize(_)
        | Record::Heartbeat(_)
        | Record::Quorum(_)
        | Record::Switchover(_)
        | Record::Leader(_)
        | Record::WalSeal(_)
        | Record::Member(_) => false,
    }
}

/// Decodes all records of a read at revision `as_of`. Invalid records that are not essential are logged and omitted.
pub fn view(
    paths: &Paths,
    entries: &[Entry],
    as_of: i64,
    log: &InvalidRecordLog,
) -> Result<View, InvalidRecord> {
    let mut view = View::default();
    let mut initialized = None;
    for entry in entries {
        match paths.meaning(&entry.key) {
            Meaning::Record(key) => match decode(&key, &entry.key, &entry.value) {
                Ok(record) => view.put(record, revision(entry.revision)),
                Err(invalid) if invalid.essential => return Err(invalid),
                Err(invalid) => drop(log.report(invalid)),
            },
            Meaning::Initialized => initialized = Some(entry),
            Meaning::Member(_)
            | Meaning::History
            | Meaning::Dynamic
            | Meaning::ScheduledSwitchover
            | Meaning::Note(_)
            | Meaning::Other => {}
        }
    }
    if let (None, Some(entry)) = (&view.initialize, initialized) {
        view.initialize = Some(Versioned {
            revision: revision(entry.revision),
            value: Arc::new(foreign_initialize(entry)),
        });
    }
    view.as_of = revision(as_of);
    Ok(view)
}

/// The record that stands for an `initialize` key written by another cluster manager.
fn foreign_initialize(entry: &Entry) -> Initialize {
    let system = std::str::from_utf8(&entry.value).ok().and_then(|text| text.parse().ok()).map(SystemId);
    Initialize { by: Name::from(""), boot: Incarnation(0), system, foreign: true }
}

/// Converts a store revision to the core's type. Store revisions are positive, so the conversion is exact.
pub fn revision(revision: i64) -> Revision {
    Revision(u64::try_from(revision).unwrap_or_default())
}
