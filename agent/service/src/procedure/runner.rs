//! Advances the cluster's procedure, as far as this member's part goes.

use super::command::{describe, title};
use super::upgrade::Findings;
use super::{restore, rolling, upgrade};
use crate::backup::accept::Accepted;
use crate::control::Handles;
use crate::host::clock::now;
use crate::host::tasks::Permanent;
use crate::http::Outcome;
use crate::store::StoreError;
use crate::store::directory::Contents;
use crate::store::procedure::{self as stored, find, update};
use primacy_core::policy::procedure::{Facts, Goal, Procedure, Report, Stage, Step, next, switch};
use primacy_core::{Message, Name, Node, Time};
use primacy_postgres::Postgres;
use serde_json::json;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The interval between two decisions while the record is unchanged, and between two attempts to store a report.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The interval between two attempts to delete the files of an upgrade.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);

/// A stage of a procedure in progress.
struct Current {
    id: u64,
    step: u32,
    /// When this agent first saw the procedure.
    began: Instant,
    /// When it first saw the stage.
    since: Time,
    /// The work that it has started in this stage. Dropping the set cancels that.
    work: JoinSet<()>,
}

/// Runs until the agent exits.
pub async fn run(agent: Handles, postgres: Postgres) {
    let (mut current, mut is_held) = (None::<Current>, false);
    loop {
        let procedure = find(&agent.directory.get());
        let holds = procedure.as_ref().is_some_and(|it| it.holds(&agent.settings.get().name));
        // A stage that this agent cannot read may still need the hold.
        let is_known = procedure.as_ref().is_none_or(|it| it.stage != Stage::Unknown);
        if is_known && std::mem::replace(&mut is_held, holds) != holds {
            agent.status.tell(Message::Hold(holds));
        }
        let changed = agent.directory.procedure_changed.notified();
        let Some(procedure) = procedure.clone().filter(|it| !it.has_ended()) else {
            current.take().and(procedure.as_ref()).inspect(|ended| announce(&agent, ended));
            let clean_up = async {
                while postgres.has_upgrade_files() {
                    upgrade::discard_leftovers(&agent, &postgres, procedure.as_ref()).await;
                    sleep(CLEANUP_INTERVAL).await;
                }
                std::future::pending().await
            };
            tokio::select! { () = changed => {}, () = clean_up => {} }
            continue;
        };
        let before = current.take().filter(|it| it.id == procedure.id);
        let began = before.as_ref().map_or_else(Instant::now, |it| it.began);
        let stage = current.insert(before.filter(|it| it.step == procedure.step).unwrap_or_else(|| {
            announce(&agent, &procedure);
            Current { id: procedure.id, step: procedure.step, began, since: now(), work: JoinSet::new() }
        }));
        if let Err(error) = advance(&agent, &postgres, &procedure, stage).await {
            tracing::debug!(%error, "could not advance the procedure; retrying");
        }
        let _ = timeout(POLL_INTERVAL, changed).await;
    }
}

fn announce(agent: &Handles, procedure: &Procedure) {
    let message = format!("{}: {}", title(&procedure.goal), describe(procedure));
    tracing::info!("{message}");
    let fields = json!({"id": procedure.id, "goal": json!(procedure.goal)["kind"], "stage": json!(procedure.stage)["name"]});
    agent.status.events.emit("procedure", &message, &fields);
}

async fn advance(
    agent: &Handles,
    postgres: &Postgres,
    procedure: &Procedure,
    stage: &mut Current,
) -> Result<(), StoreError> {
    let Some(node) = agent.status.node() else { return Ok(()) };
    let running = agent.directory.get().members.keys().map(|name| Name::from(name.as_str())).collect();
    let removed = removed_members(&agent.directory.get());
    let mut facts = Facts::new(&node, now(), &running, stage.since);
    facts.removed = &removed;
    let step = next(procedure, &facts);
    if step != Step::Work {
        stage.work = JoinSet::new();
    }
    match step {
        Step::Work if stage.work.is_empty() => {
            stage.work.spawn(work(agent.clone(), postgres.clone(), procedure.clone(), stage.began));
        }
        Step::Report(report) => {
            let me = &node.config().me;
            update(&agent.client, procedure, |it| drop(it.reports.insert(me.clone(), report.clone())))
                .await?;
        }
        Step::Enter(stage) => drop(update(&agent.client, procedure, |it| it.enter(stage.clone())).await?),
        Step::Switch => switch_to_copy(agent, postgres, procedure, &node).await?,
        _ => {}
    }
    Ok(())
}

