//! `primacy backup restore-files`: the command of the bootstrap method that `primacy init --from-backup` configures.

use super::install::Installed;
use crate::backup::Progress;
use crate::backup::fallback::Files;
use crate::backup::pgbackrest::PgBackRest;
use crate::backup::restore_plan::Lineage;
use anyhow::{Context as _, anyhow};
use primacy_member::settings::backup::{Backup, config_path};
use primacy_os::text_files;
use std::cell::RefCell;
use std::path::PathBuf;

/// The file beside pgBackRest's configuration that has the command's warnings, for `init` to print.
const WARNINGS_FILE: &str = "restore.warnings";

/// The arguments, which the agent derives from `bootstrap.from_backup`.
#[derive(Debug, clap::Args)]
pub struct Request {
    /// pgBackRest's configuration
    #[arg(long)]
    pgbackrest_config: PathBuf,
    /// The value of primacy.backup with the stanza to restore, as JSON
    #[arg(long)]
    section: String,
    /// The label of the backup to try first
    #[arg(long)]
    set: String,
    /// The empty data directory
    #[arg(long)]
    pg1_path: PathBuf,
    /// The value of recovery_target_timeline
    #[arg(long, default_value = "current")]
    target_timeline: String,
}

impl Request {
    /// Restores the backup, or an earlier one whose WAL leads to it.
    ///
    /// # Errors
    /// If none of them can be restored.
    pub async fn run(&self, progress: Progress<'_>) -> anyhow::Result<()> {
        let section = serde_json::from_str(&self.section)?;
        let backup = Backup::parse(&section, "").map_err(|lines| anyhow!(lines.join("; ")))?;
        let tool = PgBackRest::with_file(&self.pgbackrest_config, backup.context("no repository is named")?);
        let location = tool.backup.location();
        let stanza = tool.stanza().await?.with_context(|| format!("there is no {location}"))?;
        let first = stanza.backups.iter().find(|backup| backup.label == self.set).with_context(|| {
            format!("{location} has no backup {}; correct bootstrap.from_backup.label", self.set)
        })?;
        let archive = tool.archive(&stanza).await?;
        let labels = match self.target_timeline.parse() {
            Ok(timeline) => Lineage::of(&archive, &stanza.backups, timeline).labels_from(first),
            Err(_) => {
                let mut backups = stanza.backups.clone();
                backups.retain(|backup| backup.timeline == first.timeline);
                Lineage::of(&archive, &backups, first.timeline).labels_from(first)
            }
        };
        let warnings = RefCell::new(String::new());
        let report = |step: &str| {
            if step.starts_with("warning: ") {
                warnings.borrow_mut().extend([step, "\n"]);
            }
            progress(step);
        };
        let wanted = Files {
            labels: &labels,
            timeline: &self.target_timeline,
            data_dir: &self.pg1_path,
            copy_dir: None,
        };
        tool.restore_files(&wanted, &report).await?;
        text_files::replace(
            &self.pgbackrest_config.with_file_name(WARNINGS_FILE),
            &warnings.take(),
            text_files::PRIVATE,
        )
    }
}

/// The warnings of the restore that has created this member's data, one on each line.
pub fn warnings(installed: &Installed) -> String {
    let path = config_path(&installed.settings.postgres).with_file_name(WARNINGS_FILE);
    installed.account.run(|| text_files::read(&path)).unwrap_or_default()
}
