//! The parts of operations that concern the upstream of a standby cluster.

use super::methods::{Origin, ReplicaCreator};
use crate::config::Method;
use crate::instance::context::Context;
use crate::instance::convert::failure;
use crate::instance::replication::remote;
use primacy_core::instance::{Failure, Operation};
use primacy_postgres::{Instant, Upstream};

/// Creates the data directory from the upstream, with `standby_cluster.create_replica_methods`.
pub async fn clone(ctx: &Context, creator: &ReplicaCreator, operation: &Operation) -> Result<(), Failure> {
    let result = async {
        let (methods, source) = methods_and_source(ctx).await?;
        creator.create_replica(&methods, source.as_ref(), operation, Origin::Remote).await
    };
    let result = result.await;
    ctx.status.lock().remote_problem = result.as_ref().err().map(ToString::to_string);
    result
}

/// Fails if a standby leader's data directory could not be replaced, so that it stays in place.
pub async fn check_reclone(ctx: &Context) -> Result<(), Failure> {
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
        && ctx.with_node(|node| node.lease().is_some() && !node.options().standby_cluster) == Some(true)
}

/// Stops streaming and archive restore. Before the promotion of a standby cluster, first fetches the upstream's remaining WAL.
pub async fn close_sources(ctx: &Context, by: Instant) -> Result<(), Failure> {
    if !is_promoting_cluster(ctx) {
        return ctx.postgres.stop_wal_sources(by).await.map_err(failure);
    }
    tracing::info!("promoting the standby cluster; fetching the remaining WAL from its upstream");
    match ctx.postgres.drain_wal_sources(by).await {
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
