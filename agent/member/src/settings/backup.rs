//! Managed backups: `primacy.backup` in the dynamic configuration, and the settings of PostgreSQL that follow from it.

use super::errors::Errors;
use super::keys;
use super::methods::{BootstrapMethod, Methods};
use super::pki::Pki;
use super::postgres::Postgres;
use super::section::Section;
use super::time::{DURATION_SYNTAX, parse_duration};
use primacy_tls::Secret;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// pgBackRest's configuration, which the agent generates in the run directory.
pub const CONFIG_FILE: &str = "pgbackrest.primacy.conf";

/// The name of the bootstrap method for `bootstrap.from_backup`.
pub const METHOD: &str = "from_backup";

/// The file in `primacy.tls.dir` that shows that this method has created the cluster. Using it again would bring back old data.
pub const RESTORED_FILE: &str = "restored";

const KEY: &str = "bootstrap.dcs.primacy.backup";
const DAY: u64 = 86_400;

/// The options of pgBackRest that `options` can override.
const DEFAULT_OPTIONS: [(&str, &str); 6] = [
    ("compress-type", "zst"),
    ("repo1-bundle", "y"),
    ("repo1-retention-full-type", "time"),
    ("start-fast", "y"),
    ("log-level-file", "off"),
    // A former primary may still write to the backup that its successor would resume.
    ("resume", "n"),
];

/// The repository and the schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// An absolute path, or `s3://BUCKET/PATH`.
    pub repository: String,
    /// The name of this cluster's backups and WAL in the repository.
    pub stanza: String,
    /// The global options of pgBackRest. None is secret.
    pub options: BTreeMap<String, String>,
    /// The seconds after midnight UTC at which the intervals begin.
    pub start: u32,
    /// The interval between full backups.
    pub full_every: Duration,
    /// The interval between incremental backups, if there are any.
    pub incremental_every: Option<Duration>,
    /// The interval between verifications, if they are scheduled.
    pub verify_every: Option<Duration>,
    /// The interval between checks of the repository's checksums, if they are scheduled.
    pub check_every: Option<Duration>,
}

impl Backup {
    /// Parses the section of cluster `scope`; `None` if it is absent.
    ///
    /// # Errors
    /// One line for each error, beginning with the key within the section.
    pub fn parse(section: &Value, scope: &str) -> Result<Option<Backup>, Vec<String>> {
        if section.is_null() {
            return Ok(None);
        }
        let given: keys::Backup = super::yaml::read(&section.to_string()).map_err(|invalid| invalid.0)?;
        let mut errors = Errors::default();
        let repository = errors.required("repository", given.repository.clone());
        let repository = repository.trim_end_matches('/').to_owned();
        let stanza = given.stanza.clone().unwrap_or_else(|| scope.to_owned());
        if !is_stanza(&stanza) {
            errors.push(format!("stanza: expected letters, digits, _, . and -, found {stanza:?}"));
        }
        let backup = Backup {
            options: options(&given, &repository, &mut errors),
            start: time_of_day(given.start()).unwrap_or_else(|| {
                errors
                    .push(format!("start: expected a time in UTC such as 02:00, found {:?}", given.start()));
                0
            }),
            full_every: interval("full_every", given.full_every(), &mut errors).unwrap_or_else(|| {
                errors.push("full_every: full backups cannot be turned off");
                Duration::MAX
            }),
            incremental_every: interval("incremental_every", given.incremental_every(), &mut errors),
            verify_every: interval("verify_every", given.verify_every(), &mut errors),
            check_every: interval("check_every", given.check_every(), &mut errors),
            repository,
            stanza,
        };
        if errors.0.is_empty() { Ok(Some(backup)) } else { Err(errors.0) }
    }

    /// The repository, if it is a directory.
    pub fn directory(&self) -> Option<&Path> {
        Some(Path::new(&self.repository)).filter(|path| path.is_absolute())
    }

    /// Whether pgBackRest encrypts the files.
    pub fn is_encrypted(&self) -> bool {
        self.options.contains_key("repo1-cipher-type")
    }

    /// The repository and the stanza, for messages and as a key.
    pub fn location(&self) -> String {
        format!("stanza {} in {}", self.stanza, self.repository)
    }
}

/// The value of `primacy.backup_secrets`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfiguredSecrets {
    /// The passphrase of an encrypted repository.
    pub encryption_key: Option<Secret>,
    /// The access key of an S3 repository.
    pub s3_key: Option<Secret>,
    /// The secret of that key.
    pub s3_secret: Option<Secret>,
    /// A directory with one file for each secret.
    pub dir: Option<PathBuf>,
}

