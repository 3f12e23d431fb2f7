//! Recovery from a `ttl` that is too short for the store's latency.

use crate::backend::{Backend as _, timeout_limit};
use crate::client::StoreClient;
use crate::records::directory::Directory;
use crate::records::dynamic_config;
use primacy_member::host::clock::{now, sleep, span, unix_seconds};
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_member::settings::live::LiveSettings;
use std::time::Duration;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_secs(5);

/// While the store does not answer the agent in time, reads the dynamic configuration without the timeout limit.
/// Otherwise an agent whose `ttl` is too short for the latency could never learn of a longer one.
pub(super) async fn recover(client: StoreClient, settings: LiveSettings, directory: Directory) {
    let warnings = LogRateLimiter::default();
    loop {
        let since = unix_seconds();
        let limit = timeout_limit(&settings.get().core);
        sleep(span(INTERVAL.max(limit * 4))).await;
        if directory.get().last_contact >= since {
            continue;
        }
        let Ok(unlimited) = client.reconnect() else { return };
        let started = Instant::now();
        let Ok(stored) = dynamic_config::read(&unlimited, INTERVAL).await else { continue };
        if directory.get().last_contact >= since || started.elapsed() < limit {
            continue;
        }
        directory.update(|contents| contents.update_dynamic(stored));
        if warnings.is_due(now(), "slow").is_some() {
            tracing::warn!(
                connect_and_read_ms = started.elapsed().as_millis(),
                request_timeout_ms = limit.as_millis(),
                "{} answers too slowly for this ttl; raise ttl (/usr/share/primacy/docs/operations/etcd.md, \"Slow etcd\")",
                client.name()
            );
        }
    }
}
