//! Restores the first data directory of a cluster with `bootstrap.method`, or installs the copy that replaces its data.

use super::report::OperationReporter;
use super::script::{self, Failures, MethodError};
use crate::archive;
use crate::context::Context;
use crate::convert;
use crate::datadir::{state_file, volume};
use crate::fencing::environment;
use crate::other_site::later_timeline;
use primacy_core::instance::{Data, Failure, Operation};
use primacy_core::policy::restore::RESTORED;
use primacy_core::{Epoch, Role, Span};
use primacy_member::host::clock::{instant, sleep};
use primacy_member::settings::{BootstrapMethod, RECOVERY_TARGETS};
use primacy_os::format;
use primacy_os::random;
use primacy_postgres::{DataDirState, Error, Instant};
use primacy_store::records::restore_intent::{Intent, Removals};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

type Parameters = BTreeMap<String, String>;

const TARGET_TIMELINE: &str = "recovery_target_timeline";

/// The interval between checks whether a failed method may run again.
const RETRY_POLL: Span = Span::millis(250);

/// A restored cluster skips at least this many timeline numbers, and fewer than twice as many. The backup's source, or another
/// restore, may use the next ones without archiving them here.
const SKIPPED: u32 = 32;

/// The most WAL that a clean shutdown leaves unarchived: a page header and the checkpoint.
const SHUTDOWN_BYTES: u64 = 200;

/// Installs the copy to which `primacy restore --accept` has switched.
pub(super) async fn install(ctx: &Context, operation: &Operation) -> Result<(), Failure> {
    volume::check_mounted(ctx)?;
    state_file::end_rewind(&ctx.data_dir).map_err(convert::state_failure)?;
    let view = ctx.status.view();
    let mark = view.wal_seals.get(&RESTORED.into()).filter(|mark| mark.copy == operation.saved.copy);
    let end = convert::wal_position(mark.ok_or(Failure::TooLate)?.position);
    let identity = state_file::identity(&operation.saved).map_err(convert::state_failure)?;
    ctx.postgres
        .install_copy(operation.saved.copy.0, end, &identity, instant(operation.until))
        .await
        .map_err(convert::failure)
}

/// Fails if the cluster is to be restored from a backup.
pub(crate) fn check_not_restoring(ctx: &Context) -> Result<(), Failure> {
    let settings = ctx.settings();
    let stored = Intent::find(&ctx.directory.get().notes);
    let finding = match stored {
        Some(intent) if intent.member.is_empty() => "this cluster was removed with --for-restore".to_owned(),
        Some(Intent { member, method, .. }) if member != settings.name.as_str() => {
            format!("{member} has begun to restore this cluster with the method {method}")
        }
        Some(_) | None => return Ok(()),
    };
    let message = format!(
        "{finding}, so this member does not create an empty one. Start the member that has bootstrap.method, or set it here. \
         For an empty cluster, stop all agents and run `primacy remove`"
    );
    Err(Failure::Other(message.into()))
}

/// What is known about the cluster that was removed for this restore.
pub(crate) fn removed_cluster(ctx: &Context) -> Intent {
    Intent::find(&ctx.directory.get().notes).unwrap_or_default()
}

/// Runs the configured method and recovers its backup. After a failure, it first waits until the method may run again; the
/// member keeps its bootstrap claim meanwhile.
pub(super) async fn bootstrap(
    ctx: &Context,
    failures: &Failures,
    reporter: &OperationReporter,
    operation: &Operation,
) -> Result<(), Failure> {
    let method = loop {
        let Some(method) = ctx.settings().methods.bootstrap.clone() else {
            return Err(Failure::Other("bootstrap.method was removed".into()));
        };
        if failures.pending(ctx, &method.0.name).is_none() {
            break method;
        }
        if ctx.with_node(|node| matches!(node.role(), Role::Bootstrap)) == Some(false) {
            return Err(Failure::Other("this member no longer holds the bootstrap claim".into()));
        }
        reporter.show("custom bootstrap failed");
        sleep(RETRY_POLL).await;
    };
    let name = &method.0.name;
    let intent =
        Intent { member: ctx.settings().name.to_string(), method: name.clone(), ..removed_cluster(ctx) };
    publish(ctx, &intent);
    reporter.show("running custom bootstrap script");
    let result = run(ctx, &method, reporter, operation).await;
    failures.record(ctx, name, result.as_ref().err());
    result.map_err(|error| Failure::Other(format!("bootstrap.method {name}: {error}").into()))
}

