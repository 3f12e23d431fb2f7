//! The result of a member's work, and its place in the procedure's record.

use primacy_core::Name;
use primacy_core::policy::procedure::{Goal, Procedure, Report};

/// The most names in a message.
const NAMES_MAX: usize = 10;

/// The most indexes of one database in a message.
const INDEXES_MAX: usize = 50;

/// The result of a member's work.
#[derive(Default)]
pub(in crate::procedure) struct Findings {
    /// Replaces [`Report::Done`].
    pub report: Option<Report>,
    /// Lines for the procedure's log.
    pub notes: Vec<String>,
    /// What an upgrade does not keep.
    pub losses: Vec<String>,
    /// Whether the member has data checksums, if it has checked an upgrade.
    pub has_checksums: Option<bool>,
    /// The member has a directory for a cleanup to delete.
    pub has_old_directory: bool,
}

impl Findings {
    /// Adds them to the `procedure`, as the report of the member `me`.
    pub(crate) fn record(&self, procedure: &mut Procedure, me: &Name) {
        for line in &self.notes {
            procedure.note(line);
        }
        match &mut procedure.goal {
            Goal::Upgrade(goal) => {
                goal.losses.extend(self.losses.iter().cloned());
                if let Some(has_checksums) = self.has_checksums {
                    goal.checksums.insert(me.clone(), has_checksums);
                }
            }
            Goal::Cleanup(goal) if self.has_old_directory => {
                goal.members.insert(me.clone());
            }
            _ => {}
        }
        procedure.reports.insert(me.clone(), self.report.clone().unwrap_or(Report::Done));
    }
}

/// The first of some `names`, for a message; `None` if there are none.
pub(super) fn listed(names: &[String]) -> Option<String> {
    (!names.is_empty()).then(|| first(names, NAMES_MAX))
}

/// The same for the indexes of one database.
pub(super) fn listed_indexes(names: &[String]) -> String {
    first(names, INDEXES_MAX)
}

fn first(names: &[String], count: usize) -> String {
    match names.split_at_checked(count) {
        Some((shown, more)) if !more.is_empty() => format!("{} and {} more", shown.join(", "), more.len()),
        _ => names.join(", "),
    }
}