/// The members that `primacy forget` or the removal of their host has recorded.
fn removed_members(contents: &Contents) -> Vec<Name> {
    contents.notes.keys().filter_map(|key| key.strip_prefix("removed/")).map(Name::from).collect()
}

/// Switches to the restored or upgraded copy, or aborts the procedure if that is no longer as it was prepared.
async fn switch_to_copy(
    agent: &Handles,
    postgres: &Postgres,
    seen: &Procedure,
    node: &Node,
) -> Result<(), StoreError> {
    let mut next = seen.clone();
    let txn = async {
        let (data, data_dir) = match &seen.goal {
            Goal::Restore(goal) => {
                Accepted::open(&agent.settings.get(), &goal.copy)?.inspect(postgres).await?
            }
            Goal::Upgrade(goal) => upgrade::inspect(agent, postgres, seen.id, goal).await?,
            _ => anyhow::bail!("it has no copy"),
        };
        switch(&mut next, node, &data, data_dir).map_err(anyhow::Error::msg)
    };
    match txn.await {
        Ok(txn) => stored::switch(&agent.client, seen, &next, &txn).await.map(drop),
        Err(error) => {
            let aborted = seen.abort_stage(format!("{}: {error:#}", node.config().me));
            update(&agent.client, seen, |it| it.enter(aborted.clone())).await.map(drop)
        }
    }
}

/// Why a member's work has failed.
struct WorkFailure {
    reason: String,
    outcome: Outcome,
}

impl From<anyhow::Error> for WorkFailure {
    fn from(error: anyhow::Error) -> WorkFailure {
        WorkFailure { reason: format!("{error:#}"), outcome: Outcome::Failed }
    }
}

/// Does this member's work of the stage, and stores the report.
async fn work(agent: Handles, postgres: Postgres, procedure: Procedure, began: Instant) {
    let _permanent = Permanent::here();
    let me = agent.settings.get().name.clone();
    let result = match (&procedure.goal, &procedure.stage) {
        (Goal::Restart(goal), Stage::Choose) => {
            return rolling::work::choose(&agent, &procedure, goal, began).await;
        }
        (Goal::Restart(goal), Stage::Restart { started, is_leader, .. }) => {
            let restarted = rolling::work::restart(&agent, goal, started.as_ref(), *is_leader).await;
            restarted
                .map(|()| Findings::default())
                .map_err(|it| WorkFailure { reason: it.text, outcome: it.outcome })
        }
        (Goal::Restart(_), Stage::Switchover { candidate, .. }) => {
            let switched = rolling::work::switch_over(&agent, candidate).await;
            switched
                .map(|()| Findings::default())
                .map_err(|it| WorkFailure { reason: it.text, outcome: it.outcome })
        }
        (Goal::Restore(goal), stage) => restore::work(&agent, &postgres, goal, stage)
            .await
            .map(|()| Findings::default())
            .map_err(WorkFailure::from),
        (Goal::Upgrade(goal), _) => {
            upgrade::work(&agent, &postgres, &procedure, goal).await.map_err(WorkFailure::from)
        }
        (Goal::Cleanup(goal), stage) => {
            upgrade::clean_up(&agent, &postgres, goal, stage).await.map_err(WorkFailure::from)
        }
        _ => return,
    };
    let change = |procedure: &mut Procedure| match &result {
        Ok(findings) => findings.record(procedure, &me),
        Err(failure) => record_failure(procedure, &me, failure),
    };
    while update(&agent.client, &procedure, change).await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
}

fn record_failure(procedure: &mut Procedure, me: &Name, WorkFailure { reason, outcome }: &WorkFailure) {
    let is_uncertain = *outcome == Outcome::Unknown;
    procedure.reports.insert(me.clone(), Report::Failed { reason: reason.clone(), is_uncertain });
    if !procedure.may_abort() {
        procedure.note(&format!("warning: {me}: {reason}"));
    }
    if let (Goal::Restart(goal), true) = (&mut procedure.goal, rolling::work::had_no_effect(*outcome)) {
        goal.attempts.remove(me.as_str());
    }
}