fn publish(ctx: &Context, intent: &Intent) {
    ctx.status
        .note(Intent::KEY.to_owned(), serde_json::to_value(format::versioned(intent)).unwrap_or_default());
}

/// Records the timeline that a recovery has left, if `primacy remove` has recorded none, as after the loss of all hosts.
fn record_abandoned(ctx: &Context, timeline: Epoch) {
    let Some(mut intent) = Intent::find(&ctx.status.notes.get()).filter(|it| it.elected.is_none()) else {
        return;
    };
    intent.abandoned.push(timeline);
    publish(ctx, &intent);
    let mut removals = Removals::find(&ctx.directory.get().notes);
    removals.record(timeline);
    let (key, note) = removals.note();
    ctx.status.note(key, note);
}

/// Fails if discarding the parameters that the command has `written` would make the recovery pass the command's target.
fn check_discarded(written: &Parameters, configured: &Parameters) -> Result<(), String> {
    let target =
        |parameters: &Parameters| RECOVERY_TARGETS.into_iter().find(|name| parameters.contains_key(*name));
    // Without any parameter, recovery ends with the backup's own WAL, much as with `recovery_target = immediate`.
    let lost = target(written).filter(|name| {
        target(configured).is_none() && (*name != "recovery_target" || !configured.is_empty())
    });
    let has_number =
        written.get(TARGET_TIMELINE).is_some_and(|it| it.starts_with(|c: char| c.is_ascii_digit()));
    match lost.or((has_number && !configured.contains_key(TARGET_TIMELINE)).then_some(TARGET_TIMELINE)) {
        Some(name) => Err(format!(
            "the command has set {name}, which the recovery would ignore; set keep_existing_recovery_conf: true, or set {name} in \
             the method's recovery_conf"
        )),
        None => Ok(()),
    }
}

async fn run(
    ctx: &Context,
    method: &BootstrapMethod,
    reporter: &OperationReporter,
    operation: &Operation,
) -> Result<(), MethodError> {
    let settings = ctx.settings();
    let dir = ctx.data_dir.to_string_lossy();
    let argv =
        method.argv(&[("scope", &settings.scope), ("datadir", &dir)]).map_err(MethodError::permanent)?;
    let configured = method.recovery_conf().map_err(MethodError::permanent)?;
    let finish = async |data: Data| {
        reporter.show("starting after custom bootstrap");
        let written = ctx.postgres.configure_restored().await.map_err(|error| error.to_string())?;
        let mut parameters = if method.keeps_recovery_conf() {
            written
        } else {
            check_discarded(&written, &configured)?;
            Parameters::new()
        };
        if configured.keys().any(|name| RECOVERY_TARGETS.contains(&name.as_str())) {
            parameters.retain(|name, _| !RECOVERY_TARGETS.contains(&name.as_str()));
        }
        parameters.extend(configured);
        if let Some(command) = settings.postgres.restore_command.clone().filter(|_| !parameters.is_empty()) {
            parameters.entry("restore_command".to_owned()).or_insert(command);
        }
        recover(ctx, parameters, &data, instant(operation.until)).await.map_err(|error| error.to_string())?;
        Ok(operation.saved.clone())
    };
    script::restore(ctx, &method.0, &argv, operation, finish).await
}

/// Makes `restore_command` create empty history files for `timelines`, so that PostgreSQL begins the timeline after them. It does so
/// at the first request for a segment, because `recovery_target_timeline = latest` must have been resolved without them.
fn skipping(command: &str, timelines: RangeInclusive<u32>) -> String {
    let (first, last) = timelines.into_inner();
    format!(
        "case %f in *.history) ;; *) n={first}; until [ -e pg_wal/{last:08X}.history ] || [ $n -gt {last} ]; \
         do true >>pg_wal/$(printf %%08X $n).history; n=$((n+1)); done ;; esac; {command}"
    )
}

