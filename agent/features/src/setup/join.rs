//! Creates a further member from the offer of a running one.

use super::client::{Refusal, Session};
use super::install::{Installed, Origin, Plan};
use super::member::{Cluster, Options};
use super::protocol::{EtcdPeer, Offer, Request};
use super::sizing::{self, Sizing};
use super::{address, document, programs};
use crate::credentials::pki::{Authority, Token};
use anyhow::{Context as _, bail, ensure};
use primacy_core::policy::etcd::version::Version as EtcdVersion;
use primacy_member::host::account::Account;
use primacy_member::settings::{Address, Endpoint, Section, patch};
use primacy_os::text_files;
use primacy_postgres::Version;
use serde_json::json;
use std::net::IpAddr;
use std::path::Path;

/// The cluster to join, and in which capacity.
pub struct Application {
    /// The REST endpoints of members, which are tried in order.
    pub members: Vec<Endpoint>,
    /// The join token.
    pub token: Token,
    /// Run only etcd.
    pub witness: bool,
    /// Take over the name of a member that is down.
    pub replace: bool,
    /// Whether PostgreSQL is sized for this host, provided that the admitting member is sized.
    pub sizing: Sizing,
    /// The site of this host.
    pub site: Option<String>,
}

/// Writes the new member's files, or returns those of an earlier `join` to the same cluster.
///
/// # Errors
/// If no member admits this one, the host is unsuitable or already has another member or data, or only the admitting member has a site.
pub async fn prepare(
    account: &Account,
    options: &Options,
    application: &Application,
) -> anyhow::Result<Installed> {
    let sizing = application.sizing;
    let site = application.site.as_deref();
    let config = options.config_path(account)?;
    if let Some(installed) = Installed::read(account, &config)? {
        installed.check_site(site)?;
        return resume(installed, options, application);
    }
    let (session, mut request, (address, ip), mut offer) = first_offer(options, application).await?;
    set_site(&mut offer.shared, site)?;
    let scope =
        offer.shared.get("scope").and_then(|scope| scope.as_str()).context("the offer names no cluster")?;
    note!("joining cluster {scope} through {} as {} at {address}", session.endpoint.address, request.name);
    for text in &offer.notes {
        note!("{text}");
    }
    let version = Some(Version::parse(&offer.postgres_version)?);
    let cluster = Cluster { scope, ports: offer.ports, version, managed_etcd: offer.managed_etcd.clone() };
    let member = options.resolve(account, address, cluster, application.witness)?;
    if let Some(etcd) = &member.etcd {
        if let Some(obstacle) = EtcdPeer::obstacle(&offer.etcd_members) {
            bail!("{obstacle}. Nothing was changed; repeat this command afterwards");
        }
        let peers = offer
            .etcd_members
            .iter()
            .map(|it| (&*it.name, it.version.as_deref().and_then(EtcdVersion::parse)));
        programs::etcd_beside(account, &etcd.bin, &Vec::from_iter(peers))?;
    }
    let mut document = document::complete(&offer.shared, &member, ip);
    if let Some(path) = offer.sslrootcert.as_deref().filter(|_| !application.witness) {
        inherit_root_certificates(account, path, &offer.ca, &mut document);
    }
    let authority = Authority::from_pem(&offer.ca, &offer.ca_key)?;
    let mut plan = Plan { account: account.clone(), config, member, ip, document };
    plan.check().await?;
    request.claim = true;
    if let Err(Refusal::Final(error) | Refusal::Unavailable(error)) = session.request(&request).await {
        return Err(error.context(format!("{} did not reserve the name", session.endpoint.address)));
    }
    sizing::apply(&mut plan, if sizing::is_offered(&offer.shared) { sizing } else { Sizing::Off });
    plan.write(&authority, Origin::Join)
}

