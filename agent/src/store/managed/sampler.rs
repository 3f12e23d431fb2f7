//! Measures round trips and fsync times for the choice of etcd's timeouts.

use super::local::LocalEtcd;
use crate::config::Endpoint;
use crate::host::clock::now;
use crate::store::etcd::metrics::{EtcdMetrics, Histogram};
use crate::store::etcd::roster::{Roster, RosterEntry};
use crate::telemetry::rate_limit::LogRateLimiter;
use futures_util::future::join_all;
use primacy_core::Span;
use primacy_core::policy::etcd::timing::Tuner;
use primacy_etcd::{Admin, Client, Instant};
use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const INTERVAL: Duration = Duration::from_secs(1);

/// The time limit of a sample. A member that does not answer delays the others' samples by as much.
const TIMEOUT: Duration = Duration::from_secs(4);

/// The time between two reads of a member's metrics while its disk is fast. Each costs etcd several milliseconds.
const METRICS_INTERVAL: Duration = Duration::from_secs(10);

/// A mean fsync time from which a member is sampled in every round.
const SUSPECT_FSYNC: Duration = Duration::from_millis(50);

/// A mean fsync time that is logged.
const SLOW_FSYNC: Duration = Duration::from_millis(100);

/// The state of the measurements of one member.
struct Probe {
    member: RosterEntry,
    /// A connection over which the member has answered.
    connection: Option<Admin>,
    fsyncs: Option<Histogram>,
    metrics_due: Instant,
    warnings: LogRateLimiter,
}

/// Feeds `tuner` with samples of the members in `roster`.
pub(super) async fn run(
    local: &LocalEtcd,
    client: Client,
    roster: watch::Receiver<Option<Roster>>,
    tuner: &RefCell<Tuner>,
) -> Infallible {
    let mut probes: Vec<Probe> = Vec::new();
    loop {
        let members = roster.borrow().as_ref().map(|roster| roster.members.clone()).unwrap_or_default();
        probes.retain(|probe| members.contains(&probe.member));
        for member in members.into_iter().filter(|member| member.endpoint.is_some()) {
            if probes.iter().all(|probe| probe.member != member) {
                let (metrics_due, warnings) = (Instant::now(), LogRateLimiter::default());
                probes.push(Probe { member, connection: None, fsyncs: None, metrics_due, warnings });
            }
        }
        let samples = join_all(probes.iter_mut().map(|probe| probe.sample(local, &client, tuner)));
        tokio::join!(samples, sleep(INTERVAL));
    }
}

impl Probe {
    async fn sample(&mut self, local: &LocalEtcd, client: &Client, tuner: &RefCell<Tuner>) {
        let span = |time: Duration| Span(time.as_micros() as u64);
        let is_remote = self.member.peer_url != local.peer_url();
        if is_remote && let Some(round_trip) = self.round_trip(client).await {
            tuner.borrow_mut().record_round_trip(now(), &self.member.name, span(round_trip));
        }
        if (is_remote && self.connection.is_none()) || Instant::now() < self.metrics_due {
            return;
        }
        let fsync = self.fsync(local).await;
        if fsync.is_none_or(|mean| mean < SUSPECT_FSYNC) {
            self.metrics_due = Instant::now() + METRICS_INTERVAL;
        }
        let Some(mean) = fsync else { return };
        tuner.borrow_mut().record_fsync(now(), &self.member.name, span(mean));
        if mean >= SLOW_FSYNC && self.warnings.is_due(now(), "fsync").is_some() {
            tracing::warn!(
                member = self.member.name,
                mean_ms = mean.as_millis(),
                "etcd's fsync is slow, which delays heartbeats and can cause elections; put primacy.etcd.data_dir of \
                 that member on a disk that PostgreSQL does not use"
            );
        }
    }

    /// Times a status request over an open connection. A member that has not been part of a quorum since its start
    /// answers none, so the TCP handshake is timed instead; etcd logs each of those as a rejected connection.
    async fn round_trip(&mut self, client: &Client) -> Option<Duration> {
        let started = Instant::now();
        if let Some(open) = self.connection.take() {
            open.status(started + TIMEOUT).await.ok()?;
            self.connection = Some(open);
            return Some(started.elapsed());
        }
        let (admin, peer) =
            (client.admin(&self.member.endpoint()?), Endpoint::from_url(&self.member.peer_url)?);
        let handshake = async {
            let address = lookup_host(peer.address.to_string()).await.ok()?.next()?;
            let resolved = Instant::now();
            TcpStream::connect(address).await.ok().map(|_| resolved.elapsed())
        };
        let (status, handshake) = tokio::join!(admin.status(started + TIMEOUT), timeout(TIMEOUT, handshake));
        self.connection = status.is_ok().then_some(admin);
        handshake.ok()?
    }

    /// The mean fsync time since the previous call.
    async fn fsync(&mut self, local: &LocalEtcd) -> Option<Duration> {
        let all =
            EtcdMetrics::fetch(&local.settings.store, self.member.endpoint.as_ref()?, TIMEOUT).await?.fsync;
        let earlier = self.fsyncs.replace(all.clone())?;
        all.since(&earlier).mean()
    }
}
