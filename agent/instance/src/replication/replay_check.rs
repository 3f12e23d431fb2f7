//! Finds out whether a standby and its leader have different WAL on the same timeline.
//!
//! That happens if the primary was reverted to a snapshot and started while no agent could notice. The standby may then have the only
//! copy of some commits, so it is not re-cloned without an operator.

use crate::context::Context;
use crate::timing::probe_deadline;
use primacy_core::instance::Instance;
use primacy_core::{Input, Lsn, Name, Node};
use primacy_member::host::clock::{deadline, now, tick};
use primacy_postgres::{Instant, ServerStatus};
use std::time::Duration;

/// Replay must stand still for this long before the leader is asked.
const INTERVAL: Duration = Duration::from_secs(3);

/// Keeps the status current. Never ends.
pub(crate) async fn run(ctx: Context) {
    let topic = ctx.status.replay_conflict.writer();
    let mut last = None;
    let mut was_found = false;
    let mut flushed = None;
    loop {
        tick(INTERVAL).await;
        let replayed = ctx.status.details.get().replayed;
        if std::mem::replace(&mut last, replayed) != replayed {
            was_found = false;
            topic.set(None);
            continue;
        }
        if ctx.in_maintenance() && replayed.is_some() && std::mem::replace(&mut flushed, replayed) != replayed
        {
            // A reverted primary overwrites the start of this standby's last segment, so a crash recovery must not begin there.
            drop(ctx.postgres.checkpoint(deadline(ctx.settings().core.instance_timeout)).await);
        }
        let leader = ctx.with_node(|node| leader_to_ask(node, replayed?)).flatten();
        let Some(leader) = leader.filter(|_| !ctx.is_standby_cluster()) else { continue };
        let Ok(source) = ctx.upstream(&leader) else { continue };
        let Ok(obstacle) = ctx.postgres.replay_obstacle(&source, probe_deadline()).await else { continue };
        // A leader that has just returned can answer before PostgreSQL has reconnected to it.
        let is_confirmed = std::mem::replace(&mut was_found, obstacle.is_some());
        let Some(obstacle) = obstacle.filter(|_| is_confirmed) else { continue };
        let reason = format!(
            "this standby cannot replay the WAL of {leader}: {obstacle}. One of them may have been reverted to a snapshot, so \
             this standby can have commits that {leader} lacks. Copy out the rows that you need, and run `primacy reinit \
             --accept-loss {}`",
            ctx.settings().name
        );
        if topic.set(Some(reason.clone())).is_none() {
            tracing::warn!(postgres_log = %ctx.postgres.log_path().display(), "needs an operator: {reason}");
        }
    }
}

/// The leader, unless the standby streams from it and simply has no new WAL.
fn leader_to_ask(node: &Node, replayed: Lsn) -> Option<Name> {
    let Instance::Standby { source: Some((leader, _)), streaming, starved: false, .. } = node.instance()
    else {
        return None;
    };
    (!streaming || node.status(now()).leader_wal_end.is_some_and(|end| end < replayed))
        .then(|| leader.clone())
}

/// Tells the node if a member has flushed more of the timeline than this primary has written. Its position would acknowledge commits
/// that it never replays. Only maintenance mode lets an operator start such a primary.
pub(crate) async fn compare_followers(ctx: &Context, probe: &ServerStatus, by: Instant) {
    let Some(node) = ctx.status.node().filter(|node| node.is_paused() && !probe.in_recovery) else { return };
    let members =
        probe.followers.iter().filter(|(name, _)| node.view().members.contains_key(&name.as_str().into()));
    let Some(flushed) = members.map(|(_, lsn)| *lsn).max().filter(|lsn| *lsn > probe.position.lsn) else {
        return;
    };
    // The query reads the primary's position first, so only a second one is conclusive.
    if ctx.postgres.probe(by).await.is_ok_and(|later| !later.in_recovery && later.position.lsn < flushed) {
        ctx.status.tell(Input::Reverted(node.persistent_state().copy));
    }
}
