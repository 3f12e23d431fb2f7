//! The task that surveys the local WAL files and merges the ledgers of all members.

use super::archiver::{Archiver, TICK, query_deadline};
use super::survey::{Survey, is_done, is_usable, leads, number};
use crate::fencing::environment;
use primacy_core::archive::{History, Ledger};
use primacy_core::policy::standby_cluster::is_standby_cluster;
use primacy_core::{Name, lineage};
use primacy_member::host::clock::{IDLE_TICK, now, tick};
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_member::status::archive::ArchiveStatus;
use primacy_postgres::Instant;
use primacy_postgres::archive::{Archive, Marker};
use primacy_store::records::member_key::field;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// The cached archive settings are read again after this long, to pick up changes in included files.
const CONFIG_AGE: Duration = Duration::from_secs(60);

/// While archiving is off, the settings are compared with the files at this interval, and after each reload or restart.
const DISABLED_INTERVAL: Duration = Duration::from_secs(10);

/// The facts that change when archiving is turned on: the postmaster, the number of reloads, and the parameters that
/// wait for a restart.
type Trigger = (i32, u64, Option<Value>);

impl Archiver {
    pub(super) async fn survey_files(self) {
        let mut config = None;
        let mut stored = self.state().persistent.clone();
        let errors = LogRateLimiter::default();
        loop {
            tick(TICK).await;
            let trigger = self.trigger();
            let mut result = self.survey(&mut config).await;
            let is_disabled = matches!(result, Ok(false));
            let persistent = self.state().persistent.clone();
            if persistent != stored {
                result = result.and(persistent.store(&self.postgres).await.map(|()| true));
                stored = persistent;
            }
            if let Err(error) = result
                && errors.is_due(now(), &error.to_string()).is_some()
            {
                tracing::warn!(%error, "could not check for unarchived WAL; retrying");
            }
            self.publish();
            if let Some((trigger, (archive, _))) = trigger.zip(config.as_ref()).filter(|_| is_disabled) {
                self.wait_while_disabled(archive, &trigger).await;
            }
        }
    }

    /// `None` unless PostgreSQL is running.
    fn trigger(&self) -> Option<Trigger> {
        let reloads = *self.status.reloads_completed.borrow();
        let snapshot = self.status.overview();
        let postmaster = snapshot.details.postmaster.filter(|_| snapshot.activity.is_none())?;
        Some((postmaster, reloads, snapshot.pending_restart().cloned()))
    }

    async fn wait_while_disabled(&self, archive: &Archive, trigger: &Trigger) {
        let mut compared = Instant::now();
        while self.trigger().as_ref() == Some(trigger) {
            if compared.elapsed() >= DISABLED_INTERVAL {
                if !archive.is_current().await {
                    return;
                }
                compared = Instant::now();
            }
            tick(IDLE_TICK).await;
        }
    }

    async fn configuration(&self, cached: &mut Option<(Archive, Instant)>) -> anyhow::Result<Archive> {
        if let Some((archive, read)) = cached
            && read.elapsed() < CONFIG_AGE
            && archive.is_current().await
        {
            return Ok(archive.clone());
        }
        let archive = match (self.postgres.archive(environment(), query_deadline()).await, &cached) {
            (Ok(archive), _) => archive,
            // If a configuration file has an error, keep the previous settings as PostgreSQL does, so that
            // the retention slot continues to advance.
            (Err(_), Some((archive, _))) => archive.clone(),
            (Err(error), None) => return Err(error.into()),
        };
        *cached = Some((archive.clone(), Instant::now()));
        archive.remove_stages().await;
        let mut state = self.state();
        let archives = archive.has_command() || archive.uses_library();
        state.without_command = !archive.is_enabled() || !archive.has_command();
        state.without_lookups = !archive.is_enabled() || !archives || !archive.is_readable();
        Ok(archive)
    }

