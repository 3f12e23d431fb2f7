//! Archives the pending files that PostgreSQL's archiver does not handle.

use super::archiver::{Archiver, lookup_deadline};
use super::foreign::shared_timelines;
use super::survey::{Survey, number};
use primacy_core::archive::is_responsible;
use primacy_postgres::archive::{Archive, Lookup, Marker, WalFile};
use primacy_postgres::{Error, Instant};
use std::time::Duration;

/// How long uploads wait after a role change, so that the members can first publish which files are archived.
const EXCHANGE: Duration = Duration::from_secs(5);

/// How long a segment waits for the history files that lead to its timeline to be archived. The wait is
/// limited because the leader may never report them as archived.
const HISTORIES: Duration = Duration::from_secs(30);

impl Archiver {
    pub(super) async fn upload_files(self) {
        let mut auxiliary: Option<(String, Instant)> = None;
        loop {
            self.next_survey().await;
            // A file that is still pending by now was not marked as archived, because the member's role has changed.
            auxiliary.take_if(|(_, uploaded)| uploaded.elapsed() >= EXCHANGE);
            while let Some(survey) = self.current()
                && let Some(file) = self.next_file(&survey, auxiliary.as_ref().map(|(name, _)| name.as_str()))
                && self.upload(&survey, file).await
            {
                if number(file).is_none() {
                    // The ledger records only segments and history files, so this file still looks pending
                    // until the next survey. Remember it, so that it is not uploaded twice.
                    auxiliary = Some((file.name.clone(), Instant::now()));
                    break;
                }
            }
        }
    }

    /// The oldest file that is due. Files that have failed go last, so that they block no others.
    fn next_file<'a>(&self, survey: &'a Survey, except: Option<&str>) -> Option<&'a WalFile> {
        let is_shared = !shared_timelines(&self.directory, || Some(survey.history.clone())).is_empty();
        let state = self.state();
        let leader = &survey.view.quorum_record.as_ref()?.leader;
        let early = survey.since.elapsed() < EXCHANGE && !(survey.leads && survey.archive.is_readable());
        let is_unchecked = survey.leads && !state.is_cleared(survey.history.timeline());
        if early || is_shared || is_unchecked || !state.can_upload(survey) {
            return None;
        }
        let others = survey.others.iter().filter(|(_, status)| status.uploads);
        let others: Vec<_> = others.map(|(name, status)| (name.clone(), status.held.clone())).collect();
        let ledger = &state.persistent.ledger;
        let is_ours = |file: &WalFile| match number(file) {
            _ if !survey.is_admitted(file, ledger) => false,
            Some(number) if ledger.segments.contains(number) => false,
            // A segment of the current timeline is uploaded here only if PostgreSQL skipped it or it was
            // moved to the spool.
            Some(number) if file.timeline == ledger.timeline.0 => {
                survey.leads
                    && (file.spooled || file.marker == Marker::None && Some(number) < ledger.segments.last())
            }
            Some(_) if file.timeline > ledger.histories.0 && survey.since.elapsed() < HISTORIES => false,
            Some(number) => is_responsible(&self.me, leader, number, &others),
            None => except != Some(&file.name),
        };
        let due = survey
            .pending
            .iter()
            .filter(|file| !survey.is_queued(file) && is_ours(file) && state.is_due(&file.name));
        due.min_by_key(|file| state.failures.get(&file.name).map(|failure| failure.retry_at))
    }

    /// Archives one file, and returns whether the archive has it now.
    pub(super) async fn upload(&self, survey: &Survey, file: &WalFile) -> bool {
        let archive = &survey.archive;
        let name = file.name.as_str();
        // On a full disk, archiving must work without a copy in the spool.
        let in_place = survey.spool_room() == 0 && (self.is_retained(survey, file) || survey.is_queued(file));
        let by = self.state().push_deadline();
        let push = async {
            if !in_place {
                archive.spool(name).await?;
            }
            archive.push(name, by).await
        };
        if !self.confirm(archive, name, push.await).await {
            return false;
        }
        tracing::info!(name, "archived a pending WAL file");
        if let Some(number) = number(file) {
            let state = &mut *self.state();
            let ledger = &mut state.persistent.ledger;
            let latest = state.survey.as_ref().filter(|latest| latest.history.timeline() == ledger.timeline);
            if latest.is_some_and(|latest| latest.is_elected(file)) {
                ledger.segments.insert(number..number + 1);
            }
        } else if self.current().is_some()
            && let Err(error) = archive.dequeue(name).await.and(archive.unspool(name).await)
        {
            tracing::warn!(%error, name, "could not mark a WAL file as archived");
        }
        true
    }

    /// Records the result of an attempt. A refused duplicate counts as archived if the contents are equal.
    pub(super) async fn confirm(&self, archive: &Archive, name: &str, result: Result<(), Error>) -> bool {
        match result {
            Ok(()) => self.state().succeeded_at = Some(Instant::now()),
            Err(error) => {
                let lookup = archive.look_up(name, lookup_deadline()).await;
                // Any archived `.partial` file of this name counts as success, because two promotions within
                // one segment produce files with the same name and different contents.
                if lookup != Lookup::Identical && !(lookup.exists() && name.ends_with(".partial")) {
                    self.state().fail(name, &error, lookup);
                    if lookup == Lookup::Different {
                        archive.rename_truncated(name, lookup_deadline()).await;
                    }
                    return false;
                }
            }
        }
        self.state().failures.remove(name);
        true
    }
}
