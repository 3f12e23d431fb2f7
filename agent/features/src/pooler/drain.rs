//! The poolers that proxies run, as the leader knows them, and the drain of all poolers before a planned shutdown.
//!
//! A drain covers the instances of `primacy.pgbouncer` too. Only a report with a valid key can delay or postpone a shutdown.

use super::instances::PgBouncers;
use super::protocol::{KeyState, PoolerReport, Reconnection, Renewal, Roles, SeenPooler};
use futures_util::future::join_all;
use primacy_core::Span;
use primacy_core::policy::pooler::DrainRequest;
use primacy_member::host::clock::duration;
use primacy_member::settings::PoolerSettings;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// A running proxy asks the leader every second.
const SILENCE: Duration = Duration::from_secs(3);

/// How long a report is kept. A drain can wait for its sender until then.
const MEMORY: Duration = Duration::from_secs(90);

/// A pooler waits for a moment without logins, and reports the result with its next request.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The most reports without a valid key that are kept.
const REFUSED_MAX: usize = 256;

/// A report with the time of its arrival.
#[derive(Clone)]
struct Entry {
    seen: SeenPooler,
    at: Instant,
}

/// The transactions that have outlasted a drain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenTransactions {
    /// The ID of the drain's request.
    pub request: u64,
    /// The IDs of their server processes.
    pub pids: BTreeSet<u32>,
}

/// The state that the REST API, the shutdown and the tasks for PgBouncer share.
#[derive(Clone, Default)]
pub struct Poolers {
    /// The PgBouncer instances that this process controls.
    pub pgbouncer: PgBouncers,
    /// The drain that is in progress.
    pub request: watch::Sender<Option<DrainRequest>>,
    /// The result of the latest drain so far.
    pub open: watch::Sender<OpenTransactions>,
    /// The present roles, while this member is the leader and has poolers.
    pub roles: watch::Sender<Option<Arc<Roles>>>,
    /// The poolers' [stalled](Poolers::stalled) processes that the server does not have.
    pub ended: watch::Sender<BTreeSet<u32>>,
    /// The ID of the latest request for new server connections.
    pub(super) reconnect: watch::Sender<u64>,
    /// That request as the poolers get it, once the standbys have been compared.
    pub renewal: watch::Sender<Renewal>,
    accepted: watch::Sender<BTreeMap<u64, Entry>>,
    refused: watch::Sender<BTreeMap<u64, Entry>>,
}

impl Poolers {
    /// Records the report of a request.
    pub fn record(&self, report: PoolerReport, key: KeyState) {
        if key != KeyState::Refused {
            self.note_open(report.drained, &report.open);
        }
        let all = if key == KeyState::Refused { &self.refused } else { &self.accepted };
        all.send_modify(|all| {
            all.retain(|_, entry| entry.at.elapsed() < MEMORY);
            if key != KeyState::Refused || all.len() < REFUSED_MAX {
                all.insert(report.id, Entry { seen: SeenPooler { report, key }, at: Instant::now() });
            }
        });
    }

    /// The poolers that ask this agent at present.
    pub fn recent(&self) -> Vec<SeenPooler> {
        let mut all = recent(&self.refused.borrow());
        all.extend(recent(&self.accepted.borrow()));
        all.into_values().collect()
    }

    /// Whether a pooler with a valid key asks this agent at present.
    pub fn is_in_use(&self) -> bool {
        self.accepted.borrow().values().any(|entry| entry.at.elapsed() < SILENCE)
    }

    /// Waits until that is so.
    pub async fn wait_until_used(&self) {
        let mut changes = self.accepted.subscribe();
        while !self.is_in_use() {
            // The sender is part of `self`, so it is never dropped.
            let _ = changes.changed().await;
        }
    }

    /// The server processes whose results wait for a pooled client to read them.
    pub(crate) fn stalled(&self) -> BTreeSet<u32> {
        self.accepted.borrow().values().flat_map(|entry| entry.seen.report.stalled.iter().copied()).collect()
    }

    /// Has the poolers of the proxies replace their server connections, and waits for their confirmations.
    pub async fn reconnect(&self) -> Reconnection {
        let id = request_id();
        self.reconnect.send_replace(id);
        let is_done = |report: &PoolerReport| report.reconnected >= id;
        let are_done = |all: &BTreeMap<u64, Entry>| {
            recent(all).values().all(|seen| is_done(&seen.report) || !seen.report.is_running)
        };
        drop(timeout(RECONNECT_TIMEOUT, self.accepted.subscribe().wait_for(are_done)).await);
        let mut result = Reconnection::default();
        for SeenPooler { report, .. } in self.recent().into_iter().filter(|seen| seen.report.is_running) {
            let names = if is_done(&report) { &mut result.reconnected } else { &mut result.unconfirmed };
            names.push(report.name);
        }
        result
    }

