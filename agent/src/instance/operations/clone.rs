//! Clones the data directory from another member with `pg_basebackup`.
//!
//! If the volume cannot hold both the clone and the directories that were set aside, one of those is deleted: as late as
//! possible, and only if the leader has all of its transactions.

use crate::host::clock::instant;
use crate::instance::context::Context;
use crate::instance::convert::{failure, state_failure};
use crate::instance::datadir::{retention, state_file, volume};
use crate::instance::timing::probe_deadline;
use primacy_core::instance::{Failure, Operation};
use primacy_core::store::View;
use primacy_core::{Epoch, Lsn, Name, Position, rejoin};
use primacy_postgres::{Error, Instant, QuarantinedDir, Upstream};
use serde_json::Value;
use std::convert::Infallible;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

/// The bytes that must be free after a clone for the standby to run.
const RESERVE_BYTES: u64 = 128 << 20;

/// While more bytes than this are free, no directory is deleted yet.
const PLENTY_BYTES: u64 = 2 << 30;

/// The interval between checks of the free space during a clone.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Clones the data directory from a standby with the `clonefrom` tag. If there is none, or that clone fails,
/// clones from `leader`.
pub async fn clone(ctx: &Context, leader: &Name, operation: &Operation) -> Result<(), Failure> {
    let by = instant(operation.until);
    volume::check_mounted(ctx)?;
    state_file::end_rewind(&ctx.data_dir).map_err(state_failure)?;
    let identity = state_file::identity(&operation.saved).map_err(state_failure)?;
    let source = ctx.upstream(leader)?;
    ctx.postgres.wait_for_hba_access(&source, by.min(probe_deadline())).await;
    retention::warn_if_clone_may_not_fit(&ctx.postgres);
    let tagged = ctx.directory.lock().clone_source(&ctx.settings().name, operation.epoch);
    let leader_requested = ctx.status.lock().copy_leader;
    if let Some((standby, address)) = tagged.filter(|_| !leader_requested) {
        tracing::info!("cloning from the standby {standby}, which has the clonefrom tag");
        // Reserve a slot on the leader now: the new standby will stream from it, and needs the WAL written
        // during the clone.
        ctx.postgres.reserve_slot(&source, by).await;
        match clone_from(ctx, &address, &identity, by).await {
            Ok(()) => return Ok(()),
            Err(error) => {
                tracing::warn!(%error, "could not clone from {standby}; cloning from the leader {leader}")
            }
        }
    }
    clone_from(ctx, &source, &identity, by).await.map_err(failure)?;
    ctx.status.lock().copy_leader = false;
    Ok(())
}

/// Clones `source`, freeing disk space if necessary.
async fn clone_from(ctx: &Context, source: &Upstream, identity: &Value, by: Instant) -> Result<(), Error> {
    let result = tokio::select! {
        biased;
        result = ctx.postgres.clone_from(source, identity, by) => result,
        never = watch_space(ctx, by) => match never {},
    };
    match result {
        // The full volume may also be that of the WAL or of a tablespace, which `watch_space` does not measure.
        Err(error) if error.to_string().contains("No space left on device") && !reclaim(ctx, by).await => {
            let kept: Vec<_> =
                ctx.postgres.quarantined_dirs()?.iter().map(|it| it.path.display().to_string()).collect();
            if kept.is_empty() {
                return Err(error);
            }
            Err(Error::Unfit(format!(
                "{error}. Not deleted, because the leader may lack some of the data: {}. Save what you need and \
                 delete it, or enlarge the volume",
                kept.join(", ")
            )))
        }
        Ok(()) => {
            while has_less_free_than(ctx, RESERVE_BYTES).await && reclaim(ctx, by).await {}
            Ok(())
        }
        Err(error) => Err(error),
    }
}

/// Frees space whenever the rest of the running clone would not fit.
async fn watch_space(ctx: &Context, by: Instant) -> Infallible {
    loop {
        tokio::time::sleep(SPACE_CHECK_INTERVAL).await;
        // The total is known only once the source sends data.
        let remaining =
            ctx.postgres.progress().and_then(|it| Some(it.total_bytes?.saturating_sub(it.done_bytes)));
        if let Some(remaining) = remaining
            && has_less_free_than(ctx, (remaining + RESERVE_BYTES).min(PLENTY_BYTES)).await
        {
            reclaim(ctx, by).await;
        }
    }
}

async fn has_less_free_than(ctx: &Context, bytes: u64) -> bool {
    let postgres = ctx.postgres.clone();
    spawn_blocking(move || postgres.disk_space().is_ok_and(|space| space.free < bytes)).await.unwrap_or(false)
}

/// Deletes the oldest redundant set-aside directory. Returns whether there was one.
async fn reclaim(ctx: &Context, by: Instant) -> bool {
    let Some(view) = ctx.with_node(|node| node.view().clone()) else { return false };
    let (postgres, runtime) = (ctx.postgres.clone(), Handle::current());
    let removed = spawn_blocking(move || {
        let Some(dir) = postgres.quarantined_dirs()?.into_iter().find(|dir| is_redundant(&view, dir)) else {
            return Ok(false);
        };
        tracing::warn!(
            path = %dir.path.display(),
            "deleting a data directory that was set aside: the clone needs the space, and it holds no recoverable \
             transaction that the leader lacks"
        );
        runtime.block_on(postgres.remove_quarantined(&dir, by)).map(|()| true)
    });
    removed.await.unwrap_or(Ok(false)).unwrap_or_else(|error: Error| {
        tracing::warn!(%error, "could not free disk space for the clone");
        false
    })
}

/// Whether the set-aside directory holds no recoverable transaction that the leader lacks.
fn is_redundant(view: &View, dir: &QuarantinedDir) -> bool {
    let aside = &dir.manifest.aside;
    if dir.was_started() {
        return false;
    }
    if aside.partial {
        // Among incomplete directories, only one left by an interrupted rewind has a `lineage`. It can be
        // deleted, because the rewind had already reported its diverged transactions and was discarding them.
        // The others are of unknown origin.
        return !aside.lineage.is_empty();
    }
    let harmless =
        aside.loss.as_ref().filter(|it| it.transactions + it.prepared == 0 && it.missing.is_empty());
    let (Some(end), Ok(Some(saved))) =
        (harmless.map(|it| it.fork).or(aside.end), state_file::read(&dir.path))
    else {
        return false;
    };
    rejoin::is_redundant(view, &saved, Position { epoch: Epoch(end.timeline), lsn: Lsn(end.lsn) })
}
