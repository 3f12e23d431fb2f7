//! Lets a server that an operator starts in maintenance mode accept TCP clients.

use crate::context::Context;

/// Follows maintenance mode for as long as the agent runs.
pub(crate) async fn run(ctx: Context) {
    let mut changes = ctx.status.node_changed.subscribe();
    let mut applied = None;
    while changes.changed().await.is_ok() {
        let is_permitted = ctx.in_maintenance() || ctx.settings().core.paused;
        if applied.replace(is_permitted) != Some(is_permitted)
            && let Err(error) = ctx.postgres.permit_manual_start(is_permitted).await
        {
            tracing::warn!(%error, "could not set listen_addresses for a manual start of PostgreSQL");
        }
    }
}
