//! What the worker knows about its stanza, and the events with which jobs change that.

use super::RETRY_DELAY;
use crate::backup::catalog::BackupSet;
use crate::backup::coverage::Coverage;
use crate::backup::report::Report;
use tokio::time::Instant;

#[derive(Default)]
pub(super) struct State {
    /// The backups when the repository was last readable.
    pub taken: Vec<BackupSet>,
    /// The repository was readable, but had no such stanza.
    pub is_missing: bool,
    /// When the stanza may next be created or annotated.
    pub next_change: Option<Instant>,
    /// When the present gap was found.
    pub gap_found: Option<i64>,
    /// The label of the last backup whose manifest a listing has read.
    pub readable: Option<String>,
    /// The parts of the report that come from events.
    pub report: Report,
}

pub(super) enum Event {
    /// The stanza has these backups.
    Read(Vec<BackupSet>),
    /// The stanza cannot be used.
    Unusable {
        error: String,
        is_missing: bool,
    },
    /// The stanza could not be created or annotated.
    ChangeFailed,
    /// Why a backup that is due cannot begin, if it cannot.
    Waits(Option<String>),
    /// The step of the backup in progress, or its end.
    Progress(Option<String>),
    /// A listing that has begun at the time `found` has this result, and has read the manifest of the backup
    /// `readable`.
    Listed {
        coverage: Coverage,
        found: i64,
        readable: Option<String>,
    },
    ListingFailed(String),
}

impl State {
    pub(super) fn apply(&mut self, event: Event) {
        match event {
            Event::Read(backups) => {
                self.taken = backups;
                self.is_missing = false;
                self.report.is_checked = true;
                self.report.repository_error = None;
            }
            Event::Unusable { error, is_missing } => {
                if self.report.repository_error.as_ref() != Some(&error) {
                    tracing::warn!(error, "this member cannot use the backup repository");
                }
                self.is_missing = is_missing;
                self.report.is_checked = true;
                self.report.repository_error = Some(error);
            }
            Event::ChangeFailed => self.next_change = Some(Instant::now() + RETRY_DELAY),
            Event::Waits(reason) => self.report.waits = reason,
            Event::Progress(step) => self.report.progress = step,
            Event::Listed { coverage, found, readable } => {
                self.readable = readable;
                self.record_coverage(coverage, found);
            }
            Event::ListingFailed(error) => self.report.listing_error = Some(error),
        }
    }

    /// Only a primary with a backup reports what can be recovered.
    pub(crate) fn forget_coverage(&mut self) {
        self.record_coverage(Coverage::default(), 0);
    }

    fn record_coverage(&mut self, coverage: Coverage, found: i64) {
        if coverage.gap != self.report.gap {
            self.gap_found = coverage.gap.as_ref().map(|_| found);
            if let Some(gap) = &coverage.gap {
                tracing::warn!(
                    gap,
                    "the newest commits cannot be recovered from the backups; taking a backup"
                );
            }
        }
        if self.report.other_writer.is_none()
            && let Some(evidence) = &coverage.other_writer
        {
            tracing::warn!(evidence, "another cluster writes to this cluster's stanza; see `primacy doctor`");
        }
        self.report.other_writer = coverage.other_writer;
        self.report.listing_error = None;
        self.report.gap = coverage.gap;
        self.report.recoverable = coverage.periods;
    }
}
