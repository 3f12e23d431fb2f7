//! The primary's job: it maintains the stanza, and takes the backup that is due.

use super::context::Context;
use super::seconds;
use super::state::{Event, State};
use crate::backup::catalog::{BackupSet, Origin};
use crate::backup::jobs::{Claim, Queue, Record};
use crate::backup::labels;
use crate::backup::manifest::Unreadable;
use crate::backup::member::{self, QUERY_TIMEOUT};
use crate::backup::page_errors;
use crate::backup::pgbackrest::{BRIEF, PgBackRest, is_full};
use crate::backup::schedule::{self, Causes, Job};
use crate::backup::target::time_text;
use anyhow::{Context as _, bail};
use primacy_member::settings::backup::{METHOD, RESTORED_FILE};
use primacy_os::pidfd::has_exited;
use primacy_os::text_files;
use primacy_postgres::Bytes;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The time limit for the first checkpoint after a promotion.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(3_600);
/// A backup that fails this shortly before its primary is demoted was interrupted, and has not failed.
const DEMOTION_DELAY: Duration = Duration::from_secs(3);

/// Keeps `bootstrap.from_backup` from applying again.
pub(super) fn end_bootstrap(context: &Context) {
    let settings = &context.settings;
    let is_restored = settings.methods.bootstrap.as_ref().is_some_and(|method| method.0.name == METHOD);
    let Some(pki) = settings.pki.as_ref().filter(|_| is_restored) else { return };
    let marker = pki.dir.join(RESTORED_FILE);
    if !marker.exists() && text_files::replace(&marker, "", text_files::PUBLIC).is_ok() {
        context.agent.status.request_reload();
    }
}

/// A change that the stanza needs.
enum StanzaChange {
    /// It was configured without `primacy backup setup`.
    Create,
    /// The annotation of the newest backup has outdated settings.
    Annotate { label: String },
}

impl StanzaChange {
    fn needed(context: &Context, state: &State, record: &Record) -> Option<StanzaChange> {
        if state.next_change > Some(Instant::now()) {
            return None;
        }
        // A stanza that has had backups is missing because its file system is not mounted.
        let is_new = record.location != context.backup.location();
        if state.is_missing && is_new && context.backup.directory().is_none_or(|dir| dir.is_dir()) {
            return Some(StanzaChange::Create);
        }
        let newest = state.taken.last()?;
        let origin = origin(context);
        if state.report.repository_error.is_some() || newest.origin.as_ref() == Some(&origin) {
            return None;
        }
        Some(StanzaChange::Annotate { label: newest.label.clone() })
    }
}

fn origin(context: &Context) -> Origin {
    Origin {
        superuser: context.settings.postgres.superuser.username.clone(),
        dynamic: primacy_member::settings::pause::without(context.settings.dynamic.clone()),
    }
}

/// The result of an attempt to claim the backup.
enum Claimed {
    Backup {
        job: Job,
        claim: Claim,
    },
    /// No backup is due, and the claim of an interrupted one was removed.
    Nothing,
}

/// One round of work on the primary of `epoch`.
pub(super) struct Work {
    context: Context,
    epoch: u32,
    change: Option<StanzaChange>,
    /// The backups when the repository was last readable.
    taken: Vec<BackupSet>,
    /// The last attempt to read the repository has succeeded.
    is_readable: bool,
    gap_found: Option<i64>,
}

impl Work {
    /// `None` if there is nothing to do.
    pub(super) fn due(context: &Context, state: &State, epoch: u32) -> Option<Work> {
        let record = context.record(Queue::Backups);
        let change = StanzaChange::needed(context, state, &record);
        if change.is_none() && !has_backup_work(context, &state.taken, state.gap_found, &record) {
            return None;
        }
        Some(Work {
            context: context.clone(),
            epoch,
            change,
            taken: state.taken.clone(),
            is_readable: state.report.repository_error.is_none(),
            gap_found: state.gap_found,
        })
    }

    pub(super) async fn run(mut self) {
        if let Some(change) = self.change.take() {
            self.change_stanza(change).await;
        }
        if has_backup_work(&self.context, &self.taken, self.gap_found, &self.context.record(Queue::Backups)) {
            self.back_up().await;
        }
    }

    async fn refresh(&mut self) -> anyhow::Result<()> {
        let read = self.context.read_repository().await;
        self.is_readable = read.is_ok();
        self.taken = read?;
        Ok(())
    }

