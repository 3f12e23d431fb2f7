//! Clones the data directory from another member with `pg_basebackup`.
//!
//! A directory that was set aside is deleted for the clone only with the operator's consent, and then as late as possible.

use crate::context::Context;
use crate::convert::{failure, state_failure};
use crate::datadir::space::{self, Room};
use crate::datadir::state_file;
use crate::timing::probe_deadline;
use primacy_core::instance::{Failure, Operation};
use primacy_core::policy::reclone_space::Consent;
use primacy_member::host::clock::instant;
use primacy_os::spawn_blocking;
use primacy_postgres::{Error, Instant, Upstream};
use serde_json::Value;
use std::convert::Infallible;
use std::time::Duration;
use tokio::runtime::Handle;

/// The bytes that should be free after a clone for the standby to run.
const RESERVE_BYTES: u64 = 128 << 20;

/// While more bytes than this are free, no directory is deleted yet.
const PLENTY_BYTES: u64 = 2 << 30;

/// The interval between checks of the free space during a clone.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The standby with the `clonefrom` tag to copy instead of the leader, unless an operator has asked for the leader.
pub(crate) fn tagged_source(ctx: &Context, operation: &Operation) -> Option<(String, Upstream)> {
    let tagged = ctx.directory.get().clone_source(&ctx.settings().name, operation.epoch);
    tagged.filter(|_| !ctx.clone_request.options().from_leader)
}

/// Clones `source`. If that `is_leader` of this cluster, a standby with the `clonefrom` tag is tried first.
pub(super) async fn basebackup(
    ctx: &Context,
    source: &Upstream,
    operation: &Operation,
    is_leader: bool,
) -> Result<(), Failure> {
    let by = instant(operation.until);
    let identity = state_file::identity(&operation.saved).map_err(state_failure)?;
    ctx.postgres.wait_for_hba_access(source, by.min(probe_deadline())).await;
    ctx.postgres.remove_unfinished(by).await.map_err(failure)?;
    if let Some(dir) = &ctx.settings().postgres.aside_dir
        && let Err(error) = ctx.postgres.remove_partial_copies(dir, by).await
    {
        tracing::warn!(%error, "could not delete an incomplete copy in primacy.aside.dir");
    }
    let room = space::require_room(ctx, source, operation).await?;
    evacuate(ctx, &room, by).await.map_err(failure)?;
    if let Some((standby, address)) = tagged_source(ctx, operation).filter(|_| is_leader) {
        tracing::info!("cloning from the standby {standby} instead of the leader");
        // Reserve a slot on the leader now: the new standby will stream from it, and needs the WAL written
        // during the clone.
        ctx.postgres.reserve_slot(source, by).await;
        match clone_from(ctx, &address, &identity, &room, true, by).await {
            Ok(()) => return Ok(()),
            Err(error) => {
                tracing::warn!(%error, "could not clone from {standby}; cloning from the leader")
            }
        }
    }
    clone_from(ctx, source, &identity, &room, is_leader, by).await.map_err(failure)
}

/// Moves set-aside directories to the other volume.
async fn evacuate(ctx: &Context, room: &Room, by: Instant) -> Result<(), Error> {
    let Some(elsewhere) = ctx.settings().postgres.aside_dir.clone() else { return Ok(()) };
    for dir in &room.evacuate {
        let from = dir.path.display();
        tracing::info!(%from, to = %elsewhere.display(), "moving a set-aside data directory to make room for the clone");
        let to = ctx.postgres.evacuate(dir, &elsewhere, by).await?;
        tracing::warn!(%from, to = %to.display(), "moved a set-aside data directory; delete it when you no longer need it");
    }
    Ok(())
}

