//! Emulates the agents of many clusters. Each member has the agent's etcd client with its own connection, a watch and a lease.
//!
//! After a timeout, members change endpoints, retry and read their keys again as the agent does. They hold no elections, so
//! a real fleet would load an overloaded etcd even more.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use primacy_etcd::{Client, Compare, Config, Instant, Is, Keys, LeaseId, Notice, Op, Renewal, Watch};
use tokio::task::{JoinSet, spawn_local};
use tokio::time::{sleep, sleep_until, timeout};

use super::etcd::{SETUP_TIMEOUT, endpoints, patient_client};
use super::statistics::{Heartbeats, Waits};
use super::traffic::{Entry, HEARTBEAT_RECORD, LEASE_RECORD, Series, Traffic};
use crate::patroni::sample::MEMBERS;

/// The agent's constants in `agent/store/src/backends/etcd`, which no setting changes.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(350);
const PUBLISH_TIMEOUT: Duration = Duration::from_millis(400);
const PUBLISH_RETRY_DELAY: Duration = Duration::from_millis(250);
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(60);

/// The number of clusters that connect at the same time.
const CONNECTING_MAX: usize = 8;

/// The prefix of a cluster's keys. It is as long as that of the recorded cluster.
pub(super) fn prefix(cluster: usize) -> String {
    format!("/service/c{cluster:05}/")
}

/// The state that all emulated members share.
pub(super) struct Fleet {
    traffic: Traffic,
    latency: RefCell<Waits>,
    gaps: RefCell<Waits>,
    measured_since: Cell<Instant>,
}

/// One emulated agent. The first member of each cluster is its leader.
struct Member {
    fleet: Rc<Fleet>,
    /// Unique in the fleet.
    id: usize,
    prefix: String,
    client: Client,
    lease: Cell<Option<LeaseId>>,
    /// The revision at which the cluster's keys were created.
    created: i64,
}

impl Fleet {
    /// Creates the keys, connects all members, and returns when their traffic is steady. Their tasks end with the runtime.
    pub(super) async fn start(traffic: &Traffic, clusters: u32) -> Result<Rc<Fleet>> {
        let fleet = Rc::new(Fleet {
            traffic: traffic.clone(),
            latency: RefCell::default(),
            gaps: RefCell::default(),
            measured_since: Cell::new(Instant::now()),
        });
        let (setup, mut connecting, mut members) = (patient_client()?, JoinSet::new(), Vec::new());
        let mut waiting = 0..clusters as usize;
        loop {
            for cluster in waiting.by_ref().take(CONNECTING_MAX - connecting.len()) {
                connecting.spawn_local(Rc::clone(&fleet).connect(setup.clone(), cluster));
            }
            let Some(connected) = connecting.join_next().await else { break };
            members.extend(connected??);
        }
        members.into_iter().for_each(|(member, watch)| member.start(watch));
        sleep(traffic.timing.ttl / 2 + Duration::from_millis(500)).await;
        Ok(fleet)
    }

    async fn connect(self: Rc<Fleet>, setup: Client, cluster: usize) -> Result<Vec<(Rc<Member>, Watch)>> {
        let (prefix, deadline) = (prefix(cluster), Instant::now() + SETUP_TIMEOUT);
        let keys = self.traffic.keys.iter().map(|entry| put(&prefix, entry)).collect();
        let created = setup.txn(Vec::new(), keys, Vec::new(), deadline).await?.header.revision;
        let mut members = Vec::new();
        for index in 0..MEMBERS.len() {
            let config = Config::new(endpoints(cluster + index));
            let client = Client::adaptive(Config {
                others: Some(Vec::new()),
                try_timeout: ATTEMPT_TIMEOUT,
                ..config
            })?;
            client.limit_timeout(self.traffic.timing.request_timeout - Duration::from_millis(50));
            let (fleet, id, prefix) = (Rc::clone(&self), cluster * MEMBERS.len() + index, prefix.clone());
            let member = Rc::new(Member { fleet, id, prefix, client, lease: Cell::new(None), created });
            let watch = timeout(SETUP_TIMEOUT, member.open_watch(created)).await;
            members.push((member, watch.context("an emulated member could not connect to etcd")?));
        }
        Ok(members)
    }

