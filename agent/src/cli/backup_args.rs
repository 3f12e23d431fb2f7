//! The options of `primacy backup` and `primacy restore`. The doc comments here are the text of `--help` and of the man pages.

use crate::cli::etcd_args::Config;
use crate::cli::failure::Failure;
use crate::cli::provision::{Format, read_secret};
use clap::{Args, Subcommand};
use primacy_features::backup::secrets::Secrets;
use primacy_features::backup::target::Target;
use primacy_member::settings::Section;
use serde_json::{Value, json};
use std::path::PathBuf;

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Check a repository from every member, enable archiving and the schedule, and take the first backup
    ///
    /// Enabling archiving needs one rolling restart. Repeat the command after an interruption, or to change a setting; omitted
    /// options keep their values.
    #[command(after_help = super::help::BACKUP_SETUP_EXAMPLES)]
    Setup(Box<SetupArgs>),
    /// Have the primary take a backup now, and show its progress
    Run {
        #[command(flatten)]
        config: Config,
        /// Take a full backup [default: incremental, unless a full one is due]
        #[arg(long)]
        full: bool,
    },
    /// List the backups, and the period that can be restored
    List {
        #[command(flatten)]
        config: Config,
        /// Output format
        #[arg(short = 'o', long = "format", default_value = "pretty")]
        output: Format,
    },
    /// Restore the newest backup on this host up to the present, check it with pg_amcheck, and discard it
    Verify {
        #[command(flatten)]
        config: Config,
        /// Restore below this directory [default: DATA_DIR.copies]
        #[arg(long)]
        dir: Option<PathBuf>,
        /// Instead, compare every file of all backups and of the archive with its checksum
        #[arg(long, conflicts_with = "dir")]
        checksums: bool,
    },
    /// Restore another cluster's backups into this member's empty data directory; the command for bootstrap.method
    ///
    /// The repository is that of bootstrap.dcs.primacy.backup, whose own stanza must not exist yet.
    Bootstrap {
        #[command(flatten)]
        config: Config,
        /// The name of the backups in the repository
        #[arg(long, value_name = "NAME")]
        stanza: String,
        /// A time with its zone, an LSN, or latest [default: latest]
        #[arg(long, value_name = "TIME|LSN")]
        to: Option<Target>,
        /// Follow this timeline [default: the one that the cluster had at the target]
        #[arg(long, value_name = "NUMBER")]
        timeline: Option<u32>,
        /// Restore only this backup [default: the newest intact one before the target]
        #[arg(long, value_name = "LABEL")]
        backup: Option<String>,
    },
    /// Restore the files for bootstrap.from_backup; the agent runs this
    #[command(hide = true)]
    RestoreFiles(primacy_features::setup::restore_files::Request),
}

/// The arguments of `backup setup`.
#[derive(Debug, Args)]
pub(crate) struct SetupArgs {
    #[command(flatten)]
    pub config: Config,
    /// A directory that all members share, or s3://BUCKET/PATH
    #[arg(long, value_name = "LOCATION")]
    pub repository: Option<String>,
    #[command(flatten)]
    pub access: Access,
    /// The interval between full backups [default: 7d]
    #[arg(long, value_name = "DURATION")]
    full_every: Option<String>,
    /// The interval between incremental backups, or off [default: 1d]
    #[arg(long, value_name = "DURATION")]
    incremental_every: Option<String>,
    /// The interval between verifications, or off [default: off]
    #[arg(long, value_name = "DURATION")]
    verify_every: Option<String>,
    /// The interval between checks of the repository's checksums, or off [default: 7d]
    #[arg(long, value_name = "DURATION")]
    check_every: Option<String>,
    /// The time in UTC at which the intervals begin; weeks begin on Sunday [default: 02:00]
    #[arg(long, value_name = "HH:MM")]
    start: Option<String>,
    /// How many days back a restore must be possible [default: 14d]
    #[arg(long, value_name = "DAYS")]
    retention: Option<String>,
    /// Take all settings from bootstrap.dcs.primacy.backup in this member's file, as the Helm chart writes it
    #[arg(long, conflicts_with_all = ["repository", "repository_access", "full_every", "incremental_every", "verify_every", "check_every", "start", "retention"])]
    pub from_config: bool,
    /// Continue a stanza of the same database whose cluster is gone for good
    #[arg(long, conflicts_with = "from_config")]
    pub take_over: bool,
    /// Do not ask before the rolling restart
    #[arg(long)]
    pub force: bool,
}

/// How a repository is read, for `backup setup`, `restore` and `init --from-backup`.
#[derive(Debug, Args)]
#[group(id = "repository_access", multiple = true)]
pub(crate) struct Access {
    /// The name of the cluster's backups in the repository [default: the cluster's name]
    #[arg(long, value_name = "NAME")]
    stanza: Option<String>,
    /// A file with the key that encrypts the repository, or - for stdin
    #[arg(long, value_name = "FILE")]
    encryption_key_file: Option<PathBuf>,
    /// The stanza is not encrypted, although the cluster's present one is
    #[arg(long, conflicts_with = "encryption_key_file")]
    no_encryption: bool,
    /// The S3 server, such as s3.eu-central-1.amazonaws.com or https://HOST:PORT
    #[arg(long, value_name = "ADDRESS")]
    s3_endpoint: Option<String>,
    /// The region of the bucket [default: us-east-1]
    #[arg(long, value_name = "NAME")]
    s3_region: Option<String>,
    /// A file with aws_access_key_id and aws_secret_access_key, or - for stdin
    #[arg(long, value_name = "FILE")]
    s3_credentials_file: Option<PathBuf>,
    /// The CA certificate of the S3 server, at the same path on all members [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    s3_ca_file: Option<PathBuf>,
    /// A further option of pgBackRest, such as process-max=4; an empty value removes it
    #[arg(long = "pgbackrest-option", value_name = "NAME=VALUE", value_parser = option)]
    options: Vec<(String, String)>,
}

