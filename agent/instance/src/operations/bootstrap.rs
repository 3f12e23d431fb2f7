//! Creates a new cluster, and runs the `post_bootstrap` script at most once for it.

use super::report::OperationReporter;
use super::restore;
use super::script::Failures;
use crate::context::Context;
use crate::convert::{failure, state_failure};
use crate::datadir::{state_file, volume};
use crate::preflight;
use primacy_core::instance::{Failure, Operation};
use primacy_core::policy::restore::awaited_source;
use primacy_member::host::clock::instant;
use primacy_os::files;
use primacy_postgres::Instant;
use primacy_postgres::names::{POST_BOOTSTRAP_PENDING, POST_BOOTSTRAP_RUNNING, RESTORED};
use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

const HOOK: &str = "post_bootstrap";

/// The script's timeout. It is long because the script may restore a dump.
const HOOK_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);

/// The interval between looks at the cached member keys while `initdb` runs.
const MEMBER_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Runs `initdb` or the bootstrap method, and marks the new cluster as needing the script.
pub(crate) async fn create_cluster(
    ctx: &Context,
    failures: &Failures,
    reporter: &OperationReporter,
    operation: &Operation,
) -> Result<(), Failure> {
    let allowed = preflight::check_initdb(&ctx.settings(), &ctx.directory);
    allowed.map_err(|error| Failure::Other(error.to_string().into()))?;
    volume::check_mounted(ctx)?;
    state_file::end_rewind(&ctx.data_dir).map_err(state_failure)?;
    if ctx.settings().methods.bootstrap.is_some() {
        restore::bootstrap(ctx, failures, reporter, operation).await?;
        if let Err(error) = files::replace(&ctx.data_dir.join(RESTORED), b"") {
            tracing::error!(%error, "could not mark the cluster as restored; its logical slots will be reported as lost");
        }
    } else {
        restore::check_not_restoring(ctx)?;
        let identity = state_file::identity(&operation.saved).map_err(state_failure)?;
        tokio::select! {
            biased;
            refusal = wait_for_other_data(ctx) => return Err(refusal),
            result = ctx.postgres.initdb(&identity, instant(operation.until)) => result.map_err(failure)?,
        }
    }
    if ctx.settings().callbacks.contains_key(HOOK)
        && let Err(error) = files::replace(&ctx.data_dir.join(POST_BOOTSTRAP_PENDING), b"")
    {
        tracing::error!(%error, "could not schedule the {HOOK} script; run it manually");
    }
    Ok(())
}

/// Returns once another member is known to wait with a database, which an empty cluster would lock out. If the agents start
/// together, its key may appear only while `initdb` runs.
async fn wait_for_other_data(ctx: &Context) -> Failure {
    loop {
        if let Some(member) = ctx.directory.get().waiting_with_data(&ctx.settings().name) {
            let message = format!(
                "{member} has a database and needs an operator, so this member does not create an empty one; see \
                 `primacy list` or its log. For an empty cluster, stop the agent of {member} and restart this one"
            );
            return Failure::Other(message.into());
        }
        tokio::time::sleep(MEMBER_CHECK_INTERVAL).await;
    }
}

/// In a cluster that a bootstrap method has restored, clears the record of the logical slots, so that they are created again.
/// If the restore replaces the data of an existing cluster, they are recorded as lost, because its consumers reconnect.
pub(crate) async fn forget_logical_slots(ctx: &Context, by: Instant) -> Result<(), Failure> {
    let marker = ctx.data_dir.join(RESTORED);
    if !marker.exists() {
        return Ok(());
    }
    let view = ctx.status.view();
    let replaces_data = awaited_source(&view).is_some();
    if view.quorum_record.is_some() && !replaces_data {
        // Another member has led the restored or upgraded cluster, and has settled the record.
        return fs::remove_file(&marker).map_err(state_failure);
    }
    if replaces_data || restore::removed_cluster(ctx).elected.is_some() {
        let configured = ctx.settings().slots.logical.keys().cloned().collect();
        ctx.postgres.record_logical_slots(&configured, by).await.map_err(failure)?;
        return fs::remove_file(&marker).map_err(state_failure);
    }
    let recorded = ctx.postgres.recorded_logical_slots(by).await.map_err(failure)?;
    for slot in recorded.iter().filter(|name| ctx.settings().slots.logical.contains_key(*name)) {
        tracing::warn!(
            slot,
            "a backup contains no logical slot, so it is created again at the current position; resynchronize its \
             consumer before it connects, or it skips changes"
        );
    }
    ctx.postgres.record_logical_slots(&BTreeSet::new(), by).await.map_err(failure)?;
    fs::remove_file(&marker).map_err(state_failure)
}

/// Removes the mark of a restore or an upgrade from a standby. Its leader settles the record of the logical slots.
pub(crate) fn remove_restored_marker(ctx: &Context) {
    if let Err(error) = fs::remove_file(ctx.data_dir.join(RESTORED))
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(%error, "could not remove {RESTORED} from the data directory");
    }
}

/// Starts the script in the background if it is pending. No operation waits for it.
pub(crate) fn start_hook(ctx: &Context) {
    let pending = ctx.data_dir.join(POST_BOOTSTRAP_PENDING);
    let running = ctx.data_dir.join(POST_BOOTSTRAP_RUNNING);
    let Some(command) = ctx.settings().callbacks.get(HOOK).filter(|_| pending.exists()).cloned() else {
        return;
    };
    let script = command.first().cloned().unwrap_or_default();
    // Mark the script as started before running it, so that it never runs twice. Repeating part of it may do
    // more harm than leaving it unfinished.
    if let Err(error) = fs::rename(pending, &running) {
        return tracing::error!(%error, "could not mark the {HOOK} script {script} as started; run it manually");
    }
    let postgres = ctx.postgres.clone();
    tokio::spawn(async move {
        tracing::info!("running the {HOOK} script {script}");
        match postgres.run_hook_with_dsn(HOOK, &command, Instant::now() + HOOK_TIMEOUT).await {
            Ok(()) => tracing::info!("the {HOOK} script finished"),
            Err(error) => {
                tracing::error!(%error, "the {HOOK} script {script} failed and will not be retried; run it manually")
            }
        }
        let _ = fs::remove_file(running);
    });
}

/// Logs an error if the previous agent exited before the script finished. The script is not run again, because the
/// database may be in use by now.
pub(crate) fn report_interrupted_hook(ctx: &Context) {
    let removed = [POST_BOOTSTRAP_PENDING, POST_BOOTSTRAP_RUNNING]
        .map(|name| fs::remove_file(ctx.data_dir.join(name)).is_ok());
    if removed.contains(&true) {
        tracing::error!(
            "the {HOOK} script may have been interrupted and will not be retried; check its result and complete it manually"
        );
    }
}
