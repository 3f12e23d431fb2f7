//! Deletes set-aside data directories when their retention has expired, and warns while they take too much
//! space. Also keeps the inventory by which the remains of a deleted data directory are recognized.

use crate::context::Context;
use crate::datadir::space;
use primacy_member::host::clock::tick;
use primacy_member::host::tasks::spawn_permanent;
use primacy_os::spawn_blocking;
use primacy_postgres::{Instant, Postgres, QuarantinedDir};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::runtime::Handle;

/// The interval between two checks of the set-aside directories.
const INTERVAL: Duration = Duration::from_secs(600);

/// The interval between two checks for a new tablespace or credential.
const INVENTORY_INTERVAL: Duration = Duration::from_secs(3);

/// The interval at which the error about low disk space is repeated.
const LOW_SPACE_REPEAT: Duration = Duration::from_secs(6 * 3_600);

/// Applies the retention settings periodically, for as long as the runtime runs.
pub(crate) async fn run(ctx: Context) {
    spawn_permanent(update_inventory(ctx.clone()));
    let mut reported = BTreeSet::new();
    let mut next_error = Instant::now();
    loop {
        let until = Instant::now() + INTERVAL;
        remove_lost_and_found(&ctx.postgres).await;
        // Pruning syncs directories, and the thread that sends heartbeats must not wait for the disk.
        let runtime = Handle::current();
        let postgres = ctx.postgres.clone();
        let keep = ctx.settings().aside;
        let view = ctx.with_node(|node| node.view().clone());
        let is_redundant =
            move |dir: &QuarantinedDir| view.as_ref().is_some_and(|view| space::is_redundant(view, dir));
        let pruned =
            spawn_blocking(move || runtime.block_on(postgres.prune_quarantine(keep, is_redundant, until)));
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
                    tracing::info!(path = %path.display(), "deleted a set-aside data directory or saved WAL whose retention has expired");
                }
                match &pruned.short {
                    None => {
                        primacy_member::log::standing::resolve("quarantine");
                        next_error = Instant::now();
                    }
                    Some(short) if Instant::now() >= next_error => {
                        tracing::error!(standing = "quarantine", "{short}");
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

/// Takes the inventory whenever an entry of the data directory or a tablespace has come or gone, and at times in any case,
/// because a certificate can be renewed in place.
async fn update_inventory(ctx: Context) {
    let mut known = None;
    let mut due = Instant::now();
    loop {
        tick(INVENTORY_INTERVAL).await;
        let dirs = [ctx.data_dir.clone(), ctx.data_dir.join("pg_tblspc")];
        let changed = move || dirs.map(|dir| dir.metadata().and_then(|found| found.modified()).ok());
        let changed = spawn_blocking(changed).await.ok();
        if changed != known || Instant::now() >= due {
            known = changed;
            due = Instant::now() + INTERVAL;
            take_inventory(&ctx.postgres, false).await;
        }
    }
}

/// Records what the clone after a deletion of the data directory needs to know. See [`Postgres::take_inventory`].
pub(crate) async fn take_inventory(postgres: &Postgres, is_intact: bool) {
    let postgres = postgres.clone();
    if let Ok(Err(error)) = spawn_blocking(move || postgres.take_inventory(is_intact)).await {
        tracing::warn!(%error, "could not record this member's directories and credentials");
    }
}

/// Removes each empty `lost+found`, which would make clones and rewinds of this member fail, and warns of the others.
pub(crate) async fn remove_lost_and_found(postgres: &Postgres) {
    let postgres = postgres.clone();
    let warnings = spawn_blocking(move || postgres.remove_lost_and_found()).await.unwrap_or_default();
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
}
