//! Creates the data directory of a standby with the first replica method that works.

use super::clone;
use super::script::{self, Failures, MethodError};
use super::set_aside::set_aside_leftovers;
use crate::context::Context;
use crate::convert::state_failure;
use crate::datadir::{state_file, volume};
use crate::timing::probe_deadline;
use primacy_core::Name;
use primacy_core::instance::{Data, Failure, Instance, Operation, PersistentState};
use primacy_core::policy::copied;
use primacy_member::host::clock::instant;
use primacy_member::settings::Method;
use primacy_member::status::Writer;
use primacy_postgres::Upstream;
use std::cell::RefCell;

/// The cluster whose data a new standby gets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// This cluster. A restored backup must match its system identifier and its timeline history.
    Cluster,
    /// The upstream of a standby cluster, about which the store knows nothing yet.
    Remote,
}

/// Runs replica methods, and remembers their failures.
pub(super) struct ReplicaCreator {
    ctx: Context,
    failures: Failures,
    is_fresh_backup: Writer<bool>,
    remote_error: Writer<Option<String>>,
    /// The method that restored the data directory, until the standby has streamed.
    unproven: RefCell<Option<String>>,
}

impl ReplicaCreator {
    /// Creates the component without earlier failures.
    pub(super) fn new(ctx: Context) -> ReplicaCreator {
        ReplicaCreator {
            is_fresh_backup: ctx.status.is_fresh_backup.writer(),
            remote_error: ctx.status.remote_clone_error.writer(),
            ctx,
            failures: Failures::default(),
            unproven: RefCell::default(),
        }
    }

    /// Records the result of a probe. A backup that is too old to catch up must not be restored again and again.
    pub(super) fn observe(&self, instance: &Instance) {
        let Instance::Standby { streaming, starved, ready, .. } = *instance else { return };
        let method = self.unproven.borrow_mut().take_if(|_| starved || (streaming && ready));
        if method.is_some() {
            self.is_fresh_backup.set(false);
        }
        if let Some(method) = method.filter(|_| starved) {
            let reason = "its backup needs WAL that neither the leader nor the archive has; set restore_command, or \
                          take a new backup";
            self.failures.record(&self.ctx, &method, Some(&MethodError::permanent(reason)));
        }
    }

    /// Publishes the result of a clone from the upstream of a standby cluster.
    pub(crate) fn record_remote(&self, result: &Result<(), Failure>) {
        self.remote_error.set(result.as_ref().err().map(ToString::to_string));
    }

    /// Creates a standby of `leader`, which is empty if there is none, with the configured methods.
    pub(crate) async fn clone_member(&self, leader: &Name, operation: &Operation) -> Result<(), Failure> {
        let ctx = &self.ctx;
        let from_leader = ctx.clone_request.options().from_leader && !leader.as_str().is_empty();
        let methods =
            if from_leader { vec![Method::basebackup()] } else { ctx.settings().methods.replica.clone() };
        let source = match ctx.upstream(leader) {
            Err(_) if methods.iter().any(Method::needs_no_leader) => None,
            source => Some(source?),
        };
        self.create_replica(&methods, source.as_ref(), operation, Origin::Cluster).await?;
        ctx.clone_request.copied();
        Ok(())
    }

    /// Tries `methods` in order; without a `source`, only those with `no_leader`. Leaves a stopped standby.
    pub(crate) async fn create_replica(
        &self,
        methods: &[Method],
        source: Option<&Upstream>,
        operation: &Operation,
        origin: Origin,
    ) -> Result<(), Failure> {
        let ctx = &self.ctx;
        volume::check_mounted(ctx)?;
        state_file::end_rewind(&ctx.data_dir).map_err(state_failure)?;
        self.unproven.take();
        self.is_fresh_backup.set(false);
        let mut errors = Vec::new();
        for method in methods.iter().filter(|method| source.is_some() || method.needs_no_leader()) {
            set_aside_leftovers(ctx, operation).await?;
            let result = match source.filter(|_| method.is_basebackup()) {
                Some(source) if methods.len() == 1 => {
                    return clone::basebackup(ctx, source, operation, origin == Origin::Cluster).await;
                }
                Some(source) => clone::basebackup(ctx, source, operation, origin == Origin::Cluster)
                    .await
                    .map_err(|it| it.to_string()),
                None => self.run(method, source, operation, origin).await.map_err(|it| it.to_string()),
            };
            let Err(error) = result else {
                if !errors.is_empty() {
                    tracing::warn!(
                        "created the replica with {} after other methods failed: {}",
                        method.name,
                        errors.join("; ")
                    );
                }
                return Ok(());
            };
            errors.push(format!("method {}: {error}", method.name));
        }
        if errors.is_empty() {
            errors.push("there is no server to copy, and no replica method has no_leader".to_owned());
        }
        Err(Failure::Other(errors.join("; ").into()))
    }

    async fn run(
        &self,
        method: &Method,
        source: Option<&Upstream>,
        operation: &Operation,
        origin: Origin,
    ) -> Result<(), MethodError> {
        let ctx = &self.ctx;
        let settings = self.ctx.settings();
        if let Some(error) = self.failures.pending(ctx, &method.name) {
            return Err(error);
        }
        let mut source = source.cloned();
        if let Some(leader) = source.as_ref().filter(|_| origin == Origin::Cluster) {
            ctx.postgres.wait_for_hba_access(leader, probe_deadline()).await;
            // The standby will stream from the leader, and needs the WAL that is written during the restore.
            ctx.postgres.reserve_slot(leader, probe_deadline()).await;
            source = clone::tagged_source(ctx, operation).map(|(_, address)| address).or(source);
        }
        let conninfo = source.map(|source| ctx.postgres.restore_conninfo(&source)).unwrap_or_default();
        let dir = ctx.data_dir.to_string_lossy();
        let standard =
            [("scope", &*settings.scope), ("role", "replica"), ("datadir", &dir), ("connstring", &conninfo)];
        let argv = method.replica_argv(&standard).map_err(MethodError::permanent)?;
        let finish = async |data| self.finish(&data, operation, origin).await;
        let result = script::restore(ctx, method, &argv, operation, finish).await;
        self.failures.record(ctx, &method.name, result.as_ref().err());
        self.is_fresh_backup.set(result.is_ok());
        match &result {
            Ok(()) => drop(self.unproven.replace(Some(method.name.clone()))),
            Err(error) => tracing::error!("the replica method {} failed: {error}", method.name),
        }
        result
    }

    /// Checks a restored backup against the cluster, and turns it into a standby.
    async fn finish(
        &self,
        data: &Data,
        operation: &Operation,
        origin: Origin,
    ) -> Result<PersistentState, String> {
        let ctx = &self.ctx;
        let mut state = operation.saved.clone();
        if origin == Origin::Cluster {
            let inherited =
                state_file::read(&ctx.data_dir).map_err(|error| error.to_string())?.unwrap_or_default();
            let view = ctx.status.view();
            state.lineage = copied::verify(&view, &inherited, data).map_err(|why| why.to_string())?;
            state.highest = state.highest.max(view.epoch());
        }
        let history = ctx.history_of(&state);
        ctx.postgres
            .prepare_copy(&history, instant(operation.until))
            .await
            .map_err(|error| error.to_string())?;
        Ok(state)
    }
}
