//! The state of managed backups, as this member sees it.

use serde::{Deserialize, Serialize};

/// The field `primacy.backup` of `GET /patroni`. Times are in seconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Report {
    /// Whether this member has tried to read the repository yet.
    pub is_checked: bool,
    /// Why this member cannot use the repository, with the remedy.
    pub repository_error: Option<String>,
    /// When the newest backup ended.
    pub newest: Option<i64>,
    /// There is no backup, or the newest is older than twice its interval.
    pub is_overdue: bool,
    /// The newest backup has pages with a wrong checksum.
    pub has_page_errors: bool,
    /// Why this primary cannot begin a backup that is due.
    pub waits: Option<String>,
    /// The current step of a backup on this member.
    pub progress: Option<String>,
    /// The cluster's backups.
    pub backups: Results,
    /// The cluster's verifications.
    pub verifications: Results,
}

/// The results of one kind of job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Results {
    /// The member that runs one.
    pub running_on: Option<String>,
    /// When the last successful one ended.
    pub succeeded: Option<i64>,
    /// The number of failures since then.
    pub failures: u64,
    /// The last of those failures.
    pub error: Option<String>,
}