    async fn change_stanza(&mut self, change: StanzaChange) {
        let tool = self.context.tool();
        let command = match change {
            StanzaChange::Create => tool.command(&["stanza-create", BRIEF]),
            StanzaChange::Annotate { .. } if origin(&self.context).variable().is_none() => {
                tracing::warn!(
                    "the dynamic configuration is too large to be stored with the backups; save the output \
                     of `primacy show-config`, because `init --from-backup` would use an earlier one"
                );
                return self.context.send(Event::ChangeFailed);
            }
            StanzaChange::Annotate { label } => {
                let mut command = tool.command(&["annotate", BRIEF, "--set", &label]);
                command.envs(origin(&self.context).variable());
                command
            }
        };
        if let Err(error) = tool.output(command).await {
            tracing::warn!(error = format!("{error:#}"), "could not update the backup repository");
            self.context.send(Event::ChangeFailed);
        }
        // An error is reported by the refresh itself.
        let _ = self.refresh().await;
    }

    async fn back_up(&mut self) {
        let obstacle = self.obstacle().await;
        let must_wait = obstacle.is_some();
        self.context.send(Event::Waits(obstacle));
        if must_wait {
            return;
        }
        // The previous primary may have completed the backup.
        let readable = self.refresh().await;
        let claimed = Queue::Backups.update(&self.context.agent.client, |record| self.claim(record)).await;
        let Ok(Some(Claimed::Backup { job, claim })) = claimed else { return };
        let postmaster = self.context.agent.status.details.get().postmaster;
        let result = match readable {
            Ok(()) => self.take(job).await,
            Err(error) => Err(error),
        };
        if result.is_err() {
            sleep(DEMOTION_DELAY).await;
        }
        if result.is_err() && postmaster.is_some_and(has_exited) {
            tracing::info!("PostgreSQL has stopped during the backup, which will be repeated");
        } else {
            self.context.finish(Queue::Backups, &claim, result).await;
        }
        self.context.send(Event::Progress(None));
    }

    /// Changes the stored `record`. `None` leaves it as it is, as after the end of this member's epoch.
    fn claim(&self, record: &mut Record) -> Option<Claimed> {
        if let Some(job) = due_backup(&self.context, &self.taken, self.gap_found, record) {
            let claim =
                schedule::claim(record, self.context.settings.name.as_str(), self.epoch, job.scheduled)?;
            return Some(Claimed::Backup { job, claim });
        }
        if record.claim.is_none() || record.epoch > self.epoch {
            return None;
        }
        record.claim = None;
        Some(Claimed::Nothing)
    }

    /// Why the server cannot be backed up yet.
    async fn obstacle(&self) -> Option<String> {
        let postgres = self.context.postgres.clone();
        let query = async move { postgres.active_archive_command(Instant::now() + QUERY_TIMEOUT).await };
        let command = match self.context.sessions.spawn(query).await.ok()? {
            Ok(Some(command)) => command,
            Ok(None) => {
                return Some(
                    "archive_mode needs a restart; run `primacy restart --rolling --pending`".to_owned(),
                );
            }
            Err(error) => return Some(format!("PostgreSQL does not answer: {error}")),
        };
        if member::is_managed(&command) {
            None
        } else if !command.is_empty() {
            Some("another archive_command is in effect; remove it".to_owned())
        } else if self.is_readable {
            Some("the primary has not begun to archive; see `primacy doctor`".to_owned())
        } else {
            // The repository is at fault, and the backup fails with that reason.
            None
        }
    }

    /// Fails if the server has something that would make a backup unrestorable.
    async fn check_names(&self) -> anyhow::Result<()> {
        let postgres = self.context.postgres.clone();
        let query = async move { postgres.databases_with_line_feed(Instant::now() + QUERY_TIMEOUT).await };
        // Without an answer the backup begins, because its manifest is checked in any case.
        if let Ok(Some(names)) = self.context.sessions.spawn(query).await? {
            bail!(
                "pgBackRest cannot store the line break in the name of the database {names}; use ALTER \
                 DATABASE ... RENAME"
            );
        }
        Ok(())
    }

    /// Whether an incremental backup could not build on the newest one.
    async fn is_newest_unreadable(&self, tool: &PgBackRest) -> bool {
        let Some(newest) = self.taken.last() else { return false };
        tool.load_manifest(&newest.label).await.is_err_and(|error| error.is::<Unreadable>())
    }

