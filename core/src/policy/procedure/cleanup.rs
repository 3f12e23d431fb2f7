//! The stages in which the members delete the data directories that a major upgrade has replaced.
//!
//! One member's old directory can be the only intact copy of a table that another one has lost. None is therefore deleted before all
//! members have checked their new data. That has no time limit, because the primary reads the whole backup.

use super::record::{Cleanup, Procedure, Report, Stage};
use super::step::{Facts, STAGE_TIMEOUT, Step, not_running};
use crate::types::Name;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

pub(super) fn next(procedure: &Procedure, goal: &Cleanup, facts: &Facts<'_>) -> Step {
    let has_reported = |name: &Name| procedure.reports.contains_key(name);
    let pending = facts.running.iter().find(|name| !has_reported(name));
    let unchecked = facts.down().find(|name| !has_reported(name));
    match (&procedure.stage, pending, unchecked) {
        (Stage::Check, _, Some(name)) => Step::Enter(Stage::aborted(not_running(name))),
        // Its own key may have expired, or not have arrived yet.
        (Stage::Check | Stage::Delete, ..) if !has_reported(facts.me()) => Step::Work,
        (Stage::Check, None, None) if goal.is_check => Step::Enter(Stage::Complete),
        (Stage::Check, None, None) => Step::Enter(Stage::Delete),
        (Stage::Delete, ..) if pending.is_none() || facts.age > STAGE_TIMEOUT => {
            Step::Enter(result(procedure, goal))
        }
        _ => Step::Wait,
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
