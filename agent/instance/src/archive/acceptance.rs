//! Stops archiving at a timeline that another server may have archived too, as [`Ledger::unconfirmed`] and [`claim`] decide.

use super::archiver::{Archiver, TICK, lookup_deadline, query_deadline};
use super::foreign::{noted_timelines, shared_timelines};
use super::foreign_use::Foreign;
use super::survey::{Survey, number};
use crate::convert::wal_position;
use crate::fencing::environment;
use primacy_core::Epoch;
use primacy_core::archive::{Claim, Found, History, Ledger, claim};
use primacy_core::policy::standby_cluster::is_standby_cluster;
use primacy_postgres::Error;
use primacy_postgres::archive::{Kind, Lookup, WalFile, history_name};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a new leader that is about to stop waits for the archive to accept its history file.
const BEFORE_STOP: Duration = Duration::from_secs(5);

impl Archiver {
    /// On the leader: settles the doubtful timelines in order, and returns whether none is left. The history files of confirmed
    /// ones are no longer `missing`. The first upload of the leader's own file is left to the caller.
    pub(super) async fn confirm_timelines(&self, survey: &Survey, missing: &mut BTreeSet<Epoch>) -> bool {
        let own = survey.history.timeline();
        let ledger = self.state().persistent.ledger.clone();
        let reported = shared_timelines(&self.directory, || Some(survey.history.clone()));
        let unconfirmed = ledger.unconfirmed(&survey.history, survey.archive.segment_size());
        let ancestors = unconfirmed.into_iter().filter(|timeline| *timeline < own);
        for timeline in ancestors.chain(reported.iter().copied()).collect::<BTreeSet<_>>() {
            // PostgreSQL may archive its file before the agent has seen that the other one is gone.
            let is_reported = reported.contains(&timeline) && !ledger.is_accepted(timeline);
            let (history, segment) = self.compare(survey, timeline).await;
            let conflict = match claim(history, segment, is_reported) {
                Claim::Own => None,
                Claim::Upload if timeline == own => {
                    self.note_foreign(own, false);
                    continue;
                }
                Claim::Upload if self.upload_history(survey, timeline).await => None,
                Claim::Foreign => Some(Foreign::Same(timeline)),
                _ if reported.contains(&timeline) => Some(Foreign::Same(timeline)),
                _ => Some(Foreign::Refused(timeline)),
            };
            let is_foreign = conflict == Some(Foreign::Same(timeline));
            let was_foreign = self.state().conflict_of(own) == Some(Foreign::Same(timeline));
            if is_foreign || was_foreign || reported.contains(&timeline) {
                self.note_foreign(timeline, is_foreign);
            }
            let state = &mut *self.state();
            state.conflict = conflict.map(|conflict| (own, conflict));
            if conflict.is_some() {
                return false;
            }
            missing.remove(&timeline);
            state.failures.remove(&history_name(timeline.0));
            state.persistent.ledger.accept(&survey.history, survey.archive.segment_size(), timeline);
            state.cleared = state.cleared.max(Some(own).filter(|own| *own == timeline));
        }
        self.state().conflict.take_if(|(_, conflict)| matches!(conflict, Foreign::Refused(_)));
        true
    }

    /// Compares the archive's history file of `timeline`, and the first of its segments that this member holds.
    async fn compare(&self, survey: &Survey, timeline: Epoch) -> (Found, Found) {
        let switches = survey.history.file(&survey.view, timeline).into_iter().map(wal_position);
        let history = match survey.archive.history(timeline.0, lookup_deadline()).await {
            Ok(Some(file)) if file.matches_local || file.forks.values().skip(1).copied().eq(switches) => {
                Found::Same
            }
            Ok(Some(_)) => Found::Different,
            // The first timeline has no history file.
            Ok(None) if timeline == Epoch(1) => Found::Same,
            Ok(None) => Found::Absent,
            Err(_) => return (Found::Unknown, Found::Unknown),
        };
        (history, self.compare_segments(survey, timeline).await.0)
    }

