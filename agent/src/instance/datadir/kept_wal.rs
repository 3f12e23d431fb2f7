//! Reads the WAL that the core keeps after a recovery from another member, and reports the commits in it.
//!
//! The core sees only positions. If the WAL has no commit, as after a mere shutdown checkpoint, the core is told so and rejoins.

use crate::host::clock::{deadline, now, tick};
use crate::instance::context::Context;
use crate::instance::convert::wal_position;
use primacy_core::rebuild::KeptWal;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the status current. Never ends.
pub async fn run(ctx: Context) {
    let mut examined = None;
    loop {
        tick(INTERVAL).await;
        let kept = ctx.with_node(|node| node.status(now()).kept_wal).flatten();
        if std::mem::replace(&mut examined, kept) == kept {
            continue;
        }
        ctx.status.lock().kept_commits = None;
        let Some(wal) = kept else { continue };
        let Some(contents) = commits(&ctx, wal).await else {
            ctx.status.lock().commit_free_wal = wal.from.map(|from| (from, wal.end));
            continue;
        };
        let reason = format!(
            "this member has WAL that the primary lacks, because the cluster was recovered from another member: \
             {contents}. PostgreSQL stays stopped and its data is kept. To keep these commits, see \"Member has commits \
             that a recovery left out\" in docs/operations/runbook.md; to give them up, run `primacy reinit \
             --accept-loss` on this host"
        );
        tracing::warn!("needs an operator: {reason}");
        ctx.status.lock().kept_commits = Some(reason);
    }
}

/// Describes the transactions in `wal`; `None` only if all of it was read and there are none.
async fn commits(ctx: &Context, wal: KeptWal) -> Option<String> {
    let Some(from) = wal.from else {
        return Some(format!("it ends at {}, and the point of divergence is unknown", wal.end));
    };
    let by = deadline(ctx.settings().core.clone_patience);
    match ctx.postgres.measure_loss(wal_position(from), wal_position(wal.end), by).await {
        Ok(loss) if loss.transactions + loss.prepared == 0 && loss.missing.is_empty() => None,
        Ok(loss) => Some(loss.to_string()),
        Err(error) => Some(format!("the WAL from {from} to {}, which could not be read ({error})", wal.end)),
    }
}
