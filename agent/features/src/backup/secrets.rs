//! The encryption key and the credentials of a repository. They are kept on each member, and never in the
//! store.

use anyhow::{Context as _, anyhow, ensure};
use primacy_member::settings::backup::ConfiguredSecrets;
use primacy_member::settings::backup::{Backup, continues_stanza, stanza_generation};
use primacy_member::settings::{Section, Settings};
use primacy_os::format;
use primacy_os::text_files;
use primacy_tls::Secret;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The file in `primacy.tls.dir` with the secrets from `primacy backup setup`. The agent cannot write its
/// configuration file.
const FILE: &str = "backup-secrets.json";

/// The secrets of a repository. It has no `Debug`, so that it cannot be logged by accident.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Secrets {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub s3_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub s3_secret: Option<String>,
}

/// The contents of [`FILE`]. A change of the repository keeps the key of the previous one.
#[derive(Default, Serialize, Deserialize)]
struct Saved {
    locations: BTreeMap<String, Secrets>,
}

impl Saved {
    /// The secrets of the stanza of `backup`, or else those of the stanza that it has continued after a major
    /// upgrade.
    fn of(&self, backup: &Backup) -> Secrets {
        let earlier = self.locations.iter().filter_map(|(location, secrets)| {
            let (stanza, repository) = location.strip_prefix("stanza ")?.split_once(" in ")?;
            (repository == backup.repository && continues_stanza(&backup.stanza, stanza))
                .then_some((stanza, secrets))
        });
        let latest = earlier.max_by_key(|(stanza, _)| stanza_generation(stanza));
        latest.map(|(_, secrets)| secrets.clone()).unwrap_or_default()
    }
}

fn path(settings: &Settings) -> Option<PathBuf> {
    Some(settings.pki.as_ref()?.dir.join(FILE))
}

fn saved(settings: &Settings) -> anyhow::Result<Saved> {
    let Some(path) = path(settings).filter(|path| path.exists()) else { return Ok(Saved::default()) };
    // The parser's message could quote a secret.
    format::decode(text_files::read(&path)?.as_bytes())
        .map_err(|_| anyhow!("{} is invalid; copy it from another member", path.display()))
}

