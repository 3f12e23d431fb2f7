//! Configures and runs pgBackRest, and explains its errors.

use super::secrets::Secrets;
use super::{Progress, process};
use anyhow::{Context as _, anyhow, bail, ensure};
use primacy_member::settings::Settings;
use primacy_member::settings::backup::{Backup, config_path};
use primacy_os::text_files;
use primacy_postgres::{Version, layout, superuser_options};
use rustix::process::Signal;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use tokio::process::Command;

/// The limit in seconds for each request of a command that only reads metadata. pgBackRest retries for that
/// long.
pub(super) const BRIEF: &str = "--io-timeout=10";

/// The defaults for archiving to S3, where each segment needs several round trips.
const S3_ARCHIVING: [(&str, &str); 2] = [("archive-async", "y"), ("process-max", "4")];

/// A repository, with a configuration file that describes it.
#[derive(Clone, Debug)]
pub struct PgBackRest {
    pub(super) config: PathBuf,
    pub(crate) backup: Backup,
    /// The version of the server to which it connects, if any.
    server: Option<Version>,
}

impl PgBackRest {
    /// Uses the file that this member's agent maintains.
    pub fn of_member(settings: &Settings, backup: Backup) -> PgBackRest {
        PgBackRest { config: config_path(&settings.postgres), backup, server: server_version(settings) }
    }

    /// Uses an existing file, and connects to no server.
    pub(crate) fn with_file(config: &Path, backup: Backup) -> PgBackRest {
        PgBackRest { config: config.to_owned(), backup, server: None }
    }

    /// Writes the file `config`. With the settings of a `member`, it also describes that member's server.
    pub(crate) fn configure(
        config: &Path,
        backup: Backup,
        secrets: &Secrets,
        member: Option<&Settings>,
    ) -> anyhow::Result<PgBackRest> {
        let mut text =
            "# Written by primacy from primacy.backup. It contains secrets.\n[global]\n".to_owned();
        let options = backup.options.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        for (name, value) in options.chain(secrets.options(&backup)?).chain([("log-level-stderr", "warn")]) {
            writeln!(text, "{name}={value}")?;
        }
        writeln!(text, "lock-path={}", config.with_file_name("pgbackrest.locks").display())?;
        // A restore lists this directory, and the package's default is closed to all users but postgres.
        if !backup.options.contains_key("spool-path") {
            writeln!(text, "spool-path={}", config.with_file_name("pgbackrest.spool").display())?;
        }
        if backup.directory().is_none() {
            writeln!(text, "\n[global:archive-push]")?;
            for (name, value) in S3_ARCHIVING.iter().filter(|(name, _)| !backup.options.contains_key(*name)) {
                writeln!(text, "{name}={value}")?;
            }
        }
        if let Some(postgres) = member.map(|settings| &settings.postgres) {
            let data_dir = primacy_member::host::directories::resolve(&postgres.data_dir)?;
            writeln!(text, "\n[{}]\npg1-path={}", backup.stanza, data_dir.display())?;
            writeln!(text, "pg1-socket-path={}", layout::client_socket_dir(&postgres.run_dir()).display())?;
            writeln!(text, "pg1-port={}\npg1-user={}", postgres.port, postgres.superuser.username)?;
            writeln!(text, "pg1-database={}", postgres.database)?;
        }
        if text_files::read(config).ok().as_ref() != Some(&text) {
            text_files::replace(config, &text, text_files::PRIVATE)?;
        }
        Ok(PgBackRest { config: config.to_owned(), backup, server: member.and_then(server_version) })
    }

    /// Whether a segment can reach the archive before an earlier one.
    pub(super) fn archives_in_parallel(&self) -> bool {
        match self.backup.options.get("archive-async") {
            Some(value) => value == "y",
            None => self.backup.directory().is_none(),
        }
    }

    /// A command for the whole repository.
    pub(super) fn for_all_stanzas(&self, arguments: &[&str]) -> Command {
        let mut command = process::command("pgbackrest", Some(Signal::TERM));
        command.arg(format!("--config={}", self.config.display())).args(arguments);
        command.env("PGOPTIONS", superuser_options(self.server));
        command
    }

