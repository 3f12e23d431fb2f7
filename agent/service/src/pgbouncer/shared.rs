//! The settings and the state of this member, which the tasks of all PgBouncer instances share.

use crate::config::PgBouncer;
use crate::host::clock::now;
use crate::status::StatusHandle;
use primacy_core::instance::Instance;
use primacy_core::policy::pooler::Member;
use tokio::sync::watch;

/// The shared state.
pub struct Shared {
    /// The `primacy.pgbouncer` section.
    pub settings: PgBouncer,
    /// This member's name.
    pub me: String,
    /// The state shared with the event loop.
    pub status: StatusHandle,
    /// This member's state at the last reading.
    pub member: watch::Sender<Member>,
}

impl Shared {
    /// Creates the state for a member that is not the primary.
    pub fn new(settings: PgBouncer, me: String, status: StatusHandle) -> Shared {
        Shared { settings, me, status, member: watch::Sender::default() }
    }

    /// Reads the member's state from the node, and wakes the tasks if it has changed.
    pub fn refresh_member(&self) -> Member {
        let mut member = Member::default();
        let before = *self.member.borrow();
        if let Some(node) = self.status.node() {
            let now = now();
            member.is_stopping = node.is_stopping_postgres() || node.is_restarting() || node.is_exiting();
            // A load balancer needs time after a restart in place too, even if no reading has seen the server down.
            let since = before.primary_since.filter(|_| member.is_stopping || !before.is_stopping);
            member.primary_since = node.is_primary(now).then(|| since.unwrap_or(now));
            member.is_last = node.is_exiting()
                && matches!(node.instance(), Instance::Primary { followers, .. } if followers.is_empty());
            member.is_held = node.is_held();
            member.epoch = node.view().rule.as_ref().map(|record| record.epoch).unwrap_or_default();
        }
        if member != before {
            self.member.send_replace(member);
        }
        member
    }

    /// Keeps [`member`](Self::member) current. It never returns.
    pub async fn watch_member(&self) {
        let mut changes = self.status.node_changed.subscribe();
        loop {
            self.refresh_member();
            // The sender is part of `self.status`, so it is never dropped.
            let _ = changes.changed().await;
        }
    }
}