/// Clones `source`, freeing disk space if that is necessary and allowed.
async fn clone_from(
    ctx: &Context,
    source: &Upstream,
    identity: &Value,
    room: &Room,
    is_member: bool,
    by: Instant,
) -> Result<(), Error> {
    let copy = async {
        if is_member {
            ctx.postgres.clone_from(source, identity, by).await
        } else {
            ctx.postgres.clone_from_remote(source, identity, by).await
        }
    };
    let result = tokio::select! {
        biased;
        result = copy => result,
        never = watch_space(ctx, room, by) => match never {},
    };
    match result {
        // The estimate was too low, or another program has used the space.
        Err(error)
            if error.to_string().contains("No space left on device") && !reclaim(ctx, room, by).await =>
        {
            let kept: Vec<_> =
                ctx.postgres.quarantined_dirs()?.iter().map(|it| it.path.display().to_string()).collect();
            let choice = match kept.join(", ") {
                none if none.is_empty() => "Free some disk space".to_owned(),
                kept => format!(
                    "Not deleted without consent: {kept}. Free some disk space, move these directories away, or run \
                     `primacy reinit --delete-old-data {}`",
                    ctx.settings().name
                ),
            };
            let reason = format!("not enough disk space for the clone: {error}. {choice}");
            ctx.clone_request.wait_for_space(Some(reason.clone()));
            Err(Error::Unfit(reason))
        }
        Ok(()) => {
            while has_less_free_than(room, RESERVE_BYTES).await && reclaim(ctx, room, by).await {}
            Ok(())
        }
        Err(error) => Err(error),
    }
}

/// Frees space whenever the rest of the running clone would not fit.
async fn watch_space(ctx: &Context, room: &Room, by: Instant) -> Infallible {
    loop {
        tokio::time::sleep(SPACE_CHECK_INTERVAL).await;
        // The total is known only once the source sends data.
        let remaining =
            ctx.postgres.progress().and_then(|it| Some(it.total_bytes?.saturating_sub(it.done_bytes)));
        if let Some(remaining) = remaining
            && has_less_free_than(room, (remaining + RESERVE_BYTES).min(PLENTY_BYTES)).await
        {
            reclaim(ctx, room, by).await;
        }
    }
}

/// Whether a volume that still holds a directory which is planned to be deleted has less free space than this.
async fn has_less_free_than(room: &Room, bytes: u64) -> bool {
    let volumes = room.short.clone();
    let dirs = room.delete.clone();
    let is_short = move || {
        dirs.iter().any(|dir| dir.path.exists())
            && volumes.iter().any(|volume| volume.free_now().is_some_and(|free| free < bytes))
    };
    spawn_blocking(is_short).await.unwrap_or(false)
}

/// Deletes a set-aside directory that the operator's consent covers: the next one of the plan, or else the oldest,
/// preferably a redundant one. Returns whether there was one.
async fn reclaim(ctx: &Context, room: &Room, by: Instant) -> bool {
    let consent = space::consent(ctx);
    let view = ctx.with_node(|node| node.view().clone()).filter(|_| consent != Consent::Never);
    let Some(view) = view else { return false };
    let postgres = ctx.postgres.clone();
    let runtime = Handle::current();
    let planned = room.delete.clone();
    let removed = spawn_blocking(move || {
        // The leader may have changed since the plan was made, so each directory is judged again.
        let dirs =
            postgres.quarantined_dirs()?.into_iter().map(|dir| (space::is_redundant(&view, &dir), dir));
        let dirs = dirs.filter(|(is_redundant, _)| consent.covers(*is_redundant));
        let Some((is_redundant, dir)) =
            dirs.min_by_key(|(is_redundant, dir)| (!planned.contains(dir), !is_redundant))
        else {
            return Ok(false);
        };
        let content = match is_redundant {
            true => "it holds no recoverable transaction that the leader lacks",
            false => "an operator has accepted the loss of any transactions that the leader lacks",
        };
        tracing::warn!(
            path = %dir.path.display(),
            "deleting a data directory that was set aside: the clone needs the space, and {content}"
        );
        runtime.block_on(postgres.remove_quarantined(&dir, by)).map(|()| true)
    });
    removed.await.unwrap_or(Ok(false)).unwrap_or_else(|error: Error| {
        tracing::warn!(%error, "could not free disk space for the clone");
        false
    })
}
