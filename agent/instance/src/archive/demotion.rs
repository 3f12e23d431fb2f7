//! Completes the archive after the demotion of a cluster.
//!
//! PostgreSQL never archives the segment with the shutdown checkpoint. Another site that replicates from the archive needs it: if
//! that site were promoted at an earlier position, this cluster could not follow it.

use super::archiver::{Archiver, TICK, lookup_deadline, query_deadline};
use super::foreign::{newest, shared_timelines};
use super::foreign_use::Foreign;
use crate::fencing::environment;
use primacy_core::archive::History;
use primacy_core::policy::standby_cluster::is_standby_cluster;
use primacy_core::{Epoch, Node, Position};
use primacy_member::host::clock::{IDLE_TICK, now, tick};
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_postgres::archive::{Archive, Kind, Marker, WalFile, history_name};
use primacy_postgres::{Error, Instant};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long the start of the demoted server waits for the archive. The upload then continues in the background.
const START_DELAY_MAX: Duration = Duration::from_secs(30);

impl Archiver {
    /// Archives the end of the WAL if this member was the primary of a cluster that has just been demoted.
    pub(super) async fn finish_timeline(&self) {
        if let Some((history, end)) = self.unfinished_timeline() {
            let finished = timeout(START_DELAY_MAX, self.upload_final_wal(&history, end)).await;
            if !matches!(finished, Ok(Ok(true))) {
                tracing::warn!(
                    "the WAL up to {end} is not archived yet; do not promote a site that depends on the archive"
                );
            }
        }
    }

    /// Retries a failed upload, and drops the retention slot, which nothing advances in a standby cluster.
    pub(super) async fn maintain_standby_cluster(self) {
        let mut released = None;
        let errors = LogRateLimiter::default();
        let mut interval = TICK;
        loop {
            tick(interval).await;
            let key = |node: &Node| {
                is_standby_cluster(node.view()).then(|| (node.view().epoch(), node.persistent_state().copy))
            };
            let current = self.status.node().as_deref().and_then(key);
            interval = if current.is_some() { TICK } else { IDLE_TICK };
            if current.is_none() || !self.accepts_sql() || self.status.activity.get().is_some() {
                continue;
            }
            let result = async {
                if let Some((history, end)) = self.unfinished_timeline()
                    && !self.upload_final_wal(&history, end).await?
                {
                    sleep(TICK * 10).await;
                }
                if released != current {
                    self.postgres
                        .archive(environment(), query_deadline())
                        .await?
                        .release(query_deadline())
                        .await?;
                    released = current;
                }
                Ok::<(), Error>(())
            };
            if let Err(error) = result.await {
                if errors.is_due(now(), &error.to_string()).is_some() {
                    tracing::warn!(%error, "could not complete the WAL archive after the demotion; retrying");
                }
                sleep(TICK * 10).await;
            }
        }
    }

    /// The history and the end of the timeline that this standby leader wrote, until all of it is archived.
    fn unfinished_timeline(&self) -> Option<(History, Position)> {
        let finished = self.state().persistent.finished;
        let node =
            self.status.node().filter(|node| node.lease().is_some() && is_standby_cluster(node.view()))?;
        let end = node.instance().data()?.position;
        let record = node.view().epochs.get(&end.epoch)?;
        let wrote =
            record.holder == self.me && node.persistent_state().lineage.contains(&(end.epoch, record.nonce));
        Some((
            History::of(node.view(), end.epoch)
                .filter(|_| wrote && finished.is_none_or(|done| done.epoch != end.epoch))?,
            end,
        ))
    }

    /// The first timeline that a leader has reported as another server's, and that is still in the archive.
    async fn reported_conflict(&self, archive: &Archive, history: &History) -> Option<Foreign> {
        for timeline in shared_timelines(&self.directory, || Some(history.clone())) {
            if !matches!(archive.history(timeline.0, lookup_deadline()).await, Ok(None)) {
                return Some(Foreign::Same(timeline));
            }
            self.note_foreign(timeline, false);
        }
        None
    }

    /// Archives the queued files and then the last segment. Returns whether the archive has them all.
    async fn upload_final_wal(&self, history: &History, end: Position) -> Result<bool, Error> {
        let archive = self.postgres.archive(environment(), query_deadline()).await?;
        if archive.is_enabled() && archive.uses_library() {
            tracing::warn!(
                "archive_library cannot archive the last WAL segment; the other site must stream the WAL up to {end}"
            );
        } else if archive.is_enabled() && archive.has_command() {
            let unconfirmed = self.state().persistent.ledger.unconfirmed(history, archive.segment_size());
            let mut files = final_files(&archive, history, end, &unconfirmed).await?;
            let is_queued =
                files.iter().any(|file| file.kind == Kind::History && file.timeline == end.epoch.0);
            let conflict = match self.reported_conflict(&archive, history).await {
                None => self.find_conflict(&archive, history, is_queued).await,
                reported => reported,
            };
            let foreign = conflict.or(newest(&archive, end.epoch).await.1);
            // The other site's history owns the WAL from its switch point on.
            let precedes = |file: &WalFile| match (foreign, file.kind) {
                (Some(Foreign::Site(_, fork)), Kind::Segment(number)) => {
                    file.timeline == fork.timeline && number < fork.lsn / archive.segment_size()
                }
                (foreign, _) => foreign.is_none(),
            };
            for file in files.extract_if(.., |file| !precedes(file)).collect::<Vec<_>>() {
                archive.dequeue(&file.name).await?;
            }
            let names: Vec<_> = files.into_iter().map(|file| file.name).collect();
            // A standby recycles WAL that is not archived.
            for name in &names {
                archive.spool(name).await?;
            }
            for name in &names {
                let by: Instant = self.state().push_deadline();
                if !self.confirm(&archive, name, archive.push(name, by).await).await {
                    return Ok(false);
                }
                if let Some(timeline) = unconfirmed.iter().find(|timeline| history_name(timeline.0) == *name)
                {
                    self.state().persistent.ledger.accept(history, archive.segment_size(), *timeline);
                }
                archive.dequeue(name).await?;
                archive.unspool(name).await?;
            }
            if foreign.is_none() && !self.complete_histories(&archive, history).await {
                return Ok(false);
            }
            match foreign {
                None => tracing::info!("archived all WAL of the demoted cluster, up to {end}"),
                Some(_) => tracing::info!(
                    "another site has taken over the archive; not archiving the WAL up to {end}"
                ),
            }
        }
        self.state().persistent.finished = Some(end);
        Ok(true)
    }
}

/// The history file of a timeline precedes its segments, so the refusal of one that is `unconfirmed` keeps them out of the archive.
async fn final_files(
    archive: &Archive,
    history: &History,
    end: Position,
    unconfirmed: &[Epoch],
) -> Result<Vec<WalFile>, Error> {
    let size = archive.segment_size();
    let last = end.lsn.0.saturating_sub(1) / size;
    let is_due = |file: &WalFile| {
        let queued = file.spooled || file.marker == Marker::Ready;
        match file.kind {
            Kind::Segment(number) => {
                history.owner(number, size).0 == file.timeline && (number == last || queued && number < last)
            }
            Kind::History if file.timeline == end.epoch.0 => queued,
            Kind::History => unconfirmed.contains(&Epoch(file.timeline)),
            Kind::Auxiliary => false,
        }
    };
    Ok(archive.inventory(|_| false).await?.files.into_iter().filter(is_due).collect())
}