    /// Takes a backup, and returns its summary.
    async fn take(&mut self, job: Job) -> anyhow::Result<String> {
        self.check_names().await?;
        let tool = self.context.tool();
        let kind = if job.is_full || self.is_newest_unreadable(&tool).await { "full" } else { "incr" };
        tracing::info!(kind, scheduled = time_text(job.scheduled), "starting a backup");
        self.checkpoint().await?;
        self.copy_files(&tool, kind).await?;
        self.refresh().await?;
        let newest = self.taken.last().cloned().context("the repository does not list the backup")?;
        let damaged_files = self.confirm(&tool, &newest.label).await?;
        let mut summary = format!(
            "backup {} is complete: {}, {} of data, {} added to the repository",
            newest.label,
            newest.kind,
            Bytes(newest.bytes),
            Bytes(newest.stored_bytes)
        );
        if !damaged_files.is_empty() {
            summary += &format!("; warning: {}", page_errors::describe(&newest.label, &damaged_files));
        }
        if let Some(intact) = page_errors::last_intact(&self.taken) {
            summary += &format!(
                ". Restores use backup {}, and none expires until a new one is intact",
                intact.label
            );
        }
        Ok(summary)
    }

    fn report_progress(&self, step: &str) {
        self.context.send(Event::Progress(Some(step.to_owned())));
    }

    /// pgBackRest needs the new timeline in the control file after a promotion.
    async fn checkpoint(&self) -> anyhow::Result<()> {
        self.report_progress("writing a checkpoint");
        let postgres = self.context.postgres.clone();
        let checkpoint = async move { postgres.record_timeline(Instant::now() + CHECKPOINT_TIMEOUT).await };
        self.context.sessions.spawn(checkpoint).await??;
        Ok(())
    }

    async fn copy_files(&self, tool: &PgBackRest, kind: &str) -> anyhow::Result<()> {
        let mut command = tool.command(&["backup", "--type", kind, "--no-expire-auto"]);
        command.envs(origin(&self.context).variable());
        let newest = self.taken.last().map(|backup| backup.label.as_str());
        command.env("TZ", labels::time_zone(newest, seconds()));
        if let Err(error) = tool.transfer(command, "copying files", &|step| self.report_progress(step)).await
        {
            // The archive needs the space more.
            if is_full(&error.to_string()) {
                tool.free_space().await.with_context(|| format!("{error}; no space could be freed"))?;
            }
            bail!(error);
        }
        Ok(())
    }

    /// Keeps a new backup only if pgBackRest can read it, and only then lets it replace older ones.
    /// Returns its files with page errors.
    async fn confirm(&mut self, tool: &PgBackRest, label: &str) -> anyhow::Result<Vec<String>> {
        let manifest = match tool.load_manifest(label).await {
            Err(error) if error.is::<Unreadable>() => {
                let removed = tool.remove_unreadable(label).await;
                removed.with_context(|| format!("{error}; it could not be removed"))?;
                self.refresh().await?;
                return Err(error);
            }
            loaded => loaded?,
        };
        if tool.expires_automatically() {
            tool.expire(&self.taken).await.with_context(|| {
                format!("backup {label} is complete, but older ones could not be expired")
            })?;
        }
        self.refresh().await?;
        Ok(manifest.damaged_files)
    }
}

/// Whether a backup is due, or the claim of an interrupted one is left.
fn has_backup_work(context: &Context, taken: &[BackupSet], gap: Option<i64>, record: &Record) -> bool {
    record.claim.is_some() || due_backup(context, taken, gap, record).is_some()
}

/// `gap` is when the present gap in the archive was found.
fn due_backup(context: &Context, taken: &[BackupSet], gap: Option<i64>, record: &Record) -> Option<Job> {
    let links = context.settings.postgres.data_dir.join("pg_tblspc");
    // The tablespace may have been dropped again. A directory that never had a link is as old as the last
    // clone.
    let changed = links.metadata().ok().filter(|dir| dir.created().ok() != dir.modified().ok());
    let verifications = context.record(Queue::Verifications);
    let causes = Causes {
        tablespace: changed.map(|dir| dir.mtime()),
        gap,
        damage: context.damage_found(),
        failed_verification: (verifications.failures > 0).then_some(verifications.ended),
    };
    schedule::due_backup(&context.backup, taken, causes, record, seconds())
}
