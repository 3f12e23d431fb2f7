//! The parts of operations that concern the upstream of a standby cluster.

use super::methods::{Origin, ReplicaCreator};
use super::rewind::kill_leftover_programs;
use crate::archive::Archiver;
use crate::context::Context;
use crate::convert::{data, failure, state_failure};
use crate::datadir::state_file;
use crate::replication::history_check::{LocalHistory, difference, must_verify};
use crate::replication::{Follower, remote};
use primacy_core::Name;
use primacy_core::instance::{Failure, Instance, Operation, PersistentState};
use primacy_core::policy::standby_cluster::Verdict;
use primacy_member::host::clock::instant;
use primacy_member::settings::Method;
use primacy_postgres::{Instant, Upstream};
use std::time::Duration;

/// How long the promotion of a cluster waits for the search of its archives.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates the data directory from the upstream, with `standby_cluster.create_replica_methods`.
pub(super) async fn clone(
    ctx: &Context,
    creator: &ReplicaCreator,
    operation: &Operation,
) -> Result<(), Failure> {
    let result = async {
        let (methods, source) = methods_and_source(ctx).await?;
        creator.create_replica(&methods, source.as_ref(), operation, Origin::Remote).await
    };
    let result = result.await;
    creator.record_remote(&result);
    result
}

/// Rewinds a stopped standby leader to the upstream's history, unless that would discard a commit.
pub(super) async fn rewind(ctx: &Context, operation: &Operation, instance: &Instance) -> Result<(), Failure> {
    let postgres = &ctx.postgres;
    let by = instant(operation.until);
    let own = instance.data().ok_or(Failure::TooLate)?;
    let cluster = remote::configured(&ctx.settings())?;
    let found = remote::find_server(postgres, &cluster, Some(own.system)).await;
    let (server, history) = found.map_err(|problem| Failure::Other(problem.into()))?;
    let theirs = data(history.system_id, history.end, &history.forks);
    let verdict = LocalHistory::new(ctx, own).check_server(&server, &theirs).await.map_err(failure)?;
    let Verdict::Rewindable(point) = verdict else { return Err(Failure::TooLate) };
    if !remote::is_lossless(postgres, own, point).await {
        return Err(Failure::Hopeless);
    }
    tracing::info!(
        "this cluster has diverged from its upstream at {point}, without a commit after that; running pg_rewind"
    );
    let begin = || state_file::begin_rewind(&ctx.data_dir, &operation.saved);
    match postgres.rewind_to_remote(&server, history.end.timeline, begin, by).await {
        Ok(()) => {
            let state = PersistentState { rewinding: false, ..operation.saved.clone() };
            let identity = state_file::identity(&state).map_err(state_failure)?;
            postgres.set_identity(&identity).await.map_err(failure)?;
            state_file::end_rewind(&ctx.data_dir).map_err(state_failure)
        }
        // The directory may be inconsistent, so the marker stays.
        Err(error) if error.is_interrupted_rewind() => Err(failure(error)),
        Err(error) => {
            state_file::end_rewind(&ctx.data_dir).map_err(state_failure)?;
            kill_leftover_programs(ctx).await;

            Err(Failure::Other(error.to_string().into()))
        }
    }
}

/// Refuses the rewind of a member that has missed the promotion of its cluster, unless it has the leader's WAL up to the divergence.
pub(crate) async fn check_rewind(ctx: &Context, leader: &Name, instance: &Instance) -> Result<(), Failure> {
    let Some(own) = instance.data().filter(|own| must_verify(ctx, own)) else { return Ok(()) };
    let verdict = LocalHistory::new(ctx, own).check_member(&ctx.upstream(leader)?).await.map_err(failure)?;
    let Some(how) = difference(verdict).filter(|_| !matches!(verdict, Verdict::Rewindable(_))) else {
        return Ok(());
    };
    tracing::warn!(
        "this member has diverged from {leader} {how}, and pg_rewind could miss a difference; re-cloning instead"
    );
    Err(Failure::Hopeless)
}

/// Fails if a standby leader's data directory could not be replaced, so that it stays in place.
pub(crate) async fn check_reclone(ctx: &Context) -> Result<(), Failure> {
    let has_data = ctx.with_node(|node| node.lease().is_some() && node.instance().data().is_some());
    if has_data == Some(true) && ctx.is_standby_cluster() {
        methods_and_source(ctx).await.map(drop)
    } else {
        Ok(())
    }
}

/// The methods to try, and the server to copy unless they can do without one.
async fn methods_and_source(ctx: &Context) -> Result<(Vec<Method>, Option<Upstream>), Failure> {
    let settings = ctx.settings();
    let cluster = remote::configured(&settings)?;
    let methods = settings.methods.named(&cluster.methods);
    if cluster.hosts.is_empty() {
        // There is never a server, so a method need not declare that it works without one.
        let methods: Vec<_> = methods
            .into_iter()
            .filter(|method| !method.is_basebackup())
            .map(Method::without_leader)
            .collect();
        let error = "standby_cluster has no host to copy; set host, name a method that restores a backup in \
                     standby_cluster.create_replica_methods, or restore one into postgresql.data_dir";
        return if methods.is_empty() { Err(Failure::Other(error.into())) } else { Ok((methods, None)) };
    }
    let expected = ctx.with_node(|node| node.view().initialize.as_ref()?.system).flatten();
    match remote::find_server(&ctx.postgres, &cluster, expected).await {
        Ok((server, _)) => Ok((methods, Some(server))),
        Err(_) if methods.iter().any(Method::needs_no_leader) => Ok((methods, None)),
        Err(problem) => Err(Failure::Other(problem.into())),
    }
}

/// Whether this member closes its WAL sources in order to promote its standby cluster.
fn is_promoting_cluster(ctx: &Context) -> bool {
    ctx.is_standby_cluster()
        && ctx.with_node(|node| node.lease().is_some() && !node.cluster().standby_cluster) == Some(true)
}

/// Stops streaming and archive restore. Before the promotion of a standby cluster, first fetches the upstream's remaining WAL.
pub(crate) async fn close_sources(
    ctx: &Context,
    follower: &Follower,
    archiver: &Archiver,
    instance: &Instance,
    by: Instant,
) -> Result<(), Failure> {
    if !is_promoting_cluster(ctx) {
        follower.clear_source();
        return ctx.postgres.stop_wal_sources(by).await.map_err(failure);
    }
    tracing::info!("promoting the standby cluster; fetching the remaining WAL from its upstream");
    let restore_command = follower.open_remote_archive(instance).await;
    follower.clear_source();
    let search = archiver.reserve_for_promotion(restore_command, SEARCH_TIMEOUT);
    match tokio::join!(ctx.postgres.drain_wal_sources(by), search).0 {
        Ok(true) => {}
        Ok(false) => tracing::warn!("the upstream sends no more WAL; promoting with the WAL received so far"),
        Err(error) => {
            tracing::warn!(%error, "could not check for more WAL; promoting with the WAL received so far")
        }
    }
    ctx.postgres.stop_wal_sources(by).await.map_err(failure)?;
    if ctx.postgres.abandon_later_timelines(by).await.map_err(failure)? {
        return Err(Failure::Other(
            "recovery is waiting for a later timeline of the upstream; restarting PostgreSQL".into(),
        ));
    }
    Ok(())
}