/// The arguments of `restore`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("action").required(true))]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    pub config: Config,
    /// A time with its zone, such as '2026-12-24 02:59+01', an LSN, the name of a restore point, or latest
    #[arg(long, value_name = "TIME|LSN|NAME", group = "action")]
    pub to: Option<Target>,
    /// Make this copy on this host the data of the whole cluster, which discards all later commits
    #[arg(long, value_name = "COPY", group = "action", conflicts_with = "repository_access")]
    pub accept: Option<String>,
    /// Do not ask before discarding those commits
    #[arg(long, requires = "accept", conflicts_with_all = ["to", "discard"])]
    pub accept_loss: bool,
    /// Confirm that this member is off, if that cannot be verified
    #[arg(long, value_name = "NAME", requires = "accept", conflicts_with_all = ["to", "discard"])]
    pub exclude: Vec<String>,
    /// Proceed although a member may lack the space for the restored data beside its old data
    #[arg(long, requires = "accept", conflicts_with_all = ["to", "discard"])]
    pub no_space_check: bool,
    /// Stop and delete these copies on this host
    #[arg(long, value_name = "COPY", num_args = 1.., group = "action")]
    pub discard: Vec<String>,
    /// Restore below this directory [default: DATA_DIR.copies]
    #[arg(long, requires = "to")]
    pub dir: Option<PathBuf>,
    /// Follow this timeline [default: the one that the cluster had at the target time, or else its present one]
    #[arg(long, value_name = "NUMBER", requires = "to")]
    pub timeline: Option<u32>,
    /// Restore only this backup [default: the newest intact one before the target]
    #[arg(long, value_name = "LABEL", requires = "to")]
    pub backup: Option<String>,
    /// Output format
    #[arg(short = 'o', long = "format", default_value = "pretty")]
    pub output: Format,
    /// Restore from this directory or s3://BUCKET/PATH. It and the options below default to the cluster's present settings
    #[arg(long, value_name = "LOCATION", requires = "to", help_heading = "Earlier backups")]
    pub repository: Option<String>,
    #[command(flatten, next_help_heading = "Earlier backups")]
    pub access: Access,
}

fn option(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn given<const N: usize>(keys: [(&str, Value); N]) -> Section {
    keys.into_iter()
        .filter(|(_, value)| !value.is_null())
        .map(|(key, value)| (key.to_owned(), value))
        .collect()
}

impl Access {
    /// The given keys of `primacy.backup`.
    pub(crate) fn section(&self, repository: Option<&str>) -> Section {
        let options = self
            .options
            .iter()
            .map(|(name, value)| (name.clone(), json!(Some(value).filter(|it| !it.is_empty()))));
        given([
            ("repository", json!(repository)),
            ("stanza", json!(self.stanza)),
            ("s3_endpoint", json!(self.s3_endpoint)),
            ("s3_region", json!(self.s3_region)),
            ("s3_ca_file", json!(self.s3_ca_file.as_ref().and_then(|file| std::path::absolute(file).ok()))),
            (
                "encrypted",
                json!(
                    self.encryption_key_file.as_ref().map(|_| true).or(self.no_encryption.then_some(false))
                ),
            ),
            ("options", json!(Some(options.collect::<Section>()).filter(|options| !options.is_empty()))),
        ])
    }

    /// Reads the files with the secrets.
    pub(crate) fn secrets(&self) -> Result<Secrets, Failure> {
        let mut secrets = Secrets {
            encryption_key: self.encryption_key_file.as_deref().map(read_secret).transpose()?,
            ..Secrets::default()
        };
        if secrets
            .encryption_key
            .as_ref()
            .is_some_and(|key| key.trim().is_empty() || key.contains(char::is_control))
        {
            return Err(Failure::not_done(
                "--encryption-key-file: expected one line of text, as from `openssl rand -base64 32`",
            ));
        }
        if let Some(file) = &self.s3_credentials_file {
            let read = secrets.read_s3_credentials(&read_secret(file)?);
            read.map_err(|error| Failure::not_done(format!("{}: {error}", file.display())))?;
        }
        Ok(secrets)
    }
}

impl SetupArgs {
    /// The given keys of `primacy.backup`.
    pub(crate) fn section(&self) -> Section {
        let mut section = self.access.section(self.repository.as_deref());
        section.extend(given([
            ("full_every", json!(self.full_every)),
            ("incremental_every", json!(self.incremental_every)),
            ("verify_every", json!(self.verify_every)),
            ("check_every", json!(self.check_every)),
            ("start", json!(self.start)),
            ("retention", json!(self.retention)),
        ]));
        section
    }
}
