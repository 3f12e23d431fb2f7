//! Applies the [`disk_space`] policy to the measured free space: restricts PostgreSQL, and reports the levels to the node.

use super::reserve::{self, Shared};
use crate::context::Context;
use crate::timing::probe_deadline;
use primacy_core::instance::{Instance, Op};
use primacy_core::policy::disk_space::{self, Level, Restriction};
use primacy_core::{Conditions, Input, Name, Node, Span, Time};
use primacy_member::host::clock::{deadline, now};
use primacy_member::host::tasks::spawn_permanent;
use primacy_member::log::rate_limit::{self, LogRateLimiter};
use primacy_member::log::standing;
use primacy_member::status::disk::DiskLimit;
use primacy_postgres::{Error, TableLocks};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

/// Only a checkpoint removes WAL that has been archived or consumed, and an idle server skips its own.
const CHECKPOINT_INTERVAL: Span = Span::secs(60);

/// Watches the free space, and tells the node of changed conditions.
#[derive(Clone)]
pub(super) struct SpaceCheck {
    ctx: Context,
    shared: Arc<Shared>,
}

impl SpaceCheck {
    /// Starts the thread that measures, and the task that restricts PostgreSQL.
    pub(super) fn start(ctx: Context) -> SpaceCheck {
        let shared = Arc::new(Shared::default());
        let thread = std::thread::Builder::new().name("space".to_owned());
        let arguments = (ctx.clone(), shared.clone());
        if let Err(error) = thread.spawn(move || reserve::run(&arguments.0, &arguments.1)) {
            tracing::error!(standing = "disk", %error, "cannot watch the free disk space; restart the agent");
        }
        let check = SpaceCheck { ctx, shared };
        spawn_permanent(restrict(check.clone()));
        check
    }

    /// Records that `op` begins.
    pub(crate) fn operation_began(&self, op: &Op) {
        if *op != Op::Probe {
            self.shared.is_recloning.store(matches!(op, Op::Quarantine | Op::Clone(_)), Ordering::Relaxed);
        }
    }

    /// Reports the present levels, unless nothing differs from the last report.
    pub(super) fn report(&self) {
        let mut reported = self.shared.reported.lock().unwrap_or_else(PoisonError::into_inner);
        let conditions = Conditions {
            space: self.ctx.status.disk.get().level,
            has_reserve: self.ctx.settings().postgres.disk_reserve > 0,
            others: other_levels(&self.ctx),
        };
        if conditions != *reported {
            reported.clone_from(&conditions);
            self.ctx.status.tell(Input::Conditions(conditions));
        }
    }
}

fn is_leader(ctx: &Context) -> bool {
    ctx.with_node(|node| node.lease().is_some()) == Some(true)
}

/// The levels that the other members have published.
fn other_levels(ctx: &Context) -> BTreeMap<Name, Level> {
    let settings = ctx.settings();
    let directory = ctx.directory.get();
    let others = directory.members.iter().filter(|(name, _)| *name != settings.name.as_str());
    others.map(|(name, key)| (name.as_str().into(), key.disk_level())).collect()
}

async fn restrict(check: SpaceCheck) {
    let SpaceCheck { ctx, shared } = check.clone();
    let applied = (!ctx.postgres.has_write_limit()).then_some(Restriction::None);
    let mut limit =
        Limit { applied, terminated: Restriction::None, checkpointed: now(), locks: TableLocks::default() };
    let topic = ctx.status.disk_limit.writer();
    let warnings = LogRateLimiter::default();
    let mut logged = None;
    loop {
        shared.measured.notified().await;
        check.report();
        let disk = ctx.status.disk.get();
        topic.set(decide(&ctx, disk.level));
        let wanted = topic.get().restriction;
        let problem = topic.get().problem(&disk);
        match &problem {
            _ if problem == logged => {}
            Some(problem) => tracing::error!(standing = "disk", "{problem}"),
            None => {
                standing::resolve("disk");
                tracing::info!("there is free disk space again");
            }
        }
        logged = problem;
        if let Err(error) = limit.apply(&ctx, wanted).await
            && warnings.is_due(now(), "").is_some()
        {
            tracing::warn!(%error, "could not adapt PostgreSQL to the free disk space; retrying");
        }
    }
}

/// The restriction for this member, whose space is at `level`.
fn decide(ctx: &Context, level: Level) -> DiskLimit {
    let others = other_levels(ctx);
    let is_leader = is_leader(ctx);
    let has_reserve = ctx.settings().postgres.disk_reserve > 0;
    let wanted = disk_space::restriction(level, is_leader, &Vec::from_iter(others.values().copied()));
    let restriction = if has_reserve { wanted } else { Restriction::None };
    let low_members = others
        .into_iter()
        .filter(|(_, level)| *level >= Level::Low)
        .map(|(name, _)| name.to_string())
        .collect();
    DiskLimit { restriction, low_members }
}

/// How far a restriction has been carried out.
struct Limit {
    /// The restriction in PostgreSQL's files; `None` if that is unknown.
    applied: Option<Restriction>,
    /// The restriction for which sessions were terminated. That happens once, so that an operator can delete data.
    terminated: Restriction,
    checkpointed: Time,
    locks: TableLocks,
}

impl Limit {
    async fn apply(&mut self, ctx: &Context, wanted: Restriction) -> Result<(), Error> {
        let is_up = |node: &Node| node.instance().is_running() && !node.is_restarting();
        let postgres = &ctx.postgres;
        let is_running = ctx.with_node(is_up) == Some(true);
        let is_limited = is_running && matches!(wanted, Restriction::ReadOnly | Restriction::NoClients);
        let is_writable =
            ctx.with_node(|node| matches!(node.instance(), Instance::Primary { .. })) == Some(true);
        let disk = ctx.status.disk.get();
        let has_locks = is_running && is_writable && (is_limited || !disk.low_databases.is_empty());
        if !has_locks {
            self.locks = TableLocks::default();
        }
        if self.applied != Some(wanted) {
            self.applied = None;
            self.checkpointed = now();
            postgres.limit_writes(wanted >= Restriction::ReadOnly, wanted >= Restriction::NoClients).await?;
            self.applied = Some(wanted);
        }
        if is_limited {
            if wanted > self.terminated {
                postgres.terminate_writers(probe_deadline()).await?;
                self.terminated = wanted;
            }
            if is_leader(ctx) {
                postgres.interrupt_subscriptions(probe_deadline()).await?;
            }
            if now().since(self.checkpointed) >= CHECKPOINT_INTERVAL && disk.level < Level::Exhausted {
                self.checkpointed = now();
                let postgres = postgres.clone();
                tokio::spawn(async move { postgres.checkpoint(deadline(CHECKPOINT_INTERVAL)).await });
            }
        }
        self.terminated = self.terminated.min(wanted);
        if has_locks {
            let databases = (!is_limited).then_some(&disk.low_databases[..]);
            if databases.is_some() && rate_limit::is_due("full tablespace") {
                tracing::warn!(
                    database_oids = ?disk.low_databases,
                    "the default tablespace of these databases is full, so their writes are canceled; enlarge it, or drop a table"
                );
            }
            postgres.block_writers(&mut self.locks, databases, probe_deadline()).await?;
        }
        Ok(())
    }
}
