//! Applies `maximum_lag_on_syncnode` to replay if commits wait for replay.
//!
//! With `synchronous_commit = remote_apply`, a standby that receives WAL but does not replay it blocks all commits. The
//! core is then given each standby's replay LSN in place of its flush LSN. That is safe, because it is never the higher one.

use crate::context::Context;
use primacy_postgres::{Instant, ServerStatus};

/// Lowers the standbys' positions in `probe` to the WAL that they have replayed, if that decides whether they are replaced.
pub(super) async fn use_replay_positions(ctx: &Context, probe: &mut ServerStatus, by: Instant) {
    let settings = ctx.settings();
    let replaces_lagging = settings.core.chosen && settings.core.sync_lag_max > 0;
    let waits = probe.acks.as_ref().is_some_and(|acks| !acks.members.is_empty());
    if !replaces_lagging || !waits || probe.in_recovery || probe.followers.len() < 2 {
        return;
    }
    // After an error the flush positions apply until the next probe.
    let replayed = ctx.postgres.remote_apply_positions(ctx.postgres.brief_deadline(by)).await;
    for (name, replayed) in replayed.unwrap_or_default() {
        probe.followers.entry(name).and_modify(|flushed| *flushed = replayed.min(*flushed));
    }
}
