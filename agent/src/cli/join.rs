//! `primacy join`: adds this host to a cluster that `primacy init` has created.

use super::connecting::Routes;
use super::failure::Failure;
use super::provision::{Format, Provisioned, StartArgs, ask_token, endpoint, read_secret};
use super::terminal::print;
use primacy_features::credentials::pki::Token;
use primacy_features::setup::join::{self, Application};
use primacy_features::setup::{Options, Sizing};
use primacy_member::host::account::Account;
use primacy_member::settings::{Endpoint, Settings};
use primacy_store::backends::etcd::etcd_health;
use std::path::PathBuf;

/// The arguments of `join`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("credential"))]
pub(crate) struct JoinArgs {
    /// The REST addresses of members; the first one that is running is used
    #[arg(required = true, value_name = "HOST:PORT,...", value_delimiter = ',', value_parser = endpoint)]
    members: Vec<Endpoint>,
    /// The token that `primacy init` or `primacy token` has printed; other users of this host can see command lines
    #[arg(long, group = "credential")]
    token: Option<String>,
    /// A file with the token, or - for stdin [default: ask for it, or read it from a pipe]
    #[arg(long, value_name = "FILE", group = "credential")]
    token_file: Option<PathBuf>,
    /// The zone or data center of this host; required if the cluster has sites
    #[arg(long, value_parser = super::provision::site)]
    site: Option<String>,
    /// Run only etcd on this host, as the third vote for two database members
    #[arg(long, conflicts_with_all = ["port", "data_dir", "bin_dir"])]
    witness: bool,
    /// Take over the name of a member that is down and will not return, as after rebuilding its host
    #[arg(long)]
    replace: bool,
    /// Keep PostgreSQL's default memory settings and WAL size, instead of sizing them for this host
    #[arg(long)]
    no_sizing: bool,
    #[command(flatten)]
    member: Options,
    #[command(flatten)]
    start: StartArgs,
}

pub(super) async fn run(args: &JoinArgs) -> Result<(), Failure> {
    let text = args.token_file.as_deref().map(read_secret).transpose()?.or_else(|| args.token.clone());
    let token = Token::parse(&text.map_or_else(ask_token, Ok)?)?;
    let sizing = if args.no_sizing { Sizing::Off } else { Sizing::ForHost };
    let application = Application {
        members: args.members.clone(),
        token,
        witness: args.witness,
        replace: args.replace,
        sizing,
        site: args.site.clone(),
    };
    let installed = join::prepare(&Account::service()?, &args.member, &application).await?;
    installed.finish()?;
    let provisioned = Provisioned::start(&installed, &args.start).await?;
    if args.start.output == Format::Json {
        return print(&format!("{:#}", provisioned.json()));
    }
    print(&provisioned.summary())?;
    if provisioned.is_started() && lacks_third_vote(&installed.settings).await {
        print(
            "Automatic failover needs a third host. Join another one; with --witness, it stores no database.",
        )?;
    }
    let dsn = provisioned.command("dsn --for libpq");
    if !provisioned.is_started() {
        return print(&format!("\nAfterwards, `{dsn}` prints the connection string with all members."));
    }
    if let Some(help) = Routes::read(&installed.settings).await.help(&dsn) {
        print(&format!("\n{help}"))?;
    }
    Ok(())
}

async fn lacks_third_vote(settings: &Settings) -> bool {
    settings.store.managed.is_some()
        && etcd_health(settings).await.is_ok_and(|health| health.members.len() < 3)
}
