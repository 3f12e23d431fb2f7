//! `primacy init`: creates a cluster with this host as its first member.

use super::connecting::Routes;
use super::failure::Failure;
use super::provision::{Format, Invitation, Provisioned, StartArgs, duration, read_secret};
use super::terminal::{notify, print};
use jiff::Timestamp;
use primacy_features::backup::target::Target;
use primacy_features::credentials::pki::Token;
use primacy_features::setup::from_backup::Source;
use primacy_features::setup::init::{self, NewCluster};
use primacy_features::setup::{Options, Sizing, restore_files};
use primacy_member::host::account::Account;
use primacy_member::settings::Section;
use primacy_store::records::snapshot::Snapshot;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

/// The arguments of `init`.
#[derive(Debug, clap::Args)]
pub(crate) struct InitArgs {
    /// The cluster's name
    #[arg(long, default_value = "main")]
    scope: String,
    /// The zone or data center of this host; commits then wait for a standby in another site
    #[arg(long, value_parser = super::provision::site)]
    site: Option<String>,
    /// The locale of the databases; every member must have it
    #[arg(long, default_value = "C.UTF-8")]
    locale: String,
    /// How long the printed join token is valid
    #[arg(long, default_value = "1h", value_name = "DURATION", value_parser = duration)]
    token_ttl: Duration,
    /// Keep PostgreSQL's default memory settings and WAL size, instead of sizing them for this host
    #[arg(long)]
    no_sizing: bool,
    #[command(flatten)]
    member: Options,
    /// Use this external etcd instead of running one
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', conflicts_with_all = ["etcd_bin", "etcd_port", "etcd_peer_port"])]
    etcd: Vec<String>,
    /// The user of external etcd
    #[arg(long, value_name = "NAME", requires_all = ["etcd", "etcd_password_file"])]
    etcd_user: Option<String>,
    /// A file with that user's password, or - for stdin
    #[arg(long, value_name = "FILE", requires = "etcd_user")]
    etcd_password_file: Option<PathBuf>,
    #[command(flatten)]
    start: StartArgs,
    /// Restore the data and the dynamic configuration from this repository: a directory, or s3://BUCKET/PATH
    #[arg(long, value_name = "LOCATION", help_heading = "Restoring from a backup")]
    from_backup: Option<String>,
    /// Stop at this time, which needs its zone, or at this LSN [default: the end of the archive]
    #[arg(long, value_name = "TIME|LSN", requires = "from_backup", help_heading = "Restoring from a backup")]
    to: Option<Target>,
    /// Follow this timeline [default: the last one, or that of the target time]
    #[arg(long, value_name = "NUMBER", requires = "from_backup", help_heading = "Restoring from a backup")]
    timeline: Option<u32>,
    /// Restore only this backup [default: the newest intact one before the target]
    #[arg(long, value_name = "LABEL", requires = "from_backup", help_heading = "Restoring from a backup")]
    backup: Option<String>,
    #[command(flatten, next_help_heading = "Restoring from a backup")]
    access: super::backup_args::Access,
}

pub(super) async fn run(args: &InitArgs) -> Result<(), Failure> {
    let mut shared = Section::new();
    if !args.etcd.is_empty() {
        let mut etcd = json!({"hosts": args.etcd});
        if let Some((user, file)) = args.etcd_user.as_ref().zip(args.etcd_password_file.as_ref()) {
            etcd["username"] = json!(user);
            etcd["password"] = json!(read_secret(file)?);
        }
        shared.insert("etcd3".to_owned(), etcd);
    }
    if let Some(site) = &args.site {
        shared.insert("site".to_owned(), json!(site));
        shared.insert("bootstrap".to_owned(), json!({"dcs": {"synchronous_cross_site": "prefer_remote"}}));
    }
    let sizing = if args.no_sizing { Sizing::Off } else { Sizing::ForHost };
    let repository = args.access.section(args.from_backup.as_deref());
    let secrets = args.access.secrets()?;
    if args.from_backup.is_none() && !(repository.is_empty() && secrets.is_empty()) {
        return Err(Failure::not_done(
            "the options for a repository need --from-backup; for new backups, run `primacy backup setup` afterwards",
        ));
    }
    let source =
        Source::new(repository, secrets, args.to.clone(), args.timeline).with_backup(args.backup.clone());
    let backups = args.from_backup.is_some().then_some(source);
    let cluster = NewCluster {
        scope: args.scope.clone(),
        locale: args.locale.clone(),
        shared,
        sizing,
        backups: backups.as_ref(),
    };
    let installed = init::prepare(&Account::service()?, &args.member, cluster).await?;
    let provisioned = Provisioned::start(&installed, &args.start).await?;
    if backups.is_some() {
        restore_files::warnings(&installed).lines().for_each(notify);
    }
    // No token of a new cluster has been revoked, so etcd need not be running.
    let token = Token::issue(&installed.authority()?, 0, Timestamp::now(), args.token_ttl)?;
    let invitation = Invitation {
        token,
        needs_site: installed.settings.site.is_some(),
        members: vec![installed.settings.rest.connect.clone()],
    };
    print(&match args.start.output {
        Format::Pretty => {
            let dsn = provisioned.command("dsn --for libpq");
            let routes =
                Routes::new(&installed.settings, &Snapshot::default()).help(&dsn).unwrap_or_default();
            [provisioned.summary(), provisioned.connection_help(), routes, invitation.text()].join("\n\n")
        }
        Format::Json => {
            let objects = [provisioned.json(), invitation.json()].map(|value| value.as_object().cloned());
            format!("{:#}", json!(objects.into_iter().flatten().flatten().collect::<Section>()))
        }
    })?;
    Ok(installed.finish()?)
}
