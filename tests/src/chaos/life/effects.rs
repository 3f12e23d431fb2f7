//! What an operation changes on the servers and in the repository, which tests the exit code of its command.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Result, ensure};

use super::oracles::{Oracle, PATIENCE};
use super::plan::Operation;
use super::state::Life;
use crate::lab::shell::retry;

/// One value that an operation must change.
#[derive(PartialEq)]
pub(super) struct Mark {
    name: String,
    value: String,
}

impl Life<'_> {
    /// The present values of all that `operation` must change.
    pub(super) fn marks(&self, operation: Operation) -> Result<Vec<Mark>> {
        let mut marks = Vec::new();
        if operation == Operation::Backup {
            let value = format!("{:?}", self.backups()?);
            marks.push(Mark { name: "the list of backups".to_owned(), value });
        }
        for node in self.members() {
            let query = |statement| retry("the member answers", PATIENCE, || node.sql(statement));
            let mut add = |what: &str, value| marks.push(Mark { name: format!("{what} on {node:?}"), value });
            if operation == Operation::Restart {
                add("the postmaster's start time", query("SELECT pg_postmaster_start_time()")?);
            }
            if operation == Operation::Rotation {
                add("the CA certificate", fs::read_to_string(node.home().join("tls/ca.crt"))?);
                add("the superuser's password", query("SELECT passwd FROM pg_shadow WHERE usename = user")?);
            }
        }
        Ok(marks)
    }

    /// Checks that `operation`, whose command has succeeded, has changed each of the marks from `before`.
    pub(crate) fn check_changed(&self, operation: Operation, before: &[Mark]) -> Result<()> {
        self.await_service()?;
        for mark in self.marks(operation)? {
            if before.contains(&mark) {
                let text = format!("the command has exited with 0, but has not changed {}", mark.name);
                return Err(Oracle::Claim.broken(text));
            }
        }
        Ok(())
    }

    /// The manifests of the complete backups in all stanzas.
    pub(super) fn backups(&self) -> Result<BTreeSet<String>> {
        let script = format!("cd '{}/backup'; ls -d */2*/backup.manifest || :", self.repository.location);
        let listing = self.cluster.client().sh(&script)?;
        Ok(listing.lines().filter(|line| line.ends_with("/backup.manifest")).map(str::to_owned).collect())
    }

    /// Waits until the cluster has taken a backup by itself, which is none of those from `before`.
    pub(super) fn await_backup(&self, before: &BTreeSet<String>) -> Result<()> {
        let stanza = format!("{}/", self.stanza()?);
        retry("the cluster takes a backup of its new data", 2 * PATIENCE, || {
            let backups = self.backups()?;
            ensure!(backups.difference(before).any(|path| path.starts_with(&stanza)), "it has {backups:?}");
            Ok(())
        })
    }
}
