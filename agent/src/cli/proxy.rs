//! `primacy proxy`, and `primacy validate` for the configuration of a proxy.

use super::failure::Failure;
use super::terminal::{notify, print};
use clap::Args;
use primacy_features::pooler::managed::check_pooler;
use primacy_features::proxy;
use primacy_features::proxy::Configuration;
use primacy_features::routing::sockets;
use primacy_member::http;
use primacy_member::settings::{ClientOptions, PoolerSettings, ProxySettings, Settings, Source, StoreUrl};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// The arguments of `proxy`. Each option replaces the key of the same name in the `proxy` section.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ProxyArgs {
    /// Configuration file with scope, a store and a proxy section, or any member's file [default: PRIMACY_* and
    /// PATRONI_* environment variables, then /etc/primacy/primacy.yml]
    config: Option<PathBuf>,
    /// Address for sessions on the primary
    #[arg(long, value_name = "HOST:PORT")]
    read_write: Option<String>,
    /// Address for sessions on standbys
    #[arg(long, value_name = "HOST:PORT")]
    read_only: Option<String>,
    /// Address for metrics and health checks
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<String>,
    /// The cluster's name, if no file gives it
    #[arg(long)]
    scope: Option<String>,
    /// Use this store instead of the configured one, as etcd3://, consul:// or zookeeper://HOST:PORT/NAMESPACE
    #[arg(long, value_name = "URL")]
    dcs_url: Option<StoreUrl>,
    /// REST address of a member, which names the others; may be repeated. With it, the store is optional
    #[arg(long = "member", value_name = "[https://]HOST:PORT")]
    members: Vec<String>,
    /// Give no new session to a standby that has more WAL than this to replay [default: 16MB]
    #[arg(long, value_name = "SIZE")]
    max_lag: Option<String>,
    /// Refuse clients beyond this number of connections [default: 10000]
    #[arg(long, value_name = "N")]
    max_connections: Option<u64>,
    /// How long a connection may wait for a server [default: 30s]
    #[arg(long, value_name = "DURATION")]
    hold_timeout: Option<String>,
}

/// Runs the proxy until it is told to stop.
pub(super) async fn run(args: &ProxyArgs) -> Result<(), Failure> {
    let (configuration, use_store) = args.read().map_err(Failure::not_done)?;
    let settings = &configuration.settings;
    for key in settings.unknown.iter().filter(|_| settings.client_only) {
        notify(&format!("warning: ignoring {key}"));
    }
    Ok(proxy::standalone::run(configuration, use_store, || Ok(args.read()?.0)).await?)
}

/// Checks the file of a standalone proxy. Returns `None` if it is a member's file or has no `proxy` section.
pub(super) async fn validate(
    path: Option<&Path>,
    ignore_ports: bool,
    strict: bool,
) -> Option<Result<(), Failure>> {
    let args = ProxyArgs { config: path.map(Path::to_owned), ..ProxyArgs::default() };
    let document = Source::of(path).document()?;
    let is_member = ["postgresql", "primacy", "name"].iter().any(|key| !document[key].is_null());
    if is_member || document.get("proxy").is_none() {
        return None;
    }
    Some(check(&args, ignore_ports, strict).await)
}

async fn check(args: &ProxyArgs, ignore_ports: bool, strict: bool) -> Result<(), Failure> {
    let Configuration { settings, pooler, .. } = args.read().map_err(Failure::not_done)?.0;
    let mut problems = settings.warnings.clone();
    for key in &settings.unknown {
        if strict || key.is_mistake {
            problems.push(key.to_string());
        } else {
            notify(&format!("warning: ignoring {key}"));
        }
    }
    problems.extend(sockets::check_source(&settings.proxy.ports).err().map(|error| format!("{error:#}")));
    let mut sockets = Vec::new();
    if let Some(pooler) = &pooler {
        problems.extend(check_pooler(&settings, pooler).await);
    }
    let pooled = pooler.iter().flat_map(PoolerSettings::addresses);
    for (key, address) in settings.proxy.ports.addresses().chain(pooled).filter(|_| !ignore_ports) {
        match sockets::bind(key, address).await {
            Ok(socket) => sockets.push(socket),
            Err(error) => {
                problems.push(format!("{error:#}; pass --ignore-listen-port if this proxy is running"))
            }
        }
    }
    primacy_member::settings::refuse(problems)?;
    print(&format!("valid: proxy for cluster {}", settings.scope))
}

/// Replaces the remedies that apply only to agents and to other commands.
fn with_own_remedies(error: String) -> String {
    let error = error.replace("name the cluster after the command", "pass --scope");
    match error.split_once('\n') {
        Some((first, details)) if first.starts_with("no configuration") => format!(
            "no configuration: pass a file, or --scope together with --member or --dcs-url:\n{details}"
        ),
        _ => error,
    }
}

impl ProxyArgs {
    /// Reads the settings, and returns them with whether they name a store.
    fn read(&self) -> Result<(Configuration, bool), String> {
        let read = |store| {
            let options = ClientOptions { scope: self.scope.clone(), store, ..ClientOptions::default() };
            Source::for_command(self.config.as_deref(), None, options).read(None).map_err(with_own_remedies)
        };
        let document = Source::of(self.config.as_deref()).document().unwrap_or_default();
        let section = self.apply_to(&document["proxy"]);
        let mut proxy = ProxySettings::read(&section);
        if !proxy.errors.is_empty() && (self.config.is_none() || !document.is_null()) {
            return Err(proxy.errors.join("\n"));
        }
        let has_store = self.dcs_url.is_some()
            || ["etcd", "etcd3", "consul", "zookeeper"].iter().any(|key| !document[key].is_null());
        let ((settings, _), use_store) = match read(self.dcs_url.clone()) {
            // Settings cannot be without a store, so they get one that is never used.
            Err(_) if !has_store && !proxy.members.is_empty() => (read(Some("".parse()?))?, false),
            result => (result?, true),
        };
        if let Some(other) = self.scope.as_ref().filter(|scope| **scope != settings.scope) {
            return Err(format!("this configuration belongs to cluster {}, not {other}", settings.scope));
        }
        proxy.require_source(&document, settings.requires_proxy_source, &settings.postgres.connect);
        if !proxy.errors.is_empty() {
            return Err(proxy.errors.join("\n"));
        }
        let files = &settings.rest.client_tls;
        if files.trusted.is_some() || files.certificate.is_some() {
            http::tls_client(&settings.rest).map_err(|error| format!("ctl: TLS: {error}"))?;
        }
        let pooler = PoolerSettings::read(&section).map_err(|errors| errors.join("\n"))?;
        Ok((Configuration { settings: Settings { proxy, ..settings }, pooler }, use_store))
    }

    fn apply_to(&self, section: &Value) -> Value {
        let mut section = if section.is_null() { json!({}) } else { section.clone() };
        let options = [
            ("read_write", json!(self.read_write)),
            ("read_only", json!(self.read_only)),
            ("http", json!(self.http)),
            ("members", json!(Some(&self.members).filter(|members| !members.is_empty()))),
            ("max_lag", json!(self.max_lag)),
            ("max_connections", json!(self.max_connections)),
            ("hold_timeout", json!(self.hold_timeout)),
        ];
        if let Some(section) = section.as_object_mut() {
            let given = options.into_iter().filter(|(_, value)| !value.is_null());
            section.extend(given.map(|(key, value)| (key.to_owned(), value)));
        }
        section
    }
}
