//! Deletes set-aside data directories when their retention has expired, and warns while they take too much
//! space.

use crate::instance::context::Context;
use primacy_postgres::{Instant, Postgres};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

/// The interval between two checks of the set-aside directories.
const INTERVAL: Duration = Duration::from_secs(600);

/// The interval at which the error about low disk space is repeated.
const LOW_SPACE_REPEAT: Duration = Duration::from_secs(6 * 3_600);

/// Applies the retention settings periodically, for as long as the runtime runs.
pub async fn run(ctx: Context) {
    let (mut reported, mut next_error) = (BTreeSet::new(), Instant::now());
    loop {
        let until = Instant::now() + INTERVAL;
        remove_lost_and_found(&ctx.postgres).await;
        // Pruning syncs directories, and the thread that sends heartbeats must not wait for the disk.
        let (runtime, postgres, keep) = (Handle::current(), ctx.postgres.clone(), ctx.settings().aside);
        let pruned =
            spawn_blocking(move || runtime.block_on(async { postgres.prune_quarantine(keep, until).await }));
        let pruned = match pruned.await {
            Ok(pruned) => pruned,
            // The runtime is shutting down.
            Err(end) if end.is_cancelled() => return,
            Err(panic) => {
                tracing::error!(%panic, "the cleanup of set-aside data directories panicked; retrying later");
                tokio::time::sleep_until(until).await;
                continue;
            }
        };
        match pruned {
            Ok(pruned) => {
                for path in &pruned.removed {
                    tracing::info!(path = %path.display(), "deleted a set-aside data directory whose retention has expired");
                }
                match &pruned.short {
                    None => next_error = Instant::now(),
                    Some(short) if Instant::now() >= next_error => {
                        tracing::error!("{short}");
                        next_error = Instant::now() + LOW_SPACE_REPEAT;
                    }
                    Some(_) => {}
                }
                let warnings: BTreeSet<String> = pruned.odd.into_iter().collect();
                warnings.difference(&reported).for_each(|warning| tracing::warn!("{warning}"));
                reported = warnings;
            }
            Err(error) => {
                tracing::warn!(%error, "could not delete expired set-aside data directories; retrying later")
            }
        }
        tokio::time::sleep_until(until).await;
    }
}

/// Removes each empty `lost+found`, which would make clones and rewinds of this member fail, and warns of the others.
pub async fn remove_lost_and_found(postgres: &Postgres) {
    let postgres = postgres.clone();
    let warnings = spawn_blocking(move || postgres.remove_lost_and_found()).await.unwrap_or_default();
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
}
