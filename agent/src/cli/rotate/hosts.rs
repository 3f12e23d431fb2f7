//! Finds the hosts that take part in a rotation, and sends them requests.

use crate::cli::cluster::{read_cluster, store_client};
use crate::cli::failure::Failure;
use futures_util::future::join_all;
use jiff::Timestamp;
use primacy_features::credentials::rotation::plan::Progress;
use primacy_features::credentials::rotation::protocol::{PATH, Report, Request, Step};
use primacy_member::http;
use primacy_member::settings::{Address, Endpoint, Settings, Source};
use primacy_store::backends::etcd::etcd_health;
use primacy_store::records::snapshot::Snapshot;
use primacy_store::records::{addresses, hosts};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// It exceeds the sum of an agent's time limits for one step.
const STEP_TIMEOUT: Duration = Duration::from_secs(240);

pub(super) struct Host {
    pub name: String,
    pub is_witness: bool,
    endpoint: Option<Endpoint>,
}

/// The cluster before a stage.
pub(super) struct Survey {
    /// This member's settings with the dynamic configuration.
    pub settings: Settings,
    /// Sorted by name, so that concurrent commands meet at the first host.
    pub hosts: Vec<Host>,
    /// That of each host.
    pub progress: Vec<Option<Progress>>,
    /// The hosts that have joined, but have never started or have left etcd.
    pub absent: Vec<String>,
    /// Whether the primary keeps running while etcd has no quorum.
    pub tolerates_outage: bool,
}

impl Host {
    pub(super) async fn ask(
        &self,
        settings: &Settings,
        dir: &Path,
        step: Option<Step>,
    ) -> Result<Option<Progress>, Failure> {
        let name = &self.name;
        let failed = |why: &str| Failure::not_done(format!("{name}: {why}"));
        let endpoint = self
            .endpoint
            .as_ref()
            .filter(|it| it.tls)
            .ok_or_else(|| failed("it has published no REST address with TLS"))?;
        let signed = Request { member: name.clone(), time: Timestamp::now(), step }.sign(dir)?;
        let body = serde_json::to_string(&signed).map_err(Failure::not_done)?;
        let response = http::command(&settings.rest, endpoint, PATH, &body, STEP_TIMEOUT).await;
        let answer =
            response.map_err(|error| Failure::request_failed(format!("{endpoint} ({name})"), error))?;
        match answer.code.as_u16() {
            200 => {
                let report = serde_json::from_str::<Report>(&answer.text);
                report.map(|report| report.progress).map_err(|error| failed(&error.to_string()))
            }
            403 | 409 => Err(failed(&answer.text)),
            code => Err(failed(&format!("HTTP status {code}; upgrade its agent to this release"))),
        }
    }
}

impl Survey {
    /// Fails unless every host that is not `excluded` answers.
    pub(super) async fn take(
        source: &Source,
        settings: &Settings,
        dir: &Path,
        excluded: &[String],
    ) -> Result<Survey, Failure> {
        let snapshot = read_cluster(settings).await?;
        let (with_dynamic, _) = source.read(snapshot.contents.section()).map_err(Failure::not_done)?;
        let mut hosts = discover(settings, &snapshot).await?;
        let mut absent = hosts::claimed_in(&snapshot.contents.notes);
        absent.retain(|name| !hosts.contains_key(name));
        let record = snapshot.view.quorum_record.as_ref();
        for name in excluded {
            let host = hosts.get(name).ok_or_else(|| {
                Failure::not_done(format!("--exclude: the cluster has no host named {name:?}"))
            })?;
            if name == settings.name.as_str() || record.is_some_and(|it| it.leader.as_str() == name) {
                return Err(Failure::not_done(format!("--exclude: {name} is this host or the last leader")));
            }
            if host.ask(settings, dir, None).await.is_ok() {
                return Err(Failure::not_done(format!(
                    "--exclude: {name} is running; include it, or stop its agent"
                )));
            }
        }
        hosts.retain(|name, _| !excluded.contains(name));
        let has_grants = record.is_some_and(|record| {
            let absent = record.quorum.members.keys().filter(|name| !hosts.contains_key(name.as_str()));
            absent.count() < record.quorum.seals_needed()
        });
        let tolerates_outage = with_dynamic.core.paused || (with_dynamic.core.failsafe && has_grants);
        let hosts: Vec<_> = hosts.into_values().collect();
        let answers = join_all(hosts.iter().map(|host| host.ask(settings, dir, None))).await;
        let progress = answers.into_iter().collect::<Result<_, _>>().map_err(|Failure(code, why)| {
            Failure(code, format!("{why}. All hosts must take part: start this one, remove it from the cluster, or lock it out with --exclude NAME"))
        })?;
        Ok(Survey { settings: with_dynamic, hosts, progress, absent, tolerates_outage })
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.hosts.iter().map(|host| host.name.clone()).collect()
    }
}

/// The database members that have not been removed, and the witnesses, which only etcd's member list names.
async fn discover(settings: &Settings, snapshot: &Snapshot) -> Result<BTreeMap<String, Host>, Failure> {
    let mut all = BTreeMap::new();
    for (name, urls) in addresses::known(settings, &snapshot.contents, &snapshot.view) {
        let endpoint = urls.and_then(|urls| Endpoint::from_url(&urls.api_url));
        all.insert(name.clone(), Host { name, is_witness: false, endpoint });
    }
    if settings.store.managed.is_none() {
        return Ok(all);
    }
    let health = etcd_health(settings).await.map_err(Failure::unreachable)?;
    let store = store_client(settings)?;
    if !health.has_quorum || health.members.iter().any(|member| member.id.is_some() && member.name.is_empty())
    {
        return Err(Failure::not_done(
            "etcd has no quorum, or a host is joining it; see `primacy etcd status`",
        ));
    }
    for member in health.members.into_iter().filter(|member| member.id.is_some()) {
        let (claim, _) = hosts::claim_to(&store, &member.name).await.map_err(Failure::unreachable)?;
        let claimed = claim.and_then(|claim| claim.address.parse::<Endpoint>().ok());
        let port = claimed.map_or(settings.rest.connect.port, |it| it.address.port);
        let at_port = |etcd: Endpoint| Endpoint { tls: true, address: Address { port, ..etcd.address } };
        let name = member.name;
        let endpoint = member.endpoint.parse().ok().map(at_port);
        all.entry(name.clone()).or_insert(Host { name, is_witness: true, endpoint });
    }
    Ok(all)
}
