//! Keeps the stream of a standby whose replay is behind, and repeats connection attempts that get no answer.

use crate::context::Context;
use crate::timing::probe_deadline;
use primacy_core::{Lsn, Span, Time};
use primacy_member::host::clock::now;
use std::cell::Cell;

/// The shortest interval between two checks. It admits every probe of an idle server.
const INTERVAL: Span = Span::millis(700);

#[derive(Default)]
pub(super) struct ReceiverWatch {
    due: Cell<Time>,
    received: Cell<Option<Lsn>>,
    /// The timeout is known to be the short one.
    is_short: Cell<bool>,
    /// A connection attempt has gone unanswered since this was last taken.
    pub was_unanswered: Cell<bool>,
}

impl ReceiverWatch {
    /// `streaming` means that the receiver is connected to the present upstream.
    pub(super) async fn maintain(&self, ctx: &Context, streaming: bool) {
        if now() < self.due.get() {
            return;
        }
        self.due.set(now() + INTERVAL);
        if streaming || ctx.postgres.retry_unanswered_connection() {
            self.was_unanswered.set(!streaming);
        }
        let details = ctx.status.details.get();
        // Each change is a reload, so it is put off while WAL arrives.
        let is_quiet = self.received.replace(details.received) == details.received;
        if !self.is_short.get() || streaming && is_quiet && details.replayed < details.received {
            self.is_short.set(false);
            match ctx.postgres.adapt_receiver_timeout(streaming, probe_deadline()).await {
                Ok(is_long) => self.is_short.set(!is_long),
                Err(error) => tracing::debug!(%error, "could not adapt wal_receiver_timeout; retrying"),
            }
        }
    }
}
