//! Stops archiving at a timeline whose history file `archive_command` has never accepted. In an archive that cannot be read, that
//! refusal is the only sign that another server has archived the same timeline number.

use super::archiver::{Archiver, query_deadline};
use super::foreign::{note_key, noted_timelines, shared_timelines};
use super::foreign_use::Foreign;
use super::survey::{Survey, is_done};
use crate::instance::fencing::environment;
use primacy_core::Epoch;
use primacy_core::archive::History;
use primacy_postgres::Error;
use primacy_postgres::archive::{Kind, Lookup, WalFile, history_name};
use serde_json::json;

impl Archiver {
    /// The timelines of `history` whose leaders have noted a refusal.
    pub(super) fn refused_timelines(&self, history: &History) -> Vec<Epoch> {
        noted_timelines(&self.directory, "refused", || Some(history.clone()))
    }

    /// Tells the other members and later leaders whether the history file of this leader's timeline is refused.
    pub(super) fn note_refusal(&self, survey: &Survey) {
        let timeline = survey.history.timeline();
        let name = history_name(timeline.0);
        let is_noted = self.refused_timelines(&survey.history).contains(&timeline);
        let mut state = self.state();
        let is_accepted = survey.file(&name).is_some_and(is_done) || !state.may_be_foreign(survey, &name);
        let fails = state.failures.contains_key(&name)
            || state.stats.as_ref().is_some_and(|stats| stats.failing.as_ref() == Some(&name));
        let is_foreign = state.conflict_of(timeline) == Some(Foreign::Same(timeline));
        if is_noted && is_accepted {
            // PostgreSQL may archive its file before the agent has seen that the other one is gone.
            (state.cleared, state.conflict) = (Some(timeline), None);
            drop(state);
            self.clear_refusal(timeline);
        } else if !is_noted && !is_accepted && fails && (is_foreign || !survey.archive.is_readable()) {
            drop(state);
            self.status
                .lock()
                .notes
                .insert(note_key(timeline), json!({ "foreign": is_foreign, "refused": true }));
        }
    }

    /// Notes that the archive has accepted this cluster's history file of `timeline`.
    pub(super) fn clear_refusal(&self, timeline: Epoch) {
        self.status.lock().notes.insert(note_key(timeline), json!({ "foreign": false }));
    }

    /// The timelines of `history` that another server has archived, or may have.
    fn doubtful_timelines(&self, history: &History) -> Vec<Epoch> {
        [shared_timelines(&self.directory, || Some(history.clone())), self.refused_timelines(history)]
            .concat()
    }

    /// Makes the archiver of a standby stop at those timelines too. `pg_basebackup` marks all history files as archived.
    pub async fn requeue_histories(&self) -> Result<(), Error> {
        let history = self.status.lock().node.as_ref().and_then(|node| History::elected(node.view()));
        for timeline in history.map(|history| self.doubtful_timelines(&history)).unwrap_or_default() {
            let archive = self.postgres.archive(environment(), query_deadline()).await?;
            if archive.is_always() {
                archive.requeue(&history_name(timeline.0)).await?;
            }
        }
        Ok(())
    }

    /// Whether PostgreSQL's archiver must not get past `file`, because the WAL after it could join another server's.
    pub(super) fn blocks_archiver(&self, survey: &Survey, file: &WalFile, lookup: Lookup) -> bool {
        let doubtful = self.doubtful_timelines(&survey.history);
        file.kind == Kind::History && doubtful.contains(&Epoch(file.timeline))
            || lookup != Lookup::Identical && self.state().may_be_foreign(survey, &file.name)
    }
}
