//! Publishes whether archiving has ended, and since when commits have waited for their segment to be completed.

use crate::context::Context;
use crate::timing::probe_deadline;
use primacy_core::instance::Instance;
use primacy_core::{Span, Time};
use primacy_member::host::clock::now;
use primacy_member::status::Writer;
use primacy_postgres::archive::Coverage;
use std::cell::Cell;
use std::sync::Arc;
use tokio::task::JoinHandle;

const INTERVAL: Span = Span::secs(10);

/// The interval while archiving is about to begin, so that the first base backup has the record of it.
const BEGINNING_INTERVAL: Span = Span::millis(500);

/// Determines the archive's coverage at intervals, without delaying the probes.
pub(super) struct CoverageWatch {
    topic: Arc<Writer<Option<Coverage>>>,
    /// When the last query was started, and whether on a primary.
    last: Cell<Option<(Time, bool)>>,
    query: Cell<Option<JoinHandle<()>>>,
}

impl CoverageWatch {
    pub(super) fn new(ctx: &Context) -> CoverageWatch {
        CoverageWatch {
            topic: ctx.status.archive_coverage.writer().into(),
            last: Cell::default(),
            query: Cell::default(),
        }
    }

    /// Starts a query if one is due and the last probe, which found `instance`, shows that it can succeed.
    pub(super) fn observe(&self, ctx: &Context, instance: &Instance) {
        let is_primary = match instance {
            Instance::Primary { .. } => true,
            Instance::Standby { ready: true, .. } => false,
            Instance::Unknown => return,
            _ => {
                self.topic.set(None);
                return self.last.set(None);
            }
        };
        let is_beginning =
            Option::as_ref(&ctx.status.archive_coverage.get()).is_some_and(|it| it.awaits_command);
        let interval = if is_beginning { BEGINNING_INTERVAL } else { INTERVAL };
        let is_due = self
            .last
            .get()
            .is_none_or(|(at, was_primary)| was_primary != is_primary || now() >= at + interval);
        let mut query = self.query.take().filter(|query| !query.is_finished());
        if is_due && query.is_none() {
            self.last.set(Some((now(), is_primary)));
            query = Some(tokio::spawn(publish(ctx.clone(), self.topic.clone())));
        }
        self.query.set(query);
    }
}

async fn publish(ctx: Context, topic: Arc<Writer<Option<Coverage>>>) {
    let previous = Option::clone(&ctx.status.archive_coverage.get()).unwrap_or_default();
    let coverage = ctx.postgres.archive_coverage(&previous, probe_deadline()).await;
    let coverage = coverage.inspect_err(|error| tracing::debug!(%error, "the archive's coverage is unknown"));
    topic.set(coverage.ok());
}
