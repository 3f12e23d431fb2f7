//! Schedules the upkeep of replication slots. On a synchronous primary, the same task checks for roles and databases
//! whose commits do not wait for standbys.

use super::slot_upkeep::{Server, Upkeep};
use crate::host::clock::now;
use crate::instance::context::Context;
use crate::instance::timing::probe_deadline;
use primacy_core::instance::Instance;
use primacy_core::policy::slots::{SlotPlan, SlotRetention};
use primacy_core::{Name, Span, Time};
use primacy_postgres::{Error, Postgres, slot_name};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

/// The interval between two rounds of upkeep while the members stay the same and the free space is unknown.
const DEFAULT_INTERVAL: Span = Span::secs(10);

/// Runs the slot upkeep in a background task, so that probes never wait for it.
pub struct SlotManager {
    ctx: Context,
    retention: RefCell<SlotRetention>,
    rounds: RefCell<Rounds>,
}

/// The rounds of upkeep since the server last changed its role.
#[derive(Default)]
struct Rounds {
    is_primary: bool,
    /// The members that were to have a slot in the last round.
    members: BTreeSet<Name>,
    /// When the last round began.
    began: Option<Time>,
    task: Option<JoinHandle<()>>,
    upkeep: Arc<Mutex<Upkeep>>,
}

impl Rounds {
    /// Whether the last round has finished, and either the members have changed or the interval has passed.
    fn is_due(&self, members: &BTreeSet<Name>) -> bool {
        let interval =
            self.upkeep.try_lock().ok().and_then(|upkeep| upkeep.interval).unwrap_or(DEFAULT_INTERVAL);
        self.task.as_ref().is_none_or(JoinHandle::is_finished)
            && (self.members != *members || self.began.is_none_or(|began| now().since(began) >= interval))
    }
}

impl Drop for Rounds {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl SlotManager {
    /// Creates a manager that has not seen any member yet.
    pub fn new(ctx: Context) -> SlotManager {
        SlotManager { ctx, retention: RefCell::default(), rounds: RefCell::default() }
    }

    /// Starts a round of upkeep if one is due. `is_primary` may be newer than the last probe, which found `instance`.
    pub fn maintain(&self, instance: &Instance, is_primary: bool) {
        let plan = self.plan();
        let members = &plan.create | &plan.keep_existing;
        let mut rounds = self.rounds.borrow_mut();
        if rounds.is_primary != is_primary {
            *rounds = Rounds::default();
            rounds.is_primary = is_primary;
        }
        if !is_primary {
            self.ctx.status.lock().opted_out.clear();
        }
        if members.is_empty() || !rounds.is_due(&members) {
            return;
        }
        let Some(server) = self.server(instance, is_primary) else { return };
        let (ctx, upkeep) = (self.ctx.clone(), Arc::clone(&rounds.upkeep));
        let (settings, maintenance) = (ctx.settings(), ctx.in_maintenance());
        let task = tokio::spawn(async move {
            // In maintenance mode the existing slots are still advanced and bounded, or they would fill the volume.
            let created = if maintenance { Ok(()) } else { create_and_drop(&ctx.postgres, &plan).await };
            let names = plan.known.iter().map(|name| slot_name(name.as_str())).collect();
            let maintained =
                upkeep.lock().await.run(&ctx.postgres, &server, &names, &settings.slots.permanent).await;
            if let Err(error) = created.and(maintained) {
                tracing::warn!(%error, "could not update all replication slots; retrying");
            }
            if is_primary && settings.core.acks > 0 {
                check_synchronous_commit(&ctx).await;
            }
        });
        (rounds.members, rounds.began, rounds.task) = (members, Some(now()), Some(task));
    }

    fn plan(&self) -> SlotPlan {
        let (present, seen) = {
            let contents = self.ctx.directory.lock();
            let name = |name: &String| Name::from(name.as_str());
            (contents.members.keys().map(name).collect(), contents.last_seen.keys().map(name).collect())
        };
        let view = self.ctx.with_node(|node| node.view().clone()).unwrap_or_default();
        self.retention.borrow_mut().plan(now(), &view, &present, &seen, self.ctx.settings().slots.member_ttl)
    }

    /// The role for slot upkeep; `None` unless the server accepts connections.
    fn server(&self, instance: &Instance, is_primary: bool) -> Option<Server> {
        match instance {
            Instance::Primary { followers, .. } if is_primary => Some(Server::Primary(
                followers.iter().map(|(name, lsn)| (slot_name(name.as_str()), lsn.0)).collect(),
            )),
            // The server was promoted after the last probe.
            _ if is_primary => Some(Server::Primary(BTreeMap::new())),
            Instance::Standby { ready: true, streaming, source, .. } => {
                let source = source.as_ref().and_then(|(name, _)| self.ctx.upstream(name).ok());
                Some(Server::Standby { source, streaming: *streaming })
            }
            _ => None,
        }
    }
}

/// Creates the slots that `plan` asks for, and drops those of other members.
async fn create_and_drop(postgres: &Postgres, plan: &SlotPlan) -> Result<(), Error> {
    let strings = |names: &BTreeSet<Name>| names.iter().map(ToString::to_string).collect::<BTreeSet<_>>();
    let existing = postgres.members_with_slot(strings(&plan.keep_existing), probe_deadline()).await?;
    postgres.ensure_slots(&(&strings(&plan.create) | &existing), probe_deadline()).await
}

/// Publishes the roles and databases with a lower `synchronous_commit`, and warns when that list changes. A failover can
/// lose their acknowledged commits, and nothing else would show that.
async fn check_synchronous_commit(ctx: &Context) {
    match ctx.postgres.async_commit_overrides(probe_deadline()).await {
        Ok(overrides) => {
            if !overrides.is_empty() && ctx.status.lock().opted_out != overrides {
                tracing::warn!(
                    overrides = overrides.join("; "),
                    "synchronous_commit is below on for some sessions; a failover can lose their acknowledged commits"
                );
            }
            ctx.status.lock().opted_out = overrides;
        }
        Err(error) => tracing::debug!(%error, "could not check the synchronous_commit settings"),
    }
}
