//! `primacy setup-proxy`: configures and starts the proxy on an application's host.

use super::failure::Failure;
use super::provision::{Format, endpoint, quoted, read_secret};
use super::terminal::{notify, print, prompt};
use primacy_features::credentials::pki::{Pin, Token};
use primacy_features::pooler::Version;
use primacy_features::setup::connection_string::Target;
use primacy_features::setup::pooler::{NewPooler, Pooled, PoolerProgram};
use primacy_features::setup::proxy::{Created, NewProxy, ProxyFiles};
use primacy_features::setup::service;
use primacy_member::settings::{Address, Endpoint, ProxySettings};
use serde_json::json;
use std::path::{Path, PathBuf};

/// The arguments of `setup-proxy`.
#[derive(Debug, clap::Args)]
pub(crate) struct SetupProxyArgs {
    /// The REST addresses of members; one that is running names the others
    #[arg(required = true, value_name = "HOST:PORT,...", value_delimiter = ',', value_parser = endpoint)]
    members: Vec<Endpoint>,
    /// The fingerprint of the cluster CA's key, from `primacy dsn --for proxy` on a member
    #[arg(long, value_name = "sha256:HEX")]
    fingerprint: Pin,
    /// The file to write; /etc/primacy/proxy-NAME.yml belongs to the service primacy-proxy@NAME
    #[arg(short = 'c', long, value_name = "FILE", default_value = "/etc/primacy/proxy.yml")]
    config: PathBuf,
    /// The site of this host, whose standbys are preferred for reads
    #[arg(long, value_parser = super::provision::site)]
    site: Option<String>,
    /// The port on 127.0.0.1 for sessions on the primary; the next one leads to the standbys
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u16).range(1024..65535))]
    port: u16,
    /// The address for metrics and health checks, such as 0.0.0.0:5002
    #[arg(long, value_name = "HOST:PORT", value_parser = listen_address)]
    http: Option<Address>,
    /// Also run a private PgBouncer in transaction mode, whose clients see no error in a planned change
    #[arg(long)]
    pooler: bool,
    /// The pooler's port on 127.0.0.1; the next one leads to the standbys [default: --port plus 3]
    #[arg(long, value_name = "PORT", requires = "pooler", value_parser = clap::value_parser!(u16).range(1024..65535))]
    pooler_port: Option<u16>,
    /// PgBouncer's executable [default: the one that is installed]
    #[arg(long, value_name = "FILE", requires = "pooler")]
    pgbouncer: Option<PathBuf>,
    /// The token that `primacy token --pooler` has printed; other users of this host can see command lines
    #[arg(long, requires = "pooler", conflicts_with = "token_file")]
    token: Option<String>,
    /// A file with that token, or - for stdin [default: ask for it, or read it from a pipe]
    #[arg(long, value_name = "FILE", requires = "pooler")]
    token_file: Option<PathBuf>,
    /// Only write the files; do not enable or start the systemd service
    #[arg(long)]
    no_start: bool,
    /// Only replace the CA certificates of an existing proxy, and with --pooler its key, during or after `primacy rotate`
    #[arg(long)]
    update_ca: bool,
    /// Output format
    #[arg(short = 'o', long = "format", default_value = "pretty")]
    output: Format,
}

