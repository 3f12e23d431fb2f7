//! The records through which the members run each backup and each verification once.

use primacy_member::status::Notes;
use primacy_store::backend::{Backend, StoreError};
use primacy_store::records::hosts::{read, write};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A kind of job. Each has one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Queue {
    Backups,
    Verifications,
    /// The checks of the repository's checksums.
    Checks,
}

/// The state of one kind of job. Times are in seconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The number of the last request of an operator.
    pub requested: u64,
    /// The number of the last request for a full backup.
    pub full_requested: u64,
    /// The number of the last request for which a job has ended.
    pub answered: u64,
    /// The job that runs, or was interrupted.
    pub claim: Option<Claim>,
    /// The highest epoch in which a job was claimed. A former leader can claim none.
    pub epoch: u32,
    /// When the last job ended.
    pub ended: i64,
    /// Its result or its error.
    pub message: String,
    /// The number of failures since the last success.
    pub failures: u64,
    /// When the last successful job ended.
    pub succeeded: Option<i64>,
    /// The stanza and the repository of that job.
    pub location: String,
    /// The other locations of successful jobs.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub earlier_locations: BTreeSet<String>,
    /// The last job was a check of the checksums that was completed, and has found damage.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_found_damage: bool,
}

/// A member's claim to a job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Claim {
    pub member: String,
    /// The time for which the job was scheduled.
    pub scheduled: i64,
    /// The number of the last request that it answers.
    pub request: u64,
}

impl Queue {
    fn note(self) -> &'static str {
        match self {
            Queue::Backups => "jobs/backup",
            Queue::Verifications => "jobs/verification",
            Queue::Checks => "jobs/check",
        }
    }

    /// The record among the notes that the agent watches.
    pub fn find(self, notes: &Notes) -> Record {
        notes.get(self.note()).and_then(|note| Record::deserialize(note).ok()).unwrap_or_default()
    }

    /// Applies `change` to the stored record, again if another client was faster. Writes nothing if
    /// it returns `None`.
    ///
    /// # Errors
    /// If the store is unreachable or did not confirm the write.
    pub async fn update<T>(
        self,
        store: &impl Backend,
        mut change: impl FnMut(&mut Record) -> Option<T>,
    ) -> Result<Option<T>, StoreError> {
        let key = store.paths().note(self.note());
        loop {
            let (record, revision) = read::<Record>(store, key.clone()).await?;
            let mut record = record.unwrap_or_default();
            let Some(result) = change(&mut record) else { return Ok(None) };
            if write(store, key.clone(), &record, revision).await? {
                return Ok(Some(result));
            }
        }
    }
}
