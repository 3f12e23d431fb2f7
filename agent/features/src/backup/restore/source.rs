//! Finds the stanza from which a copy is restored, and the programs that can recover it.

use super::{POLL_INTERVAL, Site};
use crate::backup::catalog::{Archive, Stanza};
use crate::backup::protocol::Mark;
use crate::backup::restore_plan::{CLOCK_MARGIN, Lineage};
use crate::backup::target::Target;
use anyhow::{Context as _, ensure};
use primacy_member::settings::backup::stanza_generation;
use primacy_postgres::{Version, segment_name};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the archive may stay unchanged while the primary's last segment is awaited.
const ARCHIVE_PATIENCE: Duration = Duration::from_secs(30);

/// How long a segment is awaited after a later one has been archived.
const UPLOAD_PATIENCE: Duration = Duration::from_secs(10);

/// The time limit for asking a program for its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(30);

impl Site<'_> {
    /// Changes to the stanza from before a major upgrade, if only that has a backup before `target`.
    ///
    /// # Errors
    /// If the repository cannot be read.
    pub async fn look_before_upgrade(&mut self, target: &Target) -> anyhow::Result<()> {
        let Target::Time(time) = target else { return Ok(()) };
        let reaches = |stanza: &Stanza| stanza.backups.first().is_some_and(|it| it.ended < time.as_second());
        let Some(present) = self.tool.stanza().await?.filter(|stanza| !reaches(stanza)) else {
            return Ok(());
        };
        let stanzas = self.tool.stanzas().await?;
        let earlier = stanzas.iter().filter(|stanza| present.is_upgrade_of(stanza) && reaches(stanza));
        let Some(old) = earlier.max_by_key(|it| stanza_generation(&it.name)) else { return Ok(()) };
        // The present stanza's first backups may have expired instead.
        let last_archived = self.tool.archive(old).await?.segments.into_values().max();
        if last_archived.is_some_and(|last| time.as_second() <= last + CLOCK_MARGIN) {
            let Stanza { name, version, .. } = old;
            (self.progress)(&format!(
                "warning: {target} is before a major upgrade, so the copy is of PostgreSQL {version}. For \
                 other targets in that period, pass --stanza {name}"
            ));
            self.tool.backup.stanza.clone_from(name);
        }
        Ok(())
    }

    /// Reads the stanza, once it has the WAL up to `mark` or receives no more.
    pub(super) async fn stanza(&self, mark: Option<Mark>) -> anyhow::Result<Stanza> {
        let location = self.tool.backup.location();
        let mut last = String::new();
        let mut changed = Instant::now();
        loop {
            let stanza = self.tool.stanza().await?.with_context(|| format!("there is no {location}"))?;
            ensure!(!stanza.backups.is_empty(), "{location} has no backup yet; see `primacy backup run`");
            let Some(Mark { end, .. }) = mark else { return Ok(stanza) };
            let awaited = segment_name(end.timeline, end.lsn - 1, stanza.segment_size());
            // Another cluster may have archived higher names.
            if stanza.last_segment >= awaited && self.tool.has_segment(&stanza, &awaited).await? {
                return Ok(stanza);
            }
            if stanza.last_segment != last && stanza.last_segment < awaited {
                last.clone_from(&stanza.last_segment);
                changed = Instant::now();
            }
            if changed.elapsed() > ARCHIVE_PATIENCE {
                (self.progress)(
                    "warning: the primary's last WAL does not reach the archive; `primacy doctor` shows why",
                );
                return Ok(stanza);
            }
            sleep(POLL_INTERVAL.max(changed.elapsed() / 10)).await;
        }
    }

    /// Lists the WAL of `stanza`, once the segments before `mark` that are still being uploaded have arrived.
    pub(super) async fn archive(&self, stanza: &Stanza, mark: Option<Mark>) -> anyhow::Result<Archive> {
        let began = Instant::now();
        loop {
            let archive = self.tool.archive(stanza).await?;
            let Some(Mark { end, .. }) = mark.filter(|_| self.tool.archives_in_parallel()) else {
                return Ok(archive);
            };
            let lineage = Lineage::of(&archive, &stanza.backups, end.timeline);
            let has_gap = lineage.ranges().last().is_some_and(|range| range.missing_segment.is_some());
            if !has_gap || began.elapsed() > UPLOAD_PATIENCE {
                return Ok(archive);
            }
            sleep(5 * POLL_INTERVAL).await;
        }
    }

    /// The directory of the server programs for the major version of `stanza`.
    pub(super) async fn programs_for(&self, stanza: &Stanza) -> anyhow::Result<PathBuf> {
        let version = Version::parse(&stanza.version)?;
        if Version::of_binaries(&self.bin_dir, Instant::now() + VERSION_TIMEOUT).await? == version {
            return Ok(self.bin_dir.clone());
        }
        self.settings.postgres.find_programs(version, None).with_context(|| {
            format!(
                "the backups are of PostgreSQL {version}; install that version, or restore them on another \
                 host with `primacy init --from-backup REPOSITORY --stanza {} --to TARGET`",
                stanza.name
            )
        })
    }
}
