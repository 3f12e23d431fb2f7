//! Moves the synchronous role to another standby before a restart. Commits would otherwise wait until the leader has noticed
//! that this standby is gone.

use crate::status::StatusHandle;
use primacy_core::{Node, Role};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// After this time the restart goes ahead anyway.
const TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// While this value exists, the member declares that it must not be a synchronous standby.
pub(super) struct LeavingSync<'a>(&'a StatusHandle);

impl LeavingSync<'_> {
    /// Waits until the leader has replaced this standby. Returns `None` at once if commits do not depend on it, or if no other
    /// member could take its place.
    pub(super) async fn begin(status: &StatusHandle) -> Option<LeavingSync<'_>> {
        let holds = |condition: fn(&Node) -> bool| status.lock().node.as_ref().is_some_and(condition);
        if !holds(|node| is_needed(node) && has_substitute(node)) || status.leaving_sync.send_replace(true) {
            return None;
        }
        let (leaving, end) = (LeavingSync(status), Instant::now() + TIMEOUT);
        while holds(is_listed) && Instant::now() < end {
            sleep(POLL_INTERVAL).await;
        }
        if !holds(is_listed) {
            tracing::info!("handed the synchronous role over for the restart");
        }
        Some(leaving)
    }
}

impl Drop for LeavingSync<'_> {
    fn drop(&mut self) {
        self.0.leaving_sync.send_replace(false);
    }
}

fn is_listed(node: &Node) -> bool {
    *node.role() == Role::Standby && node.view().sync_role(&node.config().me).is_some()
}

/// Whether every commit waits for this member.
pub(super) fn is_needed(node: &Node) -> bool {
    is_listed(node)
        && node.view().rule.as_ref().is_some_and(|record| record.quorum.members.len() <= record.quorum.acks)
}

fn has_substitute(node: &Node) -> bool {
    let Some(record) = &node.view().rule else { return false };
    let mut others = node.view().members.values().filter(|member| member.name != record.leader);
    // In quorum mode the leader lists every standby that streams, so an unlisted one is down.
    node.config().chosen
        && others.any(|member| member.may_acknowledge() && !record.quorum.members.contains_key(&member.name))
}
