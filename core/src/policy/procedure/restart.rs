//! The stages of a rolling restart.

use super::record::{Procedure, Restart, Stage};
use super::stages::RestartStage;
use super::step::{Facts, Step, work_of};
use crate::state::role::Role;
use crate::types::{Name, Span};
use alloc::format;

/// By how much a member's report may come later than the timeout for its work.
const REPORT_MARGIN: Span = Span::secs(25);

pub(super) fn next(procedure: &Procedure, goal: &Restart, facts: &Facts<'_>) -> Step {
    let Some(stage) = RestartStage::of(&procedure.stage) else { return Step::Wait };
    match stage {
        RestartStage::Choose => choose(goal, facts),
        RestartStage::Restart { member } => await_member(procedure, goal, member, facts),
        RestartStage::Switchover { leader } => await_member(procedure, goal, leader, facts),
    }
}

fn choose(goal: &Restart, facts: &Facts<'_>) -> Step {
    if goal.is_automatic && facts.node.is_paused() {
        Step::Enter(Stage::Complete)
    } else if matches!(facts.node.role(), Role::Primary(_)) {
        Step::Work
    } else if is_overdue(goal, facts) {
        let reason = format!("the cluster has no primary after {} s; check `primacy list`", goal.timeout);
        Step::Enter(Stage::aborted(reason))
    } else {
        Step::Wait
    }
}

fn await_member(procedure: &Procedure, goal: &Restart, member: &Name, facts: &Facts<'_>) -> Step {
    if procedure.has_reported(member) || !facts.running.contains(member) {
        Step::Enter(Stage::Choose)
    } else if is_overdue(goal, facts) {
        let reason = format!("{member} has not finished after {} s; check `primacy list`", goal.timeout);
        Step::Enter(Stage::Aborted { reason, is_uncertain: true })
    } else {
        work_of(member, facts)
    }
}

fn is_overdue(goal: &Restart, facts: &Facts<'_>) -> bool {
    facts.age > Span::secs(goal.timeout.into()) + REPORT_MARGIN
}
