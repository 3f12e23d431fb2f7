//! Creates the files of a proxy on an application's host. Only the key of a pooler is secret.

use super::client::{CONNECT_TIMEOUT, Session};
use super::connection_string::Target;
use super::pooler::{self, NewPooler, Pooled};
use super::protocol::{Hello, PATH};
use super::{document, ports, render, service};
use crate::credentials::pki::{Certificate, Pin, Token};
use anyhow::{Context as _, anyhow, bail, ensure};
use futures_util::future::join_all;
use primacy_member::host::account::create_all;
use primacy_member::settings::{self, Address, Endpoint, PoolerSettings, ProxySettings, Source};
use primacy_member::status::routing::{MemberUrls, RoutingReport};
use primacy_os::text_files::{self, PRIVATE, PUBLIC};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::path::{Path, PathBuf};

/// Every member's certificate includes this address.
const HOST: &str = "127.0.0.1";

const HEADER: &str = "\
# The configuration of `primacy proxy`.
# Check a change with `primacy validate --ignore-listen-port FILE`.
# Connection strings for the generated settings:
";

/// A stop and start keeps the pooled port closed while it waits for the unpooled sessions, which may never end.
const POOLER_DRAIN_SECONDS: u64 = 5;

/// The operator's choices for a new proxy.
pub struct NewProxy {
    /// The port for sessions on the primary. The next one leads to the standbys.
    pub port: u16,
    /// The address for metrics and health checks.
    pub http: Option<Address>,
    pub pooler: Option<NewPooler>,
    /// The site whose standbys are preferred for reads.
    pub site: Option<String>,
}

/// An address that a new proxy needs, and the option that chooses it.
struct Listener {
    option: &'static str,
    address: Address,
}

impl NewProxy {
    /// A proxy with only the ports for sessions.
    pub fn on(port: u16) -> NewProxy {
        NewProxy { port, http: None, pooler: None, site: None }
    }

    fn addresses(&self) -> Vec<Listener> {
        let mut all = Vec::from(
            [self.port, self.port + 1].map(|port| Listener { option: "--port", address: local(port) }),
        );
        all.extend(self.http.clone().map(|address| Listener { option: "--http", address }));
        let pooled = self.pooler.iter().flat_map(|pooler| [pooler.port, pooler.port + 1]);
        all.extend(pooled.map(|port| Listener { option: "--pooler-port", address: local(port) }));
        all
    }
}

/// A proxy whose files have been written.
pub struct Created {
    /// The cluster's name.
    pub scope: String,
    /// The unpooled port.
    pub target: Target,
    pub pooled: Option<Pooled>,
}

fn local(port: u16) -> Address {
    Address { host: HOST.to_owned(), port }
}

fn comment(target: &Target) -> String {
    format!("#   {}\n#   {}\n#   {}\n", target.libpq(), target.uri(), target.jdbc())
}

/// The paths of a proxy's files.
pub struct ProxyFiles {
    /// The configuration.
    pub config: PathBuf,
    /// The trusted certificates, which applications read too.
    pub ca: PathBuf,
}

impl ProxyFiles {
    /// The files that belong to the configuration file `config`.
    ///
    /// # Errors
    /// If the path names no file.
    pub fn at(config: &Path) -> anyhow::Result<ProxyFiles> {
        let config = std::path::absolute(config).context("--config")?;
        let stem = config
            .to_str()
            .filter(|text| !text.contains(char::is_control))
            .and(config.file_stem())
            .filter(|_| !config.is_dir());
        let stem =
            stem.with_context(|| format!("--config: expected the name of a file, found {config:?}"))?;
        Ok(ProxyFiles { ca: config.with_file_name(format!("{}-ca.crt", stem.display())), config })
    }

