//! Reads the roles for the poolers. PostgreSQL reports no change of a role, so it is polled while there is a pooler.

use crate::pooler::drain::Poolers;
use crate::pooler::protocol::{Renewal, Roles};
use primacy_member::host::clock::now;
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_member::status::StatusHandle;
use primacy_postgres::{Error, Instant, LaggingStandbys, PoolerChanges, Postgres};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The time between two readings. It grows with their duration, for clusters with thousands of roles.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_millis(500);
const IDLE_FACTOR: u32 = 50;

const QUERY_TIMEOUT: Duration = Duration::from_secs(20);

/// The state of the server for which the roles were read.
struct Reading {
    changes: PoolerChanges,
    configuration: i64,
    /// The last request for new server connections.
    reconnect: u64,
    lagging: LaggingStandbys,
}

/// Keeps the roles and the ended processes in `poolers` current. Never ends.
pub async fn publish_roles(status: StatusHandle, poolers: Poolers, postgres: Postgres) {
    let failures = LogRateLimiter::default();
    let mut last = None;
    loop {
        if !poolers.is_in_use() {
            last = None;
            withdraw(&poolers);
            poolers.wait_until_used().await;
        }
        // A standby can have outdated roles.
        let serves = status.node_is(|node| {
            (node.is_primary(now()) || node.is_standby_leader(now())) && !node.is_stopping_postgres()
        });
        let start = Instant::now();
        let before = last.take();
        if serves {
            match read(&poolers, &postgres, before).await {
                Ok(reading) => last = Some(reading),
                Err(error) if failures.is_due(now(), "").is_some() => {
                    tracing::warn!(%error, "the poolers keep their present roles");
                }
                Err(_) => {}
            }
        }
        if last.is_none() {
            withdraw(&poolers);
        }
        sleep((start.elapsed() * IDLE_FACTOR).clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
    }
}

fn withdraw(poolers: &Poolers) {
    poolers.roles.send_if_modified(|roles| roles.take().is_some());
    poolers.ended.send_replace(BTreeSet::new());
    poolers.renewal.send_if_modified(|renewal| !std::mem::take(&mut renewal.lagging).is_empty());
}

async fn read(poolers: &Poolers, postgres: &Postgres, last: Option<Reading>) -> Result<Reading, Error> {
    let deadline = Instant::now() + QUERY_TIMEOUT;
    let stalled = poolers.stalled();
    let ended =
        if stalled.is_empty() { stalled } else { postgres.ended_processes(&stalled, deadline).await? };
    poolers.ended.send_replace(ended);
    let reconnect = *poolers.reconnect.borrow();
    let changes = postgres.pooler_changes(deadline).await?;
    // The files can have changes that the server has not loaded, so only a reload has them read.
    let configuration = match last {
        Some(mut last) if last.changes == changes && last.reconnect == reconnect => {
            if !last.lagging.names.is_empty() {
                last.lagging = postgres.lagging_standbys(Some(&last.lagging.position), deadline).await?;
                publish_renewal(poolers, &last);
            }
            return Ok(last);
        }
        Some(last) if last.changes.configuration == changes.configuration => last.configuration,
        _ => postgres.login_configuration(deadline).await?,
    };
    let roles = postgres.pooled_roles(deadline).await?;
    let lagging = postgres.lagging_standbys(None, deadline).await?;
    let reading = Reading { changes, configuration, reconnect, lagging };
    publish_renewal(poolers, &reading);
    poolers.roles.send_replace(Some(Arc::new(Roles::new(roles, configuration))));
    Ok(reading)
}

fn publish_renewal(poolers: &Poolers, reading: &Reading) {
    let new = Renewal { reconnect: reading.reconnect, lagging: reading.lagging.names.clone() };
    poolers.renewal.send_if_modified(|known| std::mem::replace(known, new.clone()) != new);
}
