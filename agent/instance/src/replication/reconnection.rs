//! Removes the obstacles to a standby's reconnection: its old connection on the upstream, and the queries that hold up its replay.

use crate::context::Context;
use crate::timing::{FAST_PROBE_INTERVAL, probe_deadline};
use primacy_core::instance::Instance;
use primacy_core::policy::topology::Upstream;
use primacy_core::{Name, Node, Span};
use primacy_member::host::clock::{IDLE_TICK, now, sleep, tick};
use primacy_member::http;
use primacy_member::status::MemberStatus;
use std::time::Duration;
use tokio::time::timeout;

/// The time in which the leader can turn to another standby, or continue without one, before a query is ended.
const GRACE: Span = Span::millis(1500);

/// How long commits wait for a stream that is known to be cut. After that, TCP's next attempt can be more than 10 s away.
const CUT_MAX: Span = Span::secs(8);

/// The time for a terminated session to exit, and then for replay to continue.
const SETTLING_TIME: Span = Span::millis(100);

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Frees the slot of each silent standby as soon as its agent says that it has lost the stream. Never ends.
pub(crate) async fn release_slots(ctx: Context) {
    loop {
        ctx.postgres.watch_standbys(ctx.directory.get().last_seen.keys().cloned().collect());
        for member in ctx.postgres.silent_standbys() {
            let ctx = ctx.clone();
            tokio::spawn(async move {
                let status = status_of(&ctx, &member).await.filter(|it| it.state == "running");
                if status.is_some_and(|it| !it.is_streaming()) {
                    ctx.postgres.release_standby(&member);
                }
            });
        }
        tick(IDLE_TICK).await;
    }
}

/// Ends the queries that keep this standby from reconnecting while commits wait for it. Never ends.
pub(crate) async fn end_conflicts(ctx: Context) {
    let mut needed_since = None;
    let mut cut_since = None;
    loop {
        if needed_since.is_some() {
            sleep(FAST_PROBE_INTERVAL).await
        } else {
            tick(IDLE_TICK).await
        }
        let details = ctx.status.details.get();
        let postgres = (details.replayed < details.received).then(|| ctx.postgres.clone());
        let is_cut = match postgres {
            Some(postgres) => {
                primacy_os::spawn_blocking(move || postgres.has_cut_stream()).await.unwrap_or(false)
            }
            None => false,
        };
        cut_since = is_cut.then(|| cut_since.unwrap_or_else(now));
        let is_lost = cut_since.is_some_and(|since| now().since(since) >= CUT_MAX);
        let leader = ctx.with_node(|node| unconnected_leader(node, is_lost)).flatten();
        let is_direct = ctx.status.upstream.get().upstream == Upstream::Leader && !ctx.is_standby_cluster();
        let Some(leader) = leader.filter(|_| is_direct) else {
            needed_since = None;
            continue;
        };
        if !ctx.postgres.has_recovery_conflict(probe_deadline()).await.unwrap_or(false) {
            continue;
        }
        if is_needed(&ctx, &leader).await != Some(true) {
            needed_since = None;
        } else if now().since(*needed_since.get_or_insert(now())) >= GRACE {
            terminate_blockers(&ctx).await;
        }
    }
}

/// The leader that this standby follows without receiving its WAL. A receiver stays with the former leader while replay waits.
fn unconnected_leader(node: &Node, is_stream_lost: bool) -> Option<Name> {
    let Instance::Standby { source: Some((leader, epoch)), streaming, data, .. } = node.instance() else {
        return None;
    };
    (!streaming || is_stream_lost || data.position.epoch < *epoch).then(|| leader.clone())
}

/// Whether `leader` has too few standbys for its commits, and this one could connect and would count.
async fn is_needed(ctx: &Context, leader: &Name) -> Option<bool> {
    let required = ctx.postgres.sync_standbys_of(&ctx.upstream(leader).ok()?, probe_deadline()).await.ok()?;
    let settings = ctx.settings();
    let is_listed =
        |name: &str| required.members.contains(&name.to_lowercase()) || required.members.contains("*");
    let counts = |name: &str| {
        let may_be_listed =
            |node: &Node| node.view().members.get(&Name::from(name)).is_some_and(|it| it.may_acknowledge());
        is_listed(name) || settings.core.acks > 0 && ctx.with_node(may_be_listed) == Some(true)
    };
    if required.needed == 0 || !counts(settings.name.as_str()) {
        return Some(false);
    }
    // Without an answer from the leader's agent, nobody may be replacing this standby.
    let Some(status) = status_of(ctx, leader.as_str()).await else {
        return Some(is_listed(settings.name.as_str()));
    };
    let usable = status.replication.iter().filter(|sender| sender.streaming_name().is_some_and(counts));
    Some(usable.count() < required.needed)
}

/// Terminates twice as many sessions in each round, so that few are ended needlessly and many do not take long.
async fn terminate_blockers(ctx: &Context) {
    for round in 0..10 {
        match ctx.postgres.end_recovery_conflict(1 << round, probe_deadline()).await {
            Ok(0) => return,
            Ok(_) => sleep(SETTLING_TIME).await,
            Err(error) => {
                return tracing::debug!(%error, "could not end the queries that block replay; retrying");
            }
        }
        ctx.postgres.wake_replay();
        sleep(SETTLING_TIME).await;
        // Once the standby streams, its queries may hold up replay again.
        if ctx.postgres.probe(probe_deadline()).await.is_ok_and(|status| status.streaming)
            && !ctx.postgres.has_cut_stream()
        {
            return sleep(GRACE).await;
        }
    }
}

async fn status_of(ctx: &Context, member: &str) -> Option<MemberStatus> {
    let endpoint = ctx.directory.get().last_seen.get(member)?.api_endpoint()?;
    timeout(STATUS_TIMEOUT, http::member_status(&ctx.settings().rest, &endpoint)).await.ok()?
}
