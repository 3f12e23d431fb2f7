//! The user's scripts that run as part of an operation, which waits for them. Callbacks such as `on_role_change` are
//! only notifications, and are run by the daemon.

use crate::context::Context;
use crate::convert::failure;
use crate::fencing::GuardClient;
use crate::timing::STEP_TIMEOUT;
use primacy_core::Span;
use primacy_core::instance::{Failure, Operation};
use primacy_member::host::clock::{deadline, now};
use primacy_postgres::Instant;

/// A kill deadline closer than this means that the lease is expiring, and the stop needs all the remaining time.
const URGENT_STOP: Span = Span::secs(2);

/// Runs `pre_promote`, whose failure cancels the promotion. It can, for example, power off the former primary.
pub(super) async fn pre_promote(
    ctx: &Context,
    guard: &GuardClient,
    operation: &Operation,
) -> Result<(), Failure> {
    let hook = "pre_promote";
    let settings = ctx.settings();
    let Some(command) = settings.callbacks.get(hook) else { return Ok(()) };
    tracing::info!("running the {hook} script");
    ctx.postgres.run_hook(hook, command, hook_deadline(operation)).await.map_err(failure)?;
    // The lease may have expired while the script ran.
    if guard.is_armed(operation.epoch).await { Ok(()) } else { Err(Failure::TooLate) }
}

/// Runs `before_stop`, unless the stop is urgent. PostgreSQL is stopped regardless of the result.
pub(super) async fn before_stop(ctx: &Context, guard: &GuardClient, operation: &Operation) {
    let hook = "before_stop";
    let settings = ctx.settings();
    let Some(command) = settings.callbacks.get(hook) else { return };
    if guard.kill_deadline().await.is_some_and(|kill_at| kill_at < now() + URGENT_STOP) {
        return tracing::warn!("skipping the {hook} script because the leader lease is about to expire");
    }
    tracing::info!("running the {hook} script");
    if let Err(error) = ctx.postgres.run_hook(hook, command, hook_deadline(operation)).await {
        tracing::error!(%error, "the {hook} script failed; stopping PostgreSQL anyway");
    }
}

/// A script gets half of the operation's remaining time, and at most half of [`STEP_TIMEOUT`].
fn hook_deadline(operation: &Operation) -> Instant {
    deadline(Span(operation.until.since(now()).min(STEP_TIMEOUT).0 / 2))
}
