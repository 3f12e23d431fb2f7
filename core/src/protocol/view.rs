//! A snapshot of the store's records.

use super::records::{
    EpochRecord, Heartbeat, Initialize, Key, Leader, LeaseRecord, Member, QuorumRecord, Record, Switchover,
    WalSeal,
};
use super::status::SyncRole;
use crate::types::{Config, Epoch, Name, Revision, Strict};
use alloc::collections::BTreeMap;
use alloc::sync::Arc;

/// A record with the revision of its last write.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Versioned<T> {
    /// The revision, which is never 0.
    pub revision: Revision,
    /// The record. It is shared because views are cloned often.
    pub value: Arc<T>,
}

impl<T> core::ops::Deref for Versioned<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.value
    }
}

/// All records at one revision of the store, or as assembled by a node from reads and watch events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct View {
    /// The store revision up to which this view is current.
    pub as_of: Revision,
    /// See [`Initialize`].
    pub initialize: Option<Versioned<Initialize>>,
    /// See [`LeaseRecord`].
    #[cfg_attr(feature = "serde", serde(rename = "reign"))]
    pub lease: Option<Versioned<LeaseRecord>>,
    /// See [`Heartbeat`].
    #[cfg_attr(feature = "serde", serde(rename = "beat"))]
    pub heartbeat: Option<Versioned<Heartbeat>>,
    /// See [`QuorumRecord`].
    #[cfg_attr(feature = "serde", serde(rename = "rule"))]
    pub quorum_record: Option<Versioned<QuorumRecord>>,
    /// See [`Switchover`].
    pub switchover: Option<Versioned<Switchover>>,
    /// See [`Leader`].
    pub leader: Option<Versioned<Leader>>,
    /// See [`EpochRecord`].
    #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::types::epoch_map"))]
    pub epochs: BTreeMap<Epoch, Versioned<EpochRecord>>,
    /// See [`WalSeal`].
    #[cfg_attr(feature = "serde", serde(rename = "pledges"))]
    pub wal_seals: BTreeMap<Name, Versioned<WalSeal>>,
    /// See [`Member`].
    pub members: BTreeMap<Name, Versioned<Member>>,
}

impl View {
    /// The epoch of the lease record; 0 if there is none.
    #[inline]
    pub fn epoch(&self) -> Epoch {
        self.lease.as_ref().map_or(Epoch(0), |reign| reign.epoch)
    }

    /// The highest epoch in any record.
    pub fn highest_epoch(&self) -> Epoch {
        let recorded = self.epochs.last_key_value().map_or(Epoch(0), |(epoch, _)| *epoch);
        recorded.max(self.epoch())
    }

    /// A member's part in synchronous replication according to the quorum record.
    pub fn sync_role(&self, name: &Name) -> Option<SyncRole> {
        let quorum = &self.quorum_record.as_ref().filter(|record| record.quorum.acks > 0)?.quorum;
        let listed = quorum.members.get(name) == Some(&self.members.get(name)?.copy);
        if listed {
            Some(if quorum.acks >= quorum.members.len() { SyncRole::Sync } else { SyncRole::Quorum })
        } else {
            None
        }
    }

    /// The revision of a record, for use in a transaction's comparison; 0 if the record is absent.
    pub fn revision(&self, key: &Key) -> Revision {
        fn of<T>(at: Option<&Versioned<T>>) -> Revision {
            at.map_or(Revision(0), |at| at.revision)
        }
        match key {
            Key::Initialize => of(self.initialize.as_ref()),
            Key::Lease => of(self.lease.as_ref()),
            Key::Heartbeat => of(self.heartbeat.as_ref()),
            Key::Quorum => of(self.quorum_record.as_ref()),
            Key::Switchover => of(self.switchover.as_ref()),
            Key::Leader => of(self.leader.as_ref()),
            Key::Epoch(epoch) => of(self.epochs.get(epoch)),
            Key::WalSeal(name) => of(self.wal_seals.get(name)),
            Key::Member(name) => of(self.members.get(name)),
        }
    }

    /// Stores a record unless the view has a newer revision of it.
    pub fn put(&mut self, record: Record, revision: Revision) {
        if revision < self.revision(&record.key()) {
            return;
        }
        fn at<T>(revision: Revision, value: T) -> Versioned<T> {
            Versioned { revision, value: Arc::new(value) }
        }
        match record {
            Record::Initialize(v) => self.initialize = Some(at(revision, v)),
            Record::Lease(v) => self.lease = Some(at(revision, v)),
            Record::Heartbeat(v) => self.heartbeat = Some(at(revision, v)),
            Record::Quorum(v) => self.quorum_record = Some(at(revision, v)),
            Record::Switchover(v) => self.switchover = Some(at(revision, v)),
            Record::Leader(v) => self.leader = Some(at(revision, v)),
            Record::Epoch(v) => drop(self.epochs.insert(v.epoch, at(revision, v))),
            Record::WalSeal(v) => drop(self.wal_seals.insert(v.member.clone(), at(revision, v))),
            Record::Member(v) => drop(self.members.insert(v.name.clone(), at(revision, v))),
        }
        self.as_of = self.as_of.max(revision);
    }

    /// Whether commits block while fewer standbys are available than `config` asks for.
    pub fn is_strict(&self, config: &Config) -> bool {
        match config.strict {
            Strict::Off => false,
            Strict::On => true,
            Strict::Automatic => self.heartbeat.as_ref().is_some_and(|heartbeat| heartbeat.strict),
        }
    }

    /// Copies each record of `other` that is not older than this view's. At equal revisions `other` wins,
    /// because a restored store reuses revisions for different values.
    pub fn merge(&mut self, other: View) {
        fn newer<T>(known: &mut Option<Versioned<T>>, other: Option<Versioned<T>>) {
            let revision = known.as_ref().map_or(Revision(0), |at| at.revision);
            if other.as_ref().is_some_and(|at| at.revision >= revision) {
                *known = other;
            }
        }
        fn newer_each<K: Ord, T>(known: &mut BTreeMap<K, Versioned<T>>, other: BTreeMap<K, Versioned<T>>) {
            for (key, at) in other {
                if known.get(&key).is_none_or(|known| at.revision >= known.revision) {
                    known.insert(key, at);
                }
            }
        }
        newer(&mut self.initialize, other.initialize);
        newer(&mut self.lease, other.lease);
        newer(&mut self.heartbeat, other.heartbeat);
        newer(&mut self.quorum_record, other.quorum_record);
        newer(&mut self.switchover, other.switchover);
        newer(&mut self.leader, other.leader);
        newer_each(&mut self.epochs, other.epochs);
        newer_each(&mut self.wal_seals, other.wal_seals);
        newer_each(&mut self.members, other.members);
        self.as_of = self.as_of.max(other.as_of);
    }
}
