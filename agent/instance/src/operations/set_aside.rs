//! Moves the data directory aside before a re-clone. No data is deleted.

use super::rewind::report_deadline;
use crate::context::Context;
use crate::convert::{data, failure, state_failure};
use crate::datadir::{losses, space, state_file};
use crate::replication::history_check::parting_point;
use primacy_core::instance::{Failure, Instance, Operation};
use primacy_core::policy::reclone_space::Consent;
use primacy_core::policy::standby_cluster::divergence;
use primacy_core::{Node, Position};
use primacy_member::host::clock::{calendar_now, instant, now};
use primacy_postgres::QuarantineInfo;

const EMPTIED: &str = "these files were left when the data directory was deleted";

const REPLACED_BY_RESTORE: &str = "`primacy restore --accept` has replaced it";

/// The reason in the manifest of the old version's data directory. Stored manifests are recognized by it, so it must not change.
pub const REPLACED_BY_UPGRADE: &str = "`primacy upgrade-postgres` has replaced it";

/// Moves the WAL and the tablespaces of a deleted data directory aside, so that a new one can use their locations.
pub(crate) async fn set_aside_leftovers(ctx: &Context, operation: &Operation) -> Result<(), Failure> {
    if let Some(system) = ctx.with_node(|node| node.view().initialize.as_ref()?.system).flatten() {
        ctx.postgres.record_leftover_wal(system.0, instant(operation.until)).await.map_err(failure)?;
    }
    let why = EMPTIED.to_owned();
    let at = calendar_now();
    let member = ctx.settings().name.to_string();
    let aside = QuarantineInfo { why, at, member, ..QuarantineInfo::default() };
    if let Some(path) =
        ctx.postgres.quarantine_leftovers(&aside, instant(operation.until)).await.map_err(failure)?
    {
        tracing::warn!(path = %path.display(), "moved the WAL and the tablespaces of a deleted data directory aside");
    }
    Ok(())
}

/// Where the WAL leaves the leader's history. A comparison of the contents can show an earlier position than `judged`, which the
/// core has derived from nonces. It finds none in a standby cluster, or after the cluster was created again.
fn left_leaders_history(ctx: &Context, instance: &Instance, judged: Option<Position>) -> Option<Position> {
    let Some(own) = instance.data() else { return judged };
    let compared = ctx.status.overview().verdict().and_then(|verdict| parting_point(verdict, own));
    let known = compared.into_iter().chain(judged).min_by_key(|point| point.lsn);
    if known.is_some() || ctx.is_standby_cluster() {
        return known;
    }
    let elected = ctx.elected_history();
    let (&timeline, _) = elected.last_key_value()?;
    divergence(own, &data(own.system.0, primacy_postgres::Position { timeline, lsn: u64::MAX }, &elected))
}

/// Quarantines the database, with a manifest that says why and what it contains.
pub(super) async fn set_aside(
    ctx: &Context,
    operation: &Operation,
    instance: &Instance,
) -> Result<(), Failure> {
    let postgres = &ctx.postgres;
    let by = instant(operation.until);
    postgres.kill_orphans(by).await.map_err(failure)?;
    let still_wanted = || ctx.with_node(|node| node.may_quarantine(operation, now())).unwrap_or(true);
    // Check before writing the loss report as well as after it, so that no loss is reported for a directory
    // that stays in place.
    if !still_wanted() {
        return Err(Failure::TooLate);
    }
    // While the member waits for space, usable data stays in place, in case the leader fails. With a consent to delete,
    // the clone makes the check instead, because only the loss report shows whether the data is redundant.
    if instance.data().is_some()
        && space::consent(ctx) == Consent::Never
        && !space::will_be_reused(ctx)
        && super::major::linked_copy(ctx).is_none()
        && let Some(leader) = space::leader(ctx)
    {
        space::require_room(ctx, &leader, operation).await?;
        if !still_wanted() {
            return Err(Failure::TooLate);
        }
    }
    // Report no loss after an abandoned rewind: the whole timeline would count as diverged, and the actual
    // loss was reported before the rewind began.
    let abandoned_rewind = matches!(instance, Instance::Stopped { signal: false, .. })
        && matches!(postgres.end_before_recovery(), Ok(Some(_)));
    let diverged_at = left_leaders_history(ctx, instance, operation.left).filter(|_| !abandoned_rewind);
    let was_emptied = *instance == Instance::Incomplete
        && !ctx.data_dir.join("PG_VERSION").exists()
        && !state_file::rewind_marker(&ctx.data_dir).exists();
    let reason = match (instance, diverged_at) {
        _ if was_emptied => EMPTIED.to_owned(),
        _ if ctx.with_node(Node::is_replaced) == Some(true) => {
            let system = ctx.with_node(|node| node.view().initialize.as_ref()?.system).flatten();
            let is_restore = instance.data().map(|data| data.system) == system;
            if is_restore { REPLACED_BY_RESTORE.to_owned() } else { REPLACED_BY_UPGRADE.to_owned() }
        }
        _ if abandoned_rewind => "recovery for an abandoned rewind wrote local WAL".to_owned(),
        (Instance::Incomplete, _) => "incomplete: a clone, a restore or a rewind was interrupted".to_owned(),
        (_, Some(position)) => format!("it diverged from the leader's history at {position}"),
        (_, None) => "a re-clone was requested, or WAL that it needs is no longer available".to_owned(),
    };
    let mut aside = losses::describe(
        ctx,
        instance,
        losses::Disposal::Quarantine,
        &reason,
        diverged_at,
        report_deadline(operation),
    )
    .await;
    if !aside.partial
        && let Err(error) = postgres.spool_before_removal(aside.left_at).await
    {
        tracing::warn!(%error, "unarchived WAL remains only in the data directory that is moved aside");
    }
    // The WAL among the remains may be the only copy of some commits.
    aside.partial &= !was_emptied;
    let path = postgres.quarantine(&aside, still_wanted, by).await.map_err(failure)?;
    tracing::warn!(path = %path.display(), reason, "moved the data directory aside");
    state_file::end_rewind(&ctx.data_dir).map_err(state_failure)
}