pub(super) async fn run(args: &SetupProxyArgs) -> Result<(), Failure> {
    let files = ProxyFiles::at(&args.config)?;
    let ProxyFiles { config, ca } = &files;
    if args.update_ca {
        let token = args.pooler.then(|| args.read_token()).transpose()?;
        files.update(&args.members, args.fingerprint, token.as_ref()).await?;
        return print(&match args.output {
            Format::Json => format!("{:#}", json!({"config": config, "ca": ca})),
            Format::Pretty => format!(
                "Updated {}. The proxy needs no restart, but an application that reads this file only once does.",
                ca.display()
            ),
        });
    }
    let created = files.create(&args.members, args.fingerprint, &args.new_proxy()?).await?;
    if let Some(pooled) = created.pooled.as_ref().filter(|pooled| pooled.version < Version::ISOLATES_ROLES) {
        notify(&format!(
            "warning: PgBouncer {} lets a client run SQL as another pooled role (CVE-2026-145683); install {} or later",
            pooled.version,
            Version::ISOLATES_ROLES
        ));
    }
    let unit = service::proxy_unit(config);
    let state = match &unit {
        Some(unit) => start(unit, &created, args.no_start).await?,
        None => format!(
            "configured. A service needs root, the package's systemd unit primacy-proxy.service, and the file \
             /etc/primacy/proxy.yml or proxy-NAME.yml. Start this proxy yourself:\n\n  primacy proxy {}",
            quoted(&config.to_string_lossy())
        ),
    };
    if args.output == Format::Pretty {
        return print(&summary(&created, &state, args.port + 1));
    }
    let started = unit.is_some() && !args.no_start;
    let target = &created.target;
    let mut object = json!({
        "scope": created.scope, "config": config, "ca": ca, "unit": unit, "started": started,
        "libpq": target.libpq(), "uri": target.uri(), "jdbc": target.jdbc(),
    });
    if let Some(Pooled { address, target, version, .. }) = &created.pooled {
        object["pooler"] = json!({
            "libpq": target.libpq(), "uri": target.uri(), "jdbc": target.jdbc(),
            "version": version.to_string(), "prepared_statements": true, "read_only_port": address.port + 1,
        });
    }
    print(&format!("{object:#}"))
}

impl SetupProxyArgs {
    fn new_proxy(&self) -> Result<NewProxy, Failure> {
        let mut new = NewProxy::on(self.port);
        new.http.clone_from(&self.http);
        new.site.clone_from(&self.site);
        if self.pooler {
            let program = PoolerProgram::find(self.pgbouncer.as_deref())?;
            let port = self.pooler_port.or(self.port.checked_add(3)).filter(|port| *port < u16::MAX);
            let port = port.ok_or_else(|| Failure::not_done("--port is too high; pass --pooler-port"))?;
            new.pooler = Some(NewPooler::new(program, port, self.read_token()?));
        }
        Ok(new)
    }

    fn read_token(&self) -> Result<Token, Failure> {
        let text = match (&self.token, &self.token_file) {
            (Some(token), _) => token.clone(),
            (None, Some(file)) => read_secret(file)?,
            (None, None) => prompt("Pooler token:").map_or_else(|| read_secret(Path::new("-")), Ok)?,
        };
        Token::parse(&text).map_err(|_| {
            Failure::not_done(
                "the token is missing, incomplete or mistyped; `sudo primacy token --pooler` on a member prints one. Nothing was \
                 changed",
            )
        })
    }
}

/// Returns the state of the service, as the end of a sentence.
async fn start(unit: &str, created: &Created, only_prepares: bool) -> Result<String, Failure> {
    if let Some(pooled) = &created.pooled {
        pooled.prepare_service(unit)?;
    }
    if only_prepares {
        return Ok(format!("configured. Start it:\n\n  sudo systemctl enable --now {unit}"));
    }
    service::start_proxy(unit)?;
    if let Some(pooled) = &created.pooled {
        pooled.wait_until_ready(unit).await?;
    }
    Ok("running.".to_owned())
}

fn summary(created: &Created, state: &str, read_only: u16) -> String {
    let strings = |target: &Target| format!("  {}\n  {}\n  {}", target.libpq(), target.uri(), target.jdbc());
    let head = format!(
        "The proxy for cluster {} is {state}\n\nAdd the database, user and password to one of these strings.",
        created.scope
    );
    let standbys = format!("Port {read_only} leads to the standbys instead.");
    let Some(pooled) = &created.pooled else {
        return format!("{head} {standbys}\n\n{}", strings(&created.target));
    };
    format!(
        "{head} They lead through PgBouncer {} in transaction mode, and see no error in a planned change. Port {} \
         leads to the standbys instead.\n\n{}\n\n\
         Superusers, and sessions that need SET, LISTEN, temporary tables or session-level advisory locks, use the unpooled \
         port. {standbys}\n\n{}",
        pooled.version,
        pooled.address.port + 1,
        strings(&pooled.target),
        strings(&created.target)
    )
}

fn listen_address(text: &str) -> Result<Address, String> {
    let address = ProxySettings::read(&json!({"http": text})).ports.http;
    address.ok_or_else(|| "expected HOST:PORT, such as 0.0.0.0:5002".to_owned())
}
