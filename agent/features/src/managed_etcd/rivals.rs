//! Looks for a recovery from this host's cluster, for the cluster that a recovery on this host has assumed to be lost, and for other
//! recoveries from that.

use super::local::LocalEtcd;
use super::observer::{Answer, TIMEOUT};
use futures_util::StreamExt;
use futures_util::stream::{self, FuturesUnordered};
use primacy_core::policy::etcd::recovery::{self, Activity, Relation, RivalHeartbeats, Verdict};
use primacy_etcd::Instant;
use primacy_member::host::clock::now;
use primacy_member::settings::Settings;
use primacy_member::status::Notes;
use primacy_store::backends::etcd::EtcdClient;
use primacy_store::backends::etcd::roster::{Roster, database_hosts};
use primacy_store::records::split;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::future::ready;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// The time between two searches. They overlap, so that a host which returns is found before it can elect a primary.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// The time between two reads of a rival's heartbeat.
const READ_INTERVAL: Duration = Duration::from_millis(250);

/// The longest wait for a rival's next heartbeat.
const PATIENCE_MAX: Duration = Duration::from_secs(60);

/// The members that have run in a second cluster: those that `notes` name, and this one if its recovered cluster has been stopped.
pub fn split_members(settings: &Settings, notes: Option<&Notes>) -> Vec<String> {
    let rival = Roster::last_known(settings).and_then(|roster| roster.recovered?.rival);
    split::members(notes, rival.map(|_| settings.name.as_str()))
}

/// Asks the former members once, and with `all_hosts` the present ones too. Returns one that is part of the quorum of a related cluster.
pub(super) async fn find(
    local: &LocalEtcd,
    roster: Option<Roster>,
    all_hosts: bool,
    timeout: Duration,
) -> Option<(Relation, Answer)> {
    let Roster { cluster_id, members, recovered, .. } = roster?;
    let recovered = recovered.or(all_hosts.then(Default::default))?;
    let client = EtcdClient::for_command(&local.settings).ok()?.etcd;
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
    let present: BTreeSet<_> = members.into_iter().filter_map(|member| member.endpoint).collect();
    let mut endpoints: BTreeSet<_> =
        recovered.former.keys().filter(|it| !present.contains(*it)).cloned().collect();
    if all_hosts {
        endpoints.extend(present.into_iter().chain(database_hosts(&local.settings).into_keys()));
    }
    endpoints.iter().map(ask).collect::<FuturesUnordered<_>>().filter_map(ready).next().await
}

/// Whether the cluster of `rival` has a primary. The answer is no once it loses its quorum, or after `patience` without a heartbeat. That
/// is extended if its lease is so long that no heartbeat is due earlier.
pub(super) async fn has_primary(local: &LocalEtcd, rival: &Answer, patience: Duration) -> bool {
    let ttl = rival.ttl(&local.settings.prefix, TIMEOUT).await.unwrap_or_default();
    let patience = patience.max((ttl / 3).min(PATIENCE_MAX));
    let mut heartbeats = RivalHeartbeats::default();
    let began = Instant::now();
    while let Some(revision) = rival.heartbeat(&local.settings.prefix, TIMEOUT).await {
        if heartbeats.observe(now(), revision) {
            return true;
        }
        if began.elapsed() >= patience.saturating_mul(if heartbeats.has_changed() { 4 } else { 1 }) {
            break;
        }
        sleep(READ_INTERVAL).await;
    }
    false
}

/// Completes once a cluster is found to which the running one gives way. This is separate from the observations, which lost hosts
/// slow down.
pub(super) async fn watch(
    local: &LocalEtcd,
    roster: watch::Receiver<Option<Roster>>,
    activity: &Cell<Activity>,
) -> (Relation, Answer) {
    let yields =
        || recovery::meet(Relation::Successor, activity.get().since_quorum(now()), false) == Verdict::Join;
    let search = async |()| {
        let current = roster.borrow().clone();
        match find(local, current, yields(), TIMEOUT).await? {
            (Relation::Rival, rival) => {
                has_primary(local, &rival, PATIENCE_MAX).await.then_some((Relation::Rival, rival))
            }
            successor => yields().then_some(successor),
        }
    };
    let ticks = stream::repeat(()).then(|()| sleep(SEARCH_INTERVAL));
    let searches = ticks.map(search).buffer_unordered(8).filter_map(ready);
    pin!(searches).next().await.expect("the ticks do not end")
}
