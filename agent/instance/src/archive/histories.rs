//! The leader archives timeline history files, so that `recovery_target_timeline = latest` resolves to its
//! timeline.

use super::archiver::{Archiver, TICK, lookup_deadline, query_deadline};
use super::survey::{Survey, is_done};
use crate::convert::wal_position;
use futures_util::{StreamExt, stream};
use primacy_core::Epoch;
use primacy_core::archive::{BATCH_MAX, History};
use primacy_core::store::View;
use primacy_postgres::Instant;
use primacy_postgres::archive::{Archive, Lookup, history_name};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

/// How long PostgreSQL's archiver is held back while the upload of history files makes no progress.
const HOLD: Duration = Duration::from_secs(600);

/// Replaces [`HOLD`] if the failing file may be a duplicate, whose upload would never succeed.
const HOLD_FOR_DUPLICATE: Duration = Duration::from_secs(30);

/// Runs archive commands concurrently, and returns their results in order. More commands than cores would delay the renewal of
/// the leader lease.
async fn one_per_core<F: Future>(commands: Vec<F>) -> Vec<F::Output> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    stream::iter(commands).buffered(cores).collect().await
}

/// The pause before the archive is checked again for another server's file of this timeline.
const CONFLICT_INTERVAL: Duration = Duration::from_secs(5);

/// The history files of one timeline that are not archived yet.
#[derive(Default)]
struct Backlog {
    timeline: Epoch,
    missing: BTreeSet<Epoch>,
    /// The timelines whose history files fail to upload although `archive_command` works. They are retried,
    /// but do not delay the files of lower timelines.
    refused: BTreeSet<Epoch>,
    /// When the first of the current failures occurred.
    failing_since: Option<Instant>,
}

impl Archiver {
    pub(super) async fn upload_histories(self) {
        let mut backlog = Backlog::default();
        loop {
            let survey = self.next_survey().await;
            let timeline = survey.history.timeline();
            let ledger = self.state().persistent.ledger.clone();
            if !survey.leads
                || ledger.timeline != timeline
                || ledger.histories >= timeline
                || !self.state().can_upload(&survey)
            {
                continue;
            }
            if !self.state().is_due(&history_name(timeline.0)) && backlog.missing.contains(&timeline) {
                continue;
            }
            if backlog.timeline != timeline {
                backlog = Backlog { timeline, missing: ledger.missing_histories(), ..Backlog::default() };
            }
            if !self.confirm_timelines(&survey, &mut backlog.missing).await
                || !self.check_own_timeline(&survey).await
            {
                sleep(CONFLICT_INTERVAL).await;
                continue;
            }
            for number in backlog.refused.clone() {
                if self.state().is_due(&history_name(number.0)) && self.upload_history(&survey, number).await
                {
                    backlog.refused.remove(&number);
                }
            }
            self.upload_backlog(&survey, &mut backlog).await;
            if !backlog.missing.is_empty() {
                continue;
            }
            self.end_hold(timeline).await;
            let complete = backlog.refused.first().map_or(timeline, |refused| Epoch(refused.0 - 1));
            let ledger = &mut self.state().persistent.ledger;
            ledger.histories = ledger.histories.max(complete);
        }
    }

    /// Archives missing files in order, up to the first failure.
    async fn upload_backlog(&self, survey: &Survey, backlog: &mut Backlog) {
        let timeline = backlog.timeline;
        let own = survey.file(&history_name(timeline.0));
        if own.is_some_and(is_done) {
            backlog.missing.remove(&timeline);
        } else if own.is_some_and(|own| survey.is_queued(own))
            && (self.state().hold.is_none() || survey.archive.uses_library())
        {
            return;
        }
        let mut searched = false;
        while self.leads(timeline) {
            let batch = survey.history.next_files(&survey.view, &backlog.missing);
            if batch.is_empty() || !batch.iter().all(|number| self.state().is_due(&history_name(number.0))) {
                return;
            }
            // Check which files the archive already has only after the current timeline's file was uploaded.
            // That proves that the archive is reachable; an unreachable one may look empty.
            if batch != [timeline] && !std::mem::replace(&mut searched, true) {
                self.skip_archived(survey, backlog).await;
                continue;
            }
            let results =
                one_per_core(batch.iter().map(|number| self.upload_history(survey, *number)).collect()).await;
            for (number, archived) in batch.iter().zip(results) {
                if !archived && self.is_refused(survey, *number, backlog) {
                    backlog.refused.insert(*number);
                } else if !archived {
                    continue;
                }
                backlog.missing.remove(number);
                self.record_progress();
            }
            if batch.iter().any(|number| backlog.missing.contains(number)) {
                return;
            }
        }
    }

    /// Whether a file keeps failing for a reason of its own, and not because the archive is down.
    fn is_refused(&self, survey: &Survey, number: Epoch, backlog: &mut Backlog) -> bool {
        let state = self.state();
        let since = *backlog.failing_since.get_or_insert_with(Instant::now);
        let works = state.succeeded_at.is_some_and(|at| at > since);
        // The history file of an ancestor timeline was normally archived by that timeline's leader, so a
        // failed upload is probably a refused duplicate.
        let ancestor = number < backlog.timeline && survey.history.begin(number).is_some();
        state.failures.get(&history_name(number.0)).is_some_and(|failure| {
            failure.lookup == Lookup::Different
                || failure.lookup == Lookup::Unknown && (works || ancestor) && failure.attempts > 1
        })
    }