    /// Adds the processes whose transactions have outlasted the drain `request`, unless another one has begun.
    pub fn note_open(&self, request: u64, pids: &[u32]) {
        self.open.send_if_modified(|open| {
            let is_news = open.request == request && !pids.is_empty();
            if is_news {
                open.pids.extend(pids);
            }
            is_news
        });
    }

    /// Publishes a new `request`.
    pub fn announce(&self, request: DrainRequest) {
        self.open.send_replace(OpenTransactions { request: request.id, pids: BTreeSet::new() });
        self.request.send_replace(Some(request));
    }

    /// Has all poolers paused, and waits for their open transactions. With a `limit`, the wait ends at the first one that outlasts
    /// it. Returns the server processes of those that remain.
    pub async fn drain(&self, limit: Option<Span>) -> BTreeSet<u32> {
        let id = request_id();
        self.announce(DrainRequest::new(id, limit));
        let _announced = Clears(&self.request);
        let running = recent(&self.accepted.borrow()).into_values().filter(|seen| seen.report.is_running);
        let proxies = join_all(running.map(|seen| self.wait_for_proxy(seen.report, id)));
        let mut open = self.open.subscribe();
        let obstacle = async { drop(open.wait_for(|open| !open.pids.is_empty()).await) };
        tokio::select! {
            _ = async { tokio::join!(self.pgbouncer.drain(), proxies) } => {}
            () = obstacle, if limit.is_some() => {}
        }
        self.open.borrow().pids.clone()
    }

    async fn wait_for_proxy(&self, report: PoolerReport, request: u64) {
        let limit = Duration::from_secs(report.drain_timeout_seconds);
        let limit = limit.min(duration(PoolerSettings::DRAIN_TIMEOUT_MAX));
        let is_done = |all: &BTreeMap<u64, Entry>| {
            let latest = all.get(&report.id).map(|entry| &entry.seen.report);
            latest.is_none_or(|latest| latest.drained == request || !latest.is_running)
        };
        if timeout(limit, self.accepted.subscribe().wait_for(is_done)).await.is_err() {
            tracing::warn!(
                pooler = report.name,
                "a proxy has not drained its PgBouncer within drain_timeout; the shutdown aborts its open transactions"
            );
        }
    }
}

fn request_id() -> u64 {
    jiff::Timestamp::now().as_microsecond().unsigned_abs()
}

/// Clears a value when it is dropped, also if its task is cancelled.
struct Clears<'a, T>(&'a watch::Sender<Option<T>>);

impl<T> Drop for Clears<'_, T> {
    fn drop(&mut self) {
        self.0.send_replace(None);
    }
}

fn recent(all: &BTreeMap<u64, Entry>) -> BTreeMap<u64, SeenPooler> {
    let fresh = all.iter().filter(|(_, entry)| entry.at.elapsed() < SILENCE);
    fresh.map(|(id, entry)| (*id, entry.seen.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(id: u64) -> PoolerReport {
        PoolerReport { id, is_running: true, drain_timeout_seconds: 1, ..PoolerReport::default() }
    }

    /// Runs a drain, which proxy 1 answers with `open` transactions and this `key`. Returns its result and duration.
    async fn drain(poolers: &Poolers, key: KeyState, open: &[u32]) -> (BTreeSet<u32>, Duration) {
        let start = Instant::now();
        let answer = async {
            let request = poolers.request.subscribe().wait_for(Option::is_some).await.map(|it| *it);
            let drained = request.expect("a sender").expect("a request").id;
            poolers.record(PoolerReport { drained, open: open.to_vec(), ..report(1) }, key);
        };
        let (result, ()) = tokio::join!(poolers.drain(None), answer);
        (result, start.elapsed())
    }

    #[tokio::test]
    async fn a_silent_proxy_delays_a_drain_for_its_timeout_and_a_refused_one_never() {
        let poolers = Poolers::default();
        poolers.record(report(1), KeyState::Current);
        poolers.record(PoolerReport { drain_timeout_seconds: 60, ..report(2) }, KeyState::Refused);
        let waited = drain(&poolers, KeyState::Refused, &[]).await.1;
        assert!((1..60).contains(&waited.as_secs()), "{waited:?}");
        assert_eq!(*poolers.request.borrow(), None);
    }

    #[tokio::test]
    async fn only_a_proxy_with_a_valid_key_reports_open_transactions() {
        let poolers = Poolers::default();
        poolers.record(report(1), KeyState::Current);
        assert_eq!(drain(&poolers, KeyState::Current, &[7]).await.0, BTreeSet::from([7]));
        assert_eq!(drain(&poolers, KeyState::Refused, &[7]).await.0, BTreeSet::new());
    }
}
