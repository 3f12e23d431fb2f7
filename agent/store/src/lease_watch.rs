//! Follows the lease record and the member keys for a client that is not a member.

use crate::backend::{Backend as _, Entry, News, StoreError};
use crate::client::StoreClient;
use crate::paths::Meaning;
use crate::records::directory::Member;
use crate::records::node::decode;
use primacy_core::Time;
use primacy_core::store::{Key, LeaseRecord, Record};
use primacy_member::host::clock::{now, span};
use std::time::Duration;
use tokio::time::timeout;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// A key that a read has found or a watch has reported.
#[derive(Clone, Debug)]
pub enum Sighting {
    /// The lease record, which was current at some time after the given one.
    Lease(LeaseRecord, Time),
    /// A member key, with the member's name.
    Member(String, Member),
}

impl StoreClient {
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
        let mut position = Some(revision);
        let watch = self.watch(
            &mut position,
            || span(period),
            REQUEST_TIMEOUT,
            |news| {
                let News::Changed(_, changes) = news else { return };
                let written: Vec<_> =
                    changes.iter().filter_map(|(_, entry)| self.sighting(entry.as_ref()?, asked)).collect();
                if !written.is_empty() {
                    report(written);
                }
            },
        );
        // A watch that cannot resume needs only the next read.
        timeout(period, watch).await.ok().filter(|_| position.is_some()).map_or(Ok(()), Err)
    }

    fn sighting(&self, entry: &Entry, asked: Time) -> Option<Sighting> {
        match self.paths().meaning(&entry.key) {
            Meaning::Member(name) => Some(Sighting::Member(name, serde_json::from_slice(&entry.value).ok()?)),
            Meaning::Record(key @ Key::Lease) => match decode(&key, &entry.key, &entry.value) {
                Ok(Record::Lease(lease)) => Some(Sighting::Lease(lease, asked)),
                _ => None,
            },
            _ => None,
        }
    }
}
