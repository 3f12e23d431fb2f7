//! Advances the cluster's procedure, as far as this member's part goes.

use super::command::{describe, title};
use super::work::Features;
use super::{upgrade, work};
use crate::backup::accept::Accepted;
use crate::handles::Handles;
use primacy_core::instance::Data;
use primacy_core::policy::procedure::{Facts, Goal, Procedure, Stage, Step, next, switch};
use primacy_core::{DataDirId, Input, Name, Node, Time};
use primacy_member::host::clock::now;
use primacy_member::log::standing;
use primacy_postgres::Postgres;
use primacy_store::StoreError;
use primacy_store::records::directory::Contents;
use primacy_store::records::procedure as stored;
use primacy_store::records::procedure::{find, is_unreadable, update};
use serde_json::json;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The interval between two decisions while the record is unchanged.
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
pub async fn run(agent: Handles, postgres: Postgres, features: Features) {
    let mut current: Option<Current> = None;
    let mut is_held = false;
    loop {
        let changed = agent.directory.procedure_changed.notified();
        report_unreadable(&agent.directory.get());
        let procedure = find(&agent.directory.get());
        let must_hold = must_hold(procedure.as_ref(), &agent.settings.get().name, is_held);
        if must_hold != is_held {
            is_held = must_hold;
            agent.status.tell(Input::Hold(is_held));
        }
        match procedure {
            Some(procedure) if !procedure.has_ended() => {
                let mut stage = enter(&agent, &procedure, current.take());
                if let Err(error) = advance(&agent, &postgres, &features, &procedure, &mut stage).await {
                    tracing::debug!(%error, "could not advance the procedure; retrying");
                }
                current = Some(stage);
                let _ = timeout(POLL_INTERVAL, changed).await;
            }
            last => {
                let was_in_progress = current.take().is_some();
                if was_in_progress && let Some(ended) = &last {
                    announce(&agent, ended);
                }
                tokio::select! {
                    () = changed => {}
                    () = clean_up(&agent, &postgres, last.as_ref()) => {}
                }
            }
        }
    }
}

/// Keeps a standing error while the record cannot be read.
fn report_unreadable(contents: &Contents) {
    if !is_unreadable(contents) {
        standing::resolve("procedure");
    } else if !standing::has("procedure") {
        tracing::error!(
            standing = "procedure",
            "the record of the last procedure is damaged or of a later release. No other procedure can \
             begin, and members that were stopped for it stay stopped; see \"Procedures\" in \
             /usr/share/primacy/docs/operations/maintenance.md"
        );
    }
}

/// Whether the node must be held. A stage that this agent cannot read may still need the hold, so it changes
/// nothing.
fn must_hold(procedure: Option<&Procedure>, me: &Name, is_held: bool) -> bool {
    match procedure {
        None => false,
        Some(procedure) if procedure.stage == Stage::Unknown => is_held,
        Some(procedure) => procedure.holds(me),
    }
}

/// Deletes the files of an upgrade as soon as that is permitted. Never returns.
async fn clean_up(agent: &Handles, postgres: &Postgres, last: Option<&Procedure>) {
    while postgres.has_upgrade_files() {
        upgrade::discard_leftovers(agent, postgres, last).await;
        sleep(CLEANUP_INTERVAL).await;
    }
    std::future::pending().await
}

/// Returns the stage `before` if the procedure is still in it. Otherwise its work is cancelled, and the new
/// stage is announced.
fn enter(agent: &Handles, procedure: &Procedure, before: Option<Current>) -> Current {
    let began = match before {
        Some(before) if before.id == procedure.id && before.step == procedure.step => return before,
        Some(before) if before.id == procedure.id => before.began,
        Some(_) | None => Instant::now(),
    };
    announce(agent, procedure);
    Current { id: procedure.id, step: procedure.step, began, since: now(), work: JoinSet::new() }
}

fn announce(agent: &Handles, procedure: &Procedure) {
    let message = format!("{}: {}", title(&procedure.goal), describe(procedure));
    tracing::info!("{message}");
    let goal = json!(procedure.goal);
    let stage = json!(procedure.stage);
    let fields = json!({"id": procedure.id, "goal": goal["kind"], "stage": stage["name"]});
    agent.status.events.emit("procedure", &message, &fields);
}

