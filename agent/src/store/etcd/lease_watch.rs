//! Follows the lease record and the member keys for a client that is not a member.

use super::client::{EtcdClient, entry};
use crate::host::clock::now;
use crate::store::backend::{Backend as _, Entry, StoreError};
use crate::store::directory::Member;
use crate::store::paths::Meaning;
use crate::store::records::decode;
use primacy_core::Time;
use primacy_core::store::{Key, LeaseRecord, Record};
use primacy_etcd::{Event, Instant, Keys, Notice};
use std::time::Duration;
use tokio::time::timeout_at;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// A key that a read has found or a watch has reported.
#[derive(Clone, Debug)]
pub enum Sighting {
    /// The lease record, which was current at some time after the given one.
    Lease(LeaseRecord, Time),
    /// A member key, with the member's name.
    Member(String, Member),
}

impl EtcdClient {
    /// Reports the lease record and the member keys, and then their changes for `period`. The caller repeats this, so that a
    /// stalled watch hides a change only until the next read.
    ///
    /// # Errors
    /// If the read fails or the watch ends early.
    pub async fn follow_lease(
        &self,
        period: Duration,
        mut report: impl FnMut(Vec<Sighting>),
    ) -> Result<(), StoreError> {
        let asked = now();
        let (entries, revision) = self.get_all(REQUEST_TIMEOUT).await?;
        report(entries.iter().filter_map(|entry| self.sighting(entry, asked)).collect());
        let (keys, end) = (Keys::prefix(self.paths.prefix.clone()), Instant::now() + period);
        let mut watch = self.etcd.watch(keys, revision + 1, Instant::now() + REQUEST_TIMEOUT).await?;
        while let Ok(notice) = timeout_at(end, watch.next()).await {
            match notice {
                Notice::Events(batch) => {
                    let written = batch.events.into_iter().filter_map(|event| match event {
                        Event::Put { entry: put, .. } => self.sighting(&entry(put), asked),
                        Event::Delete { .. } => None,
                    });
                    let written: Vec<_> = written.collect();
                    if !written.is_empty() {
                        report(written);
                    }
                }
                Notice::Alive => {}
                Notice::Compacted { .. } => break,
                Notice::Lost(loss) => return Err(StoreError::new(loss.to_string(), false)),
            }
        }
        Ok(())
    }

    fn sighting(&self, entry: &Entry, asked: Time) -> Option<Sighting> {
        match self.paths.meaning(&entry.key) {
            Meaning::Member(name) => Some(Sighting::Member(name, serde_json::from_slice(&entry.value).ok()?)),
            Meaning::Record(key @ Key::Reign) => match decode(&key, &entry.key, &entry.value) {
                Ok(Record::Reign(lease)) => Some(Sighting::Lease(lease, asked)),
                _ => None,
            },
            _ => None,
        }
    }
}
