//! Backups of a database that had pages with a wrong checksum. The last intact backup is preferred to
//! them, and kept.

use super::catalog::BackupSet;
use super::pgbackrest::PgBackRest;
use tokio::process::Command;

/// The most files that a message names.
const NAMED_MAX: usize = 10;

/// From this version on, pgBackRest refuses to restore such a backup, and to keep it as the oldest one.
const REFUSING_VERSION: [u32; 2] = [2, 60];

/// Names the `files` of the backup `label`.
pub(super) fn describe(label: &str, files: &[String]) -> String {
    let named = files[..files.len().min(NAMED_MAX)].join(", ");
    let more = if files.len() > NAMED_MAX { " and other files" } else { "" };
    format!("backup {label} has pages with a wrong checksum in {named}{more}")
}

/// The newest intact backup, if all later ones have page errors.
pub(super) fn last_intact(backups: &[BackupSet]) -> Option<&BackupSet> {
    let has_errors = backups.last()?.has_page_errors;
    backups.iter().rfind(|backup| has_errors && !backup.has_page_errors)
}

impl PgBackRest {
    /// Makes a restore or an expiry only warn of page errors, unless the operator has chosen otherwise.
    pub(super) async fn tolerate_page_errors(&self, command: &mut Command) -> anyhow::Result<()> {
        let is_configured = self.backup.options.contains_key("checksum-page-error");
        if !is_configured && self.installed_version().await?.as_slice() >= &REFUSING_VERSION[..] {
            command.arg("--no-checksum-page-error");
        }
        Ok(())
    }

    /// Applies the retention to the `backups`. Nothing expires while that could remove the last intact one,
    /// or its WAL.
    pub(super) async fn expire(&self, backups: &[BackupSet]) -> anyhow::Result<()> {
        if last_intact(backups).is_some() {
            return Ok(());
        }
        let mut command = self.command(&["expire"]);
        self.tolerate_page_errors(&mut command).await?;
        self.output(command).await.map(drop)
    }
}

#[test]
fn the_last_intact_backup_is_kept_only_while_newer_ones_are_damaged() {
    let kept = |errors: &[bool]| {
        let backup = |(at, has_page_errors): (usize, &bool)| BackupSet {
            label: at.to_string(),
            has_page_errors: *has_page_errors,
            ..BackupSet::default()
        };
        let backups: Vec<_> = errors.iter().enumerate().map(backup).collect();
        last_intact(&backups).map(|backup| backup.label.clone())
    };
    assert_eq!(kept(&[false, false, true, true]).as_deref(), Some("1"));
    assert_eq!([kept(&[false, true, false]), kept(&[true, true]), kept(&[])], [None, None, None]);
}
