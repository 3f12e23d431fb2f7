//! Operations on the whole cluster that take several steps: a rolling restart, a rotation, a restore, a major
//! upgrade and its cleanup.
//!
//! A cluster has one [`Procedure`] record. A command writes its goal, and every agent then calls [`next`]
//! until it has ended. No agent coordinates the others: the record says whose work is due, and any member can
//! store the next stage. A member that has not reported is unknown, not finished.

mod cleanup;
mod leftovers;
mod new_directory;
mod record;
mod restart;
mod restore;
mod stages;
mod step;
mod upgrade;

pub use leftovers::{LinkedDirectory, may_delete_upgrade};
pub use new_directory::{Defect, NewDirectory};
pub use record::{Cleanup, Goal, Procedure, Report, Restart, Restore, Selection, Stage, Upgrade};
pub use restore::check_copy;
pub use step::{Facts, Step};

use crate::node::Node;
use crate::protocol::instance::Data;
use crate::protocol::records::Record;
use crate::protocol::transaction::Txn;
use crate::types::DataDirId;
use alloc::format;
use alloc::string::String;
use step::Switch;

/// The next step of the member with these `facts`.
pub fn next(procedure: &Procedure, facts: &Facts<'_>) -> Step {
    if procedure.may_abort()
        && let Some(aborted) = stage_after_failure(procedure)
    {
        return Step::Enter(aborted);
    }
    match &procedure.goal {
        Goal::Cleanup(goal) => cleanup::next(procedure, goal, facts),
        Goal::Restart(goal) => restart::next(procedure, goal, facts),
        Goal::Restore(goal) => restore::next(procedure, goal, facts),
        Goal::Upgrade(goal) => upgrade::next(procedure, goal, facts),
        Goal::Rotation | Goal::Unknown => Step::Wait,
    }
}

/// The stage that aborts the procedure, if a member has reported a failure.
fn stage_after_failure(procedure: &Procedure) -> Option<Stage> {
    for (name, report) in &procedure.reports {
        let Report::Failed { reason, is_uncertain } = report else { continue };
        let reason = format!("{name}: {reason}");
        if *is_uncertain {
            return Some(Stage::Aborted { reason, is_uncertain: true });
        }
        return Some(procedure.abort_stage(reason));
    }
    None
}

/// The switch to the restored or upgraded `copy`, which has the ID `data_dir` on the `source`. The
/// transaction and the changed `procedure` must be one write.
///
/// # Errors
/// The reason and the remedy, if the copy cannot become the cluster's data. The procedure is unchanged then.
pub fn switch(
    procedure: &mut Procedure,
    source: &Node,
    copy: &Data,
    data_dir: DataDirId,
) -> Result<Txn, String> {
    let Switch { records, stage } = match procedure.goal {
        Goal::Restore(_) => restore::switch(procedure, source, copy, data_dir)?,
        Goal::Upgrade(_) => upgrade::switch(procedure, source, copy, data_dir)?,
        Goal::Restart(_) | Goal::Rotation | Goal::Cleanup(_) | Goal::Unknown => {
            return Err("the procedure has no copy".into());
        }
    };
    procedure.enter(stage);
    let keys = records.iter().map(Record::key);
    let compare = keys.map(|key| (key.clone(), source.view().revision(&key))).collect();
    Ok(Txn { compare, put: records })
}
