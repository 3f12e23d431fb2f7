//! What each job gets from the worker, and the steps that several jobs share.

use super::state::Event;
use super::{JOB_PAUSE, RETRY_DELAY, seconds};
use crate::backup::catalog::{BackupSet, Stanza};
use crate::backup::checksums::Damaged;
use crate::backup::jobs::{Claim, Queue, Record};
use crate::backup::member::check_system;
use crate::backup::pgbackrest::PgBackRest;
use crate::backup::protocol::TIME_LIMIT;
use crate::backup::schedule;
use crate::handles::Handles;
use anyhow::{Context as _, bail};
use primacy_member::settings::Settings;
use primacy_member::settings::backup::Backup;
use primacy_postgres::Postgres;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::{sleep, timeout};

/// A job keeps the settings with which it was started.
#[derive(Clone)]
pub(super) struct Context {
    pub agent: Handles,
    pub postgres: Postgres,
    /// The runtime to which the agent's SQL sessions belong.
    pub sessions: Handle,
    pub settings: Arc<Settings>,
    pub backup: Backup,
    pub events: UnboundedSender<Event>,
}

impl Context {
    pub(super) fn send(&self, event: Event) {
        // The worker owns both the receiver and the jobs.
        let _ = self.events.send(event);
    }

    pub(super) fn tool(&self) -> PgBackRest {
        PgBackRest::of_member(&self.settings, self.backup.clone())
    }

    /// The record of `queue`, as the watch has last delivered it.
    pub(super) fn record(&self, queue: Queue) -> Record {
        queue.find(&self.agent.directory.get().notes)
    }

    /// When the last check of the checksums has ended, if it has found damage.
    pub(super) fn damage_found(&self) -> Option<i64> {
        let record = self.record(Queue::Checks);
        record.has_found_damage.then_some(record.ended)
    }

    /// Reads this cluster's backups, and tells the worker the result.
    pub(crate) async fn read_repository(&self) -> anyhow::Result<Vec<BackupSet>> {
        let answer = timeout(TIME_LIMIT, self.tool().stanza()).await;
        let stanza = answer.context("the repository does not answer").flatten();
        let is_missing = matches!(stanza, Ok(None));
        let backups = stanza.and_then(|stanza| self.own_backups(stanza));
        self.send(match &backups {
            Ok(backups) => Event::Read(backups.clone()),
            Err(error) => Event::Unusable { error: format!("{error:#}"), is_missing },
        });
        backups
    }

    fn own_backups(&self, stanza: Option<Stanza>) -> anyhow::Result<Vec<BackupSet>> {
        let Some(stanza) = stanza else {
            bail!(
                "there is no {}; mount the repository on this host, or run `primacy backup setup`",
                self.backup.location()
            );
        };
        check_system(&self.agent.status, &self.backup, &stanza)?;
        let mut backups = stanza.backups;
        // Those of a higher timeline are another cluster's, and must not count for the schedule.
        let timeline = self.agent.status.view().epoch().0;
        if timeline > 0 && self.settings.standby_cluster.is_none() {
            backups.retain(|backup| backup.timeline <= timeline);
        }
        Ok(backups)
    }

    /// Logs the `result` of a job, and ends its `claim` in the store.
    pub(super) async fn finish(&self, queue: Queue, claim: &Claim, result: anyhow::Result<String>) {
        let has_found_damage = result.as_ref().is_err_and(|error| error.is::<Damaged>());
        let result = result.map_err(|error| format!("{error:#}"));
        let kind = match queue {
            Queue::Backups => "backup",
            Queue::Checks => "check of the repository",
            _ => "verification",
        };
        match &result {
            Ok(summary) => tracing::info!("{summary}"),
            Err(error) if has_found_damage => {
                tracing::warn!(error, "the {kind} has found damage; a full backup follows")
            }
            Err(error) => tracing::warn!(error, "the {kind} has failed, and will be repeated"),
        }
        let location = self.backup.location();
        let ended = seconds();
        let finish = |record: &mut Record| {
            schedule::finish(record, claim, &result, &location, ended)?;
            record.has_found_damage = has_found_damage;
            Some(())
        };
        while queue.update(&self.agent.client, finish).await.is_err() {
            sleep(JOB_PAUSE).await;
        }
        // The next decision needs the new record.
        let _ = timeout(RETRY_DELAY, self.await_end_of(queue, claim)).await;
    }

    async fn await_end_of(&self, queue: Queue, claim: &Claim) {
        let mut store = self.agent.directory.subscribe();
        while self.record(queue).claim.as_ref() == Some(claim) && store.changed().await.is_ok() {}
    }
}