pub(super) fn secrets(given: keys::BackupSecrets) -> ConfiguredSecrets {
    ConfiguredSecrets {
        encryption_key: given.encryption_key.map(Secret),
        s3_key: given.s3_key.map(Secret),
        s3_secret: given.s3_secret.map(Secret),
        dir: given.dir.map(PathBuf::from),
    }
}

/// Whether `name` is usable in a file name, in a section header and in a shell command.
pub(crate) fn is_stanza(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    !name.is_empty() && name.chars().all(is_allowed) && !name.starts_with(['.', '-']) && name != "global"
}

/// `name` without the suffix that a major upgrade adds, such as `-pg18` or `-pg18-2`.
pub fn original_stanza(name: &str) -> &str {
    let is_suffix = |rest: &str| {
        rest.starts_with(|c: char| c.is_ascii_digit()) && rest.chars().all(|c| c.is_ascii_digit() || c == '-')
    };
    name.rsplit_once("-pg").filter(|(_, rest)| is_suffix(rest)).map_or(name, |(base, _)| base)
}

/// The numbers in that suffix, by which the stanzas with one original are ordered.
pub fn stanza_generation(name: &str) -> Vec<u32> {
    let suffix = &name[original_stanza(name).len()..];
    suffix.split(|c: char| !c.is_ascii_digit()).filter_map(|number| number.parse().ok()).collect()
}

/// Whether the stanza `name` is `earlier`, or has followed it in a major upgrade.
pub fn continues_stanza(name: &str, earlier: &str) -> bool {
    original_stanza(name) == original_stanza(earlier) && stanza_generation(name) >= stanza_generation(earlier)
}

fn time_of_day(text: &str) -> Option<u32> {
    let (hours, minutes) = text.split_once(':')?;
    let hours = hours.parse::<u32>().ok()?;
    let minutes = minutes.parse::<u32>().ok()?;
    (hours < 24 && minutes < 60).then(|| hours * 3_600 + minutes * 60)
}

/// `None` for `off`.
fn interval(key: &str, text: &str, errors: &mut Errors) -> Option<Duration> {
    if ["off", "false", "0"].contains(&text) {
        return None;
    }
    let parsed = parse_duration(text).filter(|interval| (1..=3_660 * DAY).contains(&interval.as_secs()));
    if parsed.is_none() {
        errors.push(format!("{key}: expected {DURATION_SYNTAX}, found {text:?}"));
    }
    Some(parsed.unwrap_or_default())
}

fn options(given: &keys::Backup, repository: &str, errors: &mut Errors) -> BTreeMap<String, String> {
    let mut options =
        BTreeMap::from(DEFAULT_OPTIONS.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let mut set = |name: &str, value: &str| drop(options.insert(name.to_owned(), value.to_owned()));
    match repository.strip_prefix("s3://").map(|rest| rest.split_once('/').unwrap_or((rest, ""))) {
        Some((bucket, path)) => {
            set("repo1-type", "s3");
            set("repo1-path", &format!("/{path}"));
            set("repo1-s3-bucket", bucket);
            let endpoint = errors.required("s3_endpoint", given.s3_endpoint.clone());
            set("repo1-s3-endpoint", endpoint.trim_end_matches('/'));
            set("repo1-s3-region", given.s3_region());
            set("repo1-s3-uri-style", "path");
            given.s3_ca_file.iter().for_each(|file| set("repo1-storage-ca-file", file));
        }
        None if repository.starts_with('/') => set("repo1-path", repository),
        None if given.repository.as_deref().unwrap_or_default().is_empty() => {}
        None => errors.push("repository: expected the absolute path of a directory, or s3://BUCKET/PATH"),
    }
    if given.encrypted() {
        set("repo1-cipher-type", "aes-256-cbc");
    }
    // A bare number would be read as seconds.
    match given.retention().strip_suffix('d').and_then(|days| days.trim().parse::<u16>().ok()) {
        Some(days @ 1..) => set("repo1-retention-full", &days.to_string()),
        _ => errors.push(format!("retention: expected days, such as 14d, found {:?}", given.retention())),
    }
    for (name, value) in given.options.iter().filter_map(|(name, value)| Some((name, value.as_deref()?))) {
        match option_problem(name) {
            Some(problem) => errors.push(format!("options.{name}: {problem}")),
            None if value == "true" || value == "false" => set(name, if value == "true" { "y" } else { "n" }),
            None => set(name, value),
        }
    }
    for (name, _) in options.iter().filter(|(_, value)| value.contains(char::is_control)) {
        errors.push(format!("options: the value for {name} has a line break or another control character"));
    }
    options
}

fn option_problem(name: &str) -> Option<&'static str> {
    let is_name = name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
    let is_managed =
        ["pg", "log-level-console", "log-level-stderr", "lock-path", "repo1-path", "repo1-cipher"];
    if name.is_empty() || !is_name {
        Some("this is not the name of an option of pgBackRest")
    } else if ["-pass", "-key", "-secret", "-token"].iter().any(|end| name.ends_with(end)) {
        Some("the dynamic configuration is not private; use primacy.backup_secrets in each member's file")
    } else if name.ends_with("queue-max") && !name.starts_with("archive-get") {
        Some("it discards WAL, which leaves a gap in the archive")
    } else if is_managed.iter().any(|start| name.starts_with(start)) {
        Some("the agent sets this option")
    } else {
        (name.starts_with("repo") && !name.starts_with("repo1-")).then_some("only repo1 is supported")
    }
}

