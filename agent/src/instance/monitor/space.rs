//! Applies the [`disk_space`] policy to the measured free space: restricts PostgreSQL, and tells the node of a full disk.

use super::reserve::{self, Shared};
use crate::host::clock::{deadline, now};
use crate::instance::context::Context;
use crate::instance::timing::probe_deadline;
use crate::status::disk::{LEVEL_FIELD, published_level};
use crate::telemetry::rate_limit::LogRateLimiter;
use crate::telemetry::standing;
use primacy_core::instance::{Failure, Op};
use primacy_core::policy::disk_space::{self, FullDisk, Level, Restriction};
use primacy_core::{Command, Name, Node, Span, Time};
use primacy_postgres::Error;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Only a checkpoint removes WAL that has been archived or consumed, and an idle server skips its own.
const CHECKPOINT_INTERVAL: Span = Span::secs(60);

/// Watches the free space.
pub struct SpaceCheck {
    ctx: Context,
    shared: Arc<Shared>,
    full: RefCell<FullDisk>,
}

impl SpaceCheck {
    /// Starts the thread that measures, and the task that restricts PostgreSQL.
    pub fn start(ctx: Context) -> SpaceCheck {
        let shared = Arc::new(Shared::default());
        let (thread, arguments) =
            (std::thread::Builder::new().name("space".to_owned()), (ctx.clone(), shared.clone()));
        if let Err(error) = thread.spawn(move || reserve::run(&arguments.0, &arguments.1)) {
            tracing::error!(standing = "disk", %error, "cannot watch the free disk space; restart the agent");
        }
        tokio::spawn(restrict(ctx.clone(), shared.clone()));
        SpaceCheck { ctx, shared, full: RefCell::default() }
    }

    /// Records that `op` begins.
    pub fn operation_began(&self, op: &Op) {
        if *op != Op::Look {
            self.shared.is_recloning.store(matches!(op, Op::SetAside | Op::Clone(_)), Ordering::Relaxed);
        }
    }

    /// Whether this member should leave the primary's role to one with more space.
    pub fn is_full(&self) -> bool {
        let mut others = other_levels(&self.ctx);
        let acks = self.ctx.settings().core.acks;
        let leader = self.ctx.with_node(|node| {
            let view = node.view();
            let leader = view.reign.as_ref().and_then(|lease| others.remove(lease.holder.as_str()));
            others.retain(|name, _| {
                let member = view.members.get(&Name::from(name.as_str()));
                member.is_some_and(|it| if acks > 0 { it.may_acknowledge() } else { it.priority > 0 })
            });
            leader
        });
        let own = self.ctx.status.lock().disk.level;
        let others = Vec::from_iter(others.into_values());
        self.full.borrow_mut().observe(now(), own, is_leader(&self.ctx), leader.flatten(), &others, acks)
    }
}

/// Fails if a standby has to stay stopped for lack of space. An election may need it, and in maintenance mode the operator decides.
pub fn check_standby_space(ctx: &Context) -> Result<(), Failure> {
    let is_dispensable =
        ctx.with_node(|node| node.is_leader_current(now()) && !node.is_paused()) == Some(true);
    let disk = ctx.status.lock().disk.clone();
    match disk
        .problem()
        .filter(|_| is_dispensable && disk.restriction == Restriction::Stopped && !is_leader(ctx))
    {
        Some(problem) => Err(Failure::Other(problem.into())),
        None => Ok(()),
    }
}

fn is_leader(ctx: &Context) -> bool {
    ctx.with_node(|node| node.lease().is_some()) == Some(true)
}

/// The levels that the other members have published.
fn other_levels(ctx: &Context) -> BTreeMap<String, Level> {
    let (settings, directory) = (ctx.settings(), ctx.directory.lock());
    let others = directory.members.iter().filter(|(name, _)| *name != settings.name.as_str());
    others.map(|(name, key)| (name.clone(), published_level(key.more.get(LEVEL_FIELD)))).collect()
}

async fn restrict(ctx: Context, shared: Arc<Shared>) {
    let applied = (!ctx.postgres.has_write_limit()).then_some(Restriction::None);
    let mut limit = Limit { applied, terminated: Restriction::None, checkpointed: now() };
    let (warnings, mut logged) = (LogRateLimiter::default(), None);
    loop {
        shared.measured.notified().await;
        let (wanted, problem) = decide(&ctx);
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

/// Publishes the restriction, and returns it with its description.
fn decide(ctx: &Context) -> (Restriction, Option<String>) {
    let (others, is_leader) = (other_levels(ctx), is_leader(ctx));
    let has_reserve = ctx.settings().postgres.disk_reserve > 0;
    let disk = &mut ctx.status.lock().disk;
    let wanted = disk_space::restriction(disk.level, is_leader, &Vec::from_iter(others.values().copied()));
    disk.restriction = if has_reserve { wanted } else { Restriction::None };
    disk.low_members =
        others.into_iter().filter(|(_, level)| *level >= Level::Low).map(|(name, _)| name).collect();
    (disk.restriction, disk.problem())
}

/// How far a restriction has been carried out.
struct Limit {
    /// The restriction in PostgreSQL's files; `None` if that is unknown.
    applied: Option<Restriction>,
    /// The restriction for which sessions were terminated. That happens once, so that an operator can delete data.
    terminated: Restriction,
    checkpointed: Time,
}

impl Limit {
    async fn apply(&mut self, ctx: &Context, wanted: Restriction) -> Result<(), Error> {
        let is_up = |node: &Node| node.instance().is_running() && !node.is_restarting();
        let (postgres, is_running) = (&ctx.postgres, ctx.with_node(is_up) == Some(true));
        if wanted == Restriction::Stopped && is_running && check_standby_space(ctx).is_err() {
            // The node stops the server, and then retries the start until there is space.
            ctx.status.send(Command::Restart);
        }
        if self.applied != Some(wanted) {
            (self.applied, self.checkpointed) = (None, now());
            postgres.limit_writes(wanted >= Restriction::ReadOnly, wanted >= Restriction::NoClients).await?;
            self.applied = Some(wanted);
        }
        if is_running && matches!(wanted, Restriction::ReadOnly | Restriction::NoClients) {
            if wanted > self.terminated {
                postgres.terminate_writers(probe_deadline()).await?;
                self.terminated = wanted;
            }
            if is_leader(ctx) {
                postgres.interrupt_subscriptions(probe_deadline()).await?;
            }
            if now().since(self.checkpointed) >= CHECKPOINT_INTERVAL
                && ctx.status.lock().disk.level < Level::Exhausted
            {
                self.checkpointed = now();
                let postgres = postgres.clone();
                tokio::spawn(async move { postgres.checkpoint(deadline(CHECKPOINT_INTERVAL)).await });
            }
        }
        self.terminated = self.terminated.min(wanted);
        Ok(())
    }
}