    /// Returns false if archiving is known to be off.
    async fn survey(&self, config: &mut Option<(Archive, Instant)>) -> anyhow::Result<bool> {
        if self.status.node_is(|node| is_standby_cluster(node.view())) {
            // The errors and the pending files of the last primary have ended with the demotion.
            self.state().survey = None;
            return Ok(true);
        }
        let node = self.status.idle_node().filter(|node| is_usable(node));
        let Some((history, node)) = node.and_then(|node| Some((History::elected(node.view())?, node))) else {
            return Ok(true);
        };
        let archive = self.configuration(config).await?;
        if !archive.is_enabled() {
            self.state().survey = None;
            if node.instance().is_running() {
                archive.release(query_deadline()).await?;
            }
            return Ok(false);
        }
        // Skip the survey while a rewind is pending: the crash recovery that precedes it appends WAL records
        // that no leader wrote, and these must not be archived.
        if !node.instance().is_running() && self.postgres.end_before_recovery()?.is_some() {
            return Ok(true);
        }
        let view = node.view().clone();
        let size = archive.segment_size();
        let timeline = history.timeline();
        let end = node
            .instance()
            .data()
            .and_then(|data| lineage::divergence_point(&view, timeline, node.persistent_state(), data));
        let Some(current) = end.map(|end| end.lsn.0 / size) else { return Ok(true) };
        // WAL that recovery before a rewind has appended is not part of the history.
        let current = self.postgres.end_before_recovery()?.map_or(current, |end| current.min(end.lsn / size));
        let others = self.others();
        let archived = {
            let ledger = &mut self.state().persistent.ledger;
            let all = others.iter().map(|(_, status)| &status.ledger).chain([&*ledger]);
            *ledger = Ledger::merged(&view, &history, size, all);
            ledger.segments.clone()
        };
        let inventory =
            archive.inventory(move |number| number < current && !archived.contains(number)).await?;
        let data_dir_id = node.persistent_state().copy;
        let leads = leads(&node, timeline);
        let since = Instant::now();
        let survey = Survey {
            archive,
            view,
            history,
            since,
            data_dir_id,
            leads,
            current,
            inventory,
            pending: Vec::new(),
            is_running: node.instance().is_running(),
            others,
        };
        // Discard the survey if an operation has begun meanwhile: a rewind may have copied another server's
        // `archive_status` files.
        if self.status.idle_node().is_some_and(|node| survey.describes(&node)) {
            self.finish_survey(survey);
            self.surveyed.notify_waiters();
        }
        Ok(true)
    }

    /// Updates the ledger from the status files, and makes the survey the current one.
    fn finish_survey(&self, mut survey: Survey) {
        let state = &mut *self.state();
        let timeline = survey.history.timeline();
        state.observed_from.take_if(|(_, data_dir_id)| *data_dir_id != survey.data_dir_id);
        state.observed_from.get_or_insert((survey.current + 1, survey.data_dir_id));
        state.persistent.record(&survey);
        let won = survey.view.epochs.get(&timeline).is_some_and(|record| record.holder == self.me);
        if won
            && survey.view.quorum_record.as_ref().is_some_and(|rule| rule.leader_copy == survey.data_dir_id)
        {
            state.persistent.led = Some((timeline, survey.data_dir_id));
            state.persistent.record(&survey);
        }
        let ledger = &mut state.persistent.ledger;
        if survey.leads {
            ledger.lead(&survey.history, self.refused_timelines(&survey.history).into_iter().min());
        }
        for accepted in survey.accepted() {
            ledger.accept(&survey.history, survey.archive.segment_size(), accepted);
        }
        if let Some(previous) =
            state.survey.as_ref().filter(|previous| previous.data_dir_id == survey.data_dir_id)
        {
            if previous.history == survey.history {
                survey.since = previous.since;
            }
            // A leader's archiver also archives the files that were queued before the promotion.
            let queued = previous.pending.iter().filter(|file| survey.leads && file.marker == Marker::Ready);
            let done =
                queued.filter(|file| survey.is_elected(file) && survey.file(&file.name).is_some_and(is_done));
            done.filter_map(number).for_each(|number| ledger.segments.insert(number..number + 1));
        }
        survey.pending =
            survey.inventory.files.iter().filter(|file| survey.is_pending(file, ledger)).cloned().collect();
        let histories = survey.leads && ledger.histories < timeline;
        state.failures.retain(|name, _| match name.ends_with(".history") {
            true => histories,
            false => survey.file(name).is_some_and(|file| survey.is_pending(file, ledger)),
        });
        state.survey = Some(Arc::new(survey));
    }

    /// The status of the other members. For a member whose key has expired, only the archived files are kept.
    pub(super) fn others(&self) -> Vec<(Name, ArchiveStatus)> {
        let contents = self.directory.get();
        let others = contents.last_seen.iter().filter(|(name, _)| *name != self.me.as_str());
        let statuses = others.filter_map(|(name, member)| {
            let status = member.get(field::ARCHIVE).known()?;
            let present = contents.members.contains_key(name);
            Some((
                name.as_str().into(),
                if present {
                    status
                } else {
                    ArchiveStatus {
                        ledger: status.ledger,
                        archived: status.archived,
                        ..ArchiveStatus::default()
                    }
                },
            ))
        });
        statuses.collect()
    }
}