fn shell_word(text: &str) -> String {
    shlex::try_quote(text).map(String::from).unwrap_or_default()
}

/// The beginning of a shell command that runs pgBackRest with the file `config`.
pub fn command(config: &Path, stanza: &str) -> String {
    format!("pgbackrest --config={} --stanza={stanza}", shell_word(&config.to_string_lossy()))
}

/// The `restore_command` of a recovery in `data_dir` that must not end early. PostgreSQL would take pgBackRest's errors, such as
/// an unreachable repository, for the end of the archive.
pub fn strict_restore_command(config: &Path, stanza: &str, data_dir: &Path) -> String {
    let program =
        format!("{} --pg1-path={}", command(config, stanza), shell_word(&data_dir.to_string_lossy()));
    format!(
        "{} --no-archive-async archive-get %f %p || exit $(($? > 1 ? 126 : 1))",
        program.replace('%', "%%")
    )
}

/// The path of this member's [`CONFIG_FILE`].
pub fn config_path(postgres: &Postgres) -> PathBuf {
    postgres.run_dir().join(CONFIG_FILE)
}

/// Reads the section, and enables archiving if it is present. The user's own commands stay in effect.
pub(super) fn apply(
    bootstrap: &keys::Bootstrap,
    pki: Option<&Pki>,
    scope: &str,
    (postgres, methods): (&mut Postgres, &mut Methods),
    warnings: &mut Vec<String>,
    errors: &mut Errors,
) -> Option<Backup> {
    methods.bootstrap =
        methods.bootstrap.take().or_else(|| bootstrap_method(bootstrap, pki, postgres, errors));
    let backup = match Backup::parse(&bootstrap.dcs.primacy.backup.0, scope) {
        Ok(backup) => backup?,
        Err(lines) => {
            for line in lines {
                errors.push(format!("{KEY}.{line}"));
            }
            return None;
        }
    };
    let is_set = |name: &&str| postgres.parameters.get(*name).is_some_and(|value| !value.is_empty());
    if let Some(name) = ["archive_command", "archive_library"].into_iter().find(is_set) {
        warnings.push(format!("{KEY}: managed backups need their own archive_command; remove {name}"));
        return Some(backup);
    }
    let program = command(&config_path(postgres), &backup.stanza).replace('%', "%%");
    postgres.parameters.insert("archive_mode".to_owned(), "on".to_owned());
    postgres.parameters.insert("archive_command".to_owned(), format!("{program} archive-push %p"));
    postgres.parameters.entry("archive_timeout".to_owned()).or_insert_with(|| "60".to_owned());
    postgres.restore_command.get_or_insert_with(|| format!("{program} archive-get %f %p"));
    Some(backup)
}

/// The path of this executable, as a word of a command. Linux adds a suffix to it after a package upgrade.
fn own_program() -> Option<String> {
    let path = std::env::current_exe().ok()?;
    Some(shell_word(path.to_str()?.trim_end_matches(" (deleted)")))
}

