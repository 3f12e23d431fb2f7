//! Keeps pending WAL on this member until it is archived, and no longer.

use super::archiver::{Archiver, query_deadline};
use super::survey::{Survey, number};
use crate::fencing::environment;
use primacy_core::archive::{History, retain_from};
use primacy_core::instance::Instance;
use primacy_member::host::clock::now;
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_postgres::archive::{Kind, Marker, WalFile};
use primacy_postgres::{Error, Instant};
use std::time::Duration;

/// The interval at which the retention slot is checked while its target position does not change.
const SLOT_CHECK: Duration = Duration::from_secs(10);

/// The maximum number of segments that are copied to the spool directory in one tick.
const COPIES_MAX: u64 = 8;

impl Archiver {
    pub(super) async fn retain_wal(self) {
        let mut advanced = None;
        let mut checked = Instant::now();
        let errors = LogRateLimiter::default();
        let shortage = LogRateLimiter::default();
        loop {
            let survey = self.next_survey().await;
            let unspooled = || survey.pending.iter().filter(|file| !file.spooled);
            let oldest = unspooled().filter_map(number).min();
            // A former primary may hold the only copy of its queued segments. That queue no longer grows, so all
            // of it is retained.
            let own = unspooled().filter(|file| file.marker == Marker::Ready).filter_map(number);
            let from = own.fold(retain_from(oldest, survey.current, survey.inventory.wal_free), u64::min);
            if oldest.is_some_and(|oldest| oldest < from) && shortage.is_due(now(), "space").is_some() {
                tracing::warn!(
                    "not enough disk space to retain all unarchived WAL; repair archiving on the leader"
                );
            }
            let wanted = Some((from, survey.current, survey.data_dir_id));
            // This comes first, because a checkpoint can queue a segment as soon as the slot has released it.
            let excluded = self.exclude_replaced(&survey).await;
            let mut result = Ok(());
            if self.accepts_sql() && (advanced != wanted || checked.elapsed() >= SLOT_CHECK) {
                let retained = survey.archive.retain(from, survey.current, query_deadline()).await;
                advanced = wanted;
                checked = Instant::now();
                result = retained.map(|first| self.state().retained = Some((first, survey.data_dir_id)));
            }
            if let Err(error) = result
                .and(excluded)
                .and(self.remove_archived(&survey).await)
                .and(self.protect(&survey, from).await)
                && self.current().is_some()
                && errors.is_due(now(), &error.to_string()).is_some()
            {
                tracing::warn!(%error, "could not update the retention of unarchived WAL; retrying");
            }
        }
    }

    pub(super) fn accepts_sql(&self) -> bool {
        let accepts = |instance: &Instance| {
            matches!(instance, Instance::Primary { .. } | Instance::Standby { ready: true, .. })
        };
        self.status.node_is(|node| accepts(node.instance()))
    }

    fn retained(&self, survey: &Survey) -> Option<u64> {
        self.state()
            .retained
            .filter(|(_, data_dir_id)| *data_dir_id == survey.data_dir_id)
            .map(|(first, _)| first)
    }

    /// Whether the slot protects this file from recycling.
    pub(super) fn is_retained(&self, survey: &Survey, file: &WalFile) -> bool {
        self.retained(survey).zip(number(file)).is_some_and(|(first, number)| first <= number)
    }

    /// Copies pending segments to the spool directory if the retention slot does not protect them, or if they
    /// would keep the slot from advancing.
    async fn protect(&self, survey: &Survey, from: u64) -> Result<(), Error> {
        let segments = survey.pending.iter().filter(|file| !file.spooled && number(file) >= Some(from));
        let names = segments.clone().map(|file| file.name.clone()).collect();
        let exposed = |file: &&WalFile| file.marker == Marker::Ready || !self.is_retained(survey, file);
        let exposed: Vec<_> = segments.filter(|file| !survey.is_queued(file)).filter(exposed).collect();
        survey.archive.record_retention(self.retained(survey), names).await?;
        for (file, _) in exposed.into_iter().zip(0..survey.spool_room().min(COPIES_MAX)) {
            if self.current().is_some() {
                survey.archive.spool(&file.name).await?;
            }
        }
        Ok(())
    }

    /// Keeps PostgreSQL from archiving the old timeline's segment with a switch point. A former primary can
    /// still have that file without a status entry. After `pg_rewind`, it continues with diverged WAL.
    async fn exclude_replaced(&self, survey: &Survey) -> Result<(), Error> {
        for file in &survey.inventory.files {
            if file.marker != Marker::None || !survey.is_replaced(file) {
                continue;
            }
            if self.current().is_none_or(|now| now.data_dir_id != survey.data_dir_id) {
                break;
            }
            survey.archive.exclude(&file.name).await?;
        }
        Ok(())
    }

    /// Does the same before a rewound server starts. With `archive_mode = always`, its first restartpoint can queue
    /// that segment before the next survey.
    pub(crate) async fn exclude_rewound(&self) {
        if let Err(error) = self.try_exclude_rewound().await {
            tracing::warn!(%error, "could not keep the WAL that the rewind has discarded out of the archive");
        }
    }

    async fn try_exclude_rewound(&self) -> Result<(), Error> {
        let Some(history) = self.status.node().and_then(|node| History::elected(node.view())) else {
            return Ok(());
        };
        let archive = self.postgres.archive(environment(), query_deadline()).await?;
        if !archive.is_always() {
            return Ok(());
        }
        for file in archive.inventory(|_| false).await?.files {
            let Some(number) = number(&file) else { continue };
            let owner = history.owner(number, archive.segment_size());
            if file.marker == Marker::None && file.timeline < owner.0 {
                archive.exclude(&file.name).await?;
            }
        }
        Ok(())
    }

    /// Removes archived files from the spool and from PostgreSQL's queue, where a duplicate would block the archiver.
    async fn remove_archived(&self, survey: &Survey) -> Result<(), Error> {
        let archive = &survey.archive;
        let ledger = self.state().persistent.ledger.clone();
        for file in &survey.inventory.files {
            if !file.spooled && file.marker != Marker::Ready {
                continue;
            }
            if ledger.timeline != survey.history.timeline()
                || self.current().is_none_or(|now| now.data_dir_id != survey.data_dir_id)
            {
                break;
            }
            let archived = match file.kind {
                Kind::Segment(number) => survey.is_elected(file) && ledger.segments.contains(number),
                Kind::History => file.timeline <= ledger.histories.0,
                Kind::Auxiliary => false,
            };
            let diverged = !survey.is_elected(file) && file.timeline < ledger.timeline.0;
            if file.spooled && file.kind != Kind::History && (diverged || file.written.is_none()) {
                let path = match archive.quarantine(&file.name).await {
                    // An earlier call may already have moved the file, because the survey can be older than
                    // that call.
                    Err(Error::Io { why, .. }) if why.kind() == std::io::ErrorKind::NotFound => continue,
                    result => result?,
                };
                tracing::info!(path = %path.display(), "WAL file is not part of the elected history; not archiving it");
            } else if archived {
                // With `archive_mode = always`, each member may have its own archive, so leave the file in
                // PostgreSQL's queue even if another member has archived it.
                if !archive.is_always() {
                    archive.dequeue(&file.name).await?;
                }
                archive.unspool(&file.name).await?;
            }
        }
        Ok(())
    }
}
