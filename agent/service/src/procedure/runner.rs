//! Advances the cluster's procedure, as far as this member's part goes.

use super::command::{describe, title};
use super::{restore, rolling};
use crate::control::Handles;
use crate::host::clock::now;
use crate::host::tasks::Permanent;
use crate::http::Outcome;
use crate::store::StoreError;
use crate::store::procedure::{find, update};
use primacy_core::policy::procedure::{Facts, Goal, Procedure, Report, Stage, Step, next};
use primacy_core::{Message, Name, Time};
use primacy_postgres::Postgres;
use serde_json::json;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The interval between two decisions while the record is unchanged, and between two attempts to store a report.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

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
        let holds = procedure.as_ref().is_some_and(Procedure::holds);
        if std::mem::replace(&mut is_held, holds) != holds {
            agent.status.tell(Message::Hold(holds));
        }
        let changed = agent.directory.procedure_changed.notified();
        let Some(procedure) = procedure.clone().filter(|it| !it.has_ended()) else {
            current.take().and(procedure).inspect(|ended| announce(&agent, ended));
            changed.await;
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
    let message = format!("{}: {}", title(&procedure.goal), describe(&procedure.stage));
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
    let step = next(procedure, &Facts::new(&node, now(), &running, stage.since));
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
        Step::Switch => restore::switch(agent, postgres, procedure, &node).await?,
        _ => {}
    }
    Ok(())
}

/// Does this member's work of the stage, and stores the report.
async fn work(agent: Handles, postgres: Postgres, procedure: Procedure, began: Instant) {
    let (_permanent, me) = (Permanent::here(), agent.settings.get().name.clone());
    let result = match (&procedure.goal, &procedure.stage) {
        (Goal::Restart(goal), Stage::Choose) => {
            return rolling::work::choose(&agent, &procedure, goal, began).await;
        }
        (Goal::Restart(goal), Stage::Restart { started, is_leader, .. }) => {
            rolling::work::restart(&agent, goal, started.as_ref(), *is_leader)
                .await
                .map_err(|it| (it.text, it.outcome))
        }
        (Goal::Restart(_), Stage::Switchover { candidate, .. }) => {
            rolling::work::switch_over(&agent, candidate).await.map_err(|it| (it.text, it.outcome))
        }
        (Goal::Restore(goal), stage) => restore::work(&agent, &postgres, goal, stage)
            .await
            .map_err(|error| (format!("{error:#}"), Outcome::Failed)),
        _ => return,
    };
    let change = |procedure: &mut Procedure| {
        let Err((reason, outcome)) = &result else {
            return drop(procedure.reports.insert(me.clone(), Report::Done));
        };
        let is_uncertain = *outcome == Outcome::Unknown;
        procedure.reports.insert(me.clone(), Report::Failed { reason: reason.clone(), is_uncertain });
        if !procedure.may_abort() {
            procedure.note(&format!("warning: {me}: {reason}"));
        }
        if let (Goal::Restart(goal), true) = (&mut procedure.goal, rolling::work::had_no_effect(*outcome)) {
            goal.attempts.remove(me.as_str());
        }
    };
    while update(&agent.client, &procedure, change).await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
}