    /// Writes the files of a proxy.
    ///
    /// # Errors
    /// If the configuration exists, a port is in use, no member is reachable and has the pinned CA, or the token of the pooler is
    /// refused. No file is written then.
    pub async fn create(&self, members: &[Endpoint], pin: Pin, new: &NewProxy) -> anyhow::Result<Created> {
        ensure!(
            self.config.symlink_metadata().is_err(),
            "{} exists, and was not changed. After a CA rotation, add --update-ca. For a second cluster, pass --config \
             /etc/primacy/proxy-NAME.yml and another --port. To begin again, as for adding a pooler, stop the proxy and \
             rename the file to FILE.old",
            self.config.display()
        );
        self.check_ports(&new.addresses())?;
        let cluster = Cluster::find(members, pin).await?;
        cluster.check_reachable().await?;
        // A member that is down is known only from the command line.
        let members: BTreeSet<_> =
            cluster.agents().chain(cluster.silent.clone()).map(|it| it.to_string()).collect();
        let read_write = local(new.port);
        let mut section = json!({"members": members, "read_write": read_write.to_string(), "read_only": local(new.port + 1).to_string()});
        if let Some(http) = &new.http {
            section["http"] = json!(http.to_string());
        }
        let target = Target::proxy(read_write, &self.ca.to_string_lossy());
        let mut header = format!("{HEADER}{}", comment(&target));
        let mut key = None;
        let mut pooled = None;
        if let Some(NewPooler { program, port, token }) = &new.pooler {
            key = Some(pooler::fetch_key(&cluster.sessions, token, pin).await?);
            let found = pooled.insert(Pooled::new(local(*port), &program.0, self.key_file()));
            section["drain_timeout"] = json!(POOLER_DRAIN_SECONDS);
            section["pooler"] = json!({
                "listen": found.address.to_string(), "read_only": local(port + 1).to_string(),
                "key_file": found.key_file, "program": program.0.path,
            });
            header += &format!("# Through the pooler:\n{}", comment(&found.target));
        }
        let mut document = document::section(
            json!({"scope": cluster.scope, "site": new.site, "ctl": {"cacert": self.ca}, "proxy": section}),
        );
        document.retain(|_, value| !value.is_null());
        write(&self.ca, &cluster.ca)?;
        if let Some(key) = key {
            text_files::replace(&self.key_file(), &format!("{key}\n"), PRIVATE)?;
            note!("wrote the pooler's key to {}", self.key_file().display());
        }
        write(&self.config, &render::with_header(&header, &document))?;
        note!("wrote {} and {}", self.config.display(), self.ca.display());
        Ok(Created { scope: cluster.scope, target, pooled })
    }

    fn key_file(&self) -> PathBuf {
        let stem = self.config.file_stem().unwrap_or_default();
        self.config.with_file_name(format!("{}-pooler.key", stem.display()))
    }

    fn check_ports(&self, wanted: &[Listener]) -> anyhow::Result<()> {
        let mut problems = Vec::new();
        for (index, Listener { option, address }) in wanted.iter().enumerate() {
            if let Some(other) = wanted[..index].iter().find(|other| other.address.port == address.port) {
                problems.push(format!(
                    "{option}: {} uses port {} too; choose another",
                    other.option, address.port
                ));
            } else if let Err(error) = TcpListener::bind(address.to_string()) {
                problems.push(ports::explain(address.port, option, &error));
            }
        }
        settings::refuse(problems)?;
        self.check_other_proxies(wanted)
    }

    /// The applications of a stopped proxy would otherwise reach this one, and so another cluster.
    fn check_other_proxies(&self, wanted: &[Listener]) -> anyhow::Result<()> {
        let others = self.config.parent().and_then(|dir| text_files::list(dir).ok()).unwrap_or_default();
        for path in others.iter().filter(|path| settings::is_yaml(path)) {
            let document = Source::of(Some(path)).document().unwrap_or_default();
            let ports = ProxySettings::read(&document["proxy"]).ports;
            let pooler = PoolerSettings::read(&document["proxy"]).ok().flatten();
            let pooled = pooler.iter().flat_map(PoolerSettings::addresses);
            for (key, Address { port, .. }) in ports.addresses().chain(pooled) {
                if let Some(Listener { option, .. }) = wanted.iter().find(|it| it.address.port == *port) {
                    bail!("port {port} is proxy.{key} in {}; choose another with {option}", path.display());
                }
            }
        }
        Ok(())
    }

    /// Replaces the trusted certificates with those that the cluster trusts now. The proxy reads them for each connection.
    /// With a `token`, it also replaces the key of the pooler.
    ///
    /// # Errors
    /// If the files are not those of a proxy for this cluster, no member is reachable and has the pinned CA, the token is refused,
    /// or the proxy's pooler is left with a key that a rotation replaces.
    pub async fn update(&self, members: &[Endpoint], pin: Pin, token: Option<&Token>) -> anyhow::Result<()> {
        let path = self.config.display();
        let text = text_files::read(&self.config)
            .context("--update-ca needs the file of a proxy; name it with --config")?;
        let document = settings::document(&text).map_err(|error| anyhow!("{path}: {error}"))?;
        ensure!(
            document["ctl"]["cacert"] == json!(self.ca),
            "{path}: ctl.cacert is not {}, which this command maintains; copy a member's ca.crt to your own file",
            self.ca.display()
        );
        let cluster = Cluster::find(members, pin).await?;
        // Many clusters have the default name, so that alone does not identify one.
        let configured = ProxySettings::read(&document["proxy"]).members;
        let trusted = Certificate::parse_all(&text_files::read(&self.ca).unwrap_or_default());
        let is_known =
            trusted.iter().any(|ca| ca.pin == pin) || cluster.agents().any(|it| configured.contains(&it));
        ensure!(
            is_known && document["scope"] == cluster.scope,
            "{path} belongs to another cluster; name the right file with --config, or correct its scope and proxy.members"
        );
        let pooler = PoolerSettings::read(&document["proxy"])
            .map_err(|errors| anyhow!("{path}: {}", errors.join("; ")))?;
        let Some(pooler) = pooler else {
            if token.is_some() {
                note!("{path} has no pooler, so the token was not used");
            }
            return write(&self.ca, &cluster.ca);
        };
        let key = match token {
            Some(token) => Some(pooler::fetch_key(&cluster.sessions, token, pin).await?),
            None => None,
        };
        write(&self.ca, &cluster.ca)?;
        if let Some(key) = key {
            pooler::write_key(&pooler.key_file, &key, service::proxy_unit(&self.config).is_some())?;
        }
        pooler::check_key(&cluster.sessions, &pooler.key_file, &pooler.listen).await
    }
}