/// The bootstrap method that `bootstrap.from_backup` stands for. Its commands name paths of this host.
fn bootstrap_method(
    bootstrap: &keys::Bootstrap,
    pki: Option<&Pki>,
    postgres: &Postgres,
    errors: &mut Errors,
) -> Option<BootstrapMethod> {
    let given = &bootstrap.from_backup;
    // With a command, it is a method of the user's. Members that have joined know only the stanza.
    given.as_object().filter(|keys| !keys.contains_key("command") && keys.contains_key("label"))?;
    if pki.is_some_and(|pki| pki.dir.join(RESTORED_FILE).exists()) {
        return None;
    }
    let mut word = |key: &str| {
        let word = given[key].as_str().filter(|word| is_stanza(word));
        if word.is_none() {
            errors.push(format!(
                "bootstrap.from_backup.{key}: expected a name that `primacy backup list` shows"
            ));
        }
        word.unwrap_or_default()
    };
    let stanza = word("stanza");
    let label = word("label");
    let config = config_path(postgres);
    let mut recovery = given["recovery_conf"].as_object().cloned().unwrap_or_default();
    let data_dir = crate::host::directories::resolve(&postgres.data_dir).unwrap_or(postgres.data_dir.clone());
    recovery.insert("restore_command".to_owned(), json!(strict_restore_command(&config, stanza, &data_dir)));
    let mut keys = Section::from_iter([
        ("command".to_owned(), json!(format!("{} restore", command(&config, stanza)))),
        ("no_params".to_owned(), json!(true)),
        ("set".to_owned(), json!(label)),
        ("pg1-path".to_owned(), json!(data_dir)),
    ]);
    if given["fall_back"] == true
        && let Some(program) = own_program()
        && let Some(mut section) = bootstrap.dcs.primacy.backup.0.as_object().cloned()
    {
        section.insert("stanza".to_owned(), json!(stanza));
        keys.insert("command".to_owned(), json!(format!("{program} backup restore-files")));
        keys.insert("pgbackrest-config".to_owned(), json!(config));
        keys.insert("section".to_owned(), Value::Object(section));
    }
    keys.extend(
        recovery.get("recovery_target_timeline").map(|it| ("target-timeline".to_owned(), it.clone())),
    );
    keys.insert("recovery_conf".to_owned(), Value::Object(recovery));
    Some(BootstrapMethod::new(METHOD, keys))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    fn settings(dcs: &str) -> Result<Settings, String> {
        let file = format!(
            "{{scope: x, name: a, restapi: {{listen: '127.0.0.1:8008'}}, etcd3: {{host: '127.0.0.1'}}, \
             postgresql: {{listen: '127.0.0.1:5432', data_dir: /data}}, primacy: {{run_dir: '/run/100% a'}}, \
             bootstrap: {{dcs: {dcs}}}}}"
        );
        Settings::parse(&file).map_err(|invalid| invalid.to_string())
    }

    #[test]
    fn the_section_enables_archiving() {
        let postgres = settings("{primacy: {backup: {repository: /mnt/b}}}").expect("valid").postgres;
        let command = "pgbackrest --config='/run/100%% a/pgbackrest.primacy.conf' --stanza=x archive-push %p";
        assert_eq!(postgres.parameters["archive_command"], command);
        assert_eq!(postgres.parameters["archive_timeout"], "60");
        assert!(postgres.restore_command.is_some_and(|command| command.ends_with("archive-get %f %p")));
    }

    #[test]
    fn an_own_archive_command_stays_in_effect() {
        let dcs = "{primacy: {backup: {repository: /b}}, postgresql: {parameters: {archive_command: wal-g}}}";
        let settings = settings(dcs).expect("valid");
        assert_eq!(settings.postgres.parameters["archive_command"], "wal-g");
        assert!(settings.warnings.iter().any(|warning| warning.ends_with("remove archive_command")));
    }

    #[test]
    fn errors_name_their_key() {
        for (keys, expected) in [
            ("repository: backups", "repository: expected the absolute path"),
            ("repository: 's3://b/p'", "s3_endpoint: missing"),
            ("repository: /b, stanza: 'a b'", "stanza: expected"),
            ("repository: /b, retention: 14", "retention: expected days"),
            ("repository: /b, start: '25:00'", "start: expected"),
            ("repository: /b, full_every: off", "full_every: full backups cannot"),
            ("repository: /b, incremental_every: daily", "incremental_every: expected"),
            ("repository: \"/b\\n[x]\"", "options: the value for repo1-path"),
            ("repository: /b, options: {repo1-s3-key-secret: x}", "options.repo1-s3-key-secret: the dynamic"),
            ("repository: /b, options: {archive-push-queue-max: 1G}", "options.archive-push-queue-max: it"),
        ] {
            let error = settings(&format!("{{primacy: {{backup: {{{keys}}}}}}}")).expect_err(keys);
            assert!(error.starts_with(&format!("{KEY}.{expected}")), "{error}");
        }
    }
}
