//! `primacy setup-proxy`: configures and starts the proxy on an application's host.

use super::failure::Failure;
use super::provision::{Format, endpoint, quoted};
use super::terminal::print;
use crate::config::Endpoint;
use crate::pki::Pin;
use crate::setup::proxy::ProxyFiles;
use crate::setup::service;
use serde_json::json;
use std::path::PathBuf;

/// The arguments of `setup-proxy`.
#[derive(Debug, clap::Args)]
pub struct SetupProxyArgs {
    /// The REST addresses of members; one that is running names the others
    #[arg(required = true, value_name = "HOST:PORT,...", value_delimiter = ',', value_parser = endpoint)]
    members: Vec<Endpoint>,
    /// The fingerprint of the cluster CA's key, from `primacy dsn --for proxy` on a member
    #[arg(long, value_name = "sha256:HEX")]
    fingerprint: Pin,
    /// The file to write; /etc/primacy/proxy-NAME.yml belongs to the service primacy-proxy@NAME
    #[arg(short = 'c', long, value_name = "FILE", default_value = "/etc/primacy/proxy.yml")]
    config: PathBuf,
    /// The port on 127.0.0.1 for sessions on the primary; the next one leads to the standbys
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u16).range(1024..65535))]
    port: u16,
    /// Only write the files; do not enable or start the systemd service
    #[arg(long)]
    no_start: bool,
    /// Only replace the CA certificates of an existing proxy, during or after `primacy rotate`
    #[arg(long)]
    update_ca: bool,
    /// Output format
    #[arg(short = 'o', long = "format", default_value = "pretty")]
    output: Format,
}

pub async fn run(args: &SetupProxyArgs) -> Result<(), Failure> {
    let files = ProxyFiles::at(&args.config)?;
    let ProxyFiles { config, ca } = &files;
    if args.update_ca {
        files.update_ca(&args.members, args.fingerprint).await?;
        return print(&match args.output {
            Format::Json => format!("{:#}", json!({"config": config, "ca": ca})),
            Format::Pretty => format!(
                "Updated {}. The proxy needs no restart, but an application that reads this file only once does.",
                ca.display()
            ),
        });
    }
    let (scope, target) = files.create(&args.members, args.fingerprint, args.port).await?;
    let unit = service::proxy_unit(config);
    let state = match &unit {
        Some(unit) if args.no_start => {
            format!("configured. Start it:\n\n  sudo systemctl enable --now {unit}")
        }
        Some(unit) => service::start_proxy(unit).map(|()| "running.".to_owned())?,
        None => format!(
            "configured. A service needs root, systemd, and the file /etc/primacy/proxy.yml or proxy-NAME.yml. \
             Start this proxy yourself:\n\n  primacy proxy {}",
            quoted(&config.to_string_lossy())
        ),
    };
    let libpq = target.libpq();
    let uri = target.uri();
    let jdbc = target.jdbc();
    print(&match args.output {
        Format::Json => {
            let started = unit.is_some() && !args.no_start;
            let object = json!({
                "scope": scope, "config": config, "ca": ca, "unit": unit, "started": started,
                "libpq": libpq, "uri": uri, "jdbc": jdbc,
            });
            format!("{object:#}")
        }
        Format::Pretty => format!(
            "The proxy for cluster {scope} is {state}\n\n\
             Add the database, user and password to one of these strings. Port {} leads to the standbys instead.\n\n  \
             {libpq}\n  {uri}\n  {jdbc}",
            args.port + 1
        ),
    })
}
