//! `etcd3.srv`: finds etcd's endpoints in DNS.
//!
//! The records only add endpoints. The client still uses no endpoint that belongs to another etcd cluster than its own.

use anyhow::{Context as _, anyhow, bail, ensure};
use primacy_etcd::{Client, Instant};
use primacy_member::host::clock::now;
use primacy_member::http::Connection;
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_member::settings::{Address, Endpoint, Srv, StoreSettings};
use primacy_net::NameServers;
use primacy_os::{files, format};
use primacy_tls::ServerVerification;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::Duration;

/// The file in the run directory with the last result, for a start during a DNS outage.
const SAVED_FILE: &str = "etcd-srv.json";

/// The services in order of preference. Those with `server` point to the peer port.
const SERVICES: [&str; 6] =
    ["etcd-client-ssl", "etcd-client", "etcd-ssl", "etcd", "etcd-server-ssl", "etcd-server"];

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);

/// The limit at a start if other endpoints are known. It is short because a live upgrade suspends the heartbeats.
const SHORT_TIMEOUT: Duration = Duration::from_millis(300);

const MEMBERS_TIMEOUT: Duration = Duration::from_secs(3);
const REFRESH_INTERVAL: Duration = Duration::from_secs(15);

/// The result of a lookup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Found {
    domain: String,
    suffix: Option<String>,
    tls: bool,
    endpoints: Vec<String>,
}

impl Found {
    fn fits(&self, srv: &Srv) -> bool {
        (&self.domain, &self.suffix) == (&srv.domain, &srv.suffix)
            && srv.tls.is_none_or(|tls| tls == self.tls)
    }
}

/// Returns `settings` with the endpoints from DNS added. The first call of a process blocks for the lookup.
///
/// # Errors
/// If no endpoint is known at all.
pub(super) fn resolve(settings: &StoreSettings, run_dir: &Path) -> anyhow::Result<StoreSettings> {
    static FIRST: Mutex<Option<(Srv, Option<Found>)>> = Mutex::new(None);
    let Some(srv) = &settings.srv else { return Ok(settings.clone()) };
    let mut first = FIRST.lock().unwrap_or_else(PoisonError::into_inner);
    if first.as_ref().is_none_or(|(known, _)| known != srv) {
        let saved = saved(run_dir).filter(|saved| saved.fits(srv));
        let has_fallback = saved.is_some() || !settings.endpoints.is_empty();
        let found = match lookup_blocking(srv, if has_fallback { SHORT_TIMEOUT } else { LOOKUP_TIMEOUT }) {
            Ok(found) => Some(found),
            Err(_) if has_fallback => saved,
            Err(error) => return Err(error.context("no endpoint from srv")),
        };
        *first = Some((srv.clone(), found));
    }
    let mut settings = settings.clone();
    let Some((_, Some(found))) = first.clone() else { return Ok(settings) };
    if found.tls && settings.tls.is_none() {
        let client =
            |protocol| primacy_tls::Client::new(srv.files.clone(), ServerVerification::Names, protocol);
        let tls = client("h2")?;
        let v2_tls = client("http/1.1")?;
        settings.tls = Some(tls);
        settings.v2_tls = Some(v2_tls);
    }
    let new: Vec<_> = found.endpoints.into_iter().filter(|new| !settings.endpoints.contains(new)).collect();
    settings.endpoints.extend(new);
    Ok(settings)
}

/// Keeps the client's further endpoints and the saved file current. While DNS fails, etcd's member list is used instead
/// if `may_discover` is set. Never ends.
pub(super) async fn follow(client: Client, srv: Srv, may_discover: bool, run_dir: PathBuf) {
    let srv = Srv { tls: Some(client.config().tls.is_some()), ..srv };
    let warnings = LogRateLimiter::default();
    let mut last = None;
    loop {
        let wanted = srv.clone();
        let result = primacy_os::spawn_blocking(move || lookup_blocking(&wanted, LOOKUP_TIMEOUT)).await;
        match result.unwrap_or_else(|error| Err(error.into())) {
            Ok(found) => {
                let endpoints: Vec<_> = found.endpoints.iter().filter_map(|text| text.parse().ok()).collect();
                client.set_others(&endpoints);
                if last.as_ref() != Some(&found) {
                    tracing::info!(endpoints = found.endpoints.join(","), "found etcd in DNS");
                    save(&run_dir, &found).await;
                    last = Some(found);
                }
            }
            Err(error) => {
                if warnings.is_due(now(), "").is_some() {
                    tracing::warn!("etcd3.srv: {error:#}; continuing with the known endpoints");
                }
                if may_discover {
                    let _ = client.discover(Instant::now() + MEMBERS_TIMEOUT).await;
                }
            }
        }
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }
}

