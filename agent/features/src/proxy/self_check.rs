//! Checks whether the read-write port can serve a client, for the report that the agents pass on to `primacy doctor`.

use super::monitoring::Monitor;
use crate::routing::discovery::Port;
use crate::routing::proxies::{Condition, ProxyReport};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a successful connection counts. Each one starts a process on the primary.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// Keeps the condition in `report` current. Never ends.
pub(super) async fn run(monitor: Arc<Monitor>, report: watch::Sender<ProxyReport>) {
    let proxy = &monitor.proxy;
    let mut reached = None;
    // A proxy that has just started lacks a route only because the agents have yet to answer.
    let mut destinations = monitor.destinations.clone();
    drop(timeout(CHECK_INTERVAL, destinations.wait_for(|it| !it.read_write.open.is_empty())).await);
    loop {
        let routes = monitor.destinations.borrow().clone();
        // A proxy that starts during a failover learns from a standby how to answer an SSLRequest.
        for server in routes.read_write.open.iter().chain(&routes.read_only.open) {
            if !proxy.knows_tls() {
                let _ = proxy.probe(server.backend()).await;
            }
        }
        let condition = match routes.read_write.open.first() {
            _ if !monitor.ports.contains(&Port::ReadWrite) => Condition::ReadOnly,
            None => Condition::NoRoute,
            Some(_) if proxy.is_full() => Condition::Full,
            Some(primary) => {
                if !matches!(&reached, Some((server, until)) if server == primary && Instant::now() < *until)
                {
                    let result = proxy.probe(primary.backend()).await;
                    reached = result.ok().map(|()| (primary.clone(), Instant::now() + PROBE_INTERVAL));
                }
                if reached.is_some() { Condition::Serves } else { Condition::Unreachable }
            }
        };
        report.send_modify(|report| report.condition = condition);
        sleep(CHECK_INTERVAL).await;
    }
}
