//! Does this member's work in a stage, and stores its report.

use super::upgrade::{Findings, cleanup};
use super::{restore, rolling, upgrade};
use crate::backup::report::OwnReport;
use crate::handles::Handles;
use crate::pooler::drain::Poolers;
use primacy_core::Name;
use primacy_core::policy::procedure::{Goal, Procedure, Report};
use primacy_member::host::tasks::Permanent;
use primacy_member::http::{Answer, Outcome};
use primacy_postgres::Postgres;
use primacy_store::records::procedure::update;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The interval between two attempts to store a report.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The features that the work of a stage involves.
#[derive(Clone)]
pub struct Features {
    /// For a switchover.
    pub poolers: Poolers,
    /// For the checks of a major upgrade.
    pub backup: OwnReport,
}

/// Why a member's work has failed.
struct StageFailure {
    reason: String,
    outcome: Outcome,
}

impl StageFailure {
    /// The core has asked for work that this agent does not know. That must not count as done.
    fn unknown_work() -> StageFailure {
        let reason = "its agent has no work for this stage; please report this bug".to_owned();
        StageFailure { reason, outcome: Outcome::Failed }
    }
}

impl From<anyhow::Error> for StageFailure {
    fn from(error: anyhow::Error) -> StageFailure {
        StageFailure { reason: format!("{error:#}"), outcome: Outcome::Failed }
    }
}

impl From<Answer> for StageFailure {
    fn from(answer: Answer) -> StageFailure {
        StageFailure { reason: answer.text, outcome: answer.outcome }
    }
}

/// `began` is when this agent first saw the procedure. Dropping the future cancels the work.
pub(super) async fn run(
    agent: Handles,
    postgres: Postgres,
    features: Features,
    procedure: Procedure,
    began: Instant,
) {
    let _permanent = Permanent::here();
    let me = agent.settings.get().name.clone();
    let Some(result) = do_stage(&agent, &postgres, &features, &procedure, began).await.transpose() else {
        return;
    };
    let add_report = |stored: &mut Procedure| match &result {
        Ok(findings) => findings.record(stored, &me),
        Err(failure) => record_failure(stored, &me, failure),
    };
    while update(&agent.client, &procedure, add_report).await.is_err() {
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns `None` if the work has stored the next stage itself.
async fn do_stage(
    agent: &Handles,
    postgres: &Postgres,
    features: &Features,
    procedure: &Procedure,
    began: Instant,
) -> Result<Option<Findings>, StageFailure> {
    let me = agent.settings.get().name.clone();
    let stage = &procedure.stage;
    let findings = match &procedure.goal {
        Goal::Restart(goal) => {
            match rolling::work::Task::of(stage).ok_or_else(StageFailure::unknown_work)? {
                rolling::work::Task::Choose => {
                    rolling::work::choose(agent, procedure, goal, began).await;
                    return Ok(None);
                }
                rolling::work::Task::Restart { started, is_leader } => {
                    rolling::work::restart(agent, goal, started, is_leader).await?;
                }
                rolling::work::Task::SwitchOver { candidate } => {
                    rolling::work::switch_over(agent, &features.poolers, candidate).await?;
                }
            }
            Findings::default()
        }
        Goal::Restore(goal) => {
            let task = restore::Task::of(stage, me == goal.source).ok_or_else(StageFailure::unknown_work)?;
            restore::run(agent, postgres, goal, task).await?;
            Findings::default()
        }
        Goal::Upgrade(goal) => {
            let task = upgrade::Task::of(stage, me == goal.source).ok_or_else(StageFailure::unknown_work)?;
            upgrade::run(agent, postgres, &features.backup, procedure, goal, task).await?
        }
        Goal::Cleanup(goal) => {
            let task = cleanup::Task::of(stage).ok_or_else(StageFailure::unknown_work)?;
            cleanup::run(agent, postgres, &features.backup, goal, task).await?
        }
        _ => return Err(StageFailure::unknown_work()),
    };
    Ok(Some(findings))
}

fn record_failure(procedure: &mut Procedure, me: &Name, failure: &StageFailure) {
    let StageFailure { reason, outcome } = failure;
    let is_uncertain = *outcome == Outcome::Unknown;
    procedure.reports.insert(me.clone(), Report::Failed { reason: reason.clone(), is_uncertain });
    // After the point of no return a failure aborts nothing, so the operator sees it only in the log.
    if !procedure.may_abort() {
        procedure.note(&format!("warning: {me}: {reason}"));
    }
    if let Goal::Restart(goal) = &mut procedure.goal
        && rolling::work::had_no_effect(*outcome)
    {
        goal.attempts.remove(me.as_str());
    }
}
