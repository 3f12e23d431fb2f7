//! The settings and the state of the member, which the tasks of all PgBouncer instances share.

use super::own::Own;
use crate::pooler::drain::Poolers;
use primacy_core::policy::pooler::{LoginFailure, Member};
use primacy_member::host::clock::now;
use primacy_member::settings::PgBouncer;
use primacy_member::status::StatusHandle;
use std::sync::Arc;
use tokio::sync::watch;

/// The shared state.
pub(crate) struct Shared {
    /// The `primacy.pgbouncer` section.
    pub settings: PgBouncer,
    /// This member's name.
    pub me: String,
    /// The state shared with the event loop.
    pub status: StatusHandle,
    /// The drain requests, and the reports of the tasks.
    pub poolers: Poolers,
    /// This member's state at the last reading. A proxy has no node, and puts the state of the leader here.
    pub member: watch::Sender<Member>,
    /// Set for a proxy's own PgBouncer.
    pub own: Option<Arc<Own>>,
    /// The latest failure in the log of that PgBouncer.
    pub login_failure: watch::Sender<Option<LoginFailure>>,
}

impl Shared {
    /// Creates the state for a member that is not the primary.
    pub(crate) fn new(settings: PgBouncer, me: String, status: StatusHandle, poolers: Poolers) -> Shared {
        Shared {
            settings,
            me,
            status,
            poolers,
            member: watch::Sender::default(),
            own: None,
            login_failure: watch::Sender::default(),
        }
    }

    /// Reads the member's state from the node, and wakes the tasks if it has changed.
    pub(crate) fn refresh_member(&self) -> Member {
        if let Some(node) = self.status.node() {
            let latest = self.member.borrow().following_node(&node, now());
            self.set_member(latest);
        }
        *self.member.borrow()
    }

    /// Wakes the tasks if `latest` is a change.
    pub(crate) fn set_member(&self, latest: Member) {
        self.member.send_if_modified(|known| std::mem::replace(known, latest) != latest);
    }

    /// Keeps [`member`](Self::member) current. It never returns.
    pub(crate) async fn watch_member(&self) {
        let mut changes = self.status.node_changed.subscribe();
        loop {
            self.refresh_member();
            // The sender is part of `self.status`, so it is never dropped.
            let _ = changes.changed().await;
        }
    }
}