/// An offer has the key `site` if the member that made it has a site.
fn set_site(shared: &mut Section, site: Option<&str>) -> anyhow::Result<()> {
    let has_sites = shared.contains_key("site");
    let Some(site) = site else {
        ensure!(
            !has_sites,
            "this cluster has sites; pass --site with the zone or data center of this host. `primacy list` on a member shows \
             the others. Nothing was changed"
        );
        return Ok(());
    };
    if !has_sites {
        note!(
            "warning: the member that admits this host has no site. Set `site` on every host; see \
             /usr/share/primacy/docs/operations/sites.md"
        );
    }
    shared.insert("site".to_owned(), json!(site));
    Ok(())
}

/// Makes the roles trust the file at `path`, as on the member, if this host has it with the cluster's `ca`. Otherwise they keep
/// trusting only that CA, which is enough within the cluster.
fn inherit_root_certificates(account: &Account, path: &str, ca: &str, document: &mut Section) {
    let compact = |text: &str| text.split_whitespace().collect::<String>();
    let found = account.run(|| text_files::read(Path::new(path)));
    if Path::new(path).is_absolute() && found.is_ok_and(|text| compact(&text).contains(&compact(ca))) {
        let superuser = json!({"superuser": {"sslrootcert": path}});
        return patch(document, document::section(json!({"postgresql": {"authentication": superuser}})));
    }
    note!(
        "warning: the member's sslrootcert is {path}, but this host has no such file with the cluster's CA that the agent can \
         read. This member trusts only the cluster's CA, so it cannot replicate from another site. Copy the file, set \
         postgresql.authentication.superuser.sslrootcert, and run `primacy reload`"
    );
}

/// The token is not verified, so that a configuration management tool can repeat the command after it has expired.
fn resume(installed: Installed, options: &Options, application: &Application) -> anyhow::Result<Installed> {
    let config = installed.config.display();
    let settings = &installed.settings;
    let name = &settings.name;
    let scope = &settings.scope;
    ensure!(
        settings.pki.is_some() && installed.authority()?.pin() == application.token.pin,
        "{config} configures member {name} of another cluster, {scope}, and is left unchanged; for a second cluster on \
         this host, pass another file with -c. If this host has missed `primacy rotate`, see \"A host is down\" in \
         /usr/share/primacy/docs/operations/security.md"
    );
    installed.check_identity(options.name.as_deref(), options.address.as_deref())?;
    let kind = if settings.witness { "a witness" } else { "a database member" };
    ensure!(
        settings.witness == application.witness,
        "{config} configures {name} as {kind}, and is left unchanged"
    );
    note!("{config} already configures {name} as {kind} of cluster {scope}");
    Ok(installed)
}

/// Asks the members in turn, without reserving the name. Also returns this host's address.
async fn first_offer(
    options: &Options,
    application: &Application,
) -> anyhow::Result<(Session, Request, (String, IpAddr), Offer)> {
    let Application { members, token, witness, replace, .. } = application;
    let name = options.member_name()?;
    let given = options.address.as_deref().map(address::check).transpose()?;
    let mut failures = String::new();
    for endpoint in members {
        let error = match Session::open(endpoint, token.pin).await {
            Err(error) => error,
            Ok(session) => {
                let (host, ip) = given.clone().unwrap_or((session.local_ip.to_string(), session.local_ip));
                ensure!(
                    !ip.is_loopback() || session.local_ip.is_loopback(),
                    "--address: the other members cannot reach the loopback address {host}"
                );
                let port = options.rest_port.unwrap_or(session.rest_port);
                let request = Request {
                    token: token.encode(),
                    name: name.clone(),
                    address: Address { host: host.clone(), port }.to_string(),
                    witness: *witness,
                    replace: *replace,
                    claim: false,
                };
                match session.request(&request).await {
                    Ok(offer) => return Ok((session, request, (host, ip), offer)),
                    Err(Refusal::Final(error)) => return Err(error),
                    Err(Refusal::Unavailable(error)) => error,
                }
            }
        };
        failures += &format!("\n  {}: {error:#}", endpoint.address);
    }
    bail!("no member admitted this host, and nothing was changed:{failures}")
}
