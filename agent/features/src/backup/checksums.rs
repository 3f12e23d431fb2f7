//! Runs `pgbackrest verify`, which compares every file of the backups and the archive with its checksum.

use super::pgbackrest::PgBackRest;
use super::restore_plan::Lineage;
use anyhow::{Context as _, bail};

/// The most files that an error names.
const NAMED_MAX: usize = 5;

/// The beginnings of pgBackRest's messages about one file.
const FINDINGS: [&str; 5] =
    ["file missing '", "invalid checksum '", "invalid size '", "invalid result ", "duplicate WAL '"];

/// The error for a check that has been completed, and has found damage.
#[derive(Debug, thiserror::Error)]
#[error("the repository is damaged: {0}")]
pub struct Damaged(String);

impl PgBackRest {
    /// Checks all files of the stanza, and returns a summary.
    ///
    /// # Errors
    /// [`Damaged`], or if the repository cannot be read.
    pub async fn verify_checksums(&self) -> anyhow::Result<String> {
        loop {
            let before = self.labels().await?;
            let command = self.command(&["verify", "--output=text", "--verbose", "--log-level-console=info"]);
            let output = self.output(command).await?;
            let Some(damage) = find_damage(&output)? else {
                return Ok(format!("all files of {} match their checksums", self.backup.location()));
            };
            // Files that have expired during the check are reported as missing.
            let after = self.labels().await?;
            if before.iter().all(|label| after.contains(label)) {
                bail!(damage);
            }
        }
    }

    /// Checks that the stanza is that of the database `system`, and has a readable backup with the WAL that
    /// leads it to `timeline`.
    pub(crate) async fn check_recoverable(&self, system: u64, timeline: u32) -> anyhow::Result<()> {
        let stanza =
            self.stanza().await?.filter(|stanza| stanza.system == system && !stanza.backups.is_empty());
        let stanza = stanza.context("there is none yet; `primacy backup run` shows its progress")?;
        let archive = self.archive(&stanza).await?;
        let lineage = Lineage::of(&archive, &stanza.backups, timeline);
        let newest = lineage.backups.last().filter(|_| !lineage.ranges().is_empty());
        let newest = newest.context("the repository lacks its WAL; run `primacy backup run --full`")?;
        self.load_manifest(&newest.label).await.map(drop)
    }

    async fn labels(&self) -> anyhow::Result<Vec<String>> {
        let stanza =
            self.stanza().await?.with_context(|| format!("there is no {}", self.backup.location()))?;
        Ok(stanza.backups.into_iter().map(|backup| backup.label).collect())
    }
}

/// Reads the output of `verify`, which succeeds even if it finds damage.
pub(super) fn find_damage(output: &str) -> anyhow::Result<Option<Damaged>> {
    let status = output.lines().find_map(|line| line.strip_prefix("status: "));
    if status.context("the output of `pgbackrest verify` has an unknown format")? == "ok" {
        return Ok(None);
    }
    let messages = output.lines().filter_map(|line| Some(line.split_once("INFO: ")?.1));
    let mut findings: Vec<&str> =
        messages.filter(|it| FINDINGS.iter().any(|start| it.starts_with(start))).collect();
    if findings.is_empty() {
        let summary = output.lines().skip_while(|line| !line.starts_with("status: ")).skip(1);
        findings = summary.take_while(|line| line.starts_with("  ")).map(str::trim).collect();
        findings.retain(|line| !line.contains("status: valid") && !line.starts_with("missing: 0"));
    }
    let mut text = findings[..findings.len().min(NAMED_MAX)].join("; ");
    if findings.len() > NAMED_MAX {
        text += &format!("; and {} more", findings.len() - NAMED_MAX);
    }
    Ok(Some(Damaged(text)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_decides_and_the_files_are_named() {
        assert!(find_damage("stanza: main\nstatus: ok\n").expect("known").is_none());
        find_damage("").expect_err("no status");
        let file =
            "12:00 P01   INFO: invalid checksum '15-1/0000000100000000/000000010000000000000003-ab.zst'\n";
        let summary = "stanza: main\nstatus: error\n  backup: 1F, status: valid, 9\n  backup: 2F, status: \
                       manifest missing, 0\n";
        let named = find_damage(&format!("{}{summary}", file.repeat(7))).expect("known").expect("damage");
        assert!(named.0.starts_with("invalid checksum '15-1/") && named.0.ends_with("and 2 more"), "{named}");
        let unnamed = find_damage(summary).expect("known").expect("damage");
        assert_eq!(unnamed.0, "backup: 2F, status: manifest missing, 0");
    }
}
