//! Observes etcd's members.

use super::limits::no_answer;
use crate::doctor::facts::{EtcdMember, EtcdMetrics, EtcdStatus, Fact};
use futures_util::future::join_all;
use primacy_member::host::clock::unix_seconds;
use primacy_member::host::machine;
use primacy_member::settings::{ManagedEtcd, Settings};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// The time limit for all requests. Each has its own of 5 s, so only a distant or partly frozen etcd reaches it.
const TIMEOUT: Duration = Duration::from_secs(20);

/// How long the fsyncs are watched. It exceeds the default interval of heartbeats, each of which causes one.
const FSYNC_WINDOW: Duration = Duration::from_millis(1_500);

/// The fsyncs are not watched if the other requests have already taken this long.
const PATIENCE: Duration = Duration::from_secs(4);

pub(super) async fn members(settings: &Settings) -> Fact<Vec<EtcdMember>> {
    let started = Instant::now();
    let health = timeout(TIMEOUT, primacy_store::backends::etcd::etcd_health(settings))
        .await
        .map_err(|_| no_answer(TIMEOUT));
    let health = health.and_then(|health| health.map_err(|error| error.to_string()));
    let health = health.map_err(|reason| format!("cannot query etcd's members: {reason}"))?;
    let mut members = health.members.clone();
    if members.iter().all(|member| member.status.is_err()) {
        let reasons: Vec<_> = members.into_iter().filter_map(|member| member.status.err()).collect();
        return Err(format!("no etcd member answers: {}", reasons.join("; ")));
    }
    // An endpoint that is no member, such as that of a removed host, must not count as a voter.
    if members.iter().any(|member| !member.name.is_empty()) {
        members.retain(|member| member.id.is_some());
    }
    let watches = started.elapsed() < PATIENCE;
    let described = join_all(members.iter().map(|member| describe(settings, member.clone(), watches)));
    let (mut described, differing) =
        tokio::join!(described, primacy_features::managed_etcd::differing_members(settings, &health));
    for (fact, member) in described.iter_mut().zip(members) {
        fact.differs = member.id.is_some_and(|id| differing.contains(&id));
    }
    Ok(described)
}

async fn describe(
    settings: &Settings,
    member: primacy_store::backends::etcd::EtcdMember,
    watches: bool,
) -> EtcdMember {
    let mut later = None;
    if watches && member.status.is_ok() {
        sleep(FSYNC_WINDOW).await;
        later = primacy_store::backends::etcd::EtcdMetrics::fetch(
            &settings.store,
            &member.endpoint,
            FSYNC_WINDOW,
        )
        .await;
    }
    let metrics =
        member.status.as_ref().map_err(|_| "this etcd member does not answer".to_owned()).and_then(|it| {
            metrics(it, later)
                .ok_or_else(|| "this etcd member does not serve its metrics on its client port".to_owned())
        });
    EtcdMember {
        differs: false,
        is_local: machine::sort_local_first(&mut [member.endpoint.clone()]),
        name: if member.name.is_empty() { member.endpoint } else { member.name },
        is_learner: member.is_learner,
        status: member.status.map(|status| EtcdStatus {
            version: status.version,
            has_leader: status.leader_id.is_some(),
            alarms: status.alarms,
        }),
        metrics,
    }
}

fn metrics(
    status: &primacy_store::backends::etcd::EtcdStatus,
    later: Option<primacy_store::backends::etcd::EtcdMetrics>,
) -> Option<EtcdMetrics> {
    let metrics = status.metrics.as_ref()?;
    let recent = later.map(|later| later.fsync.since(&metrics.fsync)).unwrap_or_default();
    Some(EtcdMetrics {
        uptime_seconds: unix_seconds().saturating_sub(metrics.started_at?) as f64,
        quota_bytes: metrics.quota_bytes? as f64,
        size_bytes: status.size_bytes as f64,
        in_use_bytes: status.in_use_bytes as f64,
        revision: status.revision as f64,
        compacted_revision: metrics.compacted_revision? as f64,
        puts: metrics.puts? as f64,
        leader_changes: metrics.leader_changes? as f64,
        fsync_buckets: metrics.fsync.buckets().iter().map(|(bound, count)| (*bound, *count as f64)).collect(),
        recent_fsyncs: (recent.count(), recent.mean().unwrap_or_default()),
        round_trip: status.round_trip,
    })
}

/// The election timeout of the managed etcd on this host.
pub(super) fn election_timeout(managed: &ManagedEtcd) -> Option<Duration> {
    primacy_features::managed_etcd::running_timing(managed).map(|(_, election)| election)
}
