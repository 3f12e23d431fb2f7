//! A member's work in the deletion of the old version's directories.

use super::check::{SURVEY_TIMEOUT, archiving_failure};
use super::findings::{Findings, listed};
use super::old_directories::{last_replaced, obstacle};
use crate::backup::pgbackrest::PgBackRest;
use crate::backup::report::OwnReport;
use crate::handles::Handles;
use anyhow::{Context as _, bail, ensure};
use primacy_core::Name;
use primacy_core::instance::Instance;
use primacy_core::policy::procedure::{Cleanup, Stage};
use primacy_member::host::tasks::try_blocking;
use primacy_postgres::{Instant, Postgres, QuarantinedDir};
use tokio::time::timeout;

/// A member's work in one stage.
pub(in crate::procedure) enum Task {
    Check,
    Delete,
}

impl Task {
    /// `None` for a stage in which no member has work.
    pub(crate) fn of(stage: &Stage) -> Option<Task> {
        match stage {
            Stage::Check => Some(Task::Check),
            Stage::Delete => Some(Task::Delete),
            _ => None,
        }
    }
}

pub(in crate::procedure) async fn run(
    agent: &Handles,
    postgres: &Postgres,
    report: &OwnReport,
    goal: &Cleanup,
    task: Task,
) -> anyhow::Result<Findings> {
    let me = agent.settings.get().name.clone();
    let own = postgres.clone();
    let quarantined = try_blocking(move || own.quarantined_dirs()).await?;
    let replaced = last_replaced(&quarantined);
    let deletable = replaced.filter(|dir| obstacle(dir).is_none());
    let mut findings = Findings::default();
    match task {
        Task::Check => {
            check_data(agent, postgres, deletable).await?;
            require_backup(agent, report, goal).await?;
            findings.has_old_directory = deletable.is_some();
            if goal.is_check {
                findings.notes.push(describe(&me, replaced));
            }
        }
        Task::Delete => {
            // A member that has joined since the checks has not passed them.
            if goal.members.contains(&me)
                && let Some(old) = deletable
            {
                findings.notes.push(format!("{me}: deleted {}", delete(postgres, old).await?));
            }
        }
    }
    Ok(findings)
}

/// On the primary, checks the new version's backup unless the operator has waived that.
async fn require_backup(agent: &Handles, report: &OwnReport, goal: &Cleanup) -> anyhow::Result<()> {
    let is_primary = agent.status.node_is(|node| matches!(node.instance(), Instance::Primary { .. }));
    if is_primary
        && !goal.waives_backup
        && let Err(error) = check_backup(agent, report, goal.is_check).await
    {
        bail!(
            "the new version has no sound backup: {error:#}. To delete the directories nevertheless, pass \
             --without-backup"
        );
    }
    Ok(())
}

/// What the operator is told about the directory that the upgrade has `replaced`.
fn describe(me: &Name, replaced: Option<&QuarantinedDir>) -> String {
    let Some(dir) = replaced else { return format!("{me}: no directory of an old version") };
    match obstacle(dir) {
        None => format!("{me}: {}", shown(dir)),
        Some(why) => format!("warning: {me}: {} is kept, because {why}", dir.path.display()),
    }
}

fn shown(dir: &QuarantinedDir) -> String {
    let paths: Vec<String> = dir.paths().iter().map(|path| path.display().to_string()).collect();
    paths.join(", ")
}

/// Returns the paths that are gone.
async fn delete(postgres: &Postgres, old: &QuarantinedDir) -> anyhow::Result<String> {
    let paths = old.paths();
    let names = shown(old);
    postgres.remove_quarantined(old, Instant::now() + SURVEY_TIMEOUT).await?;
    match paths.iter().find(|path| path.exists()) {
        Some(path) => bail!("{} still exists; delete it by hand", path.display()),
        None => Ok(names),
    }
}

/// Checks that this member runs on the cluster's data, and that nothing shows damage to that.
async fn check_data(
    agent: &Handles,
    postgres: &Postgres,
    old: Option<&QuarantinedDir>,
) -> anyhow::Result<()> {
    let serves = agent.status.node_is(|node| {
        let is_ready =
            matches!(node.instance(), Instance::Primary { .. } | Instance::Standby { ready: true, .. });
        is_ready && !node.is_replaced() && !node.is_store_stale()
    });
    ensure!(serves, "its PostgreSQL does not serve the new version's data; see `primacy list`");
    ensure!(agent.directory.get().leader_name().is_some(), "the cluster has no primary; see `primacy list`");
    let deadline = Instant::now() + SURVEY_TIMEOUT;
    let damaged = "keep the old directories until you have repaired that";
    let failures = postgres.checksum_status(deadline).await?.failures;
    ensure!(failures == 0, "it has read {failures} pages with a wrong checksum; {damaged}");
    if let Err(error) = postgres.check_upgraded_relations(old, deadline).await {
        bail!("{error}; {damaged}");
    }
    let software = postgres.check_software(deadline).await?;
    match listed(&software.unchecked) {
        Some(names) => bail!("it cannot open these databases: {names}; {damaged}"),
        None => Ok(()),
    }
}

/// Checks that the repository has a backup of the new version, from which the newest commits can be
/// recovered. The check before the operator's confirmation `reads_files`, which takes as long as a restore.
async fn check_backup(agent: &Handles, report: &OwnReport, reads_files: bool) -> anyhow::Result<()> {
    let settings = agent.settings.get();
    let backup =
        settings.backup.clone().context("the cluster has no managed backups, so take and check your own")?;
    let tool = PgBackRest::of_member(&settings, backup);
    let view = agent.status.view();
    let system = view.initialize.as_ref().and_then(|it| it.system).context("the cluster has no data")?;
    let recoverable = timeout(SURVEY_TIMEOUT, tool.check_recoverable(system.0, view.epoch().0)).await;
    recoverable.context("the repository has not answered")??;
    let report = Option::clone(&report.get()).unwrap_or_default();
    ensure!(!report.has_page_errors, "it has pages with a wrong checksum");
    if let Some(error) = report.verifications.error {
        bail!("`primacy backup verify` must succeed, but has last failed: {error}");
    }
    if let Some(problem) = report.gap.or(report.other_writer).or_else(|| archiving_failure(agent)) {
        bail!(problem);
    }
    if reads_files {
        tool.verify_checksums().await?;
    }
    Ok(())
}