impl Secrets {
    /// This member's secrets for `backup`: the saved ones, or else the `configured` ones.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn load(
        settings: &Settings,
        configured: &ConfiguredSecrets,
        backup: &Backup,
    ) -> anyhow::Result<Secrets> {
        let text = |secret: &Option<Secret>| secret.clone().map(|Secret(text)| text);
        let in_section = Secrets {
            encryption_key: text(&configured.encryption_key),
            s3_key: text(&configured.s3_key),
            s3_secret: text(&configured.s3_secret),
        };
        let in_files = configured.dir.as_deref().map(Secrets::read_dir).transpose()?.unwrap_or_default();
        Ok(saved(settings)?.of(backup).or(in_section).or(in_files))
    }

    /// Reads a directory with one file for each secret, such as a Secret of Kubernetes.
    fn read_dir(dir: &Path) -> anyhow::Result<Secrets> {
        ensure!(dir.is_dir(), "primacy.backup_secrets.dir: {} is not a directory", dir.display());
        let read = |name: &str| {
            let path = dir.join(name);
            let text = text_files::if_exists(std::fs::read_to_string(&path));
            let text = text.with_context(|| format!("could not read {}", path.display()))?;
            anyhow::Ok(
                text.map(|it| it.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned()),
            )
        };
        Ok(Secrets {
            encryption_key: read("encryption_key")?,
            s3_key: read("s3_key")?,
            s3_secret: read("s3_secret")?,
        })
    }

    /// Saves these secrets for `backup`.
    pub(super) fn save(&self, settings: &Settings, backup: &Backup) -> anyhow::Result<()> {
        let Some(path) = path(settings).filter(|_| !self.is_empty()) else { return Ok(()) };
        let mut saved = saved(settings)?;
        saved.locations.insert(backup.location(), self.clone());
        text_files::replace(&path, &String::from_utf8(format::encode(&saved)?)?, text_files::PRIVATE)
    }

    /// Takes the missing ones from `other`.
    #[must_use]
    pub fn or(self, other: Secrets) -> Secrets {
        Secrets {
            encryption_key: self.encryption_key.or(other.encryption_key),
            s3_key: self.s3_key.or(other.s3_key),
            s3_secret: self.s3_secret.or(other.s3_secret),
        }
    }

    pub fn is_empty(&self) -> bool {
        *self == Secrets::default()
    }

    /// The part of a member's configuration that has these secrets.
    pub fn section(&self) -> Section {
        let secrets = serde_json::json!({"backup_secrets": self});
        Section::from_iter((!self.is_empty()).then(|| ("primacy".to_owned(), secrets)))
    }

    /// The options of pgBackRest that `backup` needs.
    pub(super) fn options(&self, backup: &Backup) -> anyhow::Result<Vec<(&'static str, &str)>> {
        let is_s3 = backup.directory().is_none();
        let all = [
            ("repo1-cipher-pass", self.encryption_key.as_deref().filter(|_| backup.is_encrypted())),
            ("repo1-s3-key", self.s3_key.as_deref().filter(|_| is_s3)),
            ("repo1-s3-key-secret", self.s3_secret.as_deref().filter(|_| is_s3)),
        ];
        let given: Vec<_> = all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
        for (name, value) in &given {
            let is_line = !value.trim().is_empty() && !value.contains(char::is_control);
            ensure!(is_line, "the secret for {name} must be one line of text");
        }
        Ok(given)
    }

    /// Takes the S3 credentials from a file with the names that AWS's tools use, in INI or shell syntax. Of
    /// several profiles, that named `default` is used.
    ///
    /// # Errors
    /// If the text does not have exactly one key and one secret.
    pub fn read_s3_credentials(&mut self, text: &str) -> anyhow::Result<()> {
        let default = text.split_once("[default]").and_then(|(_, rest)| rest.split("\n[").next());
        let find = |wanted: &str| {
            let mut values = default.unwrap_or(text).lines().filter_map(|line| {
                let (name, value) = line.trim().trim_start_matches("export ").split_once('=')?;
                name.trim()
                    .eq_ignore_ascii_case(wanted)
                    .then(|| value.trim().trim_matches(['"', '\'']).to_owned())
            });
            let value = values.next().filter(|_| values.next().is_none());
            value.with_context(|| format!("expected one line of the form {wanted} = VALUE"))
        };
        let key = find("aws_access_key_id")?;
        let secret = find("aws_secret_access_key")?;
        self.s3_key = Some(key);
        self.s3_secret = Some(secret);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{Backup, Saved, Secrets};
    use primacy_member::fixtures::{release_0_3_fixture, round_trip};
    use serde_json::json;

    fn backup(repository: &str, stanza: &str) -> Backup {
        Backup::parse(&json!({"repository": repository}), stanza).ok().flatten().expect("valid")
    }

    #[test]
    fn reads_the_released_file() {
        let saved: Saved = round_trip(&release_0_3_fixture("tls/backup-secrets.json"));
        let secrets = saved.of(&backup("/var/tmp/primacy-lab/fx/client/postgres/repo", "lab"));
        assert_eq!(secrets.encryption_key.as_deref(), Some("example-key"));
    }

    #[test]
    fn the_stanza_of_a_major_upgrade_has_the_secrets_of_the_previous_one() {
        let entry = |stanza: &str| {
            let secrets = Secrets { encryption_key: Some(stanza.to_owned()), ..Secrets::default() };
            (backup("/a in b", stanza).location(), secrets)
        };
        let saved = Saved { locations: ["main", "main-pg17", "main2"].map(entry).into() };
        let key = |repository, stanza| saved.of(&backup(repository, stanza)).encryption_key;
        for (stanza, expected) in [
            ("main", "main"),
            ("main-pg15", "main"),
            ("main-pg17-2", "main-pg17"),
            ("main-pg18", "main-pg17"),
        ] {
            assert_eq!(key("/a in b", stanza).as_deref(), Some(expected), "{stanza}");
        }
        assert_eq!([key("/a in b", "other-pg18"), key("/a", "main-pg18")], [None, None]);
    }

    #[test]
    fn reads_a_directory_of_files() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("s3_key"), "\u{feff}k\r\n").expect("written");
        std::fs::write(dir.path().join("encryption_key"), "a b=\n").expect("written");
        let read = Secrets::read_dir(dir.path()).expect("readable");
        let secrets = [&read.encryption_key, &read.s3_key, &read.s3_secret].map(Option::as_deref);
        assert_eq!(secrets, [Some("a b="), Some("k"), None]);
        assert!(Secrets::read_dir(&dir.path().join("absent")).is_err());
    }

    #[test]
    fn reads_credentials_as_people_save_them() {
        let read = |text: &str| {
            let mut secrets = Secrets::default();
            secrets.read_s3_credentials(text).ok().and(secrets.s3_key.zip(secrets.s3_secret))
        };
        let other = "[other]\naws_access_key_id = x\naws_secret_access_key = y\n";
        for text in [
            "aws_access_key_id=k\r\naws_secret_access_key=s/+=\r\n",
            "export AWS_ACCESS_KEY_ID='k'\nexport AWS_SECRET_ACCESS_KEY=\"s/+=\"",
            &format!(
                "{other}[default]\n# note\naws_access_key_id = k\naws_secret_access_key = s/+=\n\n{other}"
            ),
        ] {
            assert_eq!(read(text), Some(("k".to_owned(), "s/+=".to_owned())), "{text}");
        }
        assert_eq!(read(&other.repeat(2)), None);
        assert_eq!(read("k:s"), None);
    }
}
