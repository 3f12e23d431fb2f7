//! Extends the lease for a planned stop of a large primary, whose exiting processes can keep the agent and etcd from running.

use crate::context::Context;
use crate::fencing::GuardClient;
use crate::timing::RETRY_INTERVAL;
use primacy_core::{Input, Node, Span};
use primacy_member::host::clock::{now, sleep};
use std::cell::Cell;

/// For how long the lease may go without a renewal.
const ABSENCE: Span = Span::secs(25);

/// How long the stop waits for the longer lease.
const CONFIRMATION_TIMEOUT: Span = Span::secs(2);

/// Reports the possible absence of the agent to the core, as a live upgrade does.
pub(super) struct StopLease {
    ctx: Context,
    is_extended: Cell<bool>,
}

impl StopLease {
    pub(super) fn new(ctx: Context) -> StopLease {
        StopLease { ctx, is_extended: Cell::new(false) }
    }

    /// Extends the lease if the server is large. Other servers keep their short failover time.
    pub(super) async fn extend(&self, guard: &GuardClient) {
        let can_extend = |node: &Node| node.is_primary(now()) && !node.is_paused() && !node.is_in_failsafe();
        if self.ctx.with_node(can_extend) != Some(true) || !self.ctx.postgres.exits_slowly() {
            return;
        }
        self.is_extended.set(true);
        self.ctx.status.tell(Input::Absence(Some(ABSENCE)));
        let end = now() + CONFIRMATION_TIMEOUT;
        while self.ctx.with_node(|node| node.config().suspect_after) != Some(Span::ZERO)
            || guard.kill_deadline().await < Some(now() + ABSENCE)
        {
            if now() >= end {
                return tracing::warn!("the leader lease could not be extended for the shutdown; continuing");
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns to the configured lease.
    pub(super) fn restore(&self) {
        if self.is_extended.take() {
            self.ctx.status.tell(Input::Absence(None));
        }
    }
}
