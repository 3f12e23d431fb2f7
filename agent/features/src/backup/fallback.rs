//! Restores the files of a backup, or those of an earlier one if it is damaged. The same WAL then leads to
//! the same target.

use super::Progress;
use super::manifest::{self, Manifest, Tablespace, Unreadable};
use super::page_errors;
use super::pgbackrest::PgBackRest;
use anyhow::Context as _;
use std::path::Path;
use tokio::process::Command;

/// The codes of pgBackRest's errors for a wrong checksum, for invalid compressed data and for invalid
/// encrypted data.
const INVALID_CONTENTS: [&str; 3] = ["[026]", "[029]", "[095]"];

/// What is restored, and where.
pub(crate) struct Files<'a> {
    /// The backups to try, newest first.
    pub labels: &'a [String],
    /// The value of `recovery_target_timeline`.
    pub timeline: &'a str,
    pub data_dir: &'a Path,
    /// The directory of a copy, which also gets the tablespaces.
    pub copy_dir: Option<&'a Path>,
}

/// The backup whose files have been restored.
pub(crate) struct Used {
    pub label: String,
    pub(super) tablespaces: Vec<Tablespace>,
}

/// A fault of one backup's files.
#[derive(Debug)]
struct Damage {
    error: anyhow::Error,
    /// The backup that has the file. Later ones up to the failed one refer to the same file.
    holder: String,
}

impl PgBackRest {
    /// Restores the first intact backup of `files`. `progress` gets a warning for each damaged one.
    pub(crate) async fn restore_files(
        &self,
        files: &Files<'_>,
        progress: Progress<'_>,
    ) -> anyhow::Result<Used> {
        let mut others = self.intact_first(files.labels, progress).await.into_iter();
        let mut label = others.next().context("no backup is named")?;
        let mut is_repeated = false;
        loop {
            let Damage { error, holder } = match self.try_backup(files, label, is_repeated, progress).await? {
                Ok(tablespaces) => return Ok(Used { label: label.clone(), tablespaces }),
                Err(damage) => damage,
            };
            let Some(earlier) = others.find(|it| **it < holder || *it > label) else {
                let others = if files.labels.len() > 1 { ", and no earlier one can replace it" } else { "" };
                return Err(error.context(format!("backup {label} is damaged{others}")));
            };
            progress(&format!(
                "warning: backup {label} is damaged, so the earlier backup {earlier} is restored, with more \
                 WAL to the same target: {error:#}"
            ));
            label = earlier;
            is_repeated = true;
        }
    }

    /// Moves the newest `labels` to the end for as long as they have page errors, unless all have.
    async fn intact_first<'a>(&self, labels: &'a [String], progress: Progress<'_>) -> Vec<&'a String> {
        let mut ordered: Vec<_> = labels.iter().collect();
        let mut newest_damage = None;
        for (at, label) in labels.iter().enumerate() {
            // The attempt to restore it reports an unreadable manifest.
            let files =
                self.load_manifest(label).await.map(|manifest| manifest.damaged_files).unwrap_or_default();
            if files.is_empty() {
                if let Some(damage) = newest_damage {
                    progress(&format!(
                        "warning: {damage}, so the earlier backup {label} is restored, with more WAL"
                    ));
                }
                ordered.rotate_left(at);
                break;
            }
            newest_damage.get_or_insert_with(|| page_errors::describe(label, &files));
        }
        ordered
    }

    async fn try_backup(
        &self,
        files: &Files<'_>,
        label: &str,
        is_repeated: bool,
        progress: Progress<'_>,
    ) -> anyhow::Result<Result<Vec<Tablespace>, Damage>> {
        let Manifest { tablespaces, damaged_files } = match self.load_manifest(label).await {
            Err(error) if error.is::<Unreadable>() => {
                return Ok(Err(Damage { error, holder: label.to_owned() }));
            }
            loaded => loaded?,
        };
        let mut command = self.restore_command(files, label, &tablespaces)?;
        if !damaged_files.is_empty() {
            let damage = page_errors::describe(label, &damaged_files);
            progress(&format!(
                "warning: {damage}. Queries fail on those pages, unless the WAL replaces them"
            ));
            self.tolerate_page_errors(&mut command).await?;
        }
        if is_repeated {
            // This compares the files of the failed attempt with their checksums, and deletes the others.
            command.arg("--delta");
        }
        let copying = format!("restoring backup {label}");
        let Err(text) = self.try_transfer(command, &copying, progress).await? else {
            return Ok(Ok(tablespaces));
        };
        let error = self.explain(&text);
        match find_holder(&text, &self.backup.stanza, label) {
            Some(holder) => Ok(Err(Damage { error, holder })),
            None => Err(error),
        }
    }

    fn restore_command(
        &self,
        files: &Files<'_>,
        label: &str,
        tablespaces: &[Tablespace],
    ) -> anyhow::Result<Command> {
        let mut command = self.command(&["restore", "--set", label]);
        command.arg(format!("--pg1-path={}", files.data_dir.display()));
        command.arg(format!("--target-timeline={}", files.timeline));
        // pgBackRest would otherwise wait 15 s before it reads a damaged file for the last time.
        let has_own_retries = self.backup.options.keys().any(|name| name.starts_with("job-retry"));
        if self.backup.directory().is_some() && files.labels.len() > 1 && !has_own_retries {
            command.arg("--job-retry-interval=2");
        }
        if let Some(dir) = files.copy_dir {
            command.args(["--archive-mode=off", "--no-link-all"]);
            command.args(manifest::map_options(tablespaces, &dir.join("tablespaces"))?);
            // pgBackRest 2.56 and later allow one restore for each stanza and lock directory.
            command.arg(format!("--lock-path={}", dir.join("locks").display()));
        }
        Ok(command)
    }
}

/// The backup whose file has made the restore of `label` fail with `text`. `None` if an earlier backup would
/// fail as well.
pub(super) fn find_holder(text: &str, stanza: &str, label: &str) -> Option<String> {
    let error = text.split_once("ERROR: ")?.1.lines().next()?;
    if error.contains("unable to load info file") {
        return None;
    }
    let path = error.rsplit_once(&format!("/backup/{stanza}/")).map(|(_, path)| path);
    let named = path.and_then(|path| path.split_once('/')).map(|(name, _)| name);
    let named = named.filter(|name| name.starts_with(|c: char| c.is_ascii_digit()));
    // S3 answers 416 to a request beyond the end of a truncated file.
    let is_invalid =
        INVALID_CONTENTS.iter().any(|code| error.starts_with(code)) || error.contains("failed with 416");
    named.or(is_invalid.then_some(label)).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fault_of_a_backup_causes_another_attempt() {
        let holder = |error: &str| find_holder(&format!("P00  ERROR: {error}"), "main", "1F_2I");
        let missing = "[055]: raised from local-1 protocol: unable to open missing file \
                       '/b/backup/main/1F/bundle/1' for read";
        assert_eq!(holder(missing).as_deref(), Some("1F"));
        let checksum = "[026]: raised from local-1 protocol: error restoring '/data/base/1/2': actual \
                        checksum 'a' does not match";
        assert_eq!(holder(checksum).as_deref(), Some("1F_2I"));
        for other in [
            "[029]: unable to load info file '/b/backup/main/backup.info' or \
             '/b/backup/main/backup.info.copy':",
            "[064]: raised from local-1 protocol: unable to write '/data/base/1/2': [28] No space left on \
             device",
            "[039]: HTTP request failed with 503:\n*** Path/Query ***:\nGET /b/backup/main/1F/bundle/1",
        ] {
            assert_eq!(holder(other), None, "{other}");
        }
    }
}