/// The service and the applications run as other users, so all can read the file.
fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    let write = || {
        if let Some(dir) = path.parent() {
            create_all(dir, 0o755).with_context(|| format!("could not create {}", dir.display()))?;
        }
        text_files::replace(path, text, PUBLIC)
    };
    write().map_err(|error| {
        anyhow!("{error:#}; run this command with sudo, or choose another file with --config")
    })
}

/// A verified member's description of its cluster.
struct Cluster {
    scope: String,
    /// The trusted certificates. There are two during a rotation.
    ca: String,
    members: BTreeMap<String, MemberUrls>,
    /// The given endpoints that accepted no connection.
    silent: Vec<Endpoint>,
    /// The members that have answered.
    sessions: Vec<Session>,
}

impl Cluster {
    async fn find(members: &[Endpoint], pin: Pin) -> anyhow::Result<Cluster> {
        let mut found = None::<Cluster>;
        let mut silent = Vec::new();
        let mut errors = Vec::new();
        for (member, result) in
            members.iter().zip(join_all(members.iter().map(|it| Cluster::ask(it, pin))).await)
        {
            match result {
                Ok(cluster) => match &mut found {
                    Some(first) => first.sessions.extend(cluster.sessions),
                    None => found = Some(cluster),
                },
                Err(error) => {
                    silent.extend(error.is::<std::io::Error>().then(|| member.clone()));
                    errors.push(format!("{}: {error:#}", member.address));
                }
            }
        }
        let Some(cluster) = found else { bail!("{}\nNothing was changed.", errors.join("\n")) };
        errors.iter().for_each(|error| note!("warning: {error}"));
        Ok(Cluster { silent, ..cluster })
    }

    async fn ask(member: &Endpoint, pin: Pin) -> anyhow::Result<Cluster> {
        let mismatch = "its CA does not have this fingerprint; check the address, and copy the command from `primacy dsn --for \
                        proxy` on a member again";
        let session = Session::open_pinned(member, pin, mismatch).await?;
        // The pin covers one certificate, so the whole list must come from a verified server.
        let Hello { ca, .. } = session.get(PATH).await?;
        let RoutingReport { scope, members, .. } = session.get("/routing").await?;
        ensure!(
            !members.is_empty(),
            "its agent knows no member yet; try again when `primacy list` shows one"
        );
        Ok(Cluster { scope, ca, members, silent: Vec::new(), sessions: vec![session] })
    }

    fn agents(&self) -> impl Iterator<Item = Endpoint> {
        self.members.values().filter_map(|urls| Endpoint::from_url(&urls.api_url))
    }

    /// Tries the addresses that the proxy will use. A firewall before a standby would otherwise show only in a failover.
    async fn check_reachable(&self) -> anyhow::Result<()> {
        let check = async |(name, urls): (&String, &MemberUrls)| {
            for (service, url) in [("REST API", &urls.api_url), ("PostgreSQL", &urls.conn_url)] {
                let address = Endpoint::from_url(url)?.address;
                if let Err(error) =
                    primacy_net::connect_within(&address.host, address.port, CONNECT_TIMEOUT).await
                {
                    return Some(format!(
                        "could not connect to {name}'s {service} at {address}: {error}; check the firewall, and that it is running. \
                         Until then, applications on this host cannot write while {name} is the primary"
                    ));
                }
            }
            None
        };
        let errors: Vec<_> = join_all(self.members.iter().map(check)).await.into_iter().flatten().collect();
        ensure!(errors.len() < self.members.len(), "{}\nNothing was changed.", errors.join("\n"));
        errors.iter().for_each(|error| note!("warning: {error}"));
        Ok(())
    }
}
