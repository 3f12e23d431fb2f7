//! The stages in which the members delete the data directories that a major upgrade has replaced.
//!
//! One member's old directory can be the only intact copy of a table that another one has lost. None is
//! therefore deleted before all members have checked their new data. That has no time limit, because the
//! primary reads the whole backup.

use super::record::{Cleanup, Procedure, Report, Stage};
use super::stages::CleanupStage;
use super::step::{Facts, STAGE_TIMEOUT, Step, not_running};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

pub(super) fn next(procedure: &Procedure, goal: &Cleanup, facts: &Facts<'_>) -> Step {
    let Some(stage) = CleanupStage::of(&procedure.stage) else { return Step::Wait };
    match stage {
        CleanupStage::Check => check(procedure, goal, facts),
        CleanupStage::Delete => delete(procedure, goal, facts),
    }
}

fn check(procedure: &Procedure, goal: &Cleanup, facts: &Facts<'_>) -> Step {
    if let Some(unchecked) = facts.down().find(|name| !procedure.has_reported(name)) {
        return Step::Enter(Stage::aborted(not_running(unchecked)));
    }
    // Its own key may have expired, or not have arrived yet.
    if !procedure.has_reported(facts.me()) {
        return Step::Work;
    }
    if facts.pending(procedure).is_some() {
        return Step::Wait;
    }
    Step::Enter(if goal.is_check { Stage::Complete } else { Stage::Delete })
}

fn delete(procedure: &Procedure, goal: &Cleanup, facts: &Facts<'_>) -> Step {
    if !procedure.has_reported(facts.me()) {
        Step::Work
    } else if facts.pending(procedure).is_none() || facts.age > STAGE_TIMEOUT {
        Step::Enter(result(procedure, goal))
    } else {
        Step::Wait
    }
}

/// The cleanup is complete only if each member that had a directory has reported its deletion.
fn result(procedure: &Procedure, goal: &Cleanup) -> Stage {
    let mut problems: Vec<String> = Vec::new();
    for name in &goal.members {
        match procedure.reports.get(name) {
            Some(Report::Done) => {}
            Some(Report::Failed { reason, .. }) => problems.push(format!("{name}: {reason}")),
            _ => problems.push(format!("{name} has not reported its deletion")),
        }
    }
    if problems.is_empty() {
        return Stage::Complete;
    }
    Stage::Aborted { reason: format!("{}; repeat the command", problems.join("; ")), is_uncertain: true }
}
