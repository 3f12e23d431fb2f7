//! Asks the members' agents about themselves and their hosts.

use super::host::{self, Diagnostics};
use super::limits::no_answer;
use crate::doctor::facts::{Fact, Host, HostReport, Member, MemberReport};
use futures_util::future::join_all;
use hyper::Method;
use primacy_core::Name;
use primacy_member::http::{self, Connection};
use primacy_member::settings::{Endpoint, Rest, STORE, Section, Settings};
use primacy_member::status::member::MemberStatus;
use primacy_store::records::snapshot::Snapshot;
use primacy_store::records::{addresses, hosts};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The time limit for the own agent's cache, which is needed only while etcd is unreachable.
const CACHE_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest that a lost host delays the command.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);

/// The cluster as the agent of this configuration last saw it.
pub(super) struct Cached {
    pub(super) dynamic: Option<Section>,
    endpoints: BTreeMap<String, Option<Endpoint>>,
}

pub(super) async fn ask_own_agent(settings: &Settings) -> Cached {
    let endpoint = settings.rest.endpoint();
    let ask =
        async |path| timeout(CACHE_TIMEOUT, get::<Value>(&settings.rest, &endpoint, path)).await.ok()?.ok();
    let (cluster, dynamic) = tokio::join!(ask("/cluster"), ask("/config"));
    let members = cluster.as_ref().and_then(|cluster| cluster["members"].as_array()).into_iter().flatten();
    let endpoints = members.filter_map(|member| {
        Some((member["name"].as_str()?.to_owned(), Endpoint::from_url(member["api_url"].as_str()?)))
    });
    Cached { endpoints: endpoints.collect(), dynamic: dynamic.and_then(|it| serde_json::from_value(it).ok()) }
}

/// What the members' agents have answered.
#[derive(Default)]
pub(super) struct Answers {
    pub members: Vec<Member>,
    pub reports: BTreeMap<String, MemberReport>,
    pub hosts: Vec<Host>,
}

/// Queries every member that etcd knows or has known, except the `removed` ones, or without etcd those in `cached`.
pub(super) async fn query(
    settings: &Settings,
    snapshot: Option<&Snapshot>,
    removed: &[String],
    cached: Cached,
) -> Answers {
    let mut endpoints = snapshot.map_or(cached.endpoints, |snapshot| {
        let recorded = snapshot.view.members.keys().map(|name| (name.to_string(), None));
        let running = snapshot.contents.members.iter().map(|(name, key)| (name.clone(), key.api_endpoint()));
        recorded.chain(running).collect()
    });
    endpoints.retain(|name, _| !removed.contains(name));
    let me = settings.name.as_str();
    if !settings.witness {
        endpoints.entry(me.to_owned()).or_default().get_or_insert_with(|| settings.rest.endpoint());
    }
    let saved = snapshot.map(|it| addresses::in_store(&it.contents, &it.view)).unwrap_or_default();
    let queries = endpoints.into_iter().map(async |(name, mut endpoint)| {
        if endpoint.is_none() {
            endpoint = find_unregistered(settings, &name, &saved).await;
        }
        let is_registered = snapshot.map(|snapshot| snapshot.contents.members.contains_key(&name));
        ask(&settings.rest, name, endpoint, is_registered).await
    });
    let local =
        async { if host::is_this_host(settings).await { Some(host::inspect(settings).await) } else { None } };
    let (all, local) = tokio::join!(join_all(queries), local);
    let mut answers = Answers::default();
    for (member, report, host) in all {
        if let Some(report) = report {
            answers.reports.insert(member.name.clone(), report);
        }
        answers.members.push(member);
        answers.hosts.push(host);
    }
    if let Some(local) = local {
        add_local_report(&mut answers.hosts, me, local);
    } else if settings.witness {
        let reason = "the address of this witness is not one of this host's".to_owned();
        answers.hosts.push(Host {
            name: me.to_owned(),
            report: Err(reason.clone()),
            clock_offset_ms: Err(reason),
        });
    }
    answers
}

/// The saved endpoint of a member that still answers there. An agent that is cut off from the store has no key, even as the leader.
async fn find_unregistered(
    settings: &Settings,
    name: &str,
    saved: &addresses::Addresses,
) -> Option<Endpoint> {
    let endpoint = Endpoint::from_url(&saved.get(name)?.as_ref()?.api_url)?;
    let status: Value =
        timeout(SEARCH_TIMEOUT, get(&settings.rest, &endpoint, "/patroni")).await.ok()?.ok()?;
    (status["patroni"]["scope"] == *settings.scope && status["patroni"]["name"] == name).then_some(endpoint)
}

