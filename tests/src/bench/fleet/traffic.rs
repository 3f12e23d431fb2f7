//! Records the keys and the periodic writes of one cluster, through a watch.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use primacy_etcd::{Event, Instant, KeyValue, Keys, Notice};
use tokio::time::timeout_at;

use super::etcd::{Etcd, Rates, SETUP_TIMEOUT, patient_client};

/// The keys that each heartbeat compares, below the cluster's prefix.
pub(crate) const LEASE_RECORD: &str = "primacy/reign";
pub(crate) const HEARTBEAT_RECORD: &str = "primacy/beat";

/// The shortest recording. It is a multiple of the usual intervals of lease renewals and member keys.
const WINDOW: Duration = Duration::from_secs(15);

/// The durations that the agent derives from its settings.
#[derive(Clone, Copy)]
pub(super) struct Timing {
    pub ttl: Duration,
    pub request_timeout: Duration,
    pub retry_delay: Duration,
    /// A watch that is silent for this long is asked for a progress notification.
    pub watch_idle: Duration,
    /// The time without a heartbeat after which a standby may start an election.
    pub failover_delay: Duration,
}

/// A key below the cluster's prefix, with its value.
#[derive(Clone)]
pub(super) struct Entry {
    pub key: String,
    pub value: Vec<u8>,
    pub has_lease: bool,
}

/// A write that recurs, with the keys of each recorded instance.
#[derive(Clone)]
pub(super) struct Series {
    pub interval: Duration,
    pub writes: Vec<Vec<Entry>>,
}

/// Everything that the emulator needs to know about a cluster.
#[derive(Clone)]
pub(super) struct Traffic {
    pub timing: Timing,
    pub keys: Vec<Entry>,
    pub heartbeats: Series,
    /// The other writes, by their first key.
    pub others: BTreeMap<String, Series>,
}

/// Watches the cluster at `prefix`. Returns its traffic, and etcd's counters for the same time, which include this watch.
pub(super) async fn observe(etcd: &Etcd, prefix: &str, timing: Timing) -> Result<(Traffic, Rates)> {
    let entry = |found: &KeyValue| Entry {
        key: String::from_utf8_lossy(&found.key[prefix.len()..]).into_owned(),
        value: found.value.clone(),
        has_lease: found.lease.is_some(),
    };
    let (client, deadline) = (patient_client()?, Instant::now() + SETUP_TIMEOUT);
    let keys = client.read(Keys::prefix(prefix), deadline).await?.entries.iter().map(entry).collect();
    let mut watch = client.watch_values(Keys::prefix(prefix), 0, deadline).await?;
    let first = etcd.read().await?;
    let window = WINDOW.max(timing.ttl);
    let (end, mut seen) = (Instant::now() + window, BTreeMap::<String, Vec<_>>::new());
    while let Ok(notice) = timeout_at(end, watch.next()).await {
        let events = match notice {
            Notice::Events(batch) => batch.events,
            Notice::Alive => continue,
            ended => bail!("the watch on {prefix} has ended: {ended:?}"),
        };
        for revision in events.chunk_by(|a, b| a.mod_revision() == b.mod_revision()) {
            let puts = revision.iter().filter_map(|event| match event {
                Event::Put { entry: put, .. } => Some(entry(put)),
                Event::Delete { .. } => None,
            });
            let write: Vec<_> = puts.collect();
            if let Some(name) = write.iter().find(|put| put.key == HEARTBEAT_RECORD).or(write.first()) {
                seen.entry(name.key.clone()).or_default().push((Instant::now(), write));
            }
        }
    }
    let rates = etcd.read().await?.since(&first);
    let mut others: BTreeMap<_, _> =
        seen.into_iter().map(|(key, writes)| (key, series(writes, window))).collect();
    let heartbeats = others.remove(HEARTBEAT_RECORD).with_context(|| format!("{prefix} had no heartbeat"))?;
    Ok((Traffic { timing, keys, heartbeats, others }, rates))
}

fn series(writes: Vec<(Instant, Vec<Entry>)>, window: Duration) -> Series {
    let interval = match &writes[..] {
        [(first, _), between @ .., (last, _)] => (*last - *first).div_f64(between.len() as f64 + 1.0),
        _ => window,
    };
    Series { interval, writes: writes.into_iter().map(|(_, write)| write).collect() }
}
