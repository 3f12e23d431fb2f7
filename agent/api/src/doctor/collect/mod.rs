//! Gathers the facts. Every step has a time limit, and none changes anything.

mod certificates;
mod etcd;
mod exposure;
mod failovers;
pub mod host;
mod limits;
mod members;
pub mod routes;
mod services;
pub(crate) mod sessions;
pub mod software;

use self::limits::no_answer;
use super::facts::{ClusterConfig, Etcd, Fact, Facts, Timing};
use super::sites::SiteFacts;
use primacy_features::managed_etcd::split_members;
use primacy_member::host::clock::duration;
use primacy_member::settings::{STORE, Section, Settings, Source, pause};
use primacy_store::backend::Backend as _;
use primacy_store::records::snapshot::Snapshot;
use primacy_store::{StoreClient, timeout_limit};
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// The time limit for reading the cluster's keys. It allows for the handshakes with a distant etcd.
const STORE_TIMEOUT: Duration = Duration::from_secs(8);

/// The time limit for measuring etcd's latency.
const LATENCY_TIMEOUT: Duration = Duration::from_secs(4);

/// The values of `ttl` to recommend for a slow etcd. A longer one does not lengthen the timeouts further.
const LONGER_TTLS: [u64; 4] = [10, 15, 20, 30];

/// Observes the cluster that `settings` belong to. `source` is where they were read from.
pub async fn facts(source: &Source, settings: &Settings) -> Facts {
    let client = StoreClient::for_command(settings).map_err(|error| error.to_string());
    let other_store = async {
        let client = client.as_ref().ok().filter(|_| !settings.store.is_etcd())?;
        Some(client.health(settings).await.servers)
    };
    let cluster = async {
        let (snapshot, cached) = tokio::join!(read_store(&client), members::ask_own_agent(settings));
        let dynamic = match &snapshot {
            Ok(snapshot) => Ok(snapshot.contents.dynamic.as_ref().map(|stored| stored.section.clone())),
            Err(reason) => cached.dynamic.clone().map(Some).ok_or_else(|| reason.clone()),
        };
        let latency = async { read_latency(snapshot.as_ref().and(client.as_ref())?).await };
        let members = async {
            let removed = match (&client, &snapshot) {
                (Ok(client), Ok(snapshot)) => snapshot.removed_members(client).await,
                _ => Vec::new(),
            };
            members::query(settings, snapshot.as_ref().ok(), &removed, cached).await
        };
        let reports = software::query(&settings.rest, snapshot.iter().flat_map(|it| &it.contents.members));
        let (answers, witnesses, latency, reports) =
            tokio::join!(members, members::witnesses(settings, snapshot.as_ref().ok()), latency, reports);
        let mut sites = None;
        if let (Ok(snapshot), Ok(Some(dynamic))) = (&snapshot, &dynamic)
            && let Ok((settings, _)) = source.read(Some(dynamic))
        {
            sites = Some(SiteFacts::new(&settings, snapshot));
        }
        let split = split_members(settings, snapshot.as_ref().ok().map(|it| &it.contents.notes));
        (snapshot, dynamic, answers, reports, sites, split, witnesses, latency)
    };
    let (cluster, etcd_members, servers) = tokio::join!(
        cluster,
        async { if settings.store.is_etcd() { etcd::members(settings).await } else { Ok(Vec::new()) } },
        other_store
    );
    let (snapshot, dynamic, answers, software, sites, split, mut witnesses, read_latency) = cluster;
    // The record of a host outlasts its removal from etcd.
    witnesses.retain(|(name, _)| {
        name == settings.name.as_str() || etcd_members.iter().flatten().any(|it| it.name == *name)
    });
    let managed = settings.store.managed.as_ref();
    Facts {
        now: jiff::Timestamp::now().as_second(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        last_failover: snapshot.as_ref().ok().and_then(failovers::last),
        leader: snapshot.map(|snapshot| snapshot.contents.leader.map(|(name, _)| name)),
        config: dynamic.and_then(|dynamic| cluster_config(source, dynamic)),
        members: answers.members,
        reports: answers.reports,
        software,
        sites,
        split,
        hosts: answers.hosts,
        witnesses,
        servers,
        etcd: Etcd {
            is_managed: managed.is_some(),
            retention: managed.map(|managed| managed.history),
            election_timeout: managed.and_then(etcd::election_timeout),
            read_latency,
            members: etcd_members,
        },
    }
}

async fn read_store(client: &Fact<StoreClient>) -> Fact<Snapshot> {
    let read = timeout(STORE_TIMEOUT, Snapshot::read(client.as_ref()?)).await;
    let read = read.map_err(|_| no_answer(STORE_TIMEOUT)).and_then(|read| read.map_err(|it| it.to_string()));
    read.map_err(|reason| format!("cannot read from {STORE}: {reason}"))
}

/// Times a few reads on the open connection. The fastest shows the network and etcd, without this host's load.
async fn read_latency(client: &StoreClient) -> Fact<Duration> {
    let mut fastest = None;
    let measure = async {
        for _ in 0..3 {
            let sent = Instant::now();
            if client.get(client.paths().patroni("leader"), LATENCY_TIMEOUT).await.is_ok() {
                fastest = Some(sent.elapsed().min(fastest.unwrap_or(Duration::MAX)));
            }
        }
    };
    // The reads that have finished by the time limit still count.
    let _ = timeout(LATENCY_TIMEOUT, measure).await;
    fastest.ok_or_else(|| format!("cannot read from {STORE}: {}", no_answer(LATENCY_TIMEOUT)))
}

fn cluster_config(source: &Source, dynamic: Option<Section>) -> Fact<ClusterConfig> {
    let dynamic = dynamic
        .ok_or_else(|| format!("{STORE} has no dynamic configuration for this scope and namespace"))?;
    let timing = |settings: &Settings| Timing {
        ttl_seconds: duration(settings.core.ttl).as_secs(),
        request_timeout: timeout_limit(&settings.core),
    };
    let (settings, _) = source.read(Some(&dynamic))?;
    let longer =
        LONGER_TTLS.into_iter().filter(|ttl| *ttl > timing(&settings).ttl_seconds).filter_map(|ttl| {
            let mut changed = dynamic.clone();
            changed.insert("ttl".to_owned(), ttl.into());
            source.read(Some(&changed)).ok().map(|(settings, _)| timing(&settings))
        });
    let owned = |text: Option<&str>| text.map(str::to_owned);
    Ok(ClusterConfig {
        is_synchronous: settings.core.acks > 0,
        expendable_unlogged_tables: settings.expendable_unlogged_tables,
        maintenance: pause::details(&dynamic).map(|(until, reason)| (owned(until), owned(reason))),
        timing: timing(&settings),
        longer_timings: longer.collect(),
    })
}
