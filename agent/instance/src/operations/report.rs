//! Shows the operation in progress to operators, in the log and in the member's `state`.

use crate::context::Context;
use primacy_core::instance::{Failure, Op, Operation};
use primacy_member::host::clock::now;
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_member::status::Writer;

/// Reports the operations that start, stop or replace the instance. The core reports failures.
pub(super) struct OperationReporter {
    ctx: Context,
    activity: Writer<Option<&'static str>>,
    /// Limits the messages of an operation that keeps failing and is retried.
    retries: LogRateLimiter,
}

impl OperationReporter {
    /// Creates a reporter that publishes to the member's status.
    pub(super) fn new(ctx: Context) -> OperationReporter {
        OperationReporter { activity: ctx.status.activity.writer(), ctx, retries: LogRateLimiter::default() }
    }

    /// Publishes that `op` is in progress, until the returned value is dropped.
    pub(crate) fn publish_activity(&self, op: &Op) -> Activity<'_> {
        self.activity.set(patroni_state(op));
        Activity(self)
    }

    /// Publishes another `state` for the operation in progress.
    pub(super) fn show(&self, state: &'static str) {
        self.activity.set(Some(state));
    }

    /// Runs `work`, and logs when `operation` begins and when it succeeds.
    pub(super) async fn log(
        &self,
        operation: &Operation,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let Some((begins, succeeded)) = messages(operation, self.ctx.settings().methods.bootstrap.is_some())
        else {
            return work.await;
        };
        let began = now();
        if self.retries.is_due(began, &begins).is_some() {
            tracing::info!("{begins}");
        }
        work.await?;
        self.retries.reset();
        tracing::info!(duration_ms = now().since(began).0 / 1_000, "{succeeded}");
        Ok(())
    }
}

/// Clears the published activity when it is dropped, also if the operation is cancelled.
pub(super) struct Activity<'a>(&'a OperationReporter);

impl Drop for Activity<'_> {
    fn drop(&mut self) {
        self.0.activity.set(None);
    }
}

/// The log messages for the beginning and the success of an operation. The core logs rewinds and replication changes.
fn messages(operation: &Operation, restores: bool) -> Option<(String, &'static str)> {
    let timeline = operation.epoch;
    Some(match &operation.op {
        Op::Initdb if restores => ("restoring a backup to create a new cluster".into(), "restore finished"),
        Op::Clone(source) if source.as_str() == primacy_core::policy::standby_cluster::REMOTE => {
            ("cloning the data directory from the upstream of the standby cluster".into(), "clone finished")
        }
        Op::Clone(source) if source.as_str() == primacy_core::policy::restore::RESTORED => (
            "moving the restored or upgraded data into the data directory".into(),
            "the new data is in place",
        ),
        Op::Clone(leader) if leader.as_str().is_empty() => {
            ("restoring a backup as a standby, without a leader".into(), "restore finished")
        }
        Op::Initdb => ("running initdb to create a new cluster".into(), "initdb finished"),
        Op::Clone(leader) => (format!("cloning the data directory to follow {leader}"), "clone finished"),
        Op::StartStandby => ("starting PostgreSQL as a standby".into(), "PostgreSQL started as a standby"),
        Op::StartInPlace => ("starting PostgreSQL as primary".into(), "PostgreSQL started as primary"),
        Op::Promote => {
            (format!("promoting PostgreSQL to timeline {timeline}"), "PostgreSQL promoted to primary")
        }
        Op::Stop => ("stopping PostgreSQL".into(), "PostgreSQL stopped"),
        Op::Kill => {
            ("killing all PostgreSQL processes".into(), "no PostgreSQL process can accept writes any more")
        }
        Op::Probe
        | Op::Rewind(_)
        | Op::Quarantine
        | Op::Follow(_)
        | Op::CloseSources
        | Op::FinishPromotion
        | Op::Require(_)
        | Op::Checkpoint => return None,
    })
}

/// The `state` that Patroni shows during such an operation, if it has one.
fn patroni_state(op: &Op) -> Option<&'static str> {
    match op {
        Op::Initdb => Some("initializing new cluster"),
        Op::Clone(_) => Some("creating replica"),
        Op::Rewind(_) => Some("running pg_rewind"),
        Op::StartStandby | Op::StartInPlace => Some("starting"),
        Op::Stop | Op::Kill => Some("stopping"),
        Op::Probe
        | Op::Quarantine
        | Op::Follow(_)
        | Op::CloseSources
        | Op::Promote
        | Op::FinishPromotion
        | Op::Require(_)
        | Op::Checkpoint => None,
    }
}
