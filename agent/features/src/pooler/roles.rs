//! Reads the roles for the poolers. PostgreSQL reports no change of a role, so they are polled while there is a pooler.

use crate::pooler::drain::Poolers;
use crate::pooler::protocol::Roles;
use primacy_member::host::clock::now;
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_member::status::StatusHandle;
use primacy_postgres::{Instant, Postgres};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The time between two readings. It grows with their duration, for clusters with thousands of roles.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_millis(500);
const IDLE_FACTOR: u32 = 20;

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the roles in `poolers` current. Never ends.
pub async fn publish_roles(status: StatusHandle, poolers: Poolers, postgres: Postgres) {
    let failures = LogRateLimiter::default();
    loop {
        if !poolers.is_in_use() {
            poolers.roles.send_replace(None);
            poolers.wait_until_used().await;
        }
        // A standby can have outdated roles.
        let serves = status.node_is(|node| {
            (node.is_primary(now()) || node.is_standby_leader(now())) && !node.is_stopping_postgres()
        });
        let start = Instant::now();
        let result = if serves { Some(postgres.pooled_roles(start + QUERY_TIMEOUT).await) } else { None };
        if let Some(Err(error)) = &result
            && failures.is_due(now(), "").is_some()
        {
            tracing::warn!(%error, "the poolers keep their present roles");
        }
        let verifiers = result.and_then(Result::ok);
        poolers.roles.send_if_modified(|known| {
            let has_changed = known.as_ref().map(|roles| &roles.verifiers) != verifiers.as_ref();
            if has_changed {
                *known = verifiers.map(Roles::new).map(Arc::new);
            }
            has_changed
        });
        sleep((start.elapsed() * IDLE_FACTOR).clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
    }
}
