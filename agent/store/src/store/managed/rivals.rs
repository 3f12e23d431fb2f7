//! Looks for the cluster that a recovery on this host has assumed to be lost, and for other recoveries from it.

use super::local::LocalEtcd;
use super::observer::{Answer, TIMEOUT};
use super::supervisor::INTERVAL;
use crate::store::etcd::EtcdClient;
use crate::store::etcd::roster::Roster;
use futures_util::future::join_all;
use primacy_core::policy::etcd::recovery::Relation;
use primacy_etcd::Instant;
use std::time::Duration;
use tokio::sync::watch;

/// Asks the former members once. Returns one that is part of the quorum of a related cluster.
pub(super) async fn find(
    local: &LocalEtcd,
    roster: Option<Roster>,
    timeout: Duration,
) -> Option<(Relation, Answer)> {
    let Roster { cluster_id, members, recovered, .. } = roster?;
    let (recovered, client) = (recovered?, EtcdClient::for_command(&local.settings).ok()?.etcd);
    let ask = async |endpoint: &String| {
        let admin = client.admin(&endpoint.parse().ok()?);
        let answer = Answer { status: admin.status(Instant::now() + timeout).await.ok()?, admin };
        let id = Some(answer.status.header.cluster_id).filter(|id| *id != cluster_id)?;
        if answer.replaces(cluster_id, timeout).await? {
            return Some((Relation::Successor, answer));
        }
        for old in &recovered.replaces {
            if id == *old || answer.replaces(*old, timeout).await? {
                return Some((Relation::Rival, answer));
            }
        }
        None
    };
    let is_absent =
        |endpoint: &&String| members.iter().all(|member| member.endpoint.as_ref() != Some(*endpoint));
    join_all(recovered.former.keys().filter(is_absent).map(ask)).await.into_iter().flatten().next()
}

/// Completes once a rival is found, to which a running cluster always gives way. This is separate from the observations, which lost hosts would slow down for good.
pub(super) async fn watch(local: &LocalEtcd, roster: watch::Receiver<Option<Roster>>) -> Answer {
    loop {
        let Some(current) = roster.borrow().clone().filter(|roster| roster.recovered.is_some()) else {
            break;
        };
        if let Some((Relation::Rival, answer)) = find(local, Some(current), TIMEOUT).await {
            return answer;
        }
        tokio::time::sleep(INTERVAL).await;
    }
    std::future::pending().await
}