    /// Discards the heartbeats so far.
    pub(super) fn begin_measurement(&self) {
        self.measured_since.set(Instant::now());
        self.latency.borrow_mut().clear();
        self.gaps.borrow_mut().clear();
    }

    /// The heartbeats since [`Fleet::begin_measurement`].
    pub(crate) fn end_measurement(&self) -> Heartbeats {
        let (latency, timing) = (self.latency.borrow(), self.traffic.timing);
        Heartbeats {
            rate: latency.count() as f64 / self.measured_since.get().elapsed().as_secs_f64(),
            latency: latency.distribution(timing.request_timeout),
            gaps: self.gaps.borrow().distribution(timing.failover_delay),
        }
    }
}

fn put(prefix: &str, entry: &Entry) -> Op {
    Op::put(format!("{prefix}{}", entry.key), entry.value.clone())
}

impl Member {
    fn start(self: Rc<Member>, watch: Watch) {
        let member_key = format!("members/{}", MEMBERS[self.id % MEMBERS.len()]);
        for (key, series) in &self.fleet.traffic.others {
            if *key == member_key || self.is_leader() && !key.starts_with("members/") {
                spawn_local(Rc::clone(&self).publish(series.clone()));
            }
        }
        if self.is_leader() {
            spawn_local(Rc::clone(&self).send_heartbeats());
        }
        spawn_local(Rc::clone(&self).renew_lease());
        spawn_local(Rc::clone(&self).discover_members());
        spawn_local(self.follow(watch));
    }

    fn is_leader(&self) -> bool {
        self.id.is_multiple_of(MEMBERS.len())
    }

    /// Sleeps for this member's share of `interval`. Multiples of the golden ratio spread any number of members evenly.
    async fn stagger(&self, interval: Duration) {
        sleep(interval.mul_f64((self.id as f64 * 0.618_033_988_749_895).fract())).await;
    }

    fn unchanged(&self, key: &str, revision: i64) -> Compare {
        Compare::mod_revision(format!("{}{key}", self.prefix), Is::Equal, revision)
    }

    async fn send_heartbeats(self: Rc<Member>) {
        let Traffic { heartbeats, timing, .. } = &self.fleet.traffic;
        let (client, mut revision) = (self.client.strict(), self.created);
        self.stagger(heartbeats.interval).await;
        for write in heartbeats.writes.iter().cycle() {
            let sent = Instant::now();
            self.fleet.latency.borrow_mut().begin(self.id);
            let compares =
                vec![self.unchanged(LEASE_RECORD, self.created), self.unchanged(HEARTBEAT_RECORD, revision)];
            let puts =
                write.iter().filter(|entry| entry.key != LEASE_RECORD).map(|entry| put(&self.prefix, entry));
            let everything = vec![Op::get(Keys::prefix(self.prefix.clone()))];
            match client.txn(compares, puts.collect(), everything, sent + timing.request_timeout).await {
                Ok(done) if done.succeeded => {
                    revision = done.header.revision;
                    self.fleet.latency.borrow_mut().end(self.id);
                    sleep_until(sent + heartbeats.interval).await;
                }
                // A heartbeat that timed out was applied.
                Ok(refused) => {
                    let mut entries = refused.results.iter().filter_map(|result| result.as_get()).flatten();
                    let stored = entries.find(|entry| entry.key.ends_with(HEARTBEAT_RECORD.as_bytes()));
                    revision = stored.map_or(revision, |entry| entry.mod_revision);
                }
                Err(_) => sleep(timing.retry_delay).await,
            }
        }
    }

