//! A member's WAL archive status, for operators and for the other members.

use crate::host::clock::unix_seconds;
use primacy_core::archive::{Ledger, Segments};
use primacy_core::{Epoch, Position};
use serde::{Deserialize, Serialize};

/// The field of a new primary's member key that is set while its `archive_command` is still empty.
pub const HELD_FIELD: &str = "archiver_held";

/// The field of a primary's member key with the [`PromotedSite`] to which it is about to give way.
pub const PROMOTED_SITE_FIELD: &str = "promoted_site";

/// Another site's promotion, as the archive shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromotedSite {
    /// The timeline that it has begun.
    pub timeline: Epoch,
    /// The switch point.
    pub fork: Position,
}

/// The field `archive` of the member key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiveStatus {
    /// The number of local files that are not known to be archived.
    pub pending_files: u64,
    /// The total size of the pending segments.
    pub pending_bytes: u64,
    /// When the oldest pending file was written, in seconds since 1970.
    pub pending_since: Option<u64>,
    /// The number of failed archiving attempts of PostgreSQL and of this agent.
    pub failures: u64,
    /// The current problem and its remedy.
    pub error: Option<String>,
    /// The files that this member knows to be archived.
    pub ledger: Ledger,
    /// The pending segments that this member has.
    pub held: Segments,
    /// This member can archive its `held` segments, so other members need not.
    pub uploads: bool,
    /// The segments that PostgreSQL has archived on this member with `archive_mode = always`.
    #[serde(skip_serializing_if = "Segments::is_empty")]
    pub archived: Segments,
    /// No command is known that reads the archive.
    #[serde(skip)]
    pub unreadable: bool,
}

impl ArchiveStatus {
    /// The fields that the REST API shows to operators.
    pub fn summary(&self) -> serde_json::Value {
        serde_json::json!(self.report())
    }

    /// The same fields as a struct.
    pub fn report(&self) -> super::member::Archive {
        let ArchiveStatus { pending_files, pending_bytes, failures, unreadable, .. } = *self;
        let lag_seconds = self.lag_seconds();
        let error = self.error.clone();
        super::member::Archive { pending_files, pending_bytes, lag_seconds, failures, error, unreadable }
    }

    /// The age of the oldest pending file, in seconds.
    pub fn lag_seconds(&self) -> u64 {
        self.pending_since.map_or(0, |since| unix_seconds().saturating_sub(since))
    }
}