    /// Removes the timelines whose history files are already archived from the backlog, so that a generated
    /// placeholder never overwrites a real file.
    async fn skip_archived(&self, survey: &Survey, backlog: &mut Backlog) {
        let numbers: Vec<_> =
            backlog.missing.iter().map(|number| (*number, history_name(number.0))).collect();
        for batch in numbers.chunks(BATCH_MAX) {
            let look_up = |name| async move { survey.archive.look_up(name, lookup_deadline()).await };
            let lookups = one_per_core(batch.iter().map(|(_, name)| look_up(name)).collect()).await;
            for ((number, name), _) in batch.iter().zip(lookups).filter(|(_, lookup)| lookup.exists()) {
                backlog.missing.remove(number);
                self.state().failures.remove(name);
            }
        }
    }

    pub(super) async fn upload_history(&self, survey: &Survey, number: Epoch) -> bool {
        let archive = &survey.archive;
        let name = history_name(number.0);
        let archived = self.push_history(archive, &survey.history, &survey.view, number).await;
        if archived && survey.history.begin(number).is_some() {
            tracing::info!(name, "archived a timeline history file");
        }
        if number == survey.history.timeline() {
            let state = &mut *self.state();
            if archived {
                state.cleared = Some(number);
                state.persistent.ledger.accept(&survey.history, archive.segment_size(), number);
            }
            if state.failures.get(&name).is_some_and(|failure| failure.lookup == Lookup::Absent) {
                // This attempt has left no file, so one that appears later is another server's.
                state.persistent.uploading = None;
            }
        }
        archived && self.leads(survey.history.timeline()) && archive.dequeue(&name).await.is_ok()
    }

    /// Archives the history file or the placeholder for `number`, and returns whether the archive has it now.
    async fn push_history(&self, archive: &Archive, history: &History, view: &View, number: Epoch) -> bool {
        let by = self.state().push_deadline();
        let switches: Vec<_> = history.file(view, number).into_iter().map(wal_position).collect();
        let pushed = match history.promotion_above(number) {
            Some(promoted) if History::of(view, number).is_none() => {
                archive.push_skipped(number.0, &switches, promoted.0, by).await
            }
            _ => archive.push_history(number.0, &switches, by).await,
        };
        self.confirm(archive, &history_name(number.0), pushed).await
    }

    /// Archives the history files below the newest timeline that its leader had not archived when its cluster was demoted. Returns
    /// whether the archive has them all.
    pub(super) async fn complete_histories(&self, archive: &Archive, history: &History) -> bool {
        let Some(view) = self.status.node().map(|node| node.view().clone()) else {
            return false;
        };
        let archived = self.state().persistent.ledger.histories.0.max(1);
        let mut missing: BTreeSet<_> = (archived + 1..history.timeline().0).map(Epoch).collect();
        let view = &view;
        let complete = |number: Epoch| async move {
            let lookup = archive.look_up(&history_name(number.0), lookup_deadline()).await;
            // An archive that cannot be read may refuse a file that it has.
            lookup.exists()
                || self.push_history(archive, history, view, number).await
                || lookup == Lookup::Unknown
        };
        while !missing.is_empty() {
            let batch = history.next_files(view, &missing);
            if one_per_core(batch.iter().copied().map(complete).collect()).await.contains(&false) {
                return false;
            }
            missing.retain(|number| !batch.contains(number));
        }
        true
    }

    fn record_progress(&self) {
        if let Some((_, since)) = &mut self.state().hold {
            *since = Instant::now();
        }
    }

    /// Releases PostgreSQL's archiver once it no longer has to wait for history files, or that wait has timed
    /// out.
    pub(super) async fn end_holds(self) {
        loop {
            sleep(TICK).await;
            let Some((timeline, since)) = self.state().hold else {
                self.held.notified().await;
                continue;
            };
            let unverified = self.state().failures.values().any(|failure| failure.lookup != Lookup::Absent);
            let expired = since.elapsed() >= if unverified { HOLD_FOR_DUPLICATE } else { HOLD };
            let own = self.state().failures.get(&history_name(timeline.0)).map(|failure| failure.lookup);
            let is_unused = self.state().is_cleared(timeline) || own == Some(Lookup::Absent);
            let expired = expired && is_unused && self.state().conflict_of(timeline).is_none();
            if !self.leads(timeline) {
                self.state().hold = None;
            } else if self.state().may_open(timeline) {
                self.end_hold(timeline).await;
            } else if expired && self.end_hold(timeline).await {
                tracing::warn!(
                    "archiving WAL although history files are still pending; until they are archived, restore with \
                     recovery_target_timeline = {timeline}"
                );
            }
        }
    }

    /// Enables PostgreSQL's archiver if it is being held back for `timeline`. Returns whether this call
    /// enabled it.
    async fn end_hold(&self, timeline: Epoch) -> bool {
        let held = self.state().hold.is_some_and(|(held, _)| held == timeline);
        let opened = held && self.leads(timeline) && self.enable(timeline, query_deadline()).await.is_ok();
        if opened {
            self.state().hold.take_if(|(held, _)| *held == timeline);
        }
        opened
    }
}
