//! Operations on the whole cluster that take several steps: a rolling restart, a rotation, a restore, a major upgrade and its cleanup.
//!
//! A cluster has one [`Procedure`] record. A command writes its goal, and every agent then calls [`next`] until it has ended. No agent
//! coordinates the others: the record says whose work is due, and any member can store the next stage. A member that has not reported
//! is unknown, not finished.

mod cleanup;
mod new_directory;
mod record;
mod restore;
mod step;
mod upgrade;

pub use new_directory::{Defect, NewDirectory};
pub use record::{Cleanup, Goal, Procedure, Report, Restart, Restore, Selection, Stage, Upgrade};
pub use restore::check_copy;
pub use step::{Facts, Step};

use crate::node::Node;
use crate::protocol::instance::Data;
use crate::protocol::records::Record;
use crate::protocol::transaction::Txn;
use crate::state::role::Role;
use crate::types::{DataDirId, Span};
use alloc::format;
use alloc::string::String;
use step::work_of;

/// By how much a member's report may come later than the timeout for its work.
const REPORT_MARGIN: Span = Span::secs(25);

/// The next step of the member with these `facts`.
pub fn next(procedure: &Procedure, facts: &Facts<'_>) -> Step {
    let failure = procedure.reports.iter().find_map(|(name, report)| match report {
        Report::Failed { reason, is_uncertain: true } => {
            Some(Stage::Aborted { reason: format!("{name}: {reason}"), is_uncertain: true })
        }
        Report::Failed { reason, .. } => Some(procedure.abort_stage(format!("{name}: {reason}"))),
        _ => None,
    });
    match (&procedure.goal, failure.filter(|_| procedure.may_abort())) {
        (_, Some(aborted)) => Step::Enter(aborted),
        (Goal::Cleanup(cleanup), None) => cleanup::next(procedure, cleanup, facts),
        (Goal::Restart(restart), None) => next_of_restart(procedure, restart, facts),
        (Goal::Restore(restore), None) => restore::next(procedure, restore, facts),
        (Goal::Upgrade(upgrade), None) => upgrade::next(procedure, upgrade, facts),
        (Goal::Rotation | Goal::Unknown, None) => Step::Wait,
    }
}

/// The switch to the restored or upgraded `copy`, which has the ID `data_dir` on the `source`. The transaction and the changed
/// `procedure` must be one write.
///
/// # Errors
/// The reason and the remedy, if the copy cannot become the cluster's data. The procedure is unchanged then.
pub fn switch(
    procedure: &mut Procedure,
    source: &Node,
    copy: &Data,
    data_dir: DataDirId,
) -> Result<Txn, String> {
    let (put, stage) = match procedure.goal {
        Goal::Upgrade(_) => upgrade::switch(procedure, source, copy, data_dir)?,
        _ => restore::switch(procedure, source, copy, data_dir)?,
    };
    procedure.enter(stage);
    let compare =
        put.iter().map(Record::key).map(|key| (key.clone(), source.view().revision(&key))).collect();
    Ok(Txn { compare, put })
}

fn next_of_restart(procedure: &Procedure, restart: &Restart, facts: &Facts<'_>) -> Step {
    let is_overdue = facts.age > Span::secs(restart.timeout.into()) + REPORT_MARGIN;
    let overdue = |what: String, is_uncertain| {
        let reason = format!("{what} after {} s; check `primacy list`", restart.timeout);
        Step::Enter(Stage::Aborted { reason, is_uncertain })
    };
    match &procedure.stage {
        Stage::Choose if restart.is_automatic && facts.node.is_paused() => Step::Enter(Stage::Complete),
        Stage::Choose if matches!(facts.node.role(), Role::Primary(_)) => Step::Work,
        Stage::Choose if is_overdue => overdue("the cluster has no primary".into(), false),
        Stage::Restart { member, .. } | Stage::Switchover { leader: member, .. } => {
            if procedure.reports.contains_key(member) || !facts.running.contains(member) {
                Step::Enter(Stage::Choose)
            } else if is_overdue {
                overdue(format!("{member} has not finished"), true)
            } else {
                work_of(member, facts)
            }
        }
        _ => Step::Wait,
    }
}
