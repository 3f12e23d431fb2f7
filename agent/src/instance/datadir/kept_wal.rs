//! Reads the WAL that the core keeps after a recovery from another member or a demotion, and reports the commits in it.
//!
//! The core sees only positions. If the WAL has no commit, as after a mere shutdown checkpoint, the core is told so and rejoins.

use crate::host::clock::{deadline, now, tick};
use crate::instance::context::Context;
use crate::instance::convert::wal_position;
use crate::instance::replication::history_check::must_verify;
use primacy_core::Position;
use primacy_core::policy::standby_cluster::Verdict;
use primacy_core::rebuild::{self, KeptWal};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the status current. Never ends.
pub async fn run(ctx: Context) {
    let mut examined = None;
    loop {
        tick(INTERVAL).await;
        let kept = ctx.with_node(|node| node.status(now()).kept_wal).flatten();
        let kept = kept.map(|wal| (shared_end(&ctx, wal), wal.end));
        if std::mem::replace(&mut examined, kept) == kept {
            continue;
        }
        ctx.status.lock().kept_commits = None;
        let Some((from, end)) = kept else { continue };
        let Some(contents) = commits(&ctx, from, end).await else {
            ctx.status.lock().commit_free_wal = from.map(|from| (from, end));
            continue;
        };
        let own = ctx.with_node(|node| node.instance().data().cloned()).flatten();
        let rebuilt = ctx.with_node(|node| rebuild::last_epoch(node.view())).unwrap_or_default();
        let finding = match ctx.is_standby_cluster()
            || rebuilt < end.epoch && own.is_some_and(|own| must_verify(&ctx, &own))
        {
            true => format!(
                "this member has WAL from before the demotion that the leader lacks: {contents}. Its data is kept, so \
                 that you can copy out the rows that you need"
            ),
            false => format!(
                "this member has WAL that the primary lacks, because the cluster was recovered from another member: \
                 {contents}. PostgreSQL stays stopped and its data is kept. To keep these commits, see \"Member has commits \
                 that a recovery left out\" in docs/operations/runbook.md"
            ),
        };
        let name = &ctx.settings().name;
        let reason = format!("{finding}; to give them up, run `primacy reinit --accept-loss {name}`");
        tracing::warn!("needs an operator: {reason}");
        ctx.status.lock().kept_commits = Some(reason);
    }
}

/// The last position of `wal` that the leader is known to have too. For a running standby, only a comparison of the WAL shows it.
fn shared_end(ctx: &Context, wal: KeptWal) -> Option<Position> {
    let verdict = ctx.status.lock().source_verdict;
    match verdict.filter(|_| ctx.with_node(|node| node.instance().is_running()) == Some(true)) {
        Some(Verdict::Continues) => Some(wal.end),
        Some(Verdict::Rewindable(point)) => Some(point),
        _ => wal.from,
    }
}

/// Describes the transactions between two positions; `None` only if all of that WAL was read and there are none.
async fn commits(ctx: &Context, from: Option<Position>, end: Position) -> Option<String> {
    let Some(from) = from else {
        return Some(format!("it ends at {end}, and the point of divergence is unknown"));
    };
    if from == end {
        return None;
    }
    let by = deadline(ctx.settings().core.clone_patience);
    match ctx.postgres.measure_loss(wal_position(from), wal_position(end), by).await {
        Ok(loss) if loss.transactions + loss.prepared == 0 && loss.missing.is_empty() => None,
        Ok(loss) => Some(loss.to_string()),
        Err(error) => Some(format!("the WAL from {from} to {end}, which could not be read ({error})")),
    }
}
