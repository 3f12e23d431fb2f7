//! Operation with a slow etcd.

use super::directory::Directory;
use super::dynamic;
use super::records::Paths;
use crate::host::clock::{duration, now, unix_seconds};
use crate::telemetry::rate_limit::LogRateLimiter;
use primacy_core::{Config, Span};
use primacy_etcd::Client;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const INTERVAL: Duration = Duration::from_secs(5);

/// The longest timeout for one request: a member must be left before the core gives up.
pub fn limit(core: &Config) -> Duration {
    duration(core.store_patience - Span::millis(50))
}

/// While the agent gets no answers, reads the dynamic configuration without that limit. Otherwise an agent whose `ttl` is too short
/// for the latency could never learn of a longer one. Runs for as long as the runtime does.
pub async fn recover(client: Client, paths: Paths, directory: Directory, limit: Duration) {
    let warnings = LogRateLimiter::default();
    loop {
        let since = unix_seconds();
        sleep(INTERVAL.max(limit * 4)).await;
        if directory.lock().answered >= since {
            continue;
        }
        let Ok(patient) = Client::adaptive(client.config()) else { return };
        let started = Instant::now();
        let Ok(stored) = dynamic::read(&patient, &paths, INTERVAL).await else { continue };
        let mut contents = directory.lock();
        if contents.answered >= since || started.elapsed() < limit {
            continue;
        }
        contents.see_dynamic(stored);
        if warnings.is_due(now(), "slow").is_some() {
            tracing::warn!(
                connect_and_read_ms = started.elapsed().as_millis(),
                request_timeout_ms = limit.as_millis(),
                "etcd answers too slowly for this ttl; raise ttl (docs/operation.md, \"A slow etcd\")"
            );
        }
    }
}
