//! The agent's thread for backups. It watches the repository, and runs the jobs that this member claims. A repository that hangs
//! blocks only this thread.

mod checks;

use super::catalog::{BackupSet, Origin, Stanza};
use super::checksums::Damaged;
use super::labels;
use super::manifest::Unreadable;
use super::member::{self, QUERY_TIMEOUT, check_system};
use super::pgbackrest::{BRIEF, PgBackRest, is_full};
use super::protocol::TIME_LIMIT;
use super::schedule::{self, Causes, Job};
use crate::config::backup::{Backup, METHOD, RESTORED_FILE};
use crate::config::{Settings, Source};
use crate::control::Handles;
use crate::host::clock::now;
use crate::host::files;
use crate::host::process::has_exited;
use crate::host::tasks::blocking;
use crate::status::backup::{Report, Results};
use crate::store::backend::Backend as _;
use crate::store::jobs::{Claim, Queue, Record};
use anyhow::{Context as _, bail};
use primacy_core::{Node, Role};
use primacy_postgres::{Bytes, Postgres};
use std::cell::RefCell;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often a member reads a working repository.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// How often a member reads `primacy.backup_secrets.dir`.
const SECRETS_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a failed attempt to read or to prepare the repository.
const RETRY_DELAY: Duration = Duration::from_secs(15);
/// The time limit for the first checkpoint after a promotion.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(3_600);
/// A backup that fails this shortly before its primary is demoted was interrupted, and has not failed.
const DEMOTION_DELAY: Duration = Duration::from_secs(3);

fn seconds() -> i64 {
    jiff::Timestamp::now().as_second()
}

/// Maintains pgBackRest's configuration, and starts the thread once backups are set up.
pub struct Backups {
    agent: Handles,
    source: Source,
    changes: watch::Receiver<Arc<Settings>>,
}

impl Backups {
    /// Writes the configuration, which PostgreSQL and a bootstrap need from the start.
    pub async fn configure(agent: Handles, source: Source) -> Backups {
        let backups = Backups { changes: agent.settings.subscribe(), agent, source };
        backups.write().await;
        backups
    }

    async fn write(&self) {
        let (settings, source) = (self.agent.settings.get(), self.source.clone());
        let written =
            blocking(move || member::configure(&settings, &source).map_err(|error| format!("{error:#}")))
                .await;
        written.unwrap_or_else(|error| {
            tracing::error!(error, "could not configure pgBackRest; correct that, and run `primacy reload`")
        });
    }

    /// Runs until the agent exits.
    pub async fn run(mut self, postgres: Postgres) {
        // The files in that directory change without a reload.
        let has_dir =
            self.source.document().is_some_and(|it| it["primacy"]["backup_secrets"]["dir"].is_string());
        let (mut postgres, interval) =
            (Some(postgres), if has_dir { SECRETS_INTERVAL } else { Duration::MAX });
        loop {
            if let Some(postgres) = postgres.take_if(|_| self.agent.settings.get().backup().is_some()) {
                spawn_thread(self.agent.clone(), postgres);
            }
            // The agent holds the sender, so the channel stays open.
            let _ = timeout(interval, self.changes.changed()).await;
            self.write().await;
        }
    }
}

fn spawn_thread(agent: Handles, postgres: Postgres) {
    let sessions = Handle::current();
    let failed =
        |error: anyhow::Error| tracing::error!(%error, "could not start managed backups; restart the agent");
    let work = async move || {
        let agent = Handles { client: agent.client.reconnect()?, ..agent };
        let _permanent = crate::host::tasks::Permanent::here();
        let (mut changes, topic) = (agent.settings.subscribe(), agent.status.extra.backup.writer());
        loop {
            topic.set(None);
            let settings = changes.wait_for(|settings| settings.backup().is_some()).await?.clone();
            let Some(backup) = settings.backup() else { continue };
            let (location, state) = (Some(backup.location()), RefCell::default());
            let worker = Worker {
                agent: &agent,
                postgres: &postgres,
                sessions: &sessions,
                backup: RefCell::new(backup),
                state,
            };
            let moved = changes.wait_for(|settings| {
                let backup = settings.backup().filter(|backup| Some(backup.location()) == location);
                backup.map(|backup| worker.backup.replace(backup)).is_none()
            });
            tokio::select! {
                moved = moved => drop(moved?),
                _ = async { tokio::join!(worker.publish(&topic), worker.watch(), worker.back_up(), worker.run_checks()) } => {}
            }
        }
    };
    let run = move || {
        Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(Into::into)
            .and_then(|it| it.block_on(work()))
            .unwrap_or_else(failed)
    };
    std::thread::Builder::new()
        .name("backup".to_owned())
        .spawn(run)
        .map_or_else(|error| failed(error.into()), drop);
}