/// Asks the core for this member's next step, and takes it.
async fn advance(
    agent: &Handles,
    postgres: &Postgres,
    features: &Features,
    procedure: &Procedure,
    stage: &mut Current,
) -> Result<(), StoreError> {
    let Some(node) = agent.status.node() else { return Ok(()) };
    let contents = agent.directory.get();
    let running = contents.members.keys().map(|name| Name::from(name.as_str())).collect();
    let removed = removed_members(&contents);
    let mut facts = Facts::new(&node, now(), &running, stage.since);
    facts.removed = &removed;
    let step = next(procedure, &facts);
    if step != Step::Work {
        stage.work = JoinSet::new();
    }
    match step {
        Step::Work if stage.work.is_empty() => {
            stage.work.spawn(work::run(
                agent.clone(),
                postgres.clone(),
                features.clone(),
                procedure.clone(),
                stage.began,
            ));
        }
        Step::Report(report) => {
            let add_report = |stored: &mut Procedure| {
                stored.reports.insert(node.config().me.clone(), report.clone());
            };
            update(&agent.client, procedure, add_report).await?;
        }
        Step::Enter(stage) => store_stage(agent, procedure, &stage).await?,
        Step::Switch => switch_to_copy(agent, postgres, procedure, &node).await?,
        // The member waits, or its work is in progress.
        _ => {}
    }
    Ok(())
}

/// Stores the next `stage`, unless the procedure has left the one in which it was `seen`.
async fn store_stage(agent: &Handles, seen: &Procedure, stage: &Stage) -> Result<(), StoreError> {
    update(&agent.client, seen, |stored| stored.enter(stage.clone())).await?;
    Ok(())
}

/// The members that `primacy forget` or the removal of their host has recorded.
fn removed_members(contents: &Contents) -> Vec<Name> {
    contents.notes.keys().filter_map(|key| key.strip_prefix("removed/")).map(Name::from).collect()
}

/// Switches to the restored or upgraded copy, or aborts the procedure if that is no longer as it was
/// prepared.
async fn switch_to_copy(
    agent: &Handles,
    postgres: &Postgres,
    seen: &Procedure,
    node: &Node,
) -> Result<(), StoreError> {
    let mut switched = seen.clone();
    let txn = match inspect_copy(agent, postgres, seen).await {
        Ok((data, data_dir)) => switch(&mut switched, node, &data, data_dir),
        Err(error) => Err(format!("{error:#}")),
    };
    match txn {
        Ok(txn) => {
            // If another write was faster, the next decision sees it.
            stored::switch(&agent.client, seen, &switched, &txn).await?;
            Ok(())
        }
        Err(reason) => {
            let aborted = seen.abort_stage(format!("{}: {reason}", node.config().me));
            store_stage(agent, seen, &aborted).await
        }
    }
}

/// The data of this member's copy, and its ID.
async fn inspect_copy(
    agent: &Handles,
    postgres: &Postgres,
    procedure: &Procedure,
) -> anyhow::Result<(Data, DataDirId)> {
    match &procedure.goal {
        Goal::Restore(goal) => Accepted::open(&agent.settings.get(), &goal.copy)?.inspect(postgres).await,
        Goal::Upgrade(goal) => upgrade::inspect(agent, postgres, procedure.id, goal).await,
        _ => anyhow::bail!("it has no copy"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::policy::procedure::Restore;

    #[test]
    fn an_unreadable_record_neither_begins_nor_ends_a_hold() {
        let me = Name::from("a");
        let mut contents = Contents::default();
        contents.update_note("procedure", b"{\"id\": 3, \"goal");
        let unreadable = find(&contents);
        assert!(must_hold(unreadable.as_ref(), &me, true));
        assert!(!must_hold(unreadable.as_ref(), &me, false));

        let goal = Goal::Restore(Restore::new(me.clone(), "1".to_owned()));
        let mut restore = Procedure::begin(None, goal).expect("none is in progress");
        assert!(!must_hold(Some(&restore), &me, true));
        restore.enter(Stage::Stop);
        assert!(must_hold(Some(&restore), &me, false));
        assert!(!must_hold(None, &me, true));
    }
}
