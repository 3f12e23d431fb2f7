//! Keeps reads away from a standby that is stale or unfit, as [`primacy_core::policy::freshness`] decides.

use crate::context::Context;
use crate::former_primary::end_sessions;
use primacy_core::instance::Instance;
use primacy_core::policy::freshness::{Freshness, Verdict};
use primacy_core::policy::schedule::WallTime;
use primacy_core::{Span, Time};
use primacy_member::host::clock::{now, sleep, span};
use primacy_member::settings::tags;
use std::time::UNIX_EPOCH;
use tokio::task::JoinHandle;

/// The pause before the sessions that were in a transaction are examined again.
const INTERVAL: Span = Span::secs(1);

/// Follows the node for as long as the agent runs.
pub(crate) async fn run(ctx: Context) {
    let topic = ctx.status.is_stale.writer();
    let mut changes = ctx.status.node_changed.subscribe();
    let mut freshness = Freshness::default();
    let mut has_readers = false;
    let mut last_contact = 0;
    let mut store_seen = Time(0);
    let mut ending: Option<JoinHandle<()>> = None;
    while changes.changed().await.is_ok() {
        let Some(node) = ctx.status.node() else { continue };
        let settings = ctx.settings();
        let has_tag = |name: &str| settings.tags.get(name).is_some_and(tags::is_true);
        let replayed = ctx.status.details.get().replayed.unwrap_or_default();
        let contact = ctx.directory.get().last_contact;
        if std::mem::replace(&mut last_contact, contact) != contact {
            store_seen = now();
        }
        let verdict = freshness.advance(&node, replayed, store_seen, now());
        let verdict = if has_tag("allow_stale_reads") { Verdict::Fresh } else { verdict };
        let is_stale = verdict != Verdict::Fresh;
        if *topic.get() != is_stale {
            topic.set(is_stale);
            log_change(is_stale, has_readers);
        }
        let is_standby = matches!(node.instance(), Instance::Standby { .. }) && node.lease().is_none();
        // The sessions on these standbys have chosen them.
        let is_routed = is_standby && !has_tag("noloadbalance") && !ctx.status.delay.get().delayed;
        let is_wrong = verdict == Verdict::LeftBehind || !node.serves_reads() && !node.fitness().is_fit();
        if !is_routed || (!is_stale && node.serves_reads()) {
            has_readers = is_routed;
            ending.take().inspect(JoinHandle::abort);
        } else if is_wrong && std::mem::take(&mut has_readers) {
            ending = Some(tokio::spawn(end_readers(ctx.clone())));
        }
    }
}

fn log_change(is_stale: bool, has_readers: bool) {
    if is_stale && has_readers {
        tracing::warn!("this standby gets no reads, because it is not known to be within 10 s of the leader");
    } else if !is_stale {
        tracing::debug!("this standby is recent enough for reads");
    }
}

/// Ends the present sessions, each after its transaction. A client that connects again has chosen this server.
async fn end_readers(ctx: Context) {
    let cutoff = WallTime(span(UNIX_EPOCH.elapsed().unwrap_or_default()).0.cast_signed());
    let reason = "ended client sessions on this standby, because it is stale or would answer wrongly";
    while let Some(node) = ctx.status.node() {
        if end_sessions(&ctx, &node, cutoff, reason).await.unwrap_or(false) {
            return;
        }
        sleep(INTERVAL).await;
    }
}