    /// Compares the first pending segment of `timeline` with the archive, and then the one that the leader is writing. Also returns the
    /// last 16 digits of the name on which the result is based.
    pub(super) async fn compare_segments(&self, survey: &Survey, timeline: Epoch) -> (Found, u64) {
        let held = survey.pending.iter().filter(|file| file.timeline == timeline.0).find_map(number);
        let current = Some(survey.current).filter(|_| timeline == survey.history.timeline());
        let mut result = (Found::Absent, 0);
        for name in held.into_iter().chain(current).map(|it| survey.archive.segment_name(timeline.0, it)) {
            let digits = u64::from_str_radix(&name[8..], 16).unwrap_or_default();
            match survey.archive.look_up_beginning(&name, lookup_deadline()).await {
                Lookup::Identical => result = (Found::Same, digits),
                Lookup::Absent => {}
                Lookup::Different => return (Found::Different, digits),
                Lookup::Unknown => return (Found::Unknown, digits),
            }
        }
        result
    }

    /// The timelines of `history` whose history files a leader could not archive.
    pub(super) fn refused_timelines(&self, history: &History) -> Vec<Epoch> {
        noted_timelines(&self.directory, "refused", || Some(history.clone()))
    }

    /// On the leader: keeps a refusal in the store until the file is accepted, because all members may lose their ledgers.
    pub(super) fn note_refusal(&self, survey: &Survey, ledger: &Ledger, is_failing: bool) {
        let own = survey.history.timeline();
        let refused = self.refused_timelines(&survey.history);
        for accepted in refused.iter().filter(|timeline| ledger.is_accepted(**timeline)) {
            self.note_foreign(*accepted, false);
        }
        if is_failing && !ledger.is_accepted(own) && !refused.contains(&own) && !survey.archive.is_readable()
        {
            self.status
                .note(format!("elections/{own}/archive"), json!({ "foreign": false, "refused": true }));
        }
    }

    /// Lets a new leader learn the outcome of the upload of its history file. An archive that cannot be read shows nobody later.
    pub(super) async fn await_acceptance(&self) {
        let timeline = self.status.node().map(|node| node.view().epoch()).unwrap_or_default();
        let is_open = || match &*self.published.get() {
            Some(status) if status.ledger.timeline == timeline => {
                status.error.is_none() && !status.ledger.is_accepted(timeline)
            }
            _ => !self.state().without_command,
        };
        let wait = async {
            while self.leads(timeline)
                && self.status.node_is(|node| !is_standby_cluster(node.view()))
                && is_open()
            {
                sleep(TICK / 10).await;
            }
        };
        timeout(BEFORE_STOP, wait).await.unwrap_or_default();
    }

    /// The timelines of `history` that another server has archived, or may have.
    fn doubtful_timelines(&self, history: &History, ledger: &Ledger, size: u64) -> Vec<Epoch> {
        [shared_timelines(&self.directory, || Some(history.clone())), ledger.unconfirmed(history, size)]
            .concat()
    }

    /// Makes the archiver of a standby stop at those timelines too. `pg_basebackup` marks all history files as archived.
    pub(crate) async fn requeue_histories(&self) -> Result<(), Error> {
        let view = self.status.node().map(|node| node.view().clone());
        let Some((history, view)) = view.and_then(|view| Some((History::elected(&view)?, view))) else {
            return Ok(());
        };
        let own = self.state().persistent.ledger.clone();
        let others = self.others();
        let ledgers = || others.iter().map(|(_, status)| &status.ledger).chain([&own]);
        // A segment size of 1 includes every timeline, and spares clusters without doubts from reading the configuration.
        let ledger = Ledger::merged(&view, &history, 1, ledgers());
        if self.doubtful_timelines(&history, &ledger, 1).is_empty() {
            return Ok(());
        }
        let archive = self.postgres.archive(environment(), query_deadline()).await?;
        if archive.is_always() {
            for timeline in self.doubtful_timelines(&history, &ledger, archive.segment_size()) {
                archive.requeue(&history_name(timeline.0)).await?;
            }
        }
        Ok(())
    }

    /// Whether PostgreSQL's archiver must not get past `file`, because the WAL after it could join another server's.
    pub(super) fn blocks_archiver(&self, survey: &Survey, file: &WalFile, lookup: Lookup) -> bool {
        let timeline = Epoch(file.timeline);
        let ledger = self.state().persistent.ledger.clone();
        let is_reported =
            shared_timelines(&self.directory, || Some(survey.history.clone())).contains(&timeline);
        let is_unconfirmed =
            ledger.unconfirmed(&survey.history, survey.archive.segment_size()).contains(&timeline);
        file.kind == Kind::History && (is_reported || is_unconfirmed && timeline < survey.history.timeline())
            || lookup != Lookup::Identical && self.state().may_be_foreign(survey, &file.name)
    }
}
