//! The manifest of a backup, without which pgBackRest can neither restore it nor base another on it.

use super::pgbackrest::{BRIEF, PgBackRest};
use anyhow::{Context as _, bail};
use serde::Deserialize;
use serde_json::Value;
use std::path::{Path, PathBuf};

/// The status code of `pgbackrest info --set` for a backup without a manifest.
const BACKUP_NOT_FOUND: u64 = 6;

/// A tablespace in a backup.
#[derive(Deserialize)]
pub(super) struct Tablespace {
    pub oid: u32,
    /// Its owner can choose any text.
    name: String,
    /// Its location when the backup was taken.
    pub destination: PathBuf,
}

/// What a backup's manifest says.
pub(super) struct Manifest {
    pub tablespaces: Vec<Tablespace>,
    /// The files that had a page with a wrong checksum, relative to the data directory.
    pub damaged_files: Vec<String>,
}

/// The error for a backup that is listed, but has no usable manifest.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unreadable {
    #[error(
        "pgBackRest cannot read the manifest of backup {0}, which is damaged, or has a line break in the \
         name of a database"
    )]
    Malformed(String),
    #[error("the manifest of backup {0} is missing")]
    Missing(String),
    #[error("the manifest of backup {0} cannot be opened; check its owner and its permissions")]
    Closed(String),
}

impl PgBackRest {
    /// Has pgBackRest load the manifest of the backup `label`. The error can be [`Unreadable`].
    pub(super) async fn load_manifest(&self, label: &str) -> anyhow::Result<Manifest> {
        let output = self.output(self.command(&["info", "--output=json", "--set", label, BRIEF])).await?;
        let info: Value = serde_json::from_str(&output.replace(char::is_control, " "))
            .context("the output of `pgbackrest info` has an unknown format")?;
        let mut backups = info[0]["backup"].as_array().into_iter().flatten();
        if let Some(listed) = backups.find(|it| it["label"] == label) {
            let tablespaces = Option::deserialize(&listed["tablespace"])?.unwrap_or_default();
            let damaged_files = Option::deserialize(&listed["error-list"])?.unwrap_or_default();
            return Ok(Manifest { tablespaces, damaged_files });
        }
        let error = info[0]["repo"][0]["status"]["message"].as_str().unwrap_or_default();
        let is_malformed =
            ["FormatError", "ChecksumError", "CryptoError"].iter().any(|name| error.contains(name));
        if is_malformed && error.contains("unable to load backup manifest") {
            bail!(Unreadable::Malformed(label.to_owned()));
        }
        if error.contains("[FileOpenError] unable to load backup manifest") {
            bail!(Unreadable::Closed(label.to_owned()));
        }
        if info[0]["status"]["code"] == BACKUP_NOT_FOUND {
            bail!(Unreadable::Missing(label.to_owned()));
        }
        Err(self.explain(error).context(format!("could not read backup {label}")))
    }

    /// Removes a backup whose manifest is [`Unreadable`] from the repository and from its list. No other
    /// backup expires.
    pub(super) async fn remove_unreadable(&self, label: &str) -> anyhow::Result<()> {
        let dir = format!("backup/{}", self.backup.stanza);
        self.output(self.for_all_stanzas(&["repo-rm", "--recurse", &format!("{dir}/{label}")])).await?;
        // A new label must be later than those in the history, and that of an incremental backup begins with
        // an older one.
        let history = format!("{dir}/backup.history/{}", label.get(..4).unwrap_or_default());
        let filter = format!(r"--filter=^{label}\.manifest");
        for name in self.output(self.for_all_stanzas(&["repo-ls", &filter, &history])).await?.lines() {
            self.output(self.for_all_stanzas(&["repo-rm", &format!("{history}/{name}")])).await?;
        }
        // This command updates the list.
        let mut expire = self.command(&["expire"]);
        expire.args(
            ["full", "diff", "archive", "history"].map(|kind| format!("--reset-repo1-retention-{kind}")),
        );
        self.output(expire).await.map(drop)
    }

    /// Whether pgBackRest would let older backups expire after a new one.
    pub(super) fn expires_automatically(&self) -> bool {
        let configured = self.backup.options.get("expire-auto").cloned();
        std::env::var("PGBACKREST_EXPIRE_AUTO").ok().or(configured).is_none_or(|value| value != "n")
    }
}

/// The options that make a restore put each tablespace into `dir`, under its OID. `--tablespace-map-all`
/// would use the name, which can be `../x`.
pub(super) fn map_options(tablespaces: &[Tablespace], dir: &Path) -> anyhow::Result<Vec<String>> {
    let mut options = Vec::new();
    for tablespace in tablespaces {
        let oid = tablespace.oid.to_string();
        // pgBackRest compares a key with all names and OIDs.
        let is_unique = |key: &str| {
            let mut others = tablespaces.iter().filter(|other| other.oid != tablespace.oid);
            !key.contains('=') && others.all(|other| other.name != key && other.oid.to_string() != key)
        };
        let key = [&oid, &tablespace.name].into_iter().find(|key| is_unique(key)).with_context(|| {
            format!(
                "pgBackRest cannot relocate tablespace {oid}, because another is named {oid}; rename that, \
                 and take a backup"
            )
        })?;
        options.push(format!("--tablespace-map={key}={}", dir.join(&oid).display()));
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(names: [&str; 2]) -> anyhow::Result<Vec<String>> {
        let tablespace =
            |oid, name: &str| Tablespace { oid, name: name.to_owned(), destination: PathBuf::new() };
        map_options(&[tablespace(1, names[0]), tablespace(2, names[1])], Path::new("/c"))
    }

    #[test]
    fn each_tablespace_gets_the_directory_of_its_oid() {
        assert_eq!(
            options(["../x", "a=b"]).expect("two"),
            ["--tablespace-map=1=/c/1", "--tablespace-map=2=/c/2"]
        );
        assert_eq!(
            options(["2", "../x"]).expect("two"),
            ["--tablespace-map=1=/c/1", "--tablespace-map=../x=/c/2"]
        );
        options(["2", "1"]).expect_err("every key would match both");
    }
}
