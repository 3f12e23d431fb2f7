//! Measures round trips and fsync times for the choice of etcd's timeouts.

use super::local::LocalEtcd;
use crate::managed_etcd::report::EtcdReport;
use futures_util::future::join_all;
use hyper::Method;
use primacy_core::policy::etcd::timing::Tuner;
use primacy_member::host::clock::{now, span, tick};
use primacy_member::http::Connection;
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_member::settings::Endpoint;
use primacy_store::backends::etcd::metrics::{EtcdMetrics, Histogram};
use primacy_store::backends::etcd::roster::{Roster, RosterEntry};
use primacy_tls::{Client, ServerVerification};
use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

const INTERVAL: Duration = Duration::from_secs(1);

/// The time limit of a sample. A member that does not answer delays the others' samples by as much.
const TIMEOUT: Duration = Duration::from_secs(4);

/// The time between two samples of a short delay. Each costs a TLS handshake, and etcd renders all of its metrics. The
/// tuner needs five samples in two minutes.
const IDLE_INTERVAL: Duration = Duration::from_secs(20);

/// A round trip or mean fsync time from which that value is sampled in every round.
const SUSPECT_DELAY: Duration = Duration::from_millis(50);

/// A mean fsync time that is logged.
const SLOW_FSYNC: Duration = Duration::from_millis(100);

/// The state of the measurements of one member.
struct Probe {
    member: RosterEntry,
    round_trip_due: Instant,
    fsyncs: Option<Histogram>,
    metrics_due: Instant,
    warnings: LogRateLimiter,
}

/// Feeds `tuner` with samples of the members in `roster`.
pub(super) async fn run(
    local: &LocalEtcd,
    roster: watch::Receiver<Option<Roster>>,
    report: watch::Receiver<EtcdReport>,
    tuner: &RefCell<Tuner>,
) -> Infallible {
    let mut probes: Vec<Probe> = Vec::new();
    loop {
        let members = roster.borrow().as_ref().map(|roster| roster.members.clone()).unwrap_or_default();
        probes.retain(|probe| members.contains(&probe.member));
        for member in members.into_iter().filter(|member| member.endpoint.is_some()) {
            if probes.iter().all(|probe| probe.member != member) {
                let metrics_due = Instant::now();
                let warnings = LogRateLimiter::default();
                probes.push(Probe {
                    member,
                    round_trip_due: metrics_due,
                    fsyncs: None,
                    metrics_due,
                    warnings,
                });
            }
        }
        // Latency may be the reason why there is no quorum.
        if !report.borrow().has_quorum {
            probes.iter_mut().for_each(|probe| probe.round_trip_due = Instant::now());
        }
        let samples = join_all(probes.iter_mut().map(|probe| probe.sample(local, tuner)));
        tokio::join!(samples, tick(INTERVAL));
    }
}

impl Probe {
    async fn sample(&mut self, local: &LocalEtcd, tuner: &RefCell<Tuner>) {
        if self.member.peer_url != local.peer_url() && Instant::now() >= self.round_trip_due {
            // The metrics of a host that does not answer would only time out as well.
            let Ok(Some(round_trip)) = timeout(TIMEOUT, self.round_trip(local)).await else { return };
            tuner.borrow_mut().record_round_trip(now(), &self.member.name, span(round_trip));
            if round_trip < SUSPECT_DELAY {
                self.round_trip_due = Instant::now() + IDLE_INTERVAL;
            }
        }
        if Instant::now() < self.metrics_due {
            return;
        }
        let fsync = self.fsync(local).await;
        if fsync.is_none_or(|mean| mean < SUSPECT_DELAY) {
            self.metrics_due = Instant::now() + IDLE_INTERVAL;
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

    /// Times the TCP handshake with the member's peer port. The kernel answers it, so it depends neither on etcd's quorum
    /// nor on its disk.
    async fn round_trip(&self, local: &LocalEtcd) -> Option<Duration> {
        let peer = Endpoint::from_url(&self.member.peer_url)?;
        let timed = |address| async move {
            let started = Instant::now();
            Ok((TcpStream::connect(address).await?, started.elapsed()))
        };
        let (stream, round_trip) =
            primacy_net::race(&peer.address.host, peer.address.port, timed).await.ok()?;
        // etcd logs a warning for each connection that ends before its TLS handshake.
        let files = local.settings.store.tls_files.clone();
        if let Some(Ok(tls)) = files.map(|files| Client::new(files, ServerVerification::Names, "http/1.1")) {
            let request = async move {
                Connection::over(Some(&tls), &peer, stream)
                    .await?
                    .fetch(Method::GET, "/version", None, "")
                    .await
            };
            tokio::spawn(timeout(TIMEOUT, request));
        }
        Some(round_trip)
    }

    /// The mean fsync time since the previous call.
    async fn fsync(&mut self, local: &LocalEtcd) -> Option<Duration> {
        let all =
            EtcdMetrics::fetch(&local.settings.store, self.member.endpoint.as_ref()?, TIMEOUT).await?.fsync;
        let earlier = self.fsyncs.replace(all.clone())?;
        all.since(&earlier).mean()
    }
}