/// The work for one stanza.
struct Worker<'a> {
    agent: &'a Handles,
    postgres: &'a Postgres,
    /// The runtime to which the agent's SQL sessions belong.
    sessions: &'a Handle,
    backup: RefCell<Backup>,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    /// The backups when the repository was last readable.
    taken: Vec<BackupSet>,
    /// The repository was readable, but had no such stanza.
    is_missing: bool,
    /// When the stanza may next be created or annotated.
    next_change: Option<Instant>,
    /// When the present gap was found.
    gap_found: Option<i64>,
    report: Report,
}

impl Worker<'_> {
    fn tool(&self) -> PgBackRest {
        PgBackRest::of_member(&self.agent.settings.get(), self.backup.borrow().clone())
    }

    fn record(&self, queue: Queue) -> Record {
        queue.find(&self.agent.directory.get().notes)
    }

    /// The epoch in which this member leads. `is_primary` would not do, because it lapses briefly when the load of a backup delays a
    /// heartbeat.
    fn term(&self) -> Option<u32> {
        let leads = |node: &Arc<Node>| matches!(node.role(), Role::Primary(_));
        Some(self.agent.status.node().filter(leads)?.view().epoch().0)
    }

    /// Whether a backup can begin: this server is the primary, with the stored settings, and the repository has been read.
    fn is_ready(&self) -> bool {
        let (status, stored) = (&self.agent.status, self.agent.directory.get());
        status.node_is(|node| node.is_primary(now()) && !node.is_stopping_postgres())
            && stored.dynamic.as_ref().is_some_and(|it| it.revision <= *status.config_revision.borrow())
            && self.state.borrow().report.is_checked
    }

    fn origin(&self) -> Origin {
        let settings = self.agent.settings.get();
        Origin {
            superuser: settings.postgres.superuser.username.clone(),
            dynamic: crate::config::pause::without(settings.dynamic.clone()),
        }
    }

    fn report_progress(&self, step: Option<&str>) {
        self.state.borrow_mut().report.progress = step.map(str::to_owned);
    }

    async fn publish(&self, topic: &crate::status::Writer<Option<Report>>) {
        loop {
            let results = |queue| {
                let (record, mut results) = (self.record(queue), Results::default());
                let is_running =
                    |claim: &Claim| self.agent.directory.get().members.contains_key(&claim.member);
                results.running_on = record.claim.filter(is_running).map(|claim| claim.member);
                (results.succeeded, results.failures) = (record.succeeded, record.failures);
                results.error = (record.failures > 0).then_some(record.message);
                results
            };
            let report = {
                let State { taken, report, .. } = &mut *self.state.borrow_mut();
                (report.backups, report.verifications) =
                    (results(Queue::Backups), results(Queue::Verifications));
                report.checks = results(Queue::Checks);
                report.damage_found = self.damage_found();
                report.is_damage_bypassed =
                    taken.iter().any(|it| it.kind == "full" && Some(it.began) > report.damage_found)
                        && report.damage_found.is_some();
                report.newest = taken.last().map(|backup| backup.ended);
                report.has_page_errors = taken.last().is_some_and(|backup| backup.has_page_errors);
                // A standby cluster takes no backups.
                let is_expected = self.agent.settings.get().standby_cluster.is_none();
                let is_known = report.newest.is_some() || report.repository_error.is_none();
                report.is_overdue =
                    is_expected && is_known && schedule::is_overdue(&self.backup.borrow(), taken, seconds());
                report.clone()
            };
            topic.set(Some(report));
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads the repository at intervals, after each backup and after each change of the settings.
    async fn watch(&self) {
        loop {
            // The agent's main thread writes pgBackRest's configuration for new settings meanwhile.
            sleep(POLL_INTERVAL).await;
            let version = || {
                let record = self.record(Queue::Backups);
                (record.ended, record.answered, Arc::as_ptr(&self.agent.settings.get()))
            };
            let before = version();
            let until =
                Instant::now() + if self.refresh().await.is_ok() { REFRESH_INTERVAL } else { RETRY_DELAY };
            while Instant::now() < until && version() == before {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    async fn refresh(&self) -> anyhow::Result<()> {
        let tool = self.tool();
        let read =
            timeout(TIME_LIMIT, tool.stanza()).await.context("the repository does not answer").flatten();
        let is_missing = matches!(read, Ok(None));
        let checked = read.and_then(|stanza: Option<Stanza>| {
            let stanza = stanza.with_context(|| {
                format!(
                    "there is no {}; mount the repository on this host, or run `primacy backup setup`",
                    tool.backup.location()
                )
            })?;
            check_system(&self.agent.status, &tool.backup, &stanza).map(|()| stanza)
        });
        let (mut state, error) =
            (self.state.borrow_mut(), checked.as_ref().err().map(|error| format!("{error:#}")));
        if let Some(error) = error.as_ref().filter(|_| error != state.report.repository_error) {
            tracing::warn!(error, "this member cannot use the backup repository");
        }
        (state.is_missing, state.report.is_checked, state.report.repository_error) =
            (is_missing, true, error);
        state.taken = checked?.backups;
        // Those of a higher timeline are another cluster's, and must not count for the schedule.
        let timeline = self.agent.status.view().epoch().0;
        if timeline > 0 && self.agent.settings.get().standby_cluster.is_none() {
            state.taken.retain(|backup| backup.timeline <= timeline);
        }
        Ok(())
    }

    async fn back_up(&self) {
        loop {
            sleep(POLL_INTERVAL).await;
            self.state.borrow_mut().report.waits.take_if(|_| self.term().is_none());
            let Some(term) = self.term().filter(|_| self.is_ready()) else { continue };
            let demotion = async {
                while self.term() == Some(term) {
                    sleep(POLL_INTERVAL).await;
                }
            };
            tokio::select! {
                () = self.lead(term) => {}
                () = demotion => if self.state.borrow_mut().report.progress.take().is_some() {
                    tracing::info!("cancelled the backup, because this server has stopped being the primary; the next primary repeats it");
                },
            }
        }
    }

    fn due(&self, record: &Record) -> Option<Job> {
        let links = self.agent.settings.get().postgres.data_dir.join("pg_tblspc");
        // The tablespace may have been dropped again. A directory that never had a link is as old as the last clone.
        let changed = links.metadata().ok().filter(|dir| dir.created().ok() != dir.modified().ok());
        let verifications = self.record(Queue::Verifications);
        let state = self.state.borrow();
        let causes = Causes {
            tablespace: changed.map(|dir| dir.mtime()),
            gap: state.gap_found,
            damage: self.damage_found(),
            failed_verification: (verifications.failures > 0).then_some(verifications.ended),
        };
        schedule::due_backup(&self.backup.borrow(), &state.taken, causes, record, seconds())
    }

    /// When the last check of the checksums has ended, if it has found damage.
    fn damage_found(&self) -> Option<i64> {
        let record = self.record(Queue::Checks);
        record.has_found_damage.then_some(record.ended)
    }

    /// Does what is due on the primary of `epoch`.
    async fn lead(&self, epoch: u32) {
        let (record, me) = (self.record(Queue::Backups), self.agent.settings.get().name.to_string());
        self.end_bootstrap();
        self.maintain_stanza(&record).await;
        if self.due(&record).is_none() && record.claim.is_none() {
            return;
        }
        let waits = self.obstacle().await;
        self.state.borrow_mut().report.waits.clone_from(&waits);
        if waits.is_some() {
            return sleep(3 * POLL_INTERVAL).await;
        }
        // The previous primary may have completed the backup.
        let readable = self.refresh().await;
        let claim = |record: &mut Record| match self.due(record) {
            Some(job) => Some(Some((job, schedule::claim(record, &me, epoch, job.scheduled)?))),
            None => record.claim.take_if(|_| record.epoch <= epoch).map(|_| None),
        };
        let Ok(Some(Some((job, claim)))) = Queue::Backups.update(&self.agent.client, claim).await else {
            return sleep(3 * POLL_INTERVAL).await;
        };
        let postmaster = self.agent.status.details.get().postmaster;
        let result = match readable {
            Ok(()) => self.take(job).await,
            Err(error) => Err(error),
        };
        if result.is_err() {
            sleep(DEMOTION_DELAY).await;
            if postmaster.is_some_and(has_exited) {
                tracing::info!("PostgreSQL has stopped during the backup, which will be repeated");
                return self.report_progress(None);
            }
        }
        self.finish(Queue::Backups, &claim, result).await;
        self.report_progress(None);
    }

    /// Keeps `bootstrap.from_backup` from applying again.
    fn end_bootstrap(&self) {
        let settings = self.agent.settings.get();
        let is_restored = settings.methods.bootstrap.as_ref().is_some_and(|method| method.0.name == METHOD);
        let marker = settings.pki.as_ref().filter(|_| is_restored).map(|pki| pki.dir.join(RESTORED_FILE));
        if marker.is_some_and(|path| !path.exists() && files::replace(&path, "", files::PUBLIC).is_ok()) {
            self.agent.status.request_reload();
        }
    }

    /// Creates a stanza that was configured without `primacy backup setup`, and keeps the annotation of the newest backup current.
    async fn maintain_stanza(&self, record: &Record) {
        let (tool, origin) = (self.tool(), self.origin());
        let command = {
            let state = self.state.borrow();
            match state.taken.last() {
                _ if state.next_change > Some(Instant::now()) => return,
                // A stanza that has had backups is missing because its file system is not mounted.
                _ if state.is_missing
                    && record.location != tool.backup.location()
                    && tool.backup.directory().is_none_or(|dir| dir.is_dir()) =>
                {
                    tool.command(&["stanza-create", BRIEF])
                }
                Some(newest)
                    if newest.origin.as_ref() != Some(&origin) && state.report.repository_error.is_none() =>
                {
                    let mut command = tool.command(&["annotate", BRIEF, "--set", &newest.label]);
                    command.envs([origin.variable()]);
                    command
                }
                _ => return,
            }
        };
        if let Err(error) = tool.output(command).await {
            tracing::warn!(error = format!("{error:#}"), "could not update the backup repository");
            self.state.borrow_mut().next_change = Some(Instant::now() + RETRY_DELAY);
        }
        // An error is reported by the refresh itself.
        let _ = self.refresh().await;
    }

    /// Why the server cannot be backed up yet.
    async fn obstacle(&self) -> Option<String> {
        let postgres = self.postgres.clone();
        let query = self
            .sessions
            .spawn(async move { postgres.active_archive_command(Instant::now() + QUERY_TIMEOUT).await });
        Some(match query.await.ok()? {
            Ok(Some(command)) if member::is_managed(&command) => return None,
            // If the repository is at fault, the backup fails with that reason.
            Ok(Some(command))
                if command.is_empty() && self.state.borrow().report.repository_error.is_some() =>
            {
                return None;
            }
            Ok(Some(command)) if command.is_empty() => {
                "the primary has not begun to archive; see `primacy doctor`".to_owned()
            }
            Ok(Some(_)) => "another archive_command is in effect; remove it".to_owned(),
            Ok(None) => "archive_mode needs a restart; run `primacy restart --rolling --pending`".to_owned(),
            Err(error) => format!("PostgreSQL does not answer: {error}"),
        })
    }

    /// Fails if the server has something that would make a backup unrestorable.
    async fn check_names(&self) -> anyhow::Result<()> {
        let postgres = self.postgres.clone();
        let query = async move { postgres.databases_with_line_feed(Instant::now() + QUERY_TIMEOUT).await };
        // Without an answer the backup begins, because its manifest is checked in any case.
        if let Ok(Some(names)) = self.sessions.spawn(query).await? {
            bail!(
                "pgBackRest cannot store the line break in the name of the database {names}; use ALTER DATABASE ... RENAME"
            );
        }
        Ok(())
    }

    /// Whether an incremental backup could not build on the newest one.
    async fn is_newest_unreadable(&self) -> bool {
        let Some(newest) = self.state.borrow().taken.last().cloned() else { return false };
        self.tool().load_manifest(&newest.label).await.is_err_and(|error| error.is::<Unreadable>())
    }

    /// Keeps a new backup only if pgBackRest can read it, and only then lets it replace older ones.
    async fn confirm(&self, tool: &PgBackRest, label: &str) -> anyhow::Result<()> {
        if let Err(error) = tool.load_manifest(label).await {
            if error.is::<Unreadable>() {
                tool.remove_unreadable(label)
                    .await
                    .with_context(|| format!("{error}; it could not be removed"))?;
                self.refresh().await?;
            }
            return Err(error);
        }
        if tool.expires_automatically() {
            let expired = tool.output(tool.command(&["expire"])).await;
            expired.with_context(|| {
                format!("backup {label} is complete, but older ones could not be expired")
            })?;
        }
        self.refresh().await
    }

    async fn take(&self, job: Job) -> anyhow::Result<String> {
        self.check_names().await?;
        let tool = self.tool();
        let kind = if job.is_full || self.is_newest_unreadable().await { "full" } else { "incr" };
        tracing::info!(kind, scheduled = super::target::time_text(job.scheduled), "starting a backup");
        self.report_progress(Some("writing a checkpoint"));
        let postgres = self.postgres.clone();
        let checkpoint = async move { postgres.record_timeline(Instant::now() + CHECKPOINT_TIMEOUT).await };
        self.sessions.spawn(checkpoint).await??;
        let mut command = tool.command(&["backup", "--type", kind, "--no-expire-auto"]);
        command.envs([self.origin().variable()]);
        let newest = self.state.borrow().taken.last().map(|backup| backup.label.clone());
        command.env("TZ", labels::time_zone(newest.as_deref(), seconds()));
        if let Err(error) =
            tool.transfer(command, "copying files", &|step| self.report_progress(Some(step))).await
        {
            // The archive needs the space more.
            if is_full(&error.to_string()) {
                tool.free_space().await.with_context(|| format!("{error}; no space could be freed"))?;
            }
            bail!(error);
        }
        self.refresh().await?;
        let newest =
            self.state.borrow().taken.last().cloned().context("the repository does not list the backup")?;
        self.confirm(&tool, &newest.label).await?;
        let (size, stored) = (Bytes(newest.bytes), Bytes(newest.stored_bytes));
        Ok(format!(
            "backup {} is complete: {}, {size} of data, {stored} added to the repository",
            newest.label, newest.kind
        ))
    }

    async fn finish(&self, queue: Queue, claim: &Claim, result: anyhow::Result<String>) {
        let has_found_damage = result.as_ref().is_err_and(|error| error.is::<Damaged>());
        let result = result.map_err(|error| format!("{error:#}"));
        let location = self.backup.borrow().location();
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
        let ended = seconds();
        let finish = |record: &mut Record| {
            schedule::finish(record, claim, &result, &location, ended)?;
            record.has_found_damage = has_found_damage;
            Some(())
        };
        while queue.update(&self.agent.client, finish).await.is_err() {
            sleep(3 * POLL_INTERVAL).await;
        }
        // The next decision needs the new record.
        let _ = timeout(RETRY_DELAY, async {
            while self.record(queue).claim.as_ref() == Some(claim) {
                sleep(POLL_INTERVAL).await;
            }
        })
        .await;
    }
}