    /// A command for the stanza.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.for_all_stanzas(arguments);
        command.arg(format!("--stanza={}", self.backup.stanza));
        command
    }

    /// Runs a command, and returns its output.
    pub(super) async fn output(&self, mut command: Command) -> anyhow::Result<String> {
        let mut output = String::new();
        run(&mut command, |line| output.extend([line, "\n"])).await?.map_err(|text| self.explain(&text))?;
        Ok(output)
    }

    /// Runs a backup or a restore, and reports its steps. `copying` describes the main one.
    pub(crate) async fn transfer(
        &self,
        command: Command,
        copying: &str,
        progress: Progress<'_>,
    ) -> anyhow::Result<()> {
        self.try_transfer(command, copying, progress).await?.map_err(|text| self.explain(&text))
    }

    /// Like [`PgBackRest::transfer`]. The inner error is pgBackRest's own text.
    pub(super) async fn try_transfer(
        &self,
        mut command: Command,
        copying: &str,
        progress: Progress<'_>,
    ) -> anyhow::Result<Result<(), String>> {
        let report = |line: &str| {
            if let Some(percent) = percentage(line) {
                progress(&format!("{copying}: {percent} %"));
            } else if line.contains("backup stop and wait") {
                progress("waiting for the backup's WAL to be archived");
            }
        };
        run(command.arg("--log-level-console=detail"), report).await
    }

    /// Turns pgBackRest's message into one with a remedy. Only the first line of an error is quoted, because
    /// the others can have request headers or decrypted bytes.
    pub(super) fn explain(&self, text: &str) -> anyhow::Error {
        let repository = &self.backup.repository;
        let error = text.split_once("ERROR: ").map_or(text, |(_, error)| error);
        // The cause of a failed `archive-push` is on its second line.
        let lines =
            error.lines().take(1 + usize::from(error.contains("encountered error(s):"))).map(str::trim);
        let first: String = lines.collect::<Vec<_>>().join(" ").chars().take(300).collect();
        let has = |text: &str| error.contains(text);
        if (has("FormatError") || has("CryptoError")) && has("unable to load info file") {
            return self.explain_unreadable_info();
        }
        match remedy(error, repository) {
            Some(remedy) => anyhow!("{remedy} (pgBackRest: {first})"),
            None => anyhow!("pgBackRest failed on {repository}: {first}"),
        }
    }

    fn explain_unreadable_info(&self) -> anyhow::Error {
        let repository = &self.backup.repository;
        if self.backup.is_encrypted() {
            return anyhow!(
                "cannot decrypt {repository}: the encryption key is wrong, or the stanza is not encrypted \
                 and needs --no-encryption"
            );
        }
        let value = primacy_member::host::machine::or_value("set backup.encrypted");
        anyhow!("cannot read {repository}: it is encrypted or damaged; pass --encryption-key-file{value}")
    }

    /// Fails if pgBackRest rejects or ignores an option. It checks only those of the command that runs, so
    /// this starts each command for a data directory that does not exist.
    pub(super) async fn check_options(&self) -> anyhow::Result<()> {
        let nowhere = format!("--pg1-path={}", self.config.with_file_name("nowhere").display());
        for arguments in
            [&["archive-push"][..], &["archive-get"], &["backup"], &["restore", "--set=19700101-000000F"]]
        {
            let errors =
                run(self.command(arguments).args([&nowhere, BRIEF]), |_| ()).await?.err().unwrap_or_default();
            let is_about_option = |line: &&str| {
                ["ERROR: [031]", "ERROR: [032]", "configuration file contains"]
                    .iter()
                    .any(|it| line.contains(it))
            };
            if let Some(line) = errors.lines().find(is_about_option) {
                bail!(
                    "pgBackRest does not accept an option; correct or remove it with --pgbackrest-option \
                     (pgBackRest: {})",
                    line.trim()
                );
            }
        }
        Ok(())
    }

    /// Fails unless the installed pgBackRest supports the repository and, if it is given, this version of
    /// PostgreSQL.
    pub(crate) async fn check_version(&self, postgres: Option<Version>) -> anyhow::Result<()> {
        check_version(self.reported_version().await?.trim(), postgres, &self.backup)
    }

    /// The numbers of the installed version.
    pub(super) async fn installed_version(&self) -> anyhow::Result<Vec<u32>> {
        Ok(version_numbers(&self.reported_version().await?))
    }

    async fn reported_version(&self) -> anyhow::Result<String> {
        let mut command = process::command("pgbackrest", Some(Signal::TERM));
        command.arg("version");
        self.output(command).await
    }
}

