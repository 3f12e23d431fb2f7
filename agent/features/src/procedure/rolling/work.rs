//! A member's work in the stages of a rolling restart.

use super::chooser::{Chooser, POLL_INTERVAL};
use crate::handles::Handles;
use crate::pooler::drain::Poolers;
use crate::restart;
use crate::switchover::execution::{self, Request, Requested};
use primacy_core::Name;
use primacy_core::policy::procedure::{Goal, Procedure, Restart, Stage};
use primacy_core::store::Target;
use primacy_member::http::{Answer, Outcome};
use primacy_member::status::restart::RestartConditions;
use primacy_store::records::procedure::update;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// A member's work in one stage.
pub(in crate::procedure) enum Task<'a> {
    Choose,
    Restart { started: Option<&'a String>, is_leader: bool },
    SwitchOver { candidate: &'a Name },
}

impl Task<'_> {
    /// `None` for a stage in which no member has work.
    pub(crate) fn of(stage: &Stage) -> Option<Task<'_>> {
        match stage {
            Stage::Choose => Some(Task::Choose),
            Stage::Restart { started, is_leader, .. } => {
                Some(Task::Restart { started: started.as_ref(), is_leader: *is_leader })
            }
            Stage::Switchover { candidate, .. } => Some(Task::SwitchOver { candidate }),
            _ => None,
        }
    }
}

/// Stores what the leader learns, and finally the next stage. `began` is when it first saw the procedure.
pub(crate) async fn choose(agent: &Handles, procedure: &Procedure, goal: &Restart, began: Instant) {
    let mut chooser = Chooser::new(goal.clone(), began, procedure.step == 0);
    let mut stage = None;
    let mut stored = goal.clone();
    loop {
        let settings = agent.settings.get();
        if goal.is_automatic && !settings.automatic_restart {
            stage = Some(Stage::Complete);
        } else if stage.is_none() {
            stage = chooser.poll(&agent.client, &settings).await;
        }
        let change = |procedure: &mut Procedure| {
            procedure.goal = Goal::Restart(chooser.goal.clone());
            for line in &chooser.log {
                procedure.note(line);
            }
            if let Some(stage) = &stage {
                procedure.enter(stage.clone());
            }
        };
        if stage.is_some() || !chooser.log.is_empty() || chooser.goal != stored {
            match update(&agent.client, procedure, change).await {
                Ok(true) if stage.is_none() => {
                    stored = chooser.goal.clone();
                    chooser.log.clear();
                }
                Ok(_) => return,
                Err(error) => {
                    tracing::debug!(%error, "could not store the step of the rolling restart; retrying")
                }
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The conditions with which a member checks again that it needs its restart.
pub(super) fn conditions(goal: &Restart, is_leader: bool) -> RestartConditions {
    RestartConditions {
        role: Some(if is_leader { "primary" } else { "replica" }.to_owned()),
        postgres_version: goal.selection.older_than.clone(),
        restart_pending: goal.selection.pending,
    }
}

/// Restarts PostgreSQL, unless it has restarted since `started`.
pub(crate) async fn restart(
    agent: &Handles,
    goal: &Restart,
    started: Option<&String>,
    is_leader: bool,
) -> Result<(), Answer> {
    let snapshot = loop {
        // An agent that has just started knows neither its server nor its pending parameters.
        let snapshot = agent.status.overview();
        if snapshot.details.postmaster_start_time.is_some() && snapshot.pending_restart().is_some() {
            break snapshot;
        }
        sleep(POLL_INTERVAL).await;
    };
    if snapshot.details.postmaster_start_time.as_ref().map(|it| &it.text) != started {
        return Ok(());
    }
    if let Some(condition) = restart::unmet_condition(&conditions(goal, is_leader), &snapshot) {
        return Err(Answer::unavailable(Outcome::Skipped, format!("not restarted, because {condition}")));
    }
    let limit = Duration::from_secs(goal.timeout.into());
    let Ok(restarted) = timeout(limit, restart::execute(&agent.status)).await else {
        let reason = format!("the restart has not finished after {} s", goal.timeout);
        return Err(Answer::unavailable(Outcome::Unknown, reason));
    };
    restarted?;
    Ok(())
}

/// Switches over to `candidate`, unless another member leads already.
pub(crate) async fn switch_over(agent: &Handles, poolers: &Poolers, candidate: &Name) -> Result<(), Answer> {
    let Handles { settings, status, directory, .. } = agent;
    let settings = settings.get();
    let to = Target::Member(candidate.clone());
    let me = Some(settings.name.as_str());
    if execution::current_leader(status, directory).as_deref() != me {
        return Ok(());
    }
    let request = Request { leader: me, to: &to, requested: Requested::Switchover, accepts_loss: false };
    let answer = execution::execute(&settings, status, directory, poolers, request).await;
    if answer.outcome == Outcome::Done { Ok(()) } else { Err(answer) }
}

/// Whether a request with this outcome may be repeated, because it had no effect.
pub(crate) fn had_no_effect(outcome: Outcome) -> bool {
    matches!(outcome, Outcome::Refused | Outcome::Skipped | Outcome::Busy)
}