/// Asks the witnesses for the number of their standing errors. They are the hosts that have joined and run no PostgreSQL.
pub(super) async fn witnesses(settings: &Settings, snapshot: Option<&Snapshot>) -> Vec<(String, Fact<u64>)> {
    let mut endpoints = BTreeMap::new();
    if let Some(Snapshot { contents, view, .. }) = snapshot {
        let names = contents.notes.keys().filter_map(|key| key.rsplit('/').next());
        let scheme = if settings.rest.endpoint().tls { "https" } else { "http" };
        let etcd_members = primacy_store::backends::etcd::remembered_hosts(settings);
        let is_member =
            |name: &str| view.members.contains_key(&Name::from(name)) || contents.members.contains_key(name);
        endpoints.extend(names.filter(|name| !is_member(name)).filter_map(|name| {
            let address = hosts::claim_in(&contents.notes, name)?.address;
            let mut endpoint = Endpoint::from_url(&format!("{scheme}://{address}/patroni"))?;
            // Only etcd's member list follows a change of the host's address.
            if let Some((etcd, _)) = etcd_members.iter().find(|(_, member)| *member == name) {
                endpoint.address.host = etcd.parse::<Endpoint>().ok()?.address.host;
            }
            Some((name.to_owned(), endpoint))
        }));
    }
    endpoints.extend(settings.witness.then(|| (settings.name.to_string(), settings.rest.endpoint())));
    let queries = endpoints.into_iter().map(async |(name, endpoint)| {
        let status = get::<Value>(&settings.rest, &endpoint, "/patroni").await;
        (
            name,
            status.and_then(|it| {
                it["standing_errors"].as_u64().ok_or("its status lacks standing_errors".to_owned())
            }),
        )
    });
    join_all(queries).await
}

/// Fills in for this host's agent. Its own report comes first, because the file may differ from the settings in effect.
fn add_local_report(hosts: &mut Vec<Host>, me: &str, local: HostReport) {
    let Some(host) = hosts.iter_mut().find(|host| host.name == me) else {
        return hosts.push(Host { name: me.to_owned(), report: Ok(local), clock_offset_ms: Ok((0, 0)) });
    };
    host.clock_offset_ms = Ok((0, 0));
    match &mut host.report {
        // Without D-Bus, systemd answers only root.
        Ok(report) if matches!(report.competitors, Some(Err(_))) => report.competitors = local.competitors,
        Ok(_) => {}
        Err(_) => host.report = Ok(local),
    }
}

async fn ask(
    rest: &Rest,
    name: String,
    endpoint: Option<Endpoint>,
    is_registered: Option<bool>,
) -> (Member, Option<MemberReport>, Host) {
    let endpoint = endpoint.ok_or_else(|| format!("its agent is not running or cannot reach {STORE}"));
    let status = async { get::<MemberStatus>(rest, endpoint.as_ref()?, "/patroni").await };
    let diagnostics = async {
        let sent = host::clock_ms();
        let answer: Diagnostics = get(rest, endpoint.as_ref()?, "/diagnostics").await?;
        // The agent read its clock after the request was sent, and again before the response arrived.
        let offset = (answer.finished_ms - host::clock_ms(), answer.started_ms - sent);
        Ok::<_, String>((answer, offset))
    };
    let (status, diagnostics) = tokio::join!(status, diagnostics);
    let member = Member { name: name.clone(), is_registered, status };
    match diagnostics {
        Ok((answer, offset)) => {
            (member, Some(answer.member), Host { name, report: Ok(answer.host), clock_offset_ms: Ok(offset) })
        }
        Err(reason) => {
            (member, None, Host { name, report: Err(reason.clone()), clock_offset_ms: Err(reason) })
        }
    }
}

async fn get<T: DeserializeOwned>(rest: &Rest, endpoint: &Endpoint, path: &str) -> Fact<T> {
    let request = async {
        let tls =
            endpoint.tls.then(|| http::tls_client(rest)).transpose().map_err(|error| error.to_string())?;
        let connection = Connection::open(tls.as_ref(), endpoint).await.map_err(|error| error.to_string())?;
        let authorization = rest.client_authorization.as_deref();
        connection.fetch(Method::GET, path, authorization, "").await.map_err(|error| error.to_string())
    };
    let response =
        timeout(REQUEST_TIMEOUT, request).await.unwrap_or_else(|_| Err(no_answer(REQUEST_TIMEOUT)));
    match response.map_err(|reason| format!("its agent at {endpoint} is unreachable: {reason}"))? {
        (200, body) => {
            serde_json::from_str(&body).map_err(|error| format!("its agent's {path} is invalid: {error}"))
        }
        (401 | 403, _) => {
            Err(format!("its agent refuses {path} to this host or to the credentials in this file"))
        }
        (code, _) => Err(format!("its agent answers {path} with status {code}")),
    }
}
