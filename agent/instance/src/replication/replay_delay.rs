//! Tracks whether the standby delays its replay, and publishes that.

use crate::context::Context;
use crate::timing::probe_deadline;
use primacy_core::instance::Instance;
use primacy_core::policy::supervision::ReplayDelay;
use primacy_core::{Lsn, Span, Time};
use primacy_member::host::clock::now;
use primacy_member::status::Writer;
use primacy_member::status::upstream::DelayStatus;
use std::cell::{Cell, RefCell};

/// The interval between queries while the standby streams, when only a change of the setting matters.
const STREAMING_INTERVAL: Span = Span::secs(5);

/// The last known state of `recovery_min_apply_delay`.
pub(super) struct DelayWatch {
    ctx: Context,
    topic: Writer<DelayStatus>,
    delay: RefCell<ReplayDelay>,
    queried_at: Cell<Option<Time>>,
}

impl DelayWatch {
    pub(super) fn new(ctx: Context) -> DelayWatch {
        // Publish a configured delay before the first connection, or the leader would list this standby as a candidate.
        let settings = ctx.settings();
        let parameters = [&settings.postgres.replica.parameters, &settings.postgres.parameters];
        let delay = parameters.into_iter().find_map(|parameters| parameters.get("recovery_min_apply_delay"));
        let topic = ctx.status.delay.writer();
        topic.update(|it| {
            it.delayed = delay.is_some_and(|delay| delay.contains(|it| matches!(it, '1'..='9')))
        });
        DelayWatch { ctx, topic, delay: RefCell::default(), queried_at: Cell::new(None) }
    }

    /// Whether the standby is disconnected because it has not replayed its local WAL yet.
    pub(super) fn has_local_wal(&self) -> bool {
        self.topic.get().awaits_replay
    }

    /// Queries the server if that is due. Without SQL, the last answer stays valid.
    pub(super) async fn refresh(&self, instance: &Instance) {
        let Instance::Standby { source, streaming, .. } = instance else {
            self.queried_at.set(None);
            self.topic.update(|it| it.awaits_replay = false);
            return;
        };
        let is_recent = self.queried_at.get().is_some_and(|at| now().since(at) < STREAMING_INTERVAL);
        if !(*streaming && is_recent) {
            self.query().await;
        }
        let awaits_replay = source.is_some() && !streaming && self.delay.borrow().has_local_wal();
        let before = self.topic.update(|it| std::mem::replace(&mut it.awaits_replay, awaits_replay));
        if awaits_replay && !before {
            tracing::info!(
                "this standby receives no WAL until it has replayed its local WAL, which recovery_min_apply_delay holds back"
            );
        }
    }

    /// Reads the delay from the server, and publishes whether there is one.
    pub(super) async fn query(&self) {
        let Ok(status) = self.ctx.postgres.delay_status(probe_deadline()).await else { return };
        self.queried_at.set(Some(now()));
        self.delay.borrow_mut().observe(status.configured, status.waiting, Lsn(status.replayed));
        self.topic.update(|it| it.delayed = self.delay.borrow().is_configured());
    }
}
