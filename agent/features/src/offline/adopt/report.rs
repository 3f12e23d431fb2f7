//! The findings of an adoption's checks, and their output.

use crate::command::failure::Failure;
use crate::offline::Operator;
use primacy_postgres::adoption::ParameterChange;
use std::fmt::Display;

/// The obstacles to an adoption, and its effects on the local member.
#[derive(Debug, Default)]
pub struct Report {
    /// Problems that the operator has to resolve.
    pub blockers: Vec<String>,
    /// Steps of the documented procedure that have not been taken yet.
    pub steps: Vec<String>,
    /// The parameters that get another value.
    pub parameters: Vec<ParameterChange>,
    /// The defaults for replication that differ from the former manager's.
    pub replication: Vec<String>,
    /// The changes to `pg_hba.conf` and `pg_ident.conf`.
    pub access: Vec<String>,
    /// Other changes to files and replication slots.
    pub files: Vec<String>,
    /// Configuration keys that have no effect in Primacy.
    pub ignored: Vec<String>,
}

impl Report {
    /// Records the error of a check as a blocker.
    pub fn check<T>(&mut self, result: Result<T, impl Display>) -> Option<T> {
        result.map_err(|error| self.blockers.push(format!("{error:#}"))).ok()
    }

    /// Ends a dry run. Steps that are still to be taken do not fail it.
    pub fn print(&self, operator: &dyn Operator, member: impl Display) -> Result<(), Failure> {
        operator.print(&format!("{}{}", self.obstacles(), self.changes()))?;
        match self.blockers.len() {
            0 => operator.print(&format!("{member} has no blockers; nothing was changed")),
            count => Err(Failure::not_done(format!("{member} has {count} blocker(s); nothing was changed"))),
        }
    }

    /// Fails unless the adoption can proceed.
    pub(crate) fn require_clear(&self) -> Result<(), Failure> {
        if self.blockers.is_empty() && self.steps.is_empty() {
            return Ok(());
        }
        Err(Failure::not_done(format!(
            "cannot proceed, and nothing was changed\n{}",
            self.obstacles().trim_end()
        )))
    }

    /// Tells the operator about the changes that the adoption is making.
    pub(crate) fn announce_changes(&self, operator: &dyn Operator) {
        Some(self.changes()).filter(|it| !it.is_empty()).inspect(|it| operator.notify(it.trim_end()));
    }

    fn obstacles(&self) -> String {
        section("Blockers", &self.blockers) + &section("Steps still to take", &self.steps)
    }

    fn changes(&self) -> String {
        let parameters = |needs_restart: bool| -> Vec<String> {
            self.parameters
                .iter()
                .filter(|change| change.needs_restart == needs_restart)
                .map(describe)
                .collect()
        };
        [
            section("Settings that change", &parameters(false)),
            section("Settings that change at the next restart", &parameters(true)),
            section("Replication that changes", &self.replication),
            section("Access rules that change", &self.access),
            section("Files and slots that change", &self.files),
            section("Configuration keys without effect", &self.ignored),
        ]
        .concat()
    }
}

fn describe(change: &ParameterChange) -> String {
    let value =
        |value: &Option<String>| value.as_ref().map_or("default".to_owned(), |value| format!("'{value}'"));
    format!("{}: {} -> {}", change.name, value(&change.old), value(&change.new))
}

fn section(title: &str, lines: &[String]) -> String {
    let lines: String = lines.iter().map(|line| format!("  {}\n", line.replace('\n', "\n    "))).collect();
    if lines.is_empty() { lines } else { format!("{title}:\n{lines}") }
}