/// What the operator can do about one of pgBackRest's common errors.
fn remedy(error: &str, repository: &str) -> Option<String> {
    let has = |texts: &[&str]| texts.iter().any(|text| error.contains(text));
    let unreachable =
        ["HostConnectError", "unable to connect to '", "timeout connecting", "unable to get address"];
    let remedy = if has(&["requires option: repo1-cipher-pass"]) {
        String::from(
            "this member has no encryption key; pass --encryption-key-file to `primacy backup setup`, or set \
             primacy.backup_secrets",
        )
    } else if has(&["requires option: repo1-s3-key"]) {
        String::from(
            "this member has no S3 credentials; pass --s3-credentials-file to `primacy backup setup`, or set \
             primacy.backup_secrets",
        )
    } else if is_full(error) {
        format!("a volume is full or failing; enlarge {repository}, or lower primacy.backup.retention")
    } else if has(&["failed with 403", "failed with 401"]) {
        format!(
            "the S3 server refuses access to {repository}; check the credentials, the region and this host's \
             clock"
        )
    } else if has(&["failed with 404"]) {
        format!("{repository} was not found; create the bucket")
    } else if has(&["unable to verify certificate", "unable to find hostname"]) {
        String::from("the S3 server's certificate is not trusted; check --s3-endpoint and --s3-ca-file")
    } else if has(&unreachable) {
        format!("cannot reach {repository}; check the S3 endpoint and the network")
    } else if has(&["was not archived before"]) {
        String::from("WAL does not reach the repository; `primacy doctor` shows why")
    } else {
        return None;
    };
    Some(remedy)
}

fn server_version(settings: &Settings) -> Option<Version> {
    Version::of_data(&settings.postgres.data_dir).ok()
}

/// Like [`process::run`]. Newer versions of pgBackRest report errors and warnings about their configuration
/// on standard output.
async fn run(command: &mut Command, mut on_line: impl FnMut(&str)) -> anyhow::Result<Result<(), String>> {
    let mut reported = String::new();
    let watch = |line: &str| {
        let message = line
            .split_once("P00 ")
            .filter(|_| !line.starts_with(['[', '{']))
            .map(|(_, rest)| rest.trim_start());
        match message.filter(|it| it.starts_with("ERROR: ") || it.starts_with("WARN: ")) {
            Some(message) => reported.extend([message, "\n"]),
            None => on_line(line),
        }
    };
    Ok(process::run(command, watch).await?.map_err(|errors| format!("{errors}\n{reported}")))
}

/// After a partial write, pgBackRest reports an unrelated error number.
pub(super) fn is_full(error: &str) -> bool {
    ["No space left on device", "Disk quota exceeded", "unable to write '/"]
        .iter()
        .any(|text| error.contains(text))
}

/// The whole percentage in a line such as `backup file NAME (8KB, 12.50%) checksum …`.
fn percentage(line: &str) -> Option<u8> {
    line.rsplit_once("%)")?.0.rsplit_once(' ')?.1.split('.').next()?.parse().ok()
}

fn version_numbers(reported: &str) -> Vec<u32> {
    reported.split(|c: char| !c.is_ascii_digit()).filter_map(|number| number.parse().ok()).collect()
}

fn check_version(reported: &str, postgres: Option<Version>, backup: &Backup) -> anyhow::Result<()> {
    let installed = version_numbers(reported);
    installed.first().with_context(|| format!("`pgbackrest version` printed {reported:?}"))?;
    let major = postgres.map(|version| version.to_string()).unwrap_or_default();
    let for_server = match major.as_str() {
        "" | "14" | "15" => 45,
        "16" => 46,
        "17" => 53,
        "18" => 55,
        _ => 59,
    };
    let is_plain = backup.options.get("repo1-s3-endpoint").is_some_and(|url| url.starts_with("http://"));
    let needs = [
        (45, "Primacy".to_owned()),
        (for_server, format!("PostgreSQL {major}")),
        (if is_plain { 58 } else { 0 }, "an S3 endpoint without TLS".to_owned()),
    ];
    for (minor, subject) in needs {
        ensure!(
            installed >= vec![2, minor],
            "{reported} is too old: {subject} needs 2.{minor} or later, which the PostgreSQL project's \
             package repositories have"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn requires_a_version_for_the_server_and_the_endpoint() {
        let check = |reported: &str, major: &str, endpoint: &str| {
            let backup = Backup::parse(&json!({"repository": "s3://b", "s3_endpoint": endpoint}), "x");
            let result = check_version(
                reported,
                Version::parse(major).ok(),
                &backup.expect("valid").expect("present"),
            );
            result.err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert_eq!(check("pgBackRest 2.45", "15", "s3.example"), "");
        assert_eq!(check("pgBackRest 2.59.1", "18", "http://s3.example"), "");
        assert!(check("pgBackRest 2.38", "14", "s3.example").contains("Primacy needs 2.45"));
        assert!(check("pgBackRest 2.54.2", "18", "s3.example").contains("PostgreSQL 18 needs 2.55"));
        assert!(check("pgBackRest 2.45", "15", "http://s3.example").contains("without TLS needs 2.58"));
    }

    #[test]
    fn reads_the_progress() {
        assert_eq!(
            percentage("P01 DETAIL: backup file /d/1249 (bundle 2/197872, 528KB, 99.86%) checksum f9"),
            Some(99)
        );
        assert_eq!(percentage("P00 DETAIL: store zero-length file /d/base/1/1417"), None);
    }
}
