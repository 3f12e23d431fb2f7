//! Rewinds a diverged data directory to the leader's history with `pg_rewind`.

use crate::context::Context;
use crate::convert::{failure, state_failure};
use crate::datadir::losses::{self, Disposal};
use crate::datadir::state_file;
use crate::timing::probe_deadline;
use primacy_core::instance::{Failure, Instance, Operation, PersistentState};
use primacy_core::policy::supervision::RewindRecovery;
use primacy_core::{Epoch, Name, Node, Span, rejoin};
use primacy_member::host::clock::{deadline, instant, now, sleep};
use primacy_postgres::{Error, Instant, Position, Upstream};
use std::cell::RefCell;

/// The pause between two connection attempts to a leader that refuses sessions for `pg_rewind`.
const CONNECT_INTERVAL: Span = Span::secs(1);

/// Performs rewinds, and tracks their failures across attempts.
pub(super) struct Rewinder {
    ctx: Context,
    recovery: RefCell<RewindRecovery>,
}

impl Rewinder {
    /// Creates a rewinder without earlier failures.
    pub(super) fn new(ctx: Context) -> Rewinder {
        Rewinder { ctx, recovery: RefCell::default() }
    }

    /// Records the result of a probe. A running server shows that its recovery works again.
    pub(super) fn observe(&self, instance: &Instance) {
        if instance.is_running() {
            self.recovery.borrow_mut().succeeded();
        }
    }

    /// Rewinds to the history of `leader`. The rewind marker is durable before `pg_rewind` changes the first file, and
    /// is removed after the consistent directory has received its new state file.
    pub(super) async fn rewind(
        &self,
        leader: &Name,
        operation: &Operation,
        instance: &Instance,
    ) -> Result<(), Failure> {
        let ctx = &self.ctx;
        let postgres = &self.ctx.postgres;
        let source = ctx.upstream(leader)?;
        let by = instant(operation.until);
        postgres.kill_orphans(by).await.map_err(failure)?;
        let reason = format!("rewound to the history of {leader}");
        losses::describe(
            ctx,
            instance,
            Disposal::Rewind,
            &reason,
            operation.left,
            report_deadline(operation),
        )
        .await;
        let begin = || state_file::begin_rewind(&ctx.data_dir, &operation.saved);
        let result = match discard_unreplayed(ctx, &source, operation).await? {
            true => Ok(()),
            false => postgres.rewind(&source, operation.epoch.0, begin, by).await,
        };
        match result {
            Ok(()) => {
                self.recovery.borrow_mut().succeeded();
                let state = PersistentState { rewinding: false, ..operation.saved.clone() };
                let identity = state_file::identity(&state).map_err(state_failure)?;
                postgres.set_identity(&identity).await.map_err(failure)?;
                state_file::end_rewind(&ctx.data_dir).map_err(state_failure)
            }
            // The directory may be inconsistent, so the marker stays.
            Err(error) if error.is_interrupted_rewind() => Err(failure(error)),
            Err(error @ Error::Unrecovered(_)) => {
                if !self.recovery.borrow_mut().failed(now()) {
                    return Err(failure(error));
                }
                tracing::warn!(%error, "crash recovery keeps failing, so pg_rewind cannot run; re-cloning instead");
                Err(Failure::Hopeless)
            }
            // `pg_rewind` has not changed any file.
            Err(error) => {
                state_file::end_rewind(&ctx.data_dir).map_err(state_failure)?;
                kill_leftover_programs(ctx).await;
                if !matches!(error, Error::Unrewindable(_)) && self.is_refused_too_long(&source, by).await {
                    tracing::warn!(%error, "the leader accepts no SQL session for pg_rewind; re-cloning instead");
                    return Err(Failure::Hopeless);
                }
                Err(failure(error))
            }
        }
    }

    /// Waits while `source` accepts replication connections but refuses SQL sessions for `pg_rewind`. Returns
    /// true if the wait timed out, in which case the member is re-cloned instead.
    async fn is_refused_too_long(&self, source: &Upstream, by: Instant) -> bool {
        let since = now();
        let mut timeout = None;
        while self.ctx.postgres.source_refuses_rewind(source, by).await {
            if timeout.is_none() {
                let limit = rejoin::rewind_timeout(self.ctx.postgres.data_bytes(by).await.unwrap_or(0));
                tracing::warn!(
                    "the leader accepts no SQL session for pg_rewind: check the rewind role's password, grants and \
                     pg_hba.conf line, and free connection slots; re-cloning in {limit} otherwise"
                );
                timeout = Some(limit);
            }
            if Some(now().since(since)) >= timeout {
                return true;
            }
            sleep(CONNECT_INTERVAL).await;
        }
        false
    }
}

/// Repairs a delayed standby without ending its delay, if it has not replayed any diverged WAL. Returns whether it did.
async fn discard_unreplayed(
    ctx: &Context,
    source: &Upstream,
    operation: &Operation,
) -> Result<bool, Failure> {
    let Some(left) = operation.left else { return Ok(false) };
    let fork = Position { timeline: left.epoch.0, lsn: left.lsn.0 };
    let by = instant(operation.until);
    let begin = || state_file::begin_rewind(&ctx.data_dir, &operation.saved);
    let discarded = ctx.postgres.discard_unreplayed(fork, begin, by).await.map_err(failure)?;
    if discarded {
        tracing::info!(
            "removed the diverged WAL after {left}, which was not replayed yet; the replay delay is preserved"
        );
        ctx.postgres.reserve_slot(source, by).await;
    }
    Ok(discarded)
}

/// Lets a former primary start after an abandoned rewind: its recovery has only extended its own timeline.
pub(crate) fn accept_own_recovery(ctx: &Context, instance: &Instance) -> Result<(), Failure> {
    let Some(end) = ctx.postgres.end_before_recovery().map_err(failure)? else { return Ok(()) };
    let timeline = Epoch(end.timeline);
    let settings = ctx.settings();
    let was_leader =
        |node: &Node| node.view().epochs.get(&timeline).is_some_and(|it| it.holder == settings.name);
    let is_on_timeline = instance.data().is_some_and(|data| data.position.epoch == timeline);
    if is_on_timeline && ctx.with_node(was_leader).unwrap_or(false) {
        ctx.postgres.accept_local_wal().map_err(failure)?;
    }
    Ok(())
}

/// Prepares a stopped standby to follow a timeline that begins exactly after its last complete record. It needs no rewind.
pub(super) async fn erase_partial_record(
    ctx: &Context,
    instance: &Instance,
    by: Instant,
) -> Result<(), Failure> {
    let Instance::Stopped { data, signal: true, .. } = instance else { return Ok(()) };
    let is_switch_point =
        |node: &Node| node.view().epochs.values().any(|record| record.fork == Some(data.position));
    if ctx.with_node(is_switch_point).unwrap_or(false) {
        let end = Position { timeline: data.position.epoch.0, lsn: data.position.lsn.0 };
        ctx.postgres.erase_partial_record(end, by).await.map_err(failure)?;
    }
    Ok(())
}

/// Kills programs such as `pg_rewind` that an earlier operation or agent left running on the data directory.
pub(crate) async fn kill_leftover_programs(ctx: &Context) {
    if let Err(error) = ctx.postgres.kill_orphans(probe_deadline()).await {
        tracing::error!(%error, "could not kill the programs that an earlier operation left running on the data directory");
    }
}

/// The deadline for reading the diverged WAL: half of the operation's remaining time.
pub(crate) fn report_deadline(operation: &Operation) -> Instant {
    deadline(Span(operation.until.since(now()).0 / 2))
}