fn saved(run_dir: &Path) -> Option<Found> {
    format::decode(&std::fs::read(run_dir.join(SAVED_FILE)).ok()?).ok()
}

async fn save(run_dir: &Path, found: &Found) {
    let path = run_dir.join(SAVED_FILE);
    let content = format::encode(found).expect("a JSON object");
    // Not `files::write`: PostgreSQL's configuration files would wait behind this one.
    if let Ok(Err(error)) = primacy_os::spawn_blocking(move || files::replace(&path, &content)).await {
        tracing::warn!(%error, "could not save etcd's endpoints; the next start needs DNS");
    }
}

/// Runs the lookup on its own thread, because the caller may be within an async runtime.
fn lookup_blocking(srv: &Srv, limit: Duration) -> anyhow::Result<Found> {
    let (sender, receiver) = mpsc::channel();
    let srv = srv.clone();
    primacy_os::runtime::spawn_thread("dns", async move || drop(sender.send(lookup(&srv).await)))?;
    receiver.recv_timeout(limit).map_err(|_| anyhow!("DNS did not respond within {limit:?}"))?
}

async fn lookup(srv: &Srv) -> anyhow::Result<Found> {
    let mut resolver = NameServers::system();
    let mut tried = Vec::new();
    let suffix = srv.suffix.as_ref().map(|suffix| format!("-{suffix}")).unwrap_or_default();
    for service in SERVICES {
        let name = format!("_{service}{suffix}._tcp.{}", srv.domain);
        let tls = service.ends_with("-ssl");
        let is_peer = service.contains("server");
        // The peer port need not use the same scheme as the client port.
        if srv.tls == Some(!tls) && !is_peer {
            continue;
        }
        let targets: Vec<_> =
            resolver.targets(&name).await?.into_iter().map(|(host, port)| Address { host, port }).collect();
        if targets.is_empty() {
            tried.push(name);
            continue;
        }
        let mut endpoints = if is_peer {
            members(srv, tls, targets).await.with_context(|| format!("the targets of {name}"))?
        } else {
            targets.into_iter().map(|address| Endpoint { tls, address }).collect()
        };
        let tls = srv.tls.unwrap_or_else(|| endpoints.iter().any(|endpoint| endpoint.tls));
        endpoints.retain(|endpoint| endpoint.tls == tls);
        ensure!(
            !endpoints.is_empty(),
            "no member behind {name} has a client URL with the configured protocol"
        );
        let endpoints = endpoints.iter().map(|endpoint| endpoint.address.to_string()).collect();
        return Ok(Found { domain: srv.domain.clone(), suffix: srv.suffix.clone(), tls, endpoints });
    }
    bail!("DNS has none of the SRV records {}; create the first one, or set etcd3.hosts", tried.join(", "))
}

/// Asks the first peer port that answers for the members' client URLs.
async fn members(srv: &Srv, tls: bool, peers: Vec<Address>) -> anyhow::Result<Vec<Endpoint>> {
    #[derive(Deserialize)]
    struct Member {
        #[serde(rename = "clientURLs", default)]
        client_urls: Vec<String>,
    }
    let client =
        tls.then(|| primacy_tls::Client::new(srv.files.clone(), ServerVerification::Names, "http/1.1"));
    let client = client.transpose()?;
    let ask = async |peer: &Endpoint| {
        let connection = Connection::open(client.as_ref(), peer).await?;
        let (_, body) = connection.fetch(hyper::Method::GET, "/members", None, "").await?;
        anyhow::Ok(serde_json::from_str::<Vec<Member>>(&body)?)
    };
    let mut failures = Vec::new();
    for peer in peers.into_iter().map(|address| Endpoint { tls, address }) {
        match tokio::time::timeout(MEMBERS_TIMEOUT, ask(&peer)).await.unwrap_or_else(|late| Err(late.into()))
        {
            Ok(members) => {
                let urls = members.iter().flat_map(|member| &member.client_urls);
                return Ok(urls.filter_map(|url| Endpoint::from_url(url)).collect());
            }
            Err(error) => failures.push(format!("{peer}: {error:#}")),
        }
    }
    bail!("no etcd member list: {}", failures.join("; "))
}
