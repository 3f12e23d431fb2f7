//! Publishes the state of the sessions and slots for the metrics.

use crate::context::Context;
use crate::timing::probe_deadline;
use primacy_core::instance::Instance;
use primacy_core::{Span, Time};
use primacy_member::host::clock::now;
use primacy_member::status::Writer;
use primacy_postgres::Workload;
use std::cell::Cell;
use std::sync::Arc;

const INTERVAL: Span = Span::secs(10);

/// Reads that state at intervals, without delaying the probes.
pub(super) struct WorkloadWatch {
    topic: Arc<Writer<Option<Workload>>>,
    due: Cell<Time>,
}

impl WorkloadWatch {
    pub(super) fn new(ctx: &Context) -> WorkloadWatch {
        WorkloadWatch { topic: ctx.status.workload.writer().into(), due: Cell::default() }
    }

    /// Starts a query if one is due and the last probe, which found `instance`, shows that it can succeed.
    pub(super) fn observe(&self, ctx: &Context, instance: &Instance) {
        match instance {
            Instance::Primary { .. } | Instance::Standby { ready: true, .. } => {
                if now() >= self.due.get() && !ctx.is_promoting() {
                    self.due.set(now() + INTERVAL);
                    tokio::spawn(publish(ctx.clone(), self.topic.clone()));
                }
            }
            Instance::Unknown => {}
            _ => drop(self.topic.set(None)),
        }
    }
}

async fn publish(ctx: Context, topic: Arc<Writer<Option<Workload>>>) {
    let workload = ctx.postgres.workload(probe_deadline()).await;
    topic.set(workload.inspect_err(|error| tracing::debug!(%error, "no statistics of the sessions")).ok());
}