    /// Repeats a member key, which is put with the lease, or one of the leader's conditional writes.
    async fn publish(self: Rc<Member>, series: Series) {
        self.stagger(series.interval).await;
        for write in series.writes.iter().cycle() {
            let (sent, deadline) = (Instant::now(), Instant::now() + PUBLISH_TIMEOUT);
            let succeeded = match (&write[..], self.lease.get()) {
                ([Entry { has_lease: true, .. }], None) => false,
                ([Entry { key, value, has_lease: true }], lease) => self
                    .client
                    .put(format!("{}{key}", self.prefix), value.clone(), lease, deadline)
                    .await
                    .is_ok(),
                _ => {
                    let puts = write.iter().map(|entry| put(&self.prefix, entry)).collect();
                    let is_leader = vec![self.unchanged(LEASE_RECORD, self.created)];
                    self.client.txn(is_leader, puts, Vec::new(), deadline).await.is_ok()
                }
            };
            sleep_until(if succeeded {
                sent + series.interval
            } else {
                Instant::now() + PUBLISH_RETRY_DELAY
            })
            .await;
        }
    }

    async fn renew_lease(self: Rc<Member>) {
        let ttl = self.fleet.traffic.timing.ttl;
        self.stagger(ttl / 2).await;
        loop {
            let (sent, deadline) = (Instant::now(), Instant::now() + PUBLISH_TIMEOUT);
            let lease = match self.lease.get() {
                None => self.client.lease_grant(ttl, None, deadline).await.map(|lease| Some(lease.id)),
                Some(id) => {
                    let renewal = self.client.lease_keepalive(id, deadline).await;
                    renewal.map(|renewal| (renewal != Renewal::Gone).then_some(id))
                }
            };
            match lease.inspect(|lease| self.lease.set(*lease)) {
                Ok(Some(_)) => sleep_until(sent + ttl / 2).await,
                Ok(None) => {}
                Err(_) => sleep(PUBLISH_RETRY_DELAY).await,
            }
        }
    }

    async fn discover_members(self: Rc<Member>) {
        self.stagger(DISCOVERY_INTERVAL).await;
        loop {
            // Only the request matters.
            let _ = self.client.discover(Instant::now() + SETUP_TIMEOUT).await;
            sleep(DISCOVERY_INTERVAL).await;
        }
    }

    async fn open_watch(&self, from: i64) -> Watch {
        loop {
            let keys = Keys::prefix(self.prefix.clone());
            match self.client.watch_values(keys, from, Instant::now() + PUBLISH_TIMEOUT).await {
                Ok(watch) => return watch,
                Err(_) => sleep(self.fleet.traffic.timing.retry_delay).await,
            }
        }
    }

    async fn follow(self: Rc<Member>, mut watch: Watch) {
        let (timing, mut revision) = (self.fleet.traffic.timing, self.created);
        let mut heartbeat = self.created;
        let mut see = |key: &[u8], at: i64| {
            if !self.is_leader() && key.ends_with(HEARTBEAT_RECORD.as_bytes()) && at > heartbeat {
                let mut gaps = self.fleet.gaps.borrow_mut();
                gaps.end(self.id);
                gaps.begin(self.id);
                heartbeat = at;
            }
        };
        loop {
            match self.next_notice(&mut watch).await {
                Some(Notice::Events(batch)) => {
                    batch.events.iter().for_each(|event| see(event.key(), event.mod_revision()));
                    revision = batch.revision;
                }
                Some(Notice::Alive) => {}
                ended => {
                    let (keys, deadline) =
                        (Keys::prefix(self.prefix.clone()), Instant::now() + timing.request_timeout);
                    if let Ok(range) = self.client.strict().read(keys, deadline).await {
                        range.entries.iter().for_each(|entry| see(&entry.key, entry.mod_revision));
                        if matches!(ended, Some(Notice::Compacted { .. })) {
                            revision = range.header.revision;
                        }
                    }
                    watch = self.open_watch(revision).await;
                }
            }
        }
    }

    /// `None` if the watch does not respond.
    async fn next_notice(&self, watch: &mut Watch) -> Option<Notice> {
        if let Ok(notice) = timeout(self.fleet.traffic.timing.watch_idle, watch.next()).await {
            return Some(notice);
        }
        watch.ping();
        let notice = timeout(PUBLISH_TIMEOUT.max(self.client.request_timeout()), watch.next()).await;
        notice.inspect_err(|_| self.client.rotate("the watch does not respond")).ok()
    }
}