/// The highest timeline number from `timeline` upwards, in the cluster's archive or in the one that the recovery reads.
async fn highest_used(ctx: &Context, parameters: &Parameters, timeline: Epoch) -> Epoch {
    let used = archive::highest_used(&ctx.postgres, timeline).await;
    match parameters.get("restore_command") {
        Some(command) => later_timeline(&ctx.postgres, command, used).await.unwrap_or(used),
        None => used,
    }
}

/// Makes the recovery follow the removed cluster. Fails if that cluster has had several histories since the backup, and
/// `parameters` name none of them.
async fn choose_timeline(
    ctx: &Context,
    removed: &Intent,
    backup: &Data,
    parameters: &mut Parameters,
) -> Result<(), Error> {
    let start = backup.position.epoch;
    let Some((_, elected)) =
        removed.elected.filter(|(system, elected)| *system == backup.system && *elected >= start)
    else {
        return Ok(());
    };
    let chosen = parameters.get(TARGET_TIMELINE);
    let removals = Removals::find(&ctx.directory.get().notes);
    if let Some(choice) = removals.timeline_choice(removed, start).filter(|_| chosen.is_none()) {
        return Err(Error::Unfit(format!("the backup is older than an earlier restore, so {choice}")));
    }
    if chosen.is_none_or(|timeline| timeline == "latest")
        && highest_used(ctx, parameters, elected).await > elected
    {
        tracing::warn!(
            "recovering along timeline {elected} of the removed cluster, although another server, such as a restore drill, has \
             archived a later one; to follow that, set {TARGET_TIMELINE} to its number"
        );
        parameters.insert(TARGET_TIMELINE.to_owned(), elected.to_string());
    }
    Ok(())
}

/// Recovers the backup onto a timeline well above those in the cluster's archive.
async fn recover(ctx: &Context, mut parameters: Parameters, backup: &Data, by: Instant) -> Result<(), Error> {
    let postgres = &ctx.postgres;
    let stall = ctx.settings().methods.stall_timeout;
    let target = parameters.iter().find(|(name, _)| RECOVERY_TARGETS.contains(&name.as_str()));
    let has_target = target.is_some();
    let target = target.map_or("the end of the WAL".to_owned(), |(name, value)| format!("{name} = {value}"));
    tracing::info!(postgres_log = %postgres.log_path().display(), "recovering the backup to {target}");
    let removed = removed_cluster(ctx);
    choose_timeline(ctx, &removed, backup, &mut parameters).await?;
    let used = highest_used(ctx, &parameters, backup.position.epoch.max(removed.timeline)).await;
    let random = random::nonzero_u64().unwrap_or_default() % u64::from(SKIPPED);
    let used = used.0 + SKIPPED + u32::try_from(random).unwrap_or_default();
    if let Some(command) = parameters.get_mut("restore_command") {
        *command = skipping(command, backup.position.epoch.0 + 1..=used);
    }
    // Without the box, the nested futures exceed the compiler's recursion limit.
    Box::pin(postgres.recover_to_target(parameters, used, &environment(), stall, by)).await?;
    let DataDirState::Present(found) = postgres.inspect(by).await? else {
        return Err(Error::Unfit("the data directory was damaged during its recovery".to_owned()));
    };
    let timeline = found.position.timeline;
    if archive::highest_used(postgres, Epoch(timeline - 1)).await >= Epoch(timeline) {
        return Err(Error::Unfit(format!(
            "recovery has begun timeline {timeline}, but the cluster's archive already has a timeline of that number; \
             let the method's restore_command read that archive, or archive to an empty one"
        )));
    }
    let forks = convert::data(found.system_id, found.position, &found.forks).forks;
    let end = forks.get(&Epoch(timeline)).copied().unwrap_or_default();
    tracing::info!("recovered the backup up to {end}; the cluster begins on timeline {timeline}");
    if has_target {
        record_abandoned(ctx, end.epoch);
    }
    if let Some(reached) =
        removed.end.filter(|reached| !has_target && reached.lsn.0 > end.lsn.0 + SHUTDOWN_BYTES)
    {
        tracing::warn!(
            "the restored WAL ends at {end}, but the removed cluster had reached {reached}; any commits in between are missing. \
             To get them, archive the segments in pg_wal of the old primary's data directory, and repeat the restore"
        );
    }
    Ok(())
}
