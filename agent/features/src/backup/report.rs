//! The state of managed backups, as this member sees it.

use primacy_member::status::{MemberStatus, Topic};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The field `primacy.backup` of `GET /patroni`. Times are in seconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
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
    /// The cluster's checks of the repository's checksums.
    pub checks: Results,
    /// When the last of those ended, if it has found damage.
    pub damage_found: Option<i64>,
    /// A full backup has been taken since then.
    pub is_damage_bypassed: bool,
    /// On the primary: the periods to which a recovery is possible, oldest first, as of its last
    /// listing of the repository.
    pub recoverable: Vec<Period>,
    /// On the primary: why the newest archived commit cannot be recovered.
    pub gap: Option<String>,
    /// On the primary: why its last listing of the repository has failed.
    pub listing_error: Option<String>,
    /// On the primary: what shows that another cluster writes to the stanza.
    pub other_writer: Option<String>,
}

/// How long a gap is reported after a backup has closed it, in seconds.
const GAP_MEMORY: i64 = 86_400;

/// The report of this member, which the backup thread writes; `None` unless backups are set up.
pub type OwnReport = Arc<Topic<Option<Report>>>;

impl Report {
    /// The report in a member's `status`, if it has one.
    pub fn of(status: &MemberStatus) -> Option<Report> {
        Report::deserialize(status.primacy.backup.as_ref()?).ok()
    }

    /// The last period that cannot be recovered, if it has ended less than a day before `now`.
    pub fn recent_gap(&self, now: i64) -> Option<Period> {
        let [.., before, after] = self.recoverable.as_slice() else { return None };
        (now - after.from < GAP_MEMORY).then(|| Period::new(before.to, after.from))
    }
}

/// A period of time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Period {
    /// Its start.
    pub from: i64,
    /// Its end.
    pub to: i64,
}

impl Period {
    /// The period between two times.
    pub fn new(from: i64, to: i64) -> Period {
        Period { from, to }
    }
}

/// The results of one kind of job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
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
